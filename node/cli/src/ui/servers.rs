//! HTTP ports of a cluster, to which `spine ui` passes its requests.

use std::{
    fmt::{self, Display},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{body::Body, response::Response};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use spine_client::{Client, Error, TlsFiles};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_net::{Authorities, ClientTls, OsNet};
use spine_server::config::{HostPort, defaults};
use spine_ui::proxied::{CREDENTIAL_HEADER, PREFIX_HEADER};
use tokio::time::timeout;
use url::Url;

use crate::{Connection, Streams, exit::Failure};

/// Least time for the response to a form. A server without a leader waits for one before it answers.
const FORM_TIME: Duration = Duration::from_secs(30);
/// Headers of the browser that a page depends on. Cookies are not among them.
const PASSED_ON: [HeaderName; 3] =
    [header::CONTENT_TYPE, header::IF_NONE_MATCH, HeaderName::from_static("last-event-id")];

/// Servers that are asked in turn, with the command's credential.
pub(super) struct Servers {
    ports: Vec<HttpPort>,
    /// Index of the one that has answered last.
    current: AtomicUsize,
    connection: Connection,
    secret: String,
}

#[derive(PartialEq)]
struct HttpPort {
    address: HostPort,
    has_tls: bool,
}

impl Servers {
    /// Finds the ports, unless `given` has their URLs. Fails if none of them serves the UI.
    pub(super) async fn find(
        connection: Connection,
        given: &[String],
        secret: &str,
        streams: &mut Streams<'_>,
    ) -> Result<Self, Failure> {
        let mut ports = given.iter().map(|url| HttpPort::parse(url)).collect::<Result<Vec<_>, _>>()?;
        if ports.is_empty() {
            let client = connection.client(streams).await?;
            ports = known_ports(&connection, &client).await?;
            if connection.credential().is_ok_and(|it| it.is_some())
                && let Err(error @ Error::Refused(_)) = client.stale().governance.who_am_i().await
            {
                writeln!(streams.err, "warning: the pages will ask for a login: {error}")?;
            }
        } else {
            connection.check(streams)?;
            ports.iter().try_for_each(|port| port.check_given(&connection))?;
        }
        let servers = Self { ports, current: AtomicUsize::new(0), connection, secret: secret.to_owned() };
        let (head, ()) = Request::new(()).into_parts();
        servers.forward(&head, "/ui/assets/icon.svg", Body::empty()).await.map_err(Failure::Other)?;
        Ok(servers)
    }

    /// Passes a request on. A read goes to each server until one answers. A form is sent at most once.
    pub(super) async fn forward(&self, head: &Parts, target: &str, body: Body) -> Result<Response, String> {
        let headers = self.headers(&head.headers)?;
        let is_form = head.method == Method::POST;
        if let Some(refusal) = self.connection.write_refusal.as_ref().filter(|_| is_form) {
            return Err(refusal.clone());
        }
        let time = if is_form { FORM_TIME.max(self.connection.timeout) } else { self.connection.timeout };
        let mut body = is_form.then_some(body);
        let mut problems = Vec::new();
        let first = self.current.load(Ordering::Relaxed);
        for at in (first..self.ports.len()).chain(0..first) {
            let port = &self.ports[at];
            let sender = match within(self.connection.timeout, port.connect(&self.connection.tls)).await {
                Ok(sender) => sender,
                Err(problem) => {
                    problems.push(format!("{port}: {problem}"));
                    continue;
                }
            };
            let request = Request::builder().method(&head.method).uri(target);
            let mut request =
                request.body(body.take().unwrap_or_default()).map_err(|error| error.to_string())?;
            *request.headers_mut() = headers.clone();
            request.headers_mut().extend(port.address.to_string().parse().ok().map(|it| (header::HOST, it)));
            match within(time, exchange(sender, request)).await {
                Ok(response) => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(problem) if is_form => {
                    return Err(format!(
                        "the outcome is unknown: look whether the change was made before you repeat it. {port}: {problem}"
                    ));
                }
                Err(problem) => problems.push(format!("{port}: {problem}")),
            }
        }
        Err(format!("no server shows the UI: {}", problems.join("; ")))
    }

    /// The credential is read for each request, because a login or a renewal replaces its file.
    fn headers(&self, of_browser: &HeaderMap) -> Result<HeaderMap, String> {
        let passed_on =
            PASSED_ON.into_iter().filter_map(|name| Some((name.clone(), of_browser.get(name)?.clone())));
        let mut headers: HeaderMap = passed_on.collect();
        headers.insert(PREFIX_HEADER, HeaderValue::from_str(&self.secret).expect("hexadecimal digits"));
        if let Some(credential) = self.connection.credential().map_err(|error| error.to_string())? {
            let value = HeaderValue::from_str(credential.trim());
            headers.insert(CREDENTIAL_HEADER, value.map_err(|_| "the credential isn't one line of text")?);
        }
        Ok(headers)
    }
}

/// Ports of the context, and then those of the members. They have TLS if the connection has.
async fn known_ports(connection: &Connection, client: &Client) -> Result<Vec<HttpPort>, Failure> {
    let context = connection.context()?.filter(|_| connection.has_addresses_of_context());
    let urls = context.and_then(|context| context.urls()).into_iter().flat_map(|urls| urls.split(','));
    let mut ports = urls.map(HttpPort::parse).collect::<Result<Vec<_>, _>>()?;
    let has_tls = connection.has_tls();
    // A server's own context names its plain port, which any user could take while the server restarts.
    ports.retain(|port| port.has_tls || !has_tls);
    let members = match client.stale().members.list().await {
        Ok(members) => members,
        Err(error) if ports.is_empty() => return Err(error.into()),
        Err(_) => Vec::new(),
    };
    let is_loopback = |address: &String| address.parse().is_ok_and(|address: HostPort| address.is_loopback());
    let is_local = client.servers().iter().any(is_loopback);
    for member in members {
        let address = if has_tls { member.addresses.get("https") } else { Some(&member.http_address) };
        // The loopback address of another machine would lead the credential to whoever listens here.
        let address =
            address.filter(|address| client.may_use(address) && (is_local || !is_loopback(address)));
        let port =
            address.and_then(|address| address.parse().ok()).map(|address| HttpPort { address, has_tls });
        let new = port.filter(|port| !ports.contains(port));
        ports.extend(new);
    }
    if ports.is_empty() && !has_tls && client.host().is_some() {
        // The agent of this host passes the UI on. If it has moved one port, the other may be a stranger's.
        let agents = client.servers().into_iter().filter_map(|address| address.parse::<HostPort>().ok());
        let usual = agents.filter(|agent| agent.is_loopback() && agent.port == defaults::GRPC_PORT);
        let http = usual.map(|agent| HostPort::new(&agent.host, defaults::HTTP_PORT));
        ports.extend(http.map(|address| HttpPort { address, has_tls }));
    }
    if ports.is_empty() {
        let problem = "no HTTP port of the servers is known that this machine can use; name one with --url";
        return Err(Failure::Usage(problem.into()));
    }
    Ok(ports)
}

impl HttpPort {
    fn parse(text: &str) -> Result<Self, Failure> {
        let parse = || {
            let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
            let host = url.host_str()?.trim_matches(['[', ']']);
            let is_bare = matches!(url.path(), "/" | "/ui" | "/ui/") && url.username().is_empty();
            let address = HostPort::new(host, url.port_or_known_default()?);
            is_bare.then(|| Self { address, has_tls: url.scheme() == "https" })
        };
        parse().ok_or_else(|| Failure::Usage(format!("{text:?} is no URL such as https://10.0.0.1:8501")))
    }

    /// Refuses a port of `--url` that would get the credential without proving to be the cluster's. One on loopback is
    /// the user's own agent or tunnel.
    fn check_given(&self, connection: &Connection) -> Result<(), Failure> {
        let is_verified = self.has_tls && connection.tls.ca.is_some();
        let is_of_other_cluster =
            connection.context()?.is_some_and(|context| !context.covers(&self.to_string()));
        let loses_tls = connection.has_tls() && !self.has_tls;
        if self.address.is_loopback() || is_verified || !(is_of_other_cluster || loses_tls) {
            return Ok(());
        }
        Err(Failure::Usage(format!(
            "--url: your credential would go to {self}, which can't prove that it is this cluster; give the https:// URL \
             of a server, or choose its context"
        )))
    }

    async fn connect(&self, tls: &TlsFiles) -> Result<SendRequest<Body>, String> {
        let dialled = spine_net::dial_address(&OsNet, &self.address.to_string()).await;
        let mut stream = dialled.map_err(|error| error.to_string())?;
        if self.has_tls {
            let name = tls.server_name.as_ref().unwrap_or(&self.address.host);
            let name = ServerName::try_from(name.clone()).map_err(|error| format!("{name:?}: {error}"))?;
            let secured = spine_net::secure(stream, name, Arc::new(tls_config(tls)?)).await;
            stream = secured.map_err(|error| error.to_string())?;
        }
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|it| it.to_string())?;
        // It ends with the response, or when that is dropped.
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl Display for HttpPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }
}

