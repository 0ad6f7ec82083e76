//! HTTP clients for S3 and its sources of credentials. Those of `object_store` need a default crypto provider.
//!
//! A backup may take hours over a slow link, so requests don't share one timeout. A response fails when it falls
//! silent. An upload gets a time by its size, because socket buffers hide its progress. Linux ends it sooner if the
//! other side stops acknowledging data.

use std::{env, error::Error, path::Path, time::Duration};

use async_trait::async_trait;
use object_store::{
    ClientConfigKey as Key, ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use reqwest::{NoProxy, Proxy};
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_net::{Authorities, ClientTls};
use tokio::time::timeout;

use super::is_true;
use crate::outgoing;

type Failure = Box<dyn Error + Send + Sync>;

/// Least speed of an upload, in bytes a second.
const UPLOAD_SPEED_MIN: u64 = 8 << 10;
/// Silence after which a response has failed, unless the options name another time.
const SILENCE_DEFAULT: Duration = Duration::from_secs(30);

/// Creates clients that speak HTTP/1.1, with the TLS, the proxy and the timeouts of their options.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Connections::new(options)
            .map(HttpClient::new)
            .map_err(|source| object_store::Error::Generic { store: "S3", source })
    }
}

/// Clients for requests without and with a body. The read timeout of reqwest includes the time to send the body.
#[derive(Debug)]
struct Connections {
    downloads: reqwest::Client,
    uploads: reqwest::Client,
    silence: Duration,
}

impl Connections {
    fn new(options: &ClientOptions) -> Result<Self, Failure> {
        let given = duration(options, Key::ReadTimeout)?.or(duration(options, Key::Timeout)?);
        let silence = given.unwrap_or(SILENCE_DEFAULT);
        Ok(Self {
            downloads: builder(options)?.read_timeout(silence).build()?,
            uploads: builder(options)?.build()?,
            silence,
        })
    }
}

#[async_trait]
impl HttpService for Connections {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        if bytes == 0 {
            return HttpService::call(&self.downloads, request).await;
        }
        let upload = async {
            let (head, body) = HttpService::call(&self.uploads, request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };
        let limit = self.silence.saturating_add(Duration::from_secs(bytes / UPLOAD_SPEED_MIN));
        timeout(limit, upload).await.unwrap_or_else(|_| {
            let text = format!("an upload of {bytes} bytes got no answer within {limit:?}");
            Err(HttpError::new_boxed(HttpErrorKind::Timeout, text.into()))
        })
    }
}

fn builder(options: &ClientOptions) -> Result<reqwest::ClientBuilder, Failure> {
    let text = |key| options.get_config_value(&key);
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
    if let Some(timeout) = duration(options, Key::ConnectTimeout)? {
        builder = builder.connect_timeout(timeout);
    }
    Ok(builder)
}

fn duration(options: &ClientOptions, key: Key) -> Result<Option<Duration>, humantime::DurationError> {
    options.get_config_value(&key).as_deref().map(humantime::parse_duration).transpose()
}

fn tls(options: &ClientOptions) -> Result<ClientTls, Failure> {
    if is_set(options, Key::AllowInvalidCertificates) {
        return Ok(ClientTls::trusting_anybody());
    }
    let has_none = is_set(options, Key::NoSystemCertificates);
    let mut authorities = if has_none { Authorities::none() } else { Authorities::of_machine() };
    if let Some(file) = env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()) {
        let unusable = |error: &dyn Error| format!("AWS_CA_BUNDLE, {}: {error}", Path::new(&file).display());
        let pem = spine_file::read(&file, DOCUMENT_BYTES_MAX).map_err(|error| unusable(&error))?;
        authorities = authorities.with_pem(&pem).map_err(|error| unusable(&error))?;
    }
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
