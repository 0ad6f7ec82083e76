//! Answers the programs of the host with the help of the servers.
//!
//! - Lists of instances come from the [copy](crate::copy) if the request allows that.
//! - Clients that wait for the same change share one request to a server.
//! - A long response passes in pieces, to one client, and isn't kept.
//! - While no server can be reached, or there is no leader, reads get the last list or response, with its age and
//!   with the host's own changes. A key is repeated only for `?stale`.
//! - Changes of the host's services go through `programs`. Only a server answers other writes. If its
//!   response is lost, the client is told that the outcome is unknown.
//! - A probe is no program of the host: anybody who may register a check can send one. It only reads, and
//!   gets no default token.

use std::{collections::HashMap, pin::Pin, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt, future::WeakShared};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header, request::Parts,
};
use hyper::body::{Body as _, Incoming};
use parking_lot::Mutex;
use spine_consul::{
    AGENT_TOKEN, HOST, HOST_LISTENERS, PROBE, classify,
    host::{ERROR_CODE, HAS_SESSION, HOST_ADDRESS, RIGHTS, session_checks},
    instances::listed_service,
    offer::{self, HostWrite},
};
use spine_core::ServiceName;
use spine_model::Ignored;
use tokio::time::{Instant, sleep_until};

use super::{
    control,
    copy::{Bodies, CopyKey, CopyRead, ListSource},
    corrections::corrected,
    host::{ANSWER_TIME, Host, RETRY_DELAY},
    kept::{INDEX, index_of, knows_leader},
    programs::{OwnRefusal, ProgramWrite, WriteError, WriteForm, Written},
    read::{Question, Read},
    servers::{
        Answer, Lane, LongAnswer, NoAnswer, Reply, ServerRequest, Verdict, X_CONSUL_TOKEN, X_SPINE_OUTCOME,
    },
    statements::NO_RIGHTS,
    suspicion::{Size, Sizes},
    tokens::{Token, TokenKind},
    upload::{Upload, Uploads},
};
use crate::limits::AGENT_REQUEST_BYTES_MAX;

/// Headers of one connection, which aren't passed on. The body's length is set anew. The first three are between
/// the agent and a server: a client must not choose the question about rights.
const OF_CONNECTION: [HeaderName; 11] = [
    RIGHTS,
    ERROR_CODE,
    HAS_SESSION,
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::CONTENT_LENGTH,
    header::TE,
    header::TRAILER,
    header::UPGRADE,
    header::PROXY_AUTHORIZATION,
    header::EXPECT,
];

/// Response header: the agent has kept the change, and no server has it yet.
const DEFERRED: HeaderName = HeaderName::from_static("x-spine-deferred");

type Outcome = Result<Reply, NoAnswer>;
type Answering = Pin<Box<dyn Future<Output = Result<SharedReply, NoAnswer>> + Send>>;

/// Response for which several clients have waited.
#[derive(Clone)]
enum SharedReply {
    Whole(Answer),
    /// The first client takes it. On one stream, the slowest client would set the pace of all.
    Long(Arc<Mutex<Option<Box<LongAnswer>>>>),
}

/// Kept response, as a client gets it.
struct LastAnswer {
    answer: Answer,
    /// True if its index is the agent's own, because the host's changes have altered it.
    has_own_index: bool,
}

/// Requests of clients on their way to the servers.
pub(super) struct Proxy {
    host: Arc<Host>,
    /// Requests for which clients wait, by question and target. Each ends when its last client leaves.
    shared: Mutex<HashMap<(Question, String), WeakShared<Answering>>>,
    sizes: Mutex<Sizes>,
    uploads: Uploads,
    bodies: Bodies,
}

