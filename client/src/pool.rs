//! Connections to the servers of a cluster, and the retry policy of calls.
//!
//! A call starts at the server that answered last. The outcome of each attempt decides the next step:
//!
//! | outcome of the attempt | read | write | numbered or repeatable write |
//! |---|---|---|---|
//! | response, or rejection by the cluster | ends | ends | ends |
//! | not sent, no leader, or server overloaded or stopping | retried | retried | retried |
//! | sent, but no response | retried | ends as unknown | retried, with the same number |
//!
//! A retry goes to the next server. After each server was tried once, a pause follows and the next round
//! starts, until the deadline. The deadline also covers the session and the number that a write needs first.
//!
//! If a rejection follows an attempt without a response, the call ends as unknown, unless the rejection is
//! the outcome that the cluster remembers under the number ([`Error::after`]).

mod exchange;
mod follow;
mod rotation;
mod server_instances;
mod servers;
mod silence;
mod wrong_port;

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use spine_proto::v1;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};
use tonic::{Request, Status, transport::Channel};

use self::{
    exchange::{Call, Exchange},
    server_instances::ServerInstances,
    servers::{List, Servers},
};
pub(crate) use self::{
    rotation::{OpenStream, ServerRotation},
    server_instances::RegisteredInstance,
    servers::{Connector, IN_PROCESS},
};
pub(crate) use crate::limits::MESSAGE_BYTES_MAX;
use crate::{
    credential::{Authorization, TokenSource},
    error::{Error, Failure, Kind, Result, Retry},
    limits::DURATION_MAX,
    rpc::Rpc,
    runtime::{self, anywhere},
    session::{Number, Sessions},
    tls::Tls,
};

/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of HTTP/2 keep-alive pings on a silent connection. It is closed if no reply arrives within
/// [`KEEP_ALIVE_TIMEOUT`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the first round in which every server failed. It doubles after each round, up to
/// [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Shortest timeout of an attempt that may be repeated, while there are other servers to try.
pub(crate) const READ_ATTEMPT_MIN: Duration = Duration::from_millis(500);
/// Shortest timeout of a write without a number, while there are other servers to try. It covers several
/// elections in a row, because the outcome of such a write is unknown when it times out.
const WRITE_ATTEMPT_MIN: Duration = Duration::from_secs(2);
/// Metadata key of a request: its number in a request session.
const REQUEST: &str = "spine-request";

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
    /// Name of the context that the settings come from.
    pub(crate) context: Option<String>,
    pub(crate) tls: Tls,
    pub(crate) token: Option<TokenSource>,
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
}

