//! Servers of a cluster, and calls to them.
//!
//! | module | subject |
//! |---|---|
//! | [`attempt`] | retry policy of calls |
//! | [`servers`], [`names`], [`follow`] | list of the servers, from addresses, DNS and the cluster |
//! | [`server`], [`connections`], [`silence`] | one server |
//! | [`resumed`], [`read_ahead`], [`rotation`] | streams that continue at another server |
//! | [`download`] | streams that don't |

mod attempt;
mod connections;
mod download;
mod exchange;
mod follow;
mod log;
mod names;
mod read_ahead;
mod resumed;
mod rotation;
mod server;
mod server_instances;
mod servers;
mod silence;
mod wrong_port;

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use spine_proto::v1;
use tokio::{sync::Notify, time::Instant};
use tonic::{Request, Status, body::Body, codegen::http, transport::Channel};
use tower::ServiceExt;

use self::{
    attempt::Attempt,
    exchange::{Call, Exchange},
    log::Log,
    server::Server,
    server_instances::ServerInstances,
    servers::Servers,
};
pub(crate) use self::{
    attempt::READ_ATTEMPT_MIN,
    connections::{Connector, Traffic},
    download::Download,
    names::{IN_PROCESS, NameLookup},
    read_ahead::MessageTiming,
    resumed::{Received, ResumedStream},
    server_instances::RegisteredInstance,
};
pub(crate) use crate::limits::MESSAGE_BYTES_MAX;
use crate::{
    credential::{Authorization, TokenSource},
    error::{Error, Failure, Kind, Result},
    limits::DURATION_MAX,
    rpc::Rpc,
    runtime::{self, anywhere},
    session::Sessions,
    tls::Tls,
};

/// Pause after the first round in which every server failed. It doubles after each round, up to
/// [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Connection pool together with the consistency of reads.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) pool: Pool,
    pub(crate) consistency: v1::Consistency,
}

impl Caller {
    pub(crate) fn consistency(&self) -> i32 {
        self.consistency.into()
    }
}

/// Settings of a pool.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent options of the client builder")]
pub(crate) struct Settings {
    pub(crate) addresses: Vec<String>,
    /// Way to a server in this process. It is the only server then, and is reached without TLS.
    pub(crate) in_process: Option<Connector>,
    pub(crate) lookup: NameLookup,
    /// Name of the context that the settings come from.
    pub(crate) context: Option<String>,
    pub(crate) tls: Tls,
    pub(crate) token: Option<TokenSource>,
    /// Text of the error for each write, if the client may only read.
    pub(crate) write_refusal: Option<String>,
    pub(crate) deadline: Duration,
    pub(crate) wait_for_server: bool,
    pub(crate) prefer_leader: bool,
    pub(crate) sessions: bool,
    pub(crate) follow_members: bool,
}

/// Servers of a client, and the deadline of a call to them. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Pool {
    shared: Arc<Shared>,
    deadline: Duration,
    /// True if its calls go to nobody but the host's agent, if the client was pointed at one.
    is_for_host: bool,
    /// True if its calls go without the token.
    is_anonymous: bool,
}

struct Shared {
    servers: Arc<Servers>,
    log: Log,
    context: Option<String>,
    /// Notified when a server has failed, and when the last clone of the pool is dropped.
    lost: Arc<Notify>,
    authorization: Option<Authorization>,
    write_refusal: Option<String>,
    wait_for_server: bool,
    /// True if the only server is in this process. Once it has stopped, it doesn't come back.
    is_in_process: bool,
    prefer_leader: bool,
    sessions: Option<Sessions>,
    server_instances: ServerInstances,
}