impl Proxy {
    pub(super) fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            shared: Mutex::default(),
            sizes: Sizes::new().into(),
            uploads: Uploads::new(),
            bodies: Bodies::new(),
        }
    }

    /// Answers a request.
    pub(super) async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let (mut parts, body) = request.into_parts();
        if !parts.headers.contains_key(PROBE) {
            self.add_default_token(&mut parts);
        } else if !parts.method.is_safe() {
            let text = "Permission denied: a health check may only read from an agent";
            return refusal(StatusCode::FORBIDDEN, text);
        }
        if parts.uri.path() == "/readyz"
            && let Some(text) = self.host.refusal_text()
        {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, &text);
        }
        let local = control::call(&parts);
        if local.is_none() && parts.method == Method::GET && !is_streamed(&parts) {
            let address =
                listed_service(parts.uri.path()).map(|_| (HOST_ADDRESS, self.host.address_header()));
            let mut response = self.get(&parts).await;
            response.headers_mut().extend(address);
            return response;
        }
        let size = body.size_hint().exact();
        let is_long = size.is_some_and(|size| size > AGENT_REQUEST_BYTES_MAX as u64);
        let upload = match size {
            _ if local.is_none() && (is_long || is_streamed(&parts)) => Ok(Upload::Long(Body::new(body))),
            // The agent must see every change of its host, also one that comes in chunks.
            None if local.is_none() && !acts_on_node(&parts) => Upload::of_chunks(body).await,
            None | Some(_) => self.uploads.read(body).await.map(Upload::Whole),
        };
        let body = match upload {
            Ok(Upload::Whole(body)) => body,
            Ok(Upload::Long(body)) => return self.stream(&parts, body).await,
            Err(error) => return refusal(error.status(), &error.to_string()),
        };
        let token = Token::of(&parts.uri, &parts.headers);
        if let Some(call) = local {
            return uncancelled(async move { self.host.control(call, token.as_ref(), &body).await }).await;
        }
        let datacenter = self.host.store.get().rights.datacenter.clone();
        let mut ignored = Ignored::default();
        let write = HostWrite::decode_reporting(
            &parts.method,
            &parts.uri,
            &body,
            datacenter.as_deref(),
            &mut ignored,
        );
        let request = self.request(&parts, body);
        match write {
            Ok(Some(write)) => {
                let write = ProgramWrite { write, token, request, form: WriteForm::Http };
                let mut response =
                    uncancelled(async move { write_response(self.host.write(write).await) }).await;
                // No server has seen a deferred or repeated change.
                if response.status().is_success() {
                    offer::name_ignored_fields(response.headers_mut(), &ignored);
                }
                return response;
            }
            // This agent couldn't keep a registration that it can't read, even if a server accepted it.
            Err(invalid) if invalid.is_malformed || self.host.servers.are_lost() => {
                return refusal(invalid.status, &invalid.text);
            }
            // A newer server may accept what this agent doesn't understand.
            Ok(None) | Err(_) => {}
        }
        if acts_on_node(&parts) {
            self.host.await_presence().await;
        }
        let outcome = self.host.pass(&request).await;
        if parts.uri.path() == "/v1/session/create"
            && outcome.as_ref().is_ok_and(|it| it.status().is_success())
        {
            for check in session_checks(&request.body) {
                self.host.record_session(&check, true).await;
            }
        }
        passed_on(outcome)
    }

    async fn get(self: Arc<Self>, parts: &Parts) -> Response<Body> {
        if let Some(service) = listed_service(parts.uri.path()).filter(|_| !self.is_for_link(parts)) {
            return passed_on(Box::pin(self.list_instances(&service, parts)).await);
        }
        let is_about_host = super::offline::is_about_host(parts);
        let host = self.host.clone();
        if is_about_host
            && !host.servers.may_have_leader()
            && let Some(response) = host.answer_offline(parts).await
        {
            return response;
        }
        let headers = self.headers(parts);
        let outcome = self.read(Read::of(&parts.uri, &parts.headers), headers).await;
        let is_from_server = outcome.as_ref().is_ok_and(|reply| match reply {
            Reply::Whole(answer) => !answer.headers.contains_key(header::AGE),
            Reply::Long(_) => true,
        });
        if is_about_host
            && !is_from_server
            && let Some(response) = host.answer_offline(parts).await
        {
            return response;
        }
        passed_on(outcome)
    }

    /// True if a request names another cluster. Its indexes say nothing about the agent's copy of a service.
    fn is_for_link(&self, parts: &Parts) -> bool {
        let query = parts.uri.query().unwrap_or_default();
        if !query.contains("dc=") && !query.contains("peer=") {
            return false;
        }
        let (question, own) =
            (Read::of(&parts.uri, &parts.headers).question, self.host.store.get().rights.datacenter.clone());
        let others = question.values("dc").filter(|name| Some(&**name) != own.as_deref());
        others.chain(question.values("peer")).any(|name| !name.is_empty())
    }

    /// Reads the instances of a service, from the copy or from a server. The index doesn't fall between the two.
    async fn list_instances(self: Arc<Self>, service: &ServiceName, parts: &Parts) -> Outcome {
        let (read, token) = (Read::of(&parts.uri, &parts.headers), Token::of(&parts.uri, &parts.headers));
        let key = CopyKey::new(service, token.clone());
        let copies = &self.host.servers.copies;
        let forward = |read| self.clone().read(read, self.headers(parts));
        let mut outcome = match CopyRead::of(&self.host, &read, &parts.headers, token) {
            None => forward(read.clone()).await,
            Some(local) => match local.find(forward).await {
                ListSource::AtServer(outcome) => outcome,
                ListSource::InCopy(snapshot) => match local.answer(&snapshot, &self.bodies) {
                    Some(answer) => return Ok(Reply::Whole(answer)),
                    None => forward(local.rest()).await,
                },
            },
        };
        let index = |outcome: &Outcome| index_of(outcome.as_ref().ok()?.headers());
        // A server that lags has answered a stale read.
        let shown = copies.table().shown(&key);
        if index(&outcome).is_some_and(|index| index < shown) && self.host.servers.may_have_leader() {
            let newest = forward(read.of_newest()).await;
            if index(&newest).is_some() {
                outcome = newest;
            }
        }
        if let Some(index) = index(&outcome) {
            copies.table().record_forwarded(&key, index, Instant::now());
        }
        if let Ok(Reply::Whole(answer)) = &outcome
            && answer.status.is_success()
            && knows_leader(&answer.headers)
        {
            self.host.record_server_answer(&key, answer.body.trim_ascii() != b"[]");
        }
        outcome
    }

    fn add_default_token(&self, request: &mut Parts) {
        if let Some(token) = self.host.tokens.get(TokenKind::Default)
            && !spine_consul::has_token(&request.uri, &request.headers)
            && let Some(token) = token.header()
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
                let reading = self.clone().read_alone(read.clone(), headers.clone());
                let answering: Answering = Box::pin(reading.map(|outcome| outcome.map(SharedReply::from)));
                let answering = answering.shared();
                let weak = answering.downgrade().expect("it hasn't been polled yet");
                shared.insert(key, weak);
                answering
            }
        };
        let long = match answering.await? {
            SharedReply::Whole(answer) => return Ok(Reply::Whole(answer)),
            SharedReply::Long(long) => long.lock().take(),
        };
        match long {
            Some(long) => Ok(Reply::Long(long)),
            None => self.read_alone(read.without_waiting(), headers).await,
        }
    }

    /// Reads from a server. If there is none, the last response serves, after the time for which the client
    /// waits.
    async fn read_alone(self: Arc<Self>, read: Read, headers: HeaderMap) -> Outcome {
        let until = Instant::now() + read.wait.unwrap_or_default();
        let mut request = self.sizes.lock().judge(&read, read.request(headers), Instant::now());
        let mut has_waited = false;
        loop {
            let asks = !self.host.servers.are_lost() || self.last_answer(&read).is_none();
            let failure = if asks {
                match self.host.pass(&request).await {
                    Ok(Reply::Whole(answer)) if answer.has_no_leader() => Some(Ok(answer)),
                    Ok(reply) => return Ok(self.keep(&read, reply)),
                    Err(error @ NoAnswer::Withheld(_)) => {
                        if self.last_answer(&read).is_none() || !self.is_cut_off().await {
                            return Err(error);
                        }
                        Some(Err(error))
                    }
                    Err(error) => Some(Err(error)),
                }
            } else {
                None
            };
            let now = Instant::now();
            match (self.last_answer(&read), failure) {
                (Some(last), _) if now >= until || last.is_news(read.seen, has_waited) => {
                    return Ok(Reply::Whole(last.answer));
                }
                (None, Some(failure)) => return failure.map(Reply::Whole),
                _ => {}
            }
            sleep_until(until.min(now + RETRY_DELAY)).await;
            has_waited = true;
            let left = until.saturating_duration_since(Instant::now());
            request.target = read.target_with(left);
        }
    }

    /// True if the best server that is left doesn't answer, or has no leader. Then a kept response serves as in
    /// any outage.
    async fn is_cut_off(&self) -> bool {
        let ping = ServerRequest { within: RETRY_DELAY, ..ServerRequest::own(Method::GET, "/readyz", "") };
        !Box::pin(self.host.servers.send(&ping)).await.is_ok_and(|answer| answer.status.is_success())
    }

    /// Keeps a server's response if it is whole, and returns it for the client.
    fn keep(self: &Arc<Self>, read: &Read, reply: Reply) -> Reply {
        let host = &*self.host;
        let answer = match reply {
            Reply::Whole(answer) => answer,
            Reply::Long(mut long) => {
                let (proxy, question) = (self.clone(), read.question.clone());
                long.when_oversized(move || {
                    proxy.sizes.lock().record(&question, Size::Long);
                    // No later response would replace the kept one.
                    proxy.host.memory.forget(|kept| *kept == question);
                });
                return Reply::Long(long);
            }
        };
        if matches!(answer.status, StatusCode::OK | StatusCode::NOT_FOUND) {
            self.sizes.lock().record(&read.question, Size::Short(Instant::now()));
        }
        // A server without a leader may lack what another one, or the copy, has shown already.
        if !knows_leader(&answer.headers)
            && read.question.is_discovery()
            && let Some(index) = index_of(&answer.headers)
            && let Some(last) = self.last_answer(read)
            && index_of(&last.answer.headers) > Some(index)
        {
            return Reply::Whole(last.answer);
        }
        if answer.status == StatusCode::FORBIDDEN || answer.verdict() == Verdict::NoCopy {
            host.memory.forget(|question| *question == read.question);
            if answer.status == StatusCode::FORBIDDEN && listed_service(read.question.path()).is_some() {
                host.servers.copies.table().forget_last(|list| list.credential == read.question.credential);
            }
        } else if read.may_be_old {
            host.memory.keep_answer(&read.question, &answer);
        }
        if host.servers.may_have_leader() {
            return Reply::Whole(answer);
        }
        // A server without a leader doesn't have the host's last changes either.
        Reply::Whole(
            corrected(&answer, &read.question, &host.name, &host.store.get().offers).unwrap_or(answer),
        )
    }

    fn last_answer(&self, read: &Read) -> Option<LastAnswer> {
        if !read.may_be_old {
            return None;
        }
        let host = &*self.host;
        host.renew_from_last_list(&read.question, &self.bodies);
        let kept = host.memory.answer(&read.question).filter(|kept| read.may_repeat(kept))?;
        let corrected = corrected(&kept, &read.question, &host.name, &host.store.get().offers);
        let index = host.memory.index_for(&read.question, corrected.as_ref());
        let mut answer = corrected.unwrap_or(kept);
        if let Some(index) = index {
            answer.headers.insert(INDEX, index.into());
        }
        Some(LastAnswer { answer, has_own_index: index.is_some() })
    }

    /// Passes on a request and its response in pieces.
    async fn stream(&self, parts: &Parts, body: Body) -> Response<Body> {
        let request = self.request(parts, Bytes::new());
        let has_body = !body.is_end_stream();
        let passing = Box::pin(self.host.servers.stream(&request, body));
        let outcome = match if has_body { self.uploads.pass(passing).await } else { Ok(passing.await) } {
            Ok(outcome) => outcome,
            Err(error) => return refusal(error.status(), &error.to_string()),
        };
        if let Ok(Reply::Whole(answer)) = &outcome {
            self.host.forget_if_ended(&request, answer);
        }
        passed_on(outcome)
    }

    pub(super) fn request(&self, parts: &Parts, body: Bytes) -> ServerRequest {
        ServerRequest {
            method: parts.method.clone(),
            target: Read::of(&parts.uri, &parts.headers).target,
            headers: self.headers(parts),
            body,
            within: ANSWER_TIME,
            lane: Lane::Programs,
            is_repeatable: parts.method.is_safe()
                || classify(&parts.method, parts.uri.path()).class.is_session_renewal(),
            // A server builds the response to `HEAD` too, and the agent never learns its size.
            suspect_for: if parts.method.is_safe() { Duration::MAX } else { Duration::ZERO },
        }
    }

    /// Headers for the server: those of the client, with its credential in one place, and the name of this
    /// host with its proof.
    fn headers(&self, parts: &Parts) -> HeaderMap {
        let mut headers = parts.headers.clone();
        remove_all(&mut headers, &OF_CONNECTION);
        // Responses are kept and shared, so the client doesn't choose their compression.
        remove_all(
            &mut headers,
            &[header::ACCEPT_ENCODING, header::AUTHORIZATION, X_CONSUL_TOKEN, AGENT_TOKEN],
        );
        if let Some(token) = Token::of(&parts.uri, &parts.headers).and_then(|token| token.header()) {
            headers.insert(X_CONSUL_TOKEN, token);
            headers.insert(RIGHTS, NO_RIGHTS);
        }
        headers.insert(HOST, self.host.name_header());
        if parts.uri.path() == "/v1/agent/self" {
            headers.insert(HOST_LISTENERS, self.host.listeners.lock().header());
        }
        // The token may be in a file, which other requests needn't wait for.
        if acts_on_node(parts) {
            headers.insert(AGENT_TOKEN, self.host.tokens.proof());
        }
        headers
    }
}

