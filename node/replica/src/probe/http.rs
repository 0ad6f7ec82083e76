//! HTTP probe: status 2xx is passing, 429 is a warning, and everything else is critical.
//!
//! A redirect is followed if the check's options allow it, and is critical otherwise. Each new address is
//! checked like the first one, so a target can't send this server to an address that a check couldn't name.

use std::str::FromStr;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use spine_core::{
    HttpProbe, Status,
    health::{BEFORE_BODY, without_password},
    limits::OUTPUT_BYTES_MAX,
};
use spine_registry::PROBE_HEADER;
use url::Url;

use super::{
    ProbeOptions, ProbeResult,
    net::NetProber,
    redirect::{ProbeRequest, location},
};
use crate::{connector, limits::PROBE_REDIRECTS_MAX};
use spine_net::DialError;

/// User agent of probes whose definition names none.
const USER_AGENT: &str = "Spine Health Check";

#[derive(Debug, thiserror::Error)]
enum HttpProbeError {
    #[error("invalid URL: {0}")]
    Url(#[from] url::ParseError),
    #[error("only http and https can be probed, not {0:?}")]
    Scheme(String),
    #[error("the URL has no host")]
    NoHost,
    #[error("invalid method {0:?}")]
    Method(String),
    #[error("invalid header {0:?}")]
    Header(String),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("{}", with_cause(.0))]
    Exchange(#[from] hyper::Error),
    #[error("redirected to {0}: {1}")]
    Redirected(String, Box<HttpProbeError>),
    #[error("more than {PROBE_REDIRECTS_MAX} redirects")]
    Redirects,
}

impl HttpProbeError {
    fn dial_error(&self) -> Option<&DialError> {
        match self {
            Self::Dial(error) => Some(error),
            // The instance has responded, so only a denial of the next address matters.
            Self::Redirected(_, error) => error.dial_error().filter(|error| error.is_denied()),
            Self::Url(_)
            | Self::Scheme(_)
            | Self::NoHost
            | Self::Method(_)
            | Self::Header(_)
            | Self::Exchange(_)
            | Self::Redirects => None,
        }
    }
}

/// Text of a hyper error with its cause. The error itself only names the failed operation.
fn with_cause(error: &hyper::Error) -> String {
    let cause = std::error::Error::source(error);
    cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// Beginning of a probe's output.
pub(super) fn title(probe: &HttpProbe) -> String {
    let url = Url::parse(&probe.url);
    let url = without_password(url.as_ref().map_or(&*probe.url, Url::as_str));
    format!("HTTP {} {url}", method(probe))
}

fn method(probe: &HttpProbe) -> &str {
    if probe.method.is_empty() { "GET" } else { &probe.method }
}

pub(super) async fn run(prober: &NetProber, probe: &HttpProbe, options: &ProbeOptions) -> ProbeResult {
    let title = title(probe);
    match ask(prober, probe, options).await {
        Ok(TargetResponse { status, body, .. }) => {
            let health = match status {
                StatusCode::TOO_MANY_REQUESTS => Status::Warning,
                status if status.is_success() => Status::Passing,
                _ => Status::Critical,
            };
            let body = String::from_utf8_lossy(&body);
            ProbeResult::new(health, format!("{title}: {status}{BEFORE_BODY}{body}"))
        }
        Err(error) => ProbeResult::failed(format!("{title}: {error}"), error.dial_error()),
    }
}

/// Response of a target.
struct TargetResponse {
    status: StatusCode,
    /// Target of a redirect that should be followed. The body isn't read then.
    location: Option<String>,
    body: Bytes,
}

/// Sends the request and follows redirects. Returns the last response.
async fn ask(
    prober: &NetProber,
    probe: &HttpProbe,
    options: &ProbeOptions,
) -> Result<TargetResponse, HttpProbeError> {
    let named = method(probe);
    let method = Method::from_str(named).map_err(|_| HttpProbeError::Method(named.to_owned()))?;
    let mut request = ProbeRequest::first(probe, Url::parse(&probe.url)?, method, options);
    let mut answer = send(prober, &request).await?;
    for _ in 0..PROBE_REDIRECTS_MAX {
        let Some(location) = &answer.location else {
            return Ok(answer);
        };
        request = request
            .redirected(answer.status, location)
            .map_err(|error| HttpProbeError::Redirected(location.clone(), Box::new(error.into())))?;
        answer = send(prober, &request).await.map_err(|error| {
            HttpProbeError::Redirected(without_password(request.url.as_str()).into(), Box::new(error))
        })?;
    }
    match answer.location {
        Some(_) => Err(HttpProbeError::Redirects),
        None => Ok(answer),
    }
}

async fn send(prober: &NetProber, request: &ProbeRequest) -> Result<TargetResponse, HttpProbeError> {
    let url = &request.url;
    let tls = match url.scheme() {
        "http" => false,
        "https" => true,
        other => return Err(HttpProbeError::Scheme(other.to_owned())),
    };
    let follows = request.options.follow_redirects;
    let message = message(request)?;
    let host = url.host_str().ok_or(HttpProbeError::NoHost)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = url.port_or_known_default().ok_or(HttpProbeError::NoHost)?;
    let mut stream = prober.dial(host, port).await?;
    if tls {
        stream = prober.tls.handshake(stream, request.options.handshake(host, b"http/1.1")).await?;
    }
    Ok(connector::exchange(stream, message, move |response| read(response, follows)).await?)
}

fn message(request: &ProbeRequest) -> Result<Request<Full<Bytes>>, HttpProbeError> {
    let url = &request.url;
    let mut message = Request::new(Full::new(Bytes::copy_from_slice(request.body.as_bytes())));
    *message.method_mut() = request.method.clone();
    // The path and query of a parsed URL are valid in a URI. An empty path is "/".
    let target = url[url::Position::BeforePath..url::Position::AfterQuery].parse();
    *message.uri_mut() = target.map_err(|_| HttpProbeError::NoHost)?;
    *message.headers_mut() = headers(request)?;
    Ok(message)
}

fn headers(request: &ProbeRequest) -> Result<HeaderMap, HttpProbeError> {
    let url = &request.url;
    let mut headers = HeaderMap::new();
    let own = |value: &str| HeaderValue::from_str(value).map_err(|_| HttpProbeError::NoHost);
    headers.insert(header::HOST, own(&url[url::Position::BeforeHost..url::Position::AfterPort])?);
    headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    headers.insert(header::ACCEPT, HeaderValue::from_static("text/plain, text/*, */*"));
    if !url.username().is_empty() {
        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        headers
            .insert(header::AUTHORIZATION, own(&format!("Basic {}", BASE64_STANDARD.encode(credentials)))?);
    }
    for (name, values) in &request.headers {
        let malformed = || HttpProbeError::Header(name.to_string());
        let name = HeaderName::from_str(name).map_err(|_| malformed())?;
        headers.remove(&name);
        for value in values {
            headers.append(&name, HeaderValue::from_str(value).map_err(|_| malformed())?);
        }
    }
    // The connection serves a single request, and hyper sets the headers for the body's length.
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::TRANSFER_ENCODING);
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    // Set last, so that no definition hides from an agent that this is a probe.
    headers.insert(PROBE_HEADER, HeaderValue::from_static("1"));
    Ok(headers)
}

async fn read(response: Response<Incoming>, follows: bool) -> TargetResponse {
    let status = response.status();
    let location = location(status, response.headers()).filter(|_| follows);
    let body = match location {
        Some(_) => Bytes::new(),
        None => beginning(response).await,
    };
    TargetResponse { status, location, body }
}

/// Reads as much of the body as fits into the output. The rest isn't read, and an error in it doesn't matter,
/// because the status line has already given the result.
async fn beginning(response: Response<Incoming>) -> Bytes {
    let mut body = response.into_body();
    let mut beginning = Vec::new();
    while beginning.len() < OUTPUT_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        if let Ok(data) = frame.into_data() {
            let room = OUTPUT_BYTES_MAX - beginning.len();
            beginning.extend_from_slice(&data[..data.len().min(room)]);
        }
    }
    beginning.into()
}
