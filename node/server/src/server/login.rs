//! Requests to the systems whose credentials are accepted, for logins.
//!
//! An operator configures their addresses, so these aren't restricted as those of health checks are.
//! Redirects aren't followed: no other address is contacted, apart from the proxy that `HTTPS_PROXY` names.

use std::{
    fmt::Display,
    future::ready,
    io,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{TryFutureExt, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::{
    client::{
        legacy::connect::proxy::Tunnel,
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use rustls::{ClientConfig, pki_types::ServerName};
use spine_core::WallTime;
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_net::{Authorities, ClientTls, DialError};
use spine_registry::{
    Registry,
    login::{Identities, LoginHost, LoginRequest},
};
use spine_replica::{
    connector, limits,
    world::{
        World,
        net::{Net, Stream},
    },
};
use tokio::time::timeout;
use tower::{ServiceExt, service_fn};
use url::{Host, Position};

use crate::config::shown_path;

/// Types of the responses. Kubernetes sends its keys only as the second one.
const ACCEPTED: &str = "application/json, application/jwk-set+json";

/// Time for the response of an OIDC provider. A person waits for it, and would have to begin again.
const PROVIDER_TIME_MAX: Duration = Duration::from_secs(15);
/// Characters of a provider's description of an error that are repeated.
const DESCRIPTION_CHARS_MAX: usize = 300;

/// Functions of this server for logins.
pub(super) struct LoginClient {
    world: World,
    /// File with the token for the Kubernetes API. It is read for each request, because Kubernetes replaces
    /// it.
    kubernetes_token: Option<PathBuf>,
    /// TLS with the root certificates of this machine.
    system: OnceLock<Arc<ClientConfig>>,
    /// Proxies that the environment names.
    proxies: Matcher,
}

impl LoginClient {
    pub(super) fn new(world: World, kubernetes_token: Option<PathBuf>) -> Self {
        Self { world, kubernetes_token, system: OnceLock::new(), proxies: Matcher::from_env() }
    }

    async fn exchange(
        &self,
        request: &LoginRequest,
        message: Request<Full<Bytes>>,
        within: Duration,
    ) -> Result<Bytes, String> {
        let answer = timeout(within, self.exchange_without_limit(request, message)).await;
        answer.unwrap_or_else(|_| Err(format!("no answer within {within:?}")))
    }

    async fn exchange_without_limit(
        &self,
        request: &LoginRequest,
        message: Request<Full<Bytes>>,
    ) -> Result<Bytes, String> {
        let url = &request.url;
        let host = url.host_str().ok_or("the address has no host")?;
        let port = url.port_or_known_default().ok_or("the address has no port")?;
        let mut stream = match self.proxy_for(request) {
            Some(proxy) => self.tunnel(&proxy, host, port).await?,
            None => connect(&*self.world.net, host, port).await?,
        };
        if url.scheme() != "http" {
            let name =
                ServerName::try_from(without_brackets(host).to_owned()).map_err(|error| error.to_string())?;
            let secured = spine_net::secure(stream, name, self.tls(&request.ca)?).await;
            stream = secured.map_err(|error| error.to_string())?;
        }
        connector::exchange(stream, message, read_body).await.map_err(|error| error.to_string())?
    }

    /// Proxy for a request. There is none for plain HTTP, where a proxy could replace the keys, and none for
    /// requests with this server's token, which go to its Kubernetes API.
    fn proxy_for(&self, request: &LoginRequest) -> Option<Intercept> {
        let is_loopback = match request.url.host()? {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(address) => address.is_loopback(),
            Host::Ipv6(address) => address.is_loopback(),
        };
        if is_loopback || request.url.scheme() != "https" || request.bearer.is_some() {
            return None;
        }
        let proxy = self.proxies.intercept(&request.url.as_str().parse().ok()?)?;
        if proxy.uri().scheme_str() != Some("http") {
            // It may be set for other programs.
            tracing::warn!(proxy = %proxy.uri(), "only http:// proxies are supported; keys are fetched without this one");
            return None;
        }
        Some(proxy)
    }

    /// Connects to a host through a proxy.
    async fn tunnel(&self, proxy: &Intercept, host: &str, port: u16) -> Result<Box<dyn Stream>, String> {
        // The address has no password: that is in `basic_auth`.
        let address = proxy.uri();
        let failed = |error: &dyn Display| format!("the proxy {address}: {error}");
        let name = address.host().ok_or_else(|| failed(&"it has no host"))?;
        let stream = connect(&*self.world.net, name, address.port_u16().unwrap_or(80)).await;
        let stream = stream.map_err(|error| failed(&error))?;
        let target = Uri::try_from(format!("https://{host}:{port}")).map_err(|error| failed(&error))?;
        open_tunnel(stream, proxy, target).await.map_err(|error| failed(&error))
    }

    /// TLS with these root certificates, or with those of this machine.
    fn tls(&self, ca: &str) -> Result<Arc<ClientConfig>, String> {
        let trusting = |authorities| Arc::new(ClientTls::trusting(authorities).offering(&[]));
        if ca.is_empty() {
            return Ok(self.system.get_or_init(|| trusting(Authorities::of_machine())).clone());
        }
        let authorities = Authorities::none().with_pem(ca.as_bytes());
        authorities.map(trusting).map_err(|error| format!("the CA certificate: {error}"))
    }
}

async fn connect(net: &dyn Net, host: &str, port: u16) -> Result<Box<dyn Stream>, String> {
    spine_net::OpenFiles::of_process().check_room_for_client().map_err(|error| error.to_string())?;
    spine_net::dial(net, without_brackets(host), port, None).await.map_err(|error| match error {
        DialError::Unresolved(_, error) => format!("can't resolve {host}: {error}"),
        DialError::NoAddress(_) => format!("{host} has no address"),
        DialError::Denied(_) | DialError::Connect(..) | DialError::Tls(_) => error.to_string(),
    })
}

/// Asks a proxy to connect the stream to a target. As an `async fn`, the compiler couldn't prove that it is
/// `Send`.
fn open_tunnel(
    stream: Box<dyn Stream>,
    proxy: &Intercept,
    target: Uri,
) -> BoxFuture<'static, Result<Box<dyn Stream>, String>> {
    let mut stream = Some(TokioIo::new(stream));
    let connector =
        service_fn(move |_: Uri| ready(stream.take().ok_or_else(|| io::Error::other("it is in use"))));
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credential) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credential.clone());
    }
    let opened = tunnel.oneshot(target).map_ok(TokioIo::into_inner);
    Box::pin(opened.map_err(|error| error.to_string()))
}