/// The files are read for each connection, because a rotation of the CA replaces them.
fn tls_config(files: &TlsFiles) -> Result<ClientConfig, String> {
    let problem = |file: &Path, error: &dyn Display| format!("{}: {error}", file.display());
    let read =
        |file: &Path| spine_file::read_text(file, SMALL_FILE_BYTES_MAX).map_err(|it| problem(file, &it));
    let authorities = match &files.ca {
        Some(file) => {
            Authorities::none().with_pem(read(file)?.as_bytes()).map_err(|it| problem(file, &it))?
        }
        None => Authorities::of_machine(),
    };
    let mut tls = ClientTls::trusting(authorities);
    if let Some(certificate) = &files.certificate {
        let key = files.key.as_deref().filter(|key| key != certificate).map(read).transpose()?;
        let pem = format!("{}\n{}", read(certificate)?, key.unwrap_or_default());
        tls = tls.showing_pem(pem.as_bytes()).map_err(|error| problem(certificate, &error))?;
    }
    Ok(tls.offering(&["http/1.1"]))
}

async fn exchange(mut sender: SendRequest<Body>, request: Request<Body>) -> Result<Response, String> {
    let mut response = sender.send_request(request).await.map_err(|error| error.to_string())?;
    // The UI of an older release has ignored the credential, and its links lack the secret.
    if response.headers_mut().remove(PREFIX_HEADER).is_none() {
        return Err(match response.status() {
            StatusCode::OK | StatusCode::SEE_OTHER => {
                "it is no server of Spine 0.7 or later; open its own /ui/ instead".to_owned()
            }
            status => format!("it answers {status}"),
        });
    }
    for name in [header::SET_COOKIE, header::CONNECTION, header::TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    Ok(response.map(Body::new))
}

async fn within<T>(time: Duration, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(time, work).await.unwrap_or_else(|_| Err(format!("no answer within {time:?}")))
}