impl Pool {
    pub(crate) fn new(settings: &Settings) -> Result<Self> {
        let authorization = settings.token.as_ref().map(Authorization::new);
        let shared = Arc::new(Shared {
            servers: match &settings.in_process {
                Some(connector) => Servers::in_process(connector.clone()),
                None => Servers::new(&settings.addresses, &settings.tls, settings.lookup.clone())?,
            },
            log: Log::default(),
            context: settings.context.clone(),
            lost: Arc::default(),
            authorization: authorization.transpose()?,
            write_refusal: settings.write_refusal.clone(),
            wait_for_server: settings.wait_for_server,
            is_in_process: settings.in_process.is_some(),
            prefer_leader: settings.prefer_leader,
            sessions: settings.sessions.then(Sessions::default),
            server_instances: ServerInstances::default(),
        });
        if shared.authorization.is_some() {
            shared.servers.check_credential()?;
        }
        // A client in a server's process would send its credential to the others in plain text.
        if settings.follow_members && settings.in_process.is_none() {
            runtime::background()?.spawn(follow::follow(Arc::downgrade(&shared)));
        }
        Ok(Self {
            shared,
            deadline: settings.deadline.min(DURATION_MAX),
            is_for_host: false,
            is_anonymous: false,
        })
    }

    pub(crate) fn needs_agent(&self) -> bool {
        self.shared.servers.needs_agent()
    }

    /// True if the client may connect to a member at this address, which it wasn't given.
    pub(crate) fn may_use(&self, member: &str) -> bool {
        let Shared { servers, authorization, .. } = &*self.shared;
        !self.needs_agent() && (authorization.is_none() || !servers.exposes_credential(member))
    }

    /// Returns the pool for a call whose request or response has a credential. Fails if the network could read it.
    pub(crate) fn for_credential(&self) -> Result<&Self> {
        self.shared.servers.check_credential().map(|()| self)
    }

    /// Fails for a write, if the client may only read.
    fn permit(&self, kind: Kind) -> Result<()> {
        match &self.shared.write_refusal {
            Some(refusal) if kind != Kind::Read => Err(Error::Config(refusal.clone())),
            _ => Ok(()),
        }
    }

    /// Returns the same pool with another deadline for calls.
    pub(crate) fn within(&self, deadline: Duration) -> Self {
        Self { deadline: deadline.min(DURATION_MAX), ..self.clone() }
    }

    /// Returns the same pool for calls without the token.
    pub(crate) fn anonymous(&self) -> Self {
        Self { is_anonymous: true, ..self.clone() }
    }

    /// Returns the same pool for a write to a node. An empty name means the recipient's own.
    pub(crate) fn for_node(&self, node: &str) -> Self {
        let is_for_host = node.is_empty() || self.host().is_some_and(|host| host.eq_ignore_ascii_case(node));
        Self { is_for_host, ..self.clone() }
    }

    /// The same for a write that any server takes if its instance is known to be on a server's node.
    pub(crate) fn for_instance(&self, node: &str, is_on_server: bool) -> Self {
        if node.is_empty() && is_on_server { self.clone() } else { self.for_node(node) }
    }

    /// Instances that the host's agent has left to the servers.
    pub(crate) fn server_instances(&self) -> &ServerInstances {
        &self.shared.server_instances
    }

    /// Node of the host whose agent the client was pointed at, once that has answered.
    pub(crate) fn host(&self) -> Option<&str> {
        self.shared.servers.host()
    }

    /// Address of that host.
    pub(crate) fn host_address(&self) -> Option<&str> {
        self.shared.servers.host_address()
    }

    /// Makes a call, retrying it at other servers where that is safe, until the deadline.
    pub(crate) async fn call<T: Rpc>(&self, kind: Kind, request: T) -> Result<T::Response> {
        self.permit(kind)?;
        let call = Call::new(request);
        let until = Instant::now() + self.deadline;
        self.attempt(Attempt::new(kind, None, until), &call).await?;
        Ok(call.into_response())
    }

    /// Makes a call that is a single write of the cluster. It gets a number in a request session, which makes
    /// it safe to repeat, if the client uses sessions and doesn't have too many numbers in use.
    pub(crate) async fn call_numbered<T: Rpc>(&self, request: T) -> Result<T::Response> {
        self.permit(Kind::Write)?;
        let call = Call::new(request);
        self.attempt_numbered(&call).await?;
        Ok(call.into_response())
    }

