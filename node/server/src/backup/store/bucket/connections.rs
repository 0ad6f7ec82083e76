//! HTTP clients for S3 and its sources of credentials. Those of `object_store` need a default crypto provider.

use std::error::Error;

use object_store::{
    ClientConfigKey as Key, ClientOptions,
    client::{HttpClient, HttpConnector},
};
use reqwest::{NoProxy, Proxy};
use spine_net::{Authorities, ClientTls};

use super::is_true;
use crate::outgoing;

type Failure = Box<dyn Error + Send + Sync>;

/// Creates clients that speak HTTP/1.1, with the TLS, the proxy and the timeouts of their options.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        client(options)
            .map(HttpClient::new)
            .map_err(|source| object_store::Error::Generic { store: "S3", source })
    }
}

fn client(options: &ClientOptions) -> Result<reqwest::Client, Failure> {
    let text = |key| options.get_config_value(&key);
    let duration = |key| text(key).as_deref().map(humantime::parse_duration).transpose();
    let mut builder = outgoing::client_with(tls(options)?)
        .https_only(!is_set(options, Key::AllowHttp))
        .http1_only()
        .user_agent(
            text(Key::UserAgent).unwrap_or_else(|| concat!("spine/", env!("CARGO_PKG_VERSION")).into()),
        )
        // A program may enable them for itself. They would hide the length of an object.
        .no_gzip()
        .no_brotli()
        .no_zstd()
        .no_deflate();
    if let Some(url) = text(Key::ProxyUrl) {
        let excluded = text(Key::ProxyExcludes).as_deref().and_then(NoProxy::from_string);
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
    }
    if let Some(timeout) = duration(Key::Timeout)? {
        builder = builder.timeout(timeout);
    }
    if let Some(timeout) = duration(Key::ConnectTimeout)? {
        builder = builder.connect_timeout(timeout);
    }
    if let Some(timeout) = duration(Key::ReadTimeout)? {
        builder = builder.read_timeout(timeout);
    }
    Ok(builder.build()?)
}

fn tls(options: &ClientOptions) -> Result<ClientTls, Failure> {
    if is_set(options, Key::AllowInvalidCertificates) {
        return Ok(ClientTls::trusting_anybody());
    }
    let has_none = is_set(options, Key::NoSystemCertificates);
    let authorities = if has_none { Authorities::none() } else { Authorities::of_machine() };
    let has_proxy = options.get_config_value(&Key::ProxyUrl).is_some();
    Ok(ClientTls::trusting(
        match options.get_config_value(&Key::ProxyCaCertificate).filter(|pem| has_proxy && !pem.is_empty()) {
            Some(of_proxy) => authorities.with_pem(of_proxy.as_bytes())?,
            None => authorities,
        },
    ))
}

fn is_set(options: &ClientOptions, key: Key) -> bool {
    options.get_config_value(&key).is_some_and(|value| is_true(value.as_ref()))
}