struct Shared {
    servers: Servers,
    context: Option<String>,
    /// Notified when a server has failed, and when the last clone of the pool is dropped.
    lost: Arc<Notify>,
    authorization: Option<Authorization>,
    wait_for_server: bool,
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
                None => Servers::new(&settings.addresses, &settings.tls)?,
            },
            context: settings.context.clone(),
            lost: Arc::default(),
            authorization: authorization.transpose()?,
            wait_for_server: settings.wait_for_server,
            prefer_leader: settings.prefer_leader,
            sessions: settings.sessions.then(Sessions::default),
            server_instances: ServerInstances::default(),
        });
        // A client in a server's process would send its credential to the others in plain text.
        if settings.follow_members && settings.in_process.is_none() {
            runtime::background()?.spawn(follow::follow(Arc::downgrade(&shared)));
        }
        Ok(Self { shared, deadline: settings.deadline.min(DURATION_MAX), is_for_host: false })
    }

    /// Returns the same pool with another deadline for calls.
    pub(crate) fn within(&self, deadline: Duration) -> Self {
        Self { deadline: deadline.min(DURATION_MAX), ..self.clone() }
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

    /// Makes a call, retrying it at other servers where that is safe, until the deadline.
    pub(crate) async fn call<T: Rpc>(&self, kind: Kind, request: T) -> Result<T::Response> {
        let mut call = Call::new(request);
        let until = Instant::now() + self.deadline;
        self.attempt(Attempt::new(kind, None, until), &mut call).await?;
        Ok(call.into_response())
    }

    /// Makes a call that is a single write of the cluster. It gets a number in a request session, which makes
    /// it safe to repeat, if the client uses sessions and doesn't have too many numbers in use.
    pub(crate) async fn call_numbered<T: Rpc>(&self, request: T) -> Result<T::Response> {
        let mut call = Call::new(request);
        self.attempt_numbered(&mut call).await?;
        Ok(call.into_response())
    }

    /// Makes one attempt of a repeatable write that the server may hold for `wait`. After a failure, the next
    /// attempt goes to another server, and has some of the time before `until`.
    pub(crate) async fn call_once<T: Rpc>(
        &self,
        request: T,
        wait: Duration,
        until: Instant,
    ) -> Result<T::Response, Failure> {
        let mut call = Call::new(request);
        let servers = self.shared.servers.list();
        let now = Instant::now();
        let after_wait = until.saturating_duration_since(now + wait).min(self.deadline);
        let end = end_of_read(now + after_wait, servers.all().len() - 1) + wait;
        let attempt = Attempt { wait, ..Attempt::new(Kind::Repeatable, None, end) };
        self.shared.send(&servers, servers.preferred(), &attempt, end, &mut call).await?;
        Ok(call.into_response())
    }

    fn attempt_numbered<'a>(&'a self, call: &'a mut dyn Exchange) -> BoxFuture<'a, Result<()>> {
        let until = Instant::now() + self.deadline;
        Box::pin(anywhere(async move {
            let number = match &self.shared.sessions {
                Some(sessions) => sessions.number(until, self.open_session(until)).await?,
                None => None,
            };
            self.attempt(Attempt::new(Kind::Write, number, until), call).await
        }))
    }

    fn attempt<'a>(&'a self, attempt: Attempt, call: &'a mut dyn Exchange) -> BoxFuture<'a, Result<()>> {
        Box::pin(anywhere(self.attempt_until_answered(attempt, call)))
    }

    async fn attempt_until_answered(&self, mut attempt: Attempt, call: &mut dyn Exchange) -> Result<()> {
        let until = attempt.until;
        let mut pause = PAUSE_MIN;
        loop {
            let servers = &self.shared.servers;
            let servers = if self.is_for_host { servers.list_for_host() } else { servers.list() };
            let failure = match self.shared.round(&servers, &mut attempt, call).await {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            match failure.retry {
                Retry::Never => return Err(failure.error.after(attempt.doubt)),
                Retry::IfNumbered if !attempt.may_repeat() => return Err(failure.error),
                Retry::Safe | Retry::IfNumbered => {}
                Retry::InNewSession => {
                    let (Some(sessions), Some(number), None) =
                        (&self.shared.sessions, attempt.number.take(), &attempt.doubt)
                    else {
                        // The outcome of an earlier attempt was lost together with the session.
                        return Err(attempt.doubt.unwrap_or(failure.error));
                    };
                    sessions.gone(number, until).await;
                    attempt.number = sessions.number(until, self.open_session(until)).await?;
                }
            }
            let give_up = !self.waits() && matches!(failure.error, Error::Unreachable(_));
            if give_up || Instant::now() + pause >= until {
                return Err(self.in_context(attempt.doubt.unwrap_or(failure.error)));
            }
            sleep(jittered(pause)).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Opens a request session. This may be repeated, because an unused session ends by itself.
    fn open_session(&self, until: Instant) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let mut call = Call::new(v1::OpenSessionRequest {});
            self.attempt(Attempt::new(Kind::Read, None, until), &mut call).await?;
            Ok(call.into_response().session)
        })
    }

    /// Completes the last error of a call or a stream.
    pub(crate) fn in_context(&self, error: Error) -> Error {
        error.in_context(self.shared.context.as_deref())
    }

    /// Index of the server at which to open a stream: the one that answered last. The other servers follow
    /// it.
    pub(crate) fn preferred(&self) -> usize {
        self.shared.servers.list().preferred()
    }

    /// Connection to the server at this index, modulo the number of servers, and its address.
    pub(crate) fn server(&self, index: usize) -> (Arc<Channel>, Arc<str>) {
        let servers = self.shared.servers.list();
        let server = servers.at(index);
        (server.connection(), server.address.clone())
    }

    /// Failure for a stream that the server at this address ended with this status.
    pub(crate) async fn failure(&self, address: &str, status: &Status) -> Failure {
        let servers = self.shared.servers.list();
        match servers.index_of(address) {
            Some(at) => servers.at(at).failure(status, Kind::Read).await,
            None => Failure::of(status, Kind::Read, address),
        }
    }

    /// Records that the server at this address serves a stream.
    pub(crate) fn served(&self, address: &str) {
        let servers = self.shared.servers.list();
        if let Some(at) = servers.index_of(address) {
            servers.at(at).answered();
        }
    }

    /// Records that the server at this address failed to serve a stream. The next call or stream starts at
    /// another server.
    pub(crate) fn failed(&self, address: &str) {
        let servers = self.shared.servers.list();
        if let Some(at) = servers.index_of(address) {
            servers.failed(at);
        }
        self.shared.lost.notify_one();
    }

    pub(crate) fn authorize<T>(&self, request: &mut Request<T>) {
        self.shared.authorize(request);
    }

    /// Deadline of a call.
    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Returns true if a call waits for a reachable server.
    pub(crate) fn waits(&self) -> bool {
        self.shared.wait_for_server
    }

    pub(crate) fn servers(&self) -> usize {
        self.shared.servers.list().all().len()
    }

    /// Addresses of the servers, in the order in which they are tried.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let servers = self.shared.servers.list();
        servers.all().iter().map(|server| server.address.to_string()).collect()
    }
}

/// State that the attempts of a call share.
struct Attempt {
    kind: Kind,
    number: Option<Number>,
    /// Error of an attempt that may have taken effect. Once it is set, only a response can show that the
    /// write was not applied.
    doubt: Option<Error>,
    until: Instant,
    /// Time for which the server may hold the request.
    wait: Duration,
}

