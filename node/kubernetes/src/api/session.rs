//! Connections to an API server with one credential, for as long as that can be trusted to be the present one.

use std::{env, net::IpAddr, path::Path, sync::Once, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{
    Client, ClientBuilder, Proxy, RequestBuilder, Url,
    dns::{Addrs, Name, Resolve, Resolving},
    redirect,
};
use spine_file::limits::DOCUMENT_BYTES_MAX;
use spine_net::{Authorities, ClientTls};
use tokio::{net::lookup_host, time::Instant};

use super::{
    kubeconfig::{Access, Cluster, unreadable},
    plugin::Issued,
};
use crate::{Error, Result};

/// Time after which files with credentials are read again. A pod's token is replaced at least two minutes before its end.
const FILE_LIFETIME: Duration = Duration::from_mins(1);
/// Time after which a plugin runs again if it names no end.
const PLUGIN_LIFETIME: Duration = Duration::from_mins(10);
const CONNECT_TIME: Duration = Duration::from_secs(10);
/// Silence after which a request has failed. The server ends a watch 10 s earlier.
const SILENCE_TIME: Duration = Duration::from_secs(40);

pub(super) struct Session {
    client: Client,
    server: Url,
    token: Option<String>,
    opened: Instant,
    lifetime: Duration,
}

impl Session {
    pub(super) async fn open(Access { cluster, user }: Access) -> Result<Self> {
        let (issued, lifetime) = match &user.exec {
            Some(plugin) => {
                let issued = plugin.run(&cluster).await?;
                let lifetime = issued.remaining().map_or(PLUGIN_LIFETIME, |remaining| remaining / 2);
                (issued, lifetime)
            }
            None => (Issued::default(), FILE_LIFETIME),
        };
        let token_of_file = user.token_file.as_deref().map(read).transpose()?;
        let token = issued.token.or(token_of_file).or(user.token).map(|token| token.trim().to_owned());
        let certificate = pem(user.client_certificate_data.as_deref(), user.client_certificate.as_deref())?;
        let key = pem(user.client_key_data.as_deref(), user.client_key.as_deref())?;
        let (client, server) = connect_to(&cluster)?;
        let mut tls = trust(&cluster, &server)?;
        if let Some(certificate) = issued.client_certificate_data.or(certificate) {
            let both = format!("{certificate}\n{}", issued.client_key_data.or(key).unwrap_or_default());
            let unusable =
                |error| invalid(&format!("a client certificate or key that can't be used: {error}"));
            tls = tls.showing_pem(both.as_bytes()).map_err(unusable)?;
        }
        let client = client.tls_backend_preconfigured(tls.offering(&["http/1.1"])).build();
        let client = client
            .map_err(|error| invalid(&format!("settings that can't be used: {}", super::cause_of(&error))))?;
        Ok(Self {
            client,
            server,
            token: token.filter(|token| !token.is_empty()),
            opened: Instant::now(),
            lifetime,
        })
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.opened.elapsed() < self.lifetime
    }

    /// Parameters with empty values are left out.
    pub(super) fn get(&self, path: &str, query: &[(&str, &str)]) -> RequestBuilder {
        let mut url = self.server.clone();
        // Rancher and other gateways put a path before the API's.
        url.set_path(&format!("{}{path}", self.server.path().trim_end_matches('/')));
        url.query_pairs_mut().extend_pairs(query.iter().filter(|(_, value)| !value.is_empty()));
        let request = self.client.get(url).header("accept", "application/json");
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }
}

/// Settings of a client that follow from the cluster, and the URL to ask.
fn connect_to(cluster: &Cluster) -> Result<(ClientBuilder, Url)> {
    let server = &cluster.server;
    let complete = if server.contains("://") { server.clone() } else { format!("https://{server}") };
    let url = Url::parse(&complete).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.ok_or_else(|| invalid("a `server` that is no URL"))?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let mut client = Client::builder()
        .user_agent(concat!("spine-sync/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIME)
        .read_timeout(SILENCE_TIME)
        // The credential is for this server alone.
        .redirect(redirect::Policy::none());
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let given = |field: &Option<String>| field.clone().filter(|text| !text.is_empty());
    client = match (given(&cluster.proxy_url), given(&cluster.tls_server_name).filter(|name| *name != host)) {
        (Some(_), Some(_)) => {
            return Err(invalid("`proxy-url` with `tls-server-name`, which is not supported"));
        }
        (Some(proxy), None) => {
            let proxy = Proxy::all(&proxy).ok().filter(|_| proxy.starts_with("http"));
            client
                .proxy(proxy.ok_or_else(|| invalid("a `proxy-url` that isn't HTTP, which is not supported"))?)
        }
        (None, Some(name)) => {
            // An IP address wouldn't be resolved, so the request would go there.
            if url.set_host(Some(&name)).is_err() || url.domain().is_none() {
                return Err(invalid("a `tls-server-name` that is no host name, which is not supported"));
            }
            // A proxy would be asked for that name, and not for the server.
            if ["HTTPS_PROXY", "https_proxy"]
                .into_iter()
                .any(|it| env::var_os(it).is_some_and(|it| !it.is_empty()))
            {
                static WARNING: Once = Once::new();
                WARNING.call_once(|| {
                    tracing::warn!("HTTPS_PROXY isn't used, because the kubeconfig has `tls-server-name`");
                });
            }
            client.dns_resolver(ResolvesTo(host)).no_proxy()
        }
        (None, None) if is_local => client.no_proxy(),
        (None, None) => client,
    };
    Ok((client, url))
}

fn trust(cluster: &Cluster, server: &Url) -> Result<ClientTls> {
    let ca = pem(cluster.certificate_authority_data.as_deref(), cluster.certificate_authority.as_deref())?;
    Ok(ClientTls::trusting(match ca {
        Some(ca) => {
            Authorities::none().with_pem(ca.as_bytes()).map_err(|_| invalid("a CA that isn't PEM"))?
        }
        None if cluster.insecure_skip_tls_verify => return Ok(ClientTls::trusting_anybody()),
        // A small container has no CAs of its own.
        None if server.scheme() == "http" => Authorities::none(),
        None => Authorities::of_machine(),
    }))
}

/// Resolver that answers each name with the addresses of one host.
struct ResolvesTo(String);

impl Resolve for ResolvesTo {
    fn resolve(&self, _name: Name) -> Resolving {
        let host = self.0.clone();
        Box::pin(async move { Ok(Box::new(lookup_host((host, 0)).await?) as Addrs) })
    }
}

/// Content of a field that a kubeconfig has in base64, or else in a file.
fn pem(data: Option<&str>, file: Option<&Path>) -> Result<Option<String>> {
    let Some(data) = data.filter(|data| !data.is_empty()) else { return file.map(read).transpose() };
    let bytes = BASE64_STANDARD.decode(data.split_whitespace().collect::<String>()).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Some).ok_or_else(|| invalid("a field `…-data` that isn't PEM in base64"))
}

fn read(path: &Path) -> Result<String> {
    spine_file::read_text(path, DOCUMENT_BYTES_MAX).map_err(|error| unreadable(path, &error))
}

fn invalid(what: &str) -> Error {
    Error::Config(format!("the kubeconfig has {what}"))
}