/// Host of a URL, without the brackets around an IPv6 address.
fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

fn message(
    request: &LoginRequest,
    body_type: &str,
    authorization: Option<&str>,
) -> Result<Request<Full<Bytes>>, String> {
    let url = &request.url;
    let body = request.body.clone().unwrap_or_default();
    let mut builder = Request::builder()
        .method(if request.body.is_some() { Method::POST } else { Method::GET })
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(header::HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(header::USER_AGENT, "Spine")
        .header(header::ACCEPT, ACCEPTED)
        .header(header::CONNECTION, "close");
    if request.body.is_some() {
        builder = builder.header(header::CONTENT_TYPE, body_type);
    }
    if let Some(text) = authorization {
        let value = HeaderValue::from_str(text);
        let mut value = value.map_err(|_| "the token contains characters that a header can't have")?;
        value.set_sensitive(true);
        builder = builder.header(header::AUTHORIZATION, value);
    }
    builder.body(Full::new(body)).map_err(|error| error.to_string())
}

async fn read_body(response: Response<Incoming>) -> Result<Bytes, String> {
    let status = response.status();
    let body = Limited::new(response.into_body(), crate::limits::LOGIN_ANSWER_BYTES_MAX).collect().await;
    let body = body.map(http_body_util::Collected::to_bytes);
    if !status.is_success() {
        // An OIDC provider names its reason in one word, such as `invalid_client`.
        let json = body
            .ok()
            .and_then(|body| serde_json::from_slice::<serde_json::Value>(&body).ok())
            .unwrap_or_default();
        let is_word = |text: &&str| {
            text.len() <= 40 && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
        };
        let reason = json["error"].as_str().filter(is_word).map_or_default(|word| format!(" ({word})"));
        // The word is often the same for many causes.
        let description = json["error_description"]
            .as_str()
            .map(|text| format!(": {:?}", text.chars().take(DESCRIPTION_CHARS_MAX).collect::<String>()));
        return Err(format!(
            "the response has the status {status}{reason}{}",
            description.unwrap_or_default()
        ));
    }
    body.map_err(|error| format!("the response can't be read: {error}"))
}

#[async_trait]
impl LoginHost for LoginClient {
    async fn send(&self, request: LoginRequest) -> Result<Bytes, String> {
        let authorization = request.bearer.as_ref().map(|token| format!("Bearer {token}"));
        let message = message(&request, "application/json", authorization.as_deref())?;
        self.exchange(&request, message, limits::LOGIN_TIME_MAX).await
    }

    async fn send_to_provider(
        &self,
        request: LoginRequest,
        authorization: Option<String>,
    ) -> Result<Bytes, String> {
        let message = message(&request, "application/x-www-form-urlencoded", authorization.as_deref())?;
        self.exchange(&request, message, PROVIDER_TIME_MAX).await
    }

    fn kubernetes_token(&self) -> Result<Option<Arc<str>>, String> {
        let Some(path) = &self.kubernetes_token else {
            return Ok(None);
        };
        let read = |path: &PathBuf| -> io::Result<Arc<str>> {
            Ok(spine_file::read_text(path, SMALL_FILE_BYTES_MAX)?.trim().into())
        };
        let token =
            read(path).map_err(|error| format!("can't read {}: {error}", shown_path(path).display()))?;
        Ok(Some(token))
    }

    fn wall(&self) -> WallTime {
        self.world.clock.wall()
    }

    fn random_bits(&self) -> u128 {
        self.world.rng.wide_bits()
    }
}

/// Accepts credentials of other systems at this server.
pub(super) fn accept(registry: &dyn Registry, datacenter: &str, client: LoginClient) {
    let identities = Identities::new(datacenter.into(), Arc::new(client), spine_consul::NOTATION);
    registry.access().accept_identities(Arc::new(identities));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use std::net::SocketAddr;

    use rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    };
    use spine_replica::tls;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::TlsAcceptor;
    use url::Url;

    use super::*;
    use crate::tls_authority::Authority;

    fn client() -> LoginClient {
        LoginClient::new(World::real(), None)
    }

    fn request(url: &str) -> LoginRequest {
        LoginRequest {
            url: Url::parse(url).unwrap(),
            ca: "".into(),
            bearer: Some("secret".into()),
            body: None,
        }
    }

    /// Server on this machine that gives every request the same response, or none.
    async fn serve(response: Option<String>, tls: Option<TlsAcceptor>) -> SocketAddr {
        let listener = World::real().net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.address().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream: Box<dyn Stream> = match &tls {
                    Some(tls) => match tls.accept(stream).await {
                        Ok(stream) => Box::new(stream),
                        Err(_) => continue,
                    },
                    None => stream,
                };
                answer(stream, response.as_deref()).await;
            }
        });
        address
    }

    async fn answer(mut stream: Box<dyn Stream>, response: Option<&str>) {
        head(&mut stream).await;
        match response {
            // The client may have read enough before the end.
            Some(response) => drop(stream.write_all(response.as_bytes()).await),
            None => std::future::pending().await,
        }
    }

    /// Reads the head of a request.
    async fn head(stream: &mut Box<dyn Stream>) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    /// TLS of a server with this name.
    fn acceptor(authority: &Authority, name: &str) -> TlsAcceptor {
        let issued = authority.server("idp", &[name.to_owned()], 1).unwrap();
        let chain = CertificateDer::pem_slice_iter(issued.certificate.as_bytes());
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
        let config = ServerConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain.collect::<Result<_, _>>().unwrap(), key);
        TlsAcceptor::from(Arc::new(config.unwrap()))
    }

    fn behind(proxy: &str) -> LoginClient {
        LoginClient {
            proxies: Matcher::builder().all(proxy.to_owned()).no(".internal.test").build_strict().unwrap(),
            ..client()
        }
    }

    fn request_for_keys(url: &str) -> LoginRequest {
        LoginRequest { bearer: None, ..request(url) }
    }

    fn ok(body: &str) -> String {
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    }

    #[test]
    fn a_token_is_sent_and_not_shown() {
        let message =
            message(&request("https://k8s:6443/base/api?x=1"), "application/json", Some("Bearer secret"))
                .unwrap();
        assert_eq!(message.uri(), "/base/api?x=1");
        assert_eq!(message.headers()[header::HOST], "k8s:6443");
        assert_eq!(message.headers()[header::AUTHORIZATION], "Bearer secret");
        assert!(!format!("{message:?}").contains("secret"));
    }

    #[tokio::test]
    async fn responses_are_limited_and_redirects_are_not_followed() {
        let largest = "x".repeat(crate::limits::LOGIN_ANSWER_BYTES_MAX);
        let moved = "HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n";
        let cases = [
            (Some(ok("{}")), Ok(2)),
            (Some(ok(&largest)), Ok(largest.len())),
            (Some(ok(&format!("{largest}x"))), Err("length limit exceeded")),
            (Some(moved.to_owned()), Err("302")),
        ];
        for (response, expected) in cases {
            let address = serve(response, None).await;
            let answer = client().send(request(&format!("http://{address}/keys"))).await;
            match (answer, expected) {
                (Ok(body), Ok(length)) => assert_eq!(body.len(), length),
                (Err(error), Err(text)) => assert!(error.contains(text), "{error}"),
                (answer, _) => panic!("{answer:?} instead of {expected:?}"),
            }
        }
    }

    #[tokio::test]
    async fn a_silent_server_is_given_up() {
        let address = serve(None, None).await;
        let request = request(&format!("http://{address}/"));
        // Only the limit can end this wait, and nothing else happens, so the clock runs to it.
        tokio::time::pause();
        let error = client().send(request).await.unwrap_err();
        assert_eq!(error, format!("no answer within {:?}", limits::LOGIN_TIME_MAX));
    }

    #[tokio::test]
    async fn only_the_configured_authority_vouches_for_a_server() {
        let now = World::real().clock.wall();
        let (own, other) = (Authority::create(now).unwrap(), Authority::create(now).unwrap());
        let address = serve(Some(ok("{}")), Some(acceptor(&own, "127.0.0.1"))).await;
        for (authority, is_accepted) in [(&own, true), (&other, false)] {
            let request = LoginRequest {
                ca: authority.own().unwrap().certificate.into(),
                ..request(&format!("https://{address}/"))
            };
            assert_eq!(client().send(request).await.is_ok(), is_accepted);
        }
    }

    #[test]
    fn the_type_of_the_keys_of_kubernetes_is_accepted() {
        let message = message(&request("https://k8s/openid/v1/jwks"), "application/json", None).unwrap();
        let accepted = message.headers()[header::ACCEPT].to_str().unwrap();
        assert!(accepted.split(", ").any(|kind| kind == "application/jwk-set+json"));
    }

    #[test]
    fn only_keys_from_other_machines_pass_the_proxy() {
        let client = behind("http://127.0.0.1:3128");
        for (url, is_proxied) in [
            ("https://idp.test/keys", true),
            ("https://idp.internal.test/keys", false),
            ("http://idp.test/keys", false),
            ("https://localhost/keys", false),
            ("https://127.0.0.1/keys", false),
            ("https://[::1]/keys", false),
        ] {
            assert_eq!(client.proxy_for(&request_for_keys(url)).is_some(), is_proxied, "{url}");
            assert!(client.proxy_for(&request(url)).is_none(), "{url} with a token");
        }
    }

    #[tokio::test]
    async fn keys_are_fetched_through_a_tunnel_with_tls_to_the_issuer() {
        let world = World::real();
        let authority = Authority::create(world.clock.wall()).unwrap();
        let listener = world.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let client = behind(&format!("http://user:pw@{}", listener.address().unwrap()));
        // The proxy plays the issuer, too.
        let proxy = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let head = head(&mut stream).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let stream = acceptor(&authority, "idp.test").accept(stream).await.unwrap();
            answer(Box::new(stream), Some(&ok("{}"))).await;
            head
        };
        let request = LoginRequest {
            ca: authority.own().unwrap().certificate.into(),
            ..request_for_keys("https://idp.test/keys")
        };
        let (head, keys) = tokio::try_join!(async { Ok(proxy.await) }, client.send(request)).unwrap();
        assert_eq!(keys, "{}");
        assert!(head.starts_with("CONNECT idp.test:443 "), "{head}");
        assert!(head.contains("Basic dXNlcjpwdw=="), "{head}");
    }

    #[tokio::test]
    async fn an_error_names_the_proxy_without_its_password() {
        let address = serve(Some("HTTP/1.1 407 Proxy Authentication Required\r\n\r\n".into()), None).await;
        let client = behind(&format!("http://user:hunter2@{address}"));
        let error = client.send(request_for_keys("https://idp.test/")).await.unwrap_err();
        assert!(error.contains(&address.to_string()) && error.contains("authorization required"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }

    #[test]
    fn a_proxy_of_another_kind_is_not_used() {
        let client = behind("socks5://127.0.0.1:1080");
        assert!(client.proxy_for(&request_for_keys("https://idp.test/")).is_none());
    }

    #[test]
    fn the_token_for_kubernetes_is_read_each_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let client = LoginClient::new(World::real(), Some(file.path().to_owned()));
        for token in ["first", "second"] {
            fs::write(file.path(), format!("{token}\n")).unwrap();
            assert_eq!(client.kubernetes_token().unwrap().as_deref(), Some(token));
        }
        drop(file);
        assert!(client.kubernetes_token().unwrap_err().contains("can't read"));
    }
}