fn remove_all(headers: &mut HeaderMap, names: &[HeaderName]) {
    for name in names {
        headers.remove(name);
    }
}

/// True for requests that need the host's node.
fn acts_on_node(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path.starts_with("/v1/agent/") || path == "/v1/session/create"
}

/// True for requests whose bodies may be larger than the memory of an agent, or have no end.
fn is_streamed(parts: &Parts) -> bool {
    matches!(parts.uri.path(), "/v1/snapshot" | "/ui/events")
}

impl LastAnswer {
    /// True if a client that has seen an index lacks this response. The agent's own indexes fall. A client that
    /// ignores those asks again at once, so it has to wait a moment for each.
    fn is_news(&self, seen: u64, has_waited: bool) -> bool {
        let is_other = |index| index > seen || index < seen && self.has_own_index && has_waited;
        seen > 0 && index_of(&self.answer.headers).is_some_and(is_other)
    }
}

impl From<Reply> for SharedReply {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Whole(answer) => Self::Whole(answer),
            Reply::Long(long) => Self::Long(Arc::new(Mutex::new(Some(long)))),
        }
    }
}

/// Response with a server's reply. If a long one breaks off, so does the client's connection.
fn passed_on(outcome: Outcome) -> Response<Body> {
    let mut long = match outcome {
        Ok(Reply::Long(long)) => long,
        Ok(Reply::Whole(answer)) => return response(Ok(answer)),
        Err(error) => return response(Err(error)),
    };
    let (status, mut headers) = (long.status, std::mem::take(&mut long.headers));
    remove_all(&mut headers, &OF_CONNECTION);
    headers.extend(long.length.map(|length| (header::CONTENT_LENGTH, HeaderValue::from(length))));
    let mut response = Response::new(long.into_body());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

pub(super) fn response(outcome: Result<Answer, NoAnswer>) -> Response<Body> {
    let error = match outcome {
        // Clients take such a status to mean that nothing was written.
        Ok(answer) if answer.status.is_client_error() && answer.headers.contains_key(X_SPINE_OUTCOME) => {
            NoAnswer::Unknown(
                format!("one server gave no response, and another one refused: {}", answer.text()).into(),
            )
        }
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

fn write_response(result: Result<Written, WriteError>) -> Response<Body> {
    match result {
        Ok(Written::Accepted(answer)) | Err(WriteError::Refused(answer)) => response(Ok(answer)),
        Ok(Written::Deferred) => deferred(),
        Err(WriteError::Own(own)) => own_refusal(&own),
        Err(WriteError::NoAnswer(error)) => response(Err(error)),
    }
}

pub(super) fn own_refusal(own: &OwnRefusal) -> Response<Body> {
    let status = match own {
        OwnRefusal::HostHasLeft | OwnRefusal::HostRefused(_) => StatusCode::INTERNAL_SERVER_ERROR,
        OwnRefusal::HostForbidden(_) => StatusCode::FORBIDDEN,
        OwnRefusal::NotTtl(_) | OwnRefusal::TakesNoReports(_) => StatusCode::BAD_REQUEST,
        OwnRefusal::StoreFull => StatusCode::TOO_MANY_REQUESTS,
    };
    refusal(status, &own.to_string())
}

/// Response to a change that waits for a server.
pub(super) fn deferred() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    response.headers_mut().insert(DEFERRED, HeaderValue::from_static("true"));
    response
}

/// Makes a response in a task, which goes on if the client leaves. So the agent learns what a server did.
pub(super) async fn uncancelled(
    response: impl Future<Output = Response<Body>> + Send + 'static,
) -> Response<Body> {
    let stopping = |_| self::response(Err(NoAnswer::Unknown("the agent is stopping".into())));
    tokio::spawn(response).await.unwrap_or_else(stopping)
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
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::future::join_all;

    use super::*;
    use crate::servers::tests::{MockServer, OK, gzip, ok_with};

    async fn proxy_for(server: &MockServer) -> (Arc<Proxy>, tempfile::TempDir) {
        let (host, place) = server.host().await;
        (Arc::new(Proxy::new(host.into())), place)
    }

    #[tokio::test]
    async fn only_a_watch_of_services_travels_compressed_and_no_program_sees_that() {
        let server = MockServer::answering(|head| {
            if head.contains("accept-encoding: gzip") {
                ok_with("content-encoding: gzip\r\n", &gzip(&b"packed"[..]))
            } else {
                ok_with("", b"plain")
            }
        });
        let (proxy, _place) = proxy_for(&server.await).await;
        for (target, body) in [
            ("/v1/health/service/web?index=7", "packed"),
            ("/v1/health/service/web", "plain"),
            ("/v1/kv/a?index=7", "plain"),
        ] {
            let read = Read::of(&target.parse().unwrap(), &HeaderMap::new());
            let Ok(Reply::Whole(answer)) = proxy.clone().read(read, HeaderMap::new()).await else {
                panic!("no whole response to {target}");
            };
            assert_eq!((&*answer.text(), answer.headers.get(header::CONTENT_ENCODING)), (body, None));
        }
    }

    #[tokio::test]
    async fn of_the_writes_of_programs_only_a_renewal_goes_to_a_second_server() {
        let (proxy, _place) = proxy_for(&MockServer::start(OK).await).await;
        let is_repeatable = |path: &str| {
            let (parts, ()) = Request::put(path).body(()).unwrap().into_parts();
            proxy.request(&parts, Bytes::new()).is_repeatable
        };
        assert!(is_repeatable("/v1/session/renew/5e"));
        assert!(!is_repeatable("/v1/session/create") && !is_repeatable("/v1/kv/a"));
    }

    #[tokio::test]
    async fn a_kept_list_replaces_a_withheld_one_only_in_an_outage() {
        const NOT_READY: &str = "HTTP/1.1 503 X\r\ncontent-length: 0\r\n\r\n";
        for (readiness, is_served) in [(OK, false), (NOT_READY, true)] {
            let has_listed = Arc::new(AtomicBool::new(false));
            let server = MockServer::answering(move |head| {
                if head.contains("/readyz") {
                    readiness.into()
                } else if has_listed.swap(true, Ordering::Relaxed) {
                    Vec::new()
                } else {
                    ok_with("x-consul-index: 7\r\n", b"[]")
                }
            });
            let (proxy, _place) = proxy_for(&server.await).await;
            let read = Read::of(&"/v1/catalog/nodes".parse().unwrap(), &HeaderMap::new());
            assert!(proxy.clone().read(read.clone(), HeaderMap::new()).await.is_ok());
            *proxy.sizes.lock() = Sizes::new();
            assert_eq!(proxy.read(read, HeaderMap::new()).await.is_ok(), is_served, "{readiness}");
        }
    }

    #[tokio::test]
    async fn equal_reads_that_wait_share_one_request() {
        let server = MockServer::start(OK).await;
        let (proxy, _place) = proxy_for(&server).await;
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
