//! Answers the programs of the host with the help of the servers.
//!
//! - Clients that wait for the same change share one request to a server.
//! - While no server can be reached, or there is no leader, reads get the last response, with its age.
//! - Only a server answers writes. If its response is lost, the client is told that the outcome is unknown.
//! - A probe is no program of the host: anybody who may register a check can send one. It only reads, and
//!   gets no default token.

use std::{collections::HashMap, pin::Pin, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt, future::WeakShared};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header, request::Parts,
};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Incoming};
use parking_lot::Mutex;
use spine_consul::{AGENT_TOKEN, HOST, PROBE};
use spine_replica::probe::USER_AGENT;
use spine_server::limits::BODY_PAUSE_MAX;
use tokio::time::{Instant, sleep_until, timeout};

use super::{
    kept::{KeptAnswers, index_of},
    local::{self, Control},
    read::{Question, Read},
    servers::{Answer, NoAnswer, ServerRequest, Servers},
    tokens::TokenKind,
};
use crate::limits::{AGENT_KEPT_BYTES_MAX, AGENT_REQUEST_BYTES_MAX};

/// Pause before the servers are asked again for a client that waits.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout of a forwarded write: the server's deadline plus 1 s for the network.
const WRITE_TIME: Duration = Duration::from_secs(6);

const X_CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
const X_SPINE_OUTCOME: HeaderName = HeaderName::from_static("x-spine-outcome");
/// Headers of one connection, which aren't passed on. The body's length is set anew.
const OF_CONNECTION: [HeaderName; 8] = [
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::CONTENT_LENGTH,
    header::TE,
    header::TRAILER,
    header::UPGRADE,
    header::PROXY_AUTHORIZATION,
    header::EXPECT,
];

type Outcome = Result<Answer, NoAnswer>;
type Answering = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// Requests of clients on their way to the servers.
pub(super) struct Proxy {
    servers: Arc<Servers>,
    host: HeaderValue,
    control: Arc<Control>,
    kept: Mutex<KeptAnswers>,
    /// Requests for which clients wait, by question and target. Each ends when its last client leaves.
    shared: Mutex<HashMap<(Question, String), WeakShared<Answering>>>,
}

impl Proxy {
    pub(super) fn new(servers: Arc<Servers>, control: Arc<Control>) -> Self {
        let host = HeaderValue::from_str(control.node.as_str());
        Self {
            servers,
            host: host.unwrap_or(HeaderValue::from_static("")),
            control,
            kept: Mutex::new(KeptAnswers::new(AGENT_KEPT_BYTES_MAX)),
            shared: Mutex::default(),
        }
    }

    /// Answers a request.
    pub(super) async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (mut parts, body) = request.into_parts();
        if !is_probe(&parts) {
            self.add_default_token(&mut parts);
        } else if !parts.method.is_safe() {
            let text = "Permission denied: a health check may only read from an agent";
            return refusal(StatusCode::FORBIDDEN, text);
        }
        let local = local::call(&parts);
        if local.is_none() {
            if parts.method == Method::GET && !is_streamed(&parts) {
                let read = Read::of(&parts.uri, &parts.headers);
                let headers = self.headers(&parts);
                return response(self.read(read, headers).await);
            }
            let size = body.size_hint().exact();
            if is_streamed(&parts) || size.is_none_or(|size| size > AGENT_REQUEST_BYTES_MAX as u64) {
                return self.stream(&parts, body).await;
            }
        }
        let body = Limited::new(body, AGENT_REQUEST_BYTES_MAX).collect();
        let body = match timeout(BODY_PAUSE_MAX, body).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(_)) | Err(_) => return refusal(StatusCode::BAD_REQUEST, "Request body could not be read"),
        };
        if let Some(call) = local {
            return self.control.answer(call, self.headers(&parts), &body).await;
        }
        if acts_on_node(&parts) {
            self.control.await_presence().await;
        }
        response(self.servers.send(&self.request(&parts, body)).await)
    }

    fn add_default_token(&self, request: &mut Parts) {
        if let Some(token) = self.control.tokens.get(TokenKind::Default)
            && spine_consul::credential_of(&request.uri, &request.headers).is_none()
            && let Ok(token) = HeaderValue::try_from(token)
        {
            request.headers.insert(X_CONSUL_TOKEN, token);
        }
    }

    async fn read(self: Arc<Self>, read: Read, headers: HeaderMap) -> Outcome {
        if !read.is_shared() {
            return self.read_alone(read, headers).await;
        }
        let key = (read.question.clone(), read.target.clone());
        let answering = {
            let mut shared = self.shared.lock();
            if let Some(answering) = shared.get(&key).and_then(WeakShared::upgrade) {
                answering
            } else {
                shared.retain(|_, answering| answering.upgrade().is_some());
                let answering: Answering = Box::pin(self.clone().read_alone(read, headers));
                let answering = answering.shared();
                let weak = answering.downgrade().expect("it hasn't been polled yet");
                shared.insert(key, weak);
                answering
            }
        };
        answering.await
    }

    /// Reads from a server. If there is none, the last response serves, after the time for which the client
    /// waits.
    async fn read_alone(self: Arc<Self>, read: Read, headers: HeaderMap) -> Outcome {
        let until = Instant::now() + read.wait.unwrap_or_default();
        let mut request = ServerRequest {
            method: Method::GET,
            target: read.target.clone(),
            headers,
            body: Bytes::new(),
            within: read.answered_within(),
        };
        loop {
            let asks = !self.servers.are_lost() || self.last_answer(&read).is_none();
            let failure = if asks {
                let outcome = self.servers.send(&request).await;
                if let Ok(answer) = &outcome
                    && !answer.has_no_leader()
                {
                    if answer.status == StatusCode::FORBIDDEN {
                        self.kept.lock().forget_refused(&read.question, answer);
                    } else if read.may_be_old {
                        self.kept.lock().keep(&read.question, answer, Instant::now());
                    }
                    return outcome;
                }
                Some(outcome)
            } else {
                None
            };
            let now = Instant::now();
            match (self.last_answer(&read), failure) {
                (Some(last), _) if now >= until || is_news(&last, read.seen) => return Ok(last),
                (None, Some(failure)) => return failure,
                _ => {}
            }
            sleep_until(until.min(now + RETRY_DELAY)).await;
            let left = until.saturating_duration_since(Instant::now());
            request.target = read.target_with(left);
        }
    }

    fn last_answer(&self, read: &Read) -> Option<Answer> {
        if !read.may_be_old {
            return None;
        }
        self.kept.lock().find(&read.question, Instant::now())
    }

    /// Passes on a request and its response in pieces.
    async fn stream(&self, parts: &Parts, body: Incoming) -> Response<Body> {
        match self.servers.stream(&self.request(parts, Bytes::new()), Body::new(body)).await {
            Ok(answer) => {
                let (mut parts, body) = answer.into_parts();
                remove_all(&mut parts.headers, &OF_CONNECTION);
                Response::from_parts(parts, Body::new(body))
            }
            Err(error) => response(Err(error)),
        }
    }

    fn request(&self, parts: &Parts, body: Bytes) -> ServerRequest {
        ServerRequest {
            method: parts.method.clone(),
            target: Read::of(&parts.uri, &parts.headers).target,
            headers: self.headers(parts),
            body,
            within: WRITE_TIME,
        }
    }

    /// Headers for the server: those of the client, with its credential in one place, and the name of this
    /// host with its proof.
    fn headers(&self, parts: &Parts) -> HeaderMap {
        let mut headers = parts.headers.clone();
        remove_all(&mut headers, &OF_CONNECTION);
        // Responses are kept and shared, so they come without compression.
        remove_all(
            &mut headers,
            &[header::ACCEPT_ENCODING, header::AUTHORIZATION, X_CONSUL_TOKEN, AGENT_TOKEN],
        );
        let credential = spine_consul::credential_of(&parts.uri, &parts.headers);
        if let Some(mut token) = credential.and_then(|token| HeaderValue::from_str(&token.0).ok()) {
            token.set_sensitive(true);
            headers.insert(X_CONSUL_TOKEN, token);
        }
        headers.insert(HOST, self.host.clone());
        // The token may be in a file, which other requests needn't wait for.
        if acts_on_node(parts) {
            headers.insert(AGENT_TOKEN, self.control.tokens.proof());
        }
        headers
    }
}