impl Attempt {
    fn new(kind: Kind, number: Option<Number>, until: Instant) -> Self {
        Self { kind, number, doubt: None, until, wait: Duration::ZERO }
    }

    /// Returns true if the request may be sent again after an attempt that may have taken effect.
    fn may_repeat(&self) -> bool {
        self.number.is_some() || self.kind == Kind::Repeatable
    }

    /// Time at which an attempt that starts now times out. `others` is the number of servers still to be
    /// tried. An attempt that can't be repeated after a timeout gets a larger share of the remaining time.
    fn end(&self, others: usize) -> Instant {
        let least = match (self.kind, &self.number) {
            (Kind::Read | Kind::Repeatable, _) | (Kind::Write, Some(_)) => READ_ATTEMPT_MIN,
            (Kind::Write, None) => WRITE_ATTEMPT_MIN,
        };
        end_of_attempt(self.until, others, least)
    }
}

/// Time at which an attempt of a read that starts now times out. `others` is the number of servers still to
/// be tried.
fn end_of_read(until: Instant, others: usize) -> Instant {
    end_of_attempt(until, others, READ_ATTEMPT_MIN)
}

/// Time at which an attempt that starts now times out. It gets half of the remaining time, and at least
/// `least`, while there are other servers to try.
fn end_of_attempt(until: Instant, others: usize, least: Duration) -> Instant {
    if others == 0 {
        return until;
    }
    let now = Instant::now();
    let left = until.saturating_duration_since(now);
    (now + (left / 2).max(least)).min(until)
}

impl Shared {
    /// Tries each server once. A write without a number stops at the first attempt that may have taken
    /// effect.
    async fn round(
        &self,
        servers: &List,
        attempt: &mut Attempt,
        call: &mut dyn Exchange,
    ) -> Result<(), Failure> {
        let first = self.first(servers, attempt.kind);
        let count = servers.all().len();
        let mut reported: Option<Failure> = None;
        for step in 0..count {
            let at = (first + step) % count;
            let end = attempt.end(count - step - 1);
            let Err(failure) = self.send(servers, at, attempt, end, call).await else {
                return Ok(());
            };
            let goes_on = match failure.retry {
                Retry::Safe => true,
                Retry::IfNumbered => {
                    attempt.doubt = Some(failure.error.clone());
                    attempt.may_repeat()
                }
                Retry::Never | Retry::InNewSession => false,
            };
            reported = Some(match reported {
                Some(before) if goes_on && before.says_more_than(&failure) => before,
                _ => failure,
            });
            if !goes_on || Instant::now() >= attempt.until {
                break;
            }
        }
        Err(reported.expect("a pool has at least one server"))
    }

    /// Sends the request to the server at this index, and records whether it serves.
    async fn send(
        &self,
        servers: &List,
        at: usize,
        attempt: &Attempt,
        end: Instant,
        call: &mut dyn Exchange,
    ) -> Result<(), Failure> {
        let server = servers.at(at);
        let mut request = Request::new(());
        request.set_timeout(end.saturating_duration_since(Instant::now()));
        self.authorize(&mut request);
        if let Some(number) = &attempt.number {
            request.metadata_mut().insert(REQUEST, number.metadata());
        }
        let connection = server.connection();
        let mut waiting = Waiting { shared: self, servers, at, due: Some(Instant::now() + attempt.wait) };
        let answer = timeout_at(end, call.send(Channel::clone(&connection), request)).await;
        waiting.due = None;
        drop(connection);
        let failure = match answer {
            Ok(Ok(metadata)) => {
                self.servers.recognize_agent(&metadata);
                servers.answered(at, attempt.kind, self.prefer_leader, &metadata);
                return Ok(());
            }
            Ok(Err(status)) => {
                self.servers.recognize_agent(status.metadata());
                server.failure(&status, attempt.kind).await
            }
            Err(_) => Failure::silence(attempt.kind, &server.address),
        };
        // Also if this call ends here: otherwise a client that only writes would stay with a hung server.
        if matches!(failure.retry, Retry::Safe | Retry::IfNumbered) {
            servers.failed(at);
            self.lost.notify_one();
        }
        Err(failure)
    }

    /// Index of the server at which a call starts.
    fn first(&self, servers: &List, kind: Kind) -> usize {
        let leader = servers.leader().filter(|_| self.prefer_leader && kind == Kind::Write);
        leader.unwrap_or_else(|| servers.preferred())
    }

    fn authorize<T>(&self, request: &mut Request<T>) {
        if let Some(authorization) = &self.authorization {
            request.metadata_mut().insert("authorization", authorization.value());
        }
    }
}

/// Attempt that counts against its server if it is dropped before its end.
struct Waiting<'a> {
    shared: &'a Shared,
    servers: &'a List,
    at: usize,
    /// Time from which the answer is due; `None` once the attempt has ended.
    due: Option<Instant>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.due.is_some_and(|due| self.servers.at(self.at).silence().abandoned(due, Instant::now())) {
            self.servers.failed(self.at);
            self.shared.lost.notify_one();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.lost.notify_one();
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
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