    /// Makes one attempt of a repeatable write that the server may hold for `wait`. After a failure, the next
    /// attempt goes to another server, and has some of the time before `until`. `is_retry` is set if an earlier attempt
    /// got no response.
    pub(crate) async fn call_once<T: Rpc>(
        &self,
        request: T,
        wait: Duration,
        until: Instant,
        is_retry: bool,
    ) -> Result<T::Response, Failure> {
        self.permit(Kind::Repeatable).map_err(Failure::stop)?;
        let call = Call::new(request);
        self.attempt_once(wait, until, is_retry, &call).await?;
        Ok(call.into_response())
    }

    fn attempt_numbered<'a>(&'a self, call: &'a dyn Exchange) -> BoxFuture<'a, Result<()>> {
        let until = Instant::now() + self.deadline;
        Box::pin(anywhere(async move {
            let number = match &self.shared.sessions {
                Some(sessions) => sessions.number(until, self.open_session(until)).await?,
                None => None,
            };
            self.attempt(Attempt::new(Kind::Write, number, until), call).await
        }))
    }

    fn attempt<'a>(&'a self, attempt: Attempt, call: &'a dyn Exchange) -> BoxFuture<'a, Result<()>> {
        Box::pin(anywhere(self.attempt_until_answered(attempt, call)))
    }

    /// Opens a request session. This may be repeated, because an unused session ends by itself.
    fn open_session(&self, until: Instant) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let call = Call::new(v1::OpenSessionRequest {});
            self.attempt(Attempt::new(Kind::Read, None, until), &call).await?;
            Ok(call.into_response().session)
        })
    }

    /// Sends a request of gRPC once, as it is but for the credential, and waits for the head of the response.
    pub(crate) async fn relay(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        let end = Instant::now() + self.deadline;
        request.headers_mut().extend(self.request((), end).await.into_parts().0.into_headers());
        let servers = self.shared.servers.list();
        let server = servers.at(servers.preferred());
        let channel = Channel::clone(&server.connection(Traffic::Streams));
        match tokio::time::timeout_at(end, channel.oneshot(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                let failure = server.failure(&Status::from_error(error.into()), Kind::Read, end).await;
                Err(Status::unavailable(failure.error.to_string()))
            }
            Err(_) => Err(Status::unavailable(Failure::silence(Kind::Read, &server.label).error.to_string())),
        }
    }

    /// Completes the last error of a call or a stream.
    pub(crate) fn in_context(&self, error: Error) -> Error {
        error.in_context(self.shared.context.as_deref())
    }

    /// Deadline of a call.
    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Returns true if a call waits for a reachable server.
    pub(crate) fn waits(&self) -> bool {
        self.shared.wait_for_server
    }

    /// Number of servers. A name counts once for each of its known addresses.
    pub(crate) fn servers(&self) -> usize {
        self.shared.servers.list().len()
    }

    /// Addresses of the servers, in the order in which they are tried.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.shared.servers.list().addresses()
    }

    /// Creates a request with the credential. A token file is awaited until `end` at most.
    async fn request<T>(&self, message: T, end: Instant) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(authorization) = self.shared.authorization.as_ref().filter(|_| !self.is_anonymous) {
            request.metadata_mut().insert("authorization", authorization.value(end).await);
        }
        request
    }
}

impl Shared {
    /// Records that a server has failed. The next call or stream starts at another one.
    fn failed(&self, server: &Server, reason: &dyn fmt::Display) {
        let is_news = server.failed();
        if let Some(next) = self.servers.failed(server).filter(|_| is_news) {
            self.log.left(&server.label, &next, reason);
        }
        self.lost.notify_one();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.lost.notify_one();
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.addresses()).finish()
    }
}

/// Random duration between half of a pause and all of it, so that clients that failed together don't retry
/// together.
pub(crate) fn jittered(pause: Duration) -> Duration {
    let half = pause / 2;
    half + half * u32::try_from(random() % 1_000).unwrap_or_default() / 1_000
}

/// Next pause after this one.
pub(crate) fn longer(pause: Option<Duration>) -> Duration {
    pause.map_or(PAUSE_MIN, |pause| (pause * 2).min(PAUSE_MAX))
}

/// Random number. The standard library seeds each of its hashers randomly.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}