fn remove_all(headers: &mut HeaderMap, names: &[HeaderName]) {
    for name in names {
        headers.remove(name);
    }
}

/// True for the request of a health check. Those of release 0.4.0 have only their user agent to show it.
fn is_probe(parts: &Parts) -> bool {
    let user_agent = parts.headers.get(header::USER_AGENT);
    parts.headers.contains_key(PROBE) || user_agent.is_some_and(|name| name == USER_AGENT)
}

/// True for requests that need the host's node.
fn acts_on_node(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path.starts_with("/v1/agent/") || path == "/v1/session/create"
}

/// True for requests whose bodies may be larger than the memory of an agent.
fn is_streamed(parts: &Parts) -> bool {
    parts.uri.path() == "/v1/snapshot"
}

/// True if a response is newer than what the client has seen.
fn is_news(answer: &Answer, seen: u64) -> bool {
    seen > 0 && index_of(&answer.headers).is_some_and(|index| index > seen)
}

fn response(outcome: Outcome) -> Response<Body> {
    let error = match outcome {
        Ok(answer) => {
            let mut response = Response::new(Body::from(answer.body));
            *response.status_mut() = answer.status;
            *response.headers_mut() = answer.headers;
            remove_all(response.headers_mut(), &OF_CONNECTION);
            return response;
        }
        Err(error) => error,
    };
    // Clients try again after this status.
    let mut response = refusal(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string());
    if let NoAnswer::Unknown(_) = error {
        response.headers_mut().insert(X_SPINE_OUTCOME, HeaderValue::from_static("unknown"));
    }
    response
}

/// Plain text response of the agent itself.
pub(super) fn refusal(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(text.to_owned()));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use futures::future::join_all;
    use spine_replica::world::net::OsNet;
    use spine_server::definitions::registrar::DefinitionFiles;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        host::Presence,
        servers::tests::{MockServer, OK},
    };

    #[tokio::test]
    async fn equal_reads_that_wait_share_one_request() {
        let server = MockServer::start(OK).await;
        let servers = Arc::new(Servers::new(Arc::new(OsNet), None, vec![server.address], 0));
        let control = Control {
            node: spine_core::NodeName::parse("web7").unwrap(),
            servers: servers.clone(),
            files: DefinitionFiles::open(None).unwrap(),
            tokens: Arc::default(),
            presence: Arc::new(watch::Sender::new(Presence::Registered)),
        };
        let proxy = Arc::new(Proxy::new(servers, Arc::new(control)));
        for (target, requests) in
            [("/v1/kv/a?index=7&wait=5s", 1), ("/v1/kv/a", 20), ("/v1/kv/a?index=7&consistent", 20)]
        {
            let read = Read::of(&target.parse().unwrap(), &HeaderMap::new());
            let reads = (0..20).map(|_| proxy.clone().read(read.clone(), HeaderMap::new()));
            assert!(join_all(reads).await.iter().all(Result::is_ok));
            assert_eq!(server.requests.swap(0, Ordering::Relaxed), requests, "{target}");
        }
    }
}
