//! The pool of servers, for HTTP, DNS, gRPC, checks and the lease.
//!
//! The [uplink](crate::uplink) chooses the server of each attempt. A request that may have reached a server is sent again
//! only if it is repeatable. If it may also have [caused that server's loss](crate::suspicion), no other server gets
//! it. `driver` pings the servers and reads their beats, and learns the members from them. `search` finds the first one.

mod address;
mod answer;
mod beats;
mod connection;
mod dialer;
mod driver;
mod feed;
mod grpc_link;
mod multiplexed;
mod reply;
mod search;
mod shared;
#[cfg(test)]
pub(super) mod tests;
mod timeout;
mod tls;

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spine_consul::host::ServerEntry;
use spine_core::NodeName;
use spine_server::config::HostPort;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

pub(super) use self::{
    address::{ServerAddress, with_port},
    answer::{Answer, FailureCause, NoAnswer, Verdict},
    dialer::Dialer,
    multiplexed::CONNECTION_WINDOW,
    reply::{LongAnswer, Reply},
    tls::{ClientTls, TlsSettings},
};
use self::{
    connection::{Failure, FailureKind, Server},
    reply::Intake,
    shared::SharedUplink,
};
pub(super) use super::uplink::Lane;
use super::{
    copy::Copies,
    disk,
    host::ANSWER_TIME,
    uplink::{
        Attempt, AttemptOutcome, Event, Health, Load, ServerEvent, Status, Uplink, timers::SLOW_REQUEST,
    },
};

pub(super) const X_CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// Response header of a write that may have been applied.
pub(super) const X_SPINE_OUTCOME: HeaderName = HeaderName::from_static("x-spine-outcome");

/// File with the members.
const FILE: &str = "servers.json";
/// Error for a response that the agent needs whole, and has no room for.
const TOO_LARGE: &str = "the response is too large for a host agent; ask a server";

/// Servers of the cluster.
pub(super) struct Servers {
    pub(super) dialer: Dialer,
    /// Lists of services, from the feed of the best server.
    pub(super) copies: Copies,
    host: NodeName,
    /// `--join`, or the addresses in the host's identity at the start.
    given: Vec<String>,
    /// Address that a search has found in place of those.
    found: Mutex<Option<ServerAddress>>,
    /// Servers that are used beside the members: the given ones, until a search or a renewal replaces them.
    joined: Mutex<Vec<ServerAddress>>,
    /// Address of the agent's own HTTP API.
    own: Option<HostPort>,
    file: PathBuf,
    pub(super) members: watch::Sender<Vec<ServerEntry>>,
    uplink: Arc<SharedUplink>,
    for_agent: Intake,
    for_programs: Intake,
}

/// Content of [`FILE`].
#[derive(Default, Serialize, Deserialize)]
struct Remembered {
    /// `--join` of the run that learned the members. Another one may mean another cluster.
    joined: Vec<String>,
    /// Address that a search has found in place of those.
    #[serde(default)]
    found: Option<String>,
    members: Vec<ServerEntry>,
}

/// Request that can be sent several times.
#[derive(Clone, Debug)]
pub(super) struct ServerRequest {
    pub(super) method: Method,
    /// Path and query.
    pub(super) target: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Time for the response of each server.
    pub(super) within: Duration,
    pub(super) lane: Lane,
    /// True if it does no harm that two servers execute it.
    pub(super) is_repeatable: bool,
    /// Time after sending within which a server's loss may be due to this request. No other server gets it then.
    pub(super) suspect_for: Duration,
}

impl Servers {
    /// Creates the pool from `--join` and the members that an earlier run has learned.
    pub(super) fn new(
        dialer: Dialer,
        host: NodeName,
        lease: Duration,
        joined: Vec<ServerAddress>,
        own: Option<HostPort>,
        directory: &Path,
    ) -> Self {
        let file = directory.join(FILE);
        let before: Remembered = disk::read_or_default(&file);
        let given: Vec<_> = joined.iter().map(ToString::to_string).collect();
        let is_same_cluster = given.iter().any(|server| before.joined.contains(server));
        let found = before
            .found
            .filter(|_| before.joined == given)
            .and_then(|found| found.parse::<ServerAddress>().ok());
        let members = watch::Sender::new(if is_same_cluster { before.members } else { Vec::new() });
        let servers = Self {
            uplink: SharedUplink::new(dialer.clone(), Uplink::new(Instant::now(), &host, lease)),
            dialer,
            copies: Copies::default(),
            host,
            given,
            joined: found.clone().map_or(joined, |found| vec![found]).into(),
            found: found.into(),
            own,
            file,
            members,
            for_agent: Intake::for_agent(),
            for_programs: Intake::for_programs(),
        };
        servers.rank();
        servers
    }

    fn joined(&self) -> Vec<ServerAddress> {
        self.joined.lock().clone()
    }

    /// Replaces the servers that are used beside the members.
    pub(super) fn set_joined(&self, joined: Vec<ServerAddress>) {
        *self.joined.lock() = joined;
        self.rank();
    }

    /// True if the agent itself listens there.
    fn is_own(&self, address: &ServerAddress) -> bool {
        self.own.as_ref().is_some_and(|own| address::leads_to(&address.at, own))
    }

    /// True if the connections to the members have TLS.
    pub(super) fn use_tls(&self) -> bool {
        self.joined().iter().any(|server| server.tls)
    }

    /// Addresses of the members' native API.
    pub(super) fn grpc_addresses(&self) -> Vec<String> {
        let (joined, members) = (self.joined(), self.members.borrow());
        let usable = members.iter().filter_map(|member| address::usable(&joined, &member.grpc));
        usable.map(|address| address.at.to_string()).collect()
    }

    /// Makes the list of servers from the members.
    fn rank(&self) {
        let joined = self.joined();
        // Borrowed to the end, so that the list of older members can't replace that of newer ones.
        let members = self.members.borrow();
        let mut ranked = address::ranked(&self.host, &joined, &members);
        // Through a tunnel, a server may advertise the loopback address at which this agent listens.
        ranked.retain(|it| !self.is_own(it) || joined.contains(it));
        self.uplink.set_servers(ranked);
    }

    /// Addresses of all servers, the best one first.
    pub(super) fn addresses(&self) -> Vec<ServerAddress> {
        self.uplink.in_order().iter().map(|server| server.address.clone()).collect()
    }

    /// Asks the uplink something, with the present time.
    pub(super) fn ask<T>(&self, question: impl FnOnce(&Uplink, Instant) -> T) -> T {
        self.uplink.ask(question)
    }

    pub(super) fn handle(&self, event: Event) {
        self.uplink.handle(event);
    }

    fn status(&self) -> Status {
        *self.uplink.status.borrow()
    }

    async fn until(&self, condition: impl FnMut(&Status) -> bool) {
        // The sender lives as long as this pool.
        let _ = self.uplink.status.subscribe().wait_for(condition).await;
    }

    /// True if no server answers.
    pub(super) fn are_lost(&self) -> bool {
        self.status().health == Health::Silent
    }

    pub(super) async fn until_lost(&self) {
        self.until(|status| status.health == Health::Silent).await;
    }

    /// False if every server is known to be silent or without a leader.
    pub(super) fn may_have_leader(&self) -> bool {
        self.status().health <= Health::Untried
    }

    pub(super) fn is_large_fleet(&self) -> bool {
        self.status().is_large_fleet
    }

    /// True if the servers of a large fleet are slow, or about to be.
    pub(super) fn may_be_overloaded(&self) -> bool {
        self.ask(Uplink::load) != Load::Normal
    }

    /// True if any server of a large fleet has just answered late, or refused work.
    pub(super) fn are_busy(&self) -> bool {
        self.ask(Uplink::load) == Load::Busy
    }

    fn is_best(&self, server: &Server) -> bool {
        self.ask(|uplink, _| uplink.best()) == Some(server.id)
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn send(&self, request: &ServerRequest) -> Result<Answer, NoAnswer> {
        match self.exchange(request, &self.for_agent).await? {
            Reply::Whole(answer) => Ok(answer),
            Reply::Long(_) if request.method.is_safe() => Err(NoAnswer::Unreachable(TOO_LARGE.into())),
            Reply::Long(_) => Err(NoAnswer::Unknown(TOO_LARGE.into())),
        }
    }

    /// Sends a request whose response is for a program. That may have any size, and is never compressed.
    pub(super) async fn pass(&self, request: &ServerRequest) -> Result<Reply, NoAnswer> {
        self.exchange(request, &self.for_programs).await
    }

    /// Sends a request, and tells the copy of a write.
    async fn exchange(&self, request: &ServerRequest, intake: &Intake) -> Result<Reply, NoAnswer> {
        let write = self.copies.begin_write(request);
        let outcome = self.try_in_order(request, intake).await;
        if let Some(write) = write.filter(|_| outcome.is_ok()) {
            write.answered();
        }
        outcome
    }

    async fn try_in_order(&self, request: &ServerRequest, intake: &Intake) -> Result<Reply, NoAnswer> {
        let mut tried = Vec::new();
        let mut causes = FailureCause::default();
        let mut may_have_arrived = false;
        let mut leaderless = None;
        loop {
            self.await_turn(request.lane).await;
            let Some(server) = self.uplink.route(&tried) else { break };
            let (outcome, attempt) = self.try_at(&server, request, intake).await;
            tried.push(attempt);
            match outcome {
                Ok(reply) if attempt.outcome == AttemptOutcome::NoLeader => {
                    // Not in the server's words: clients take those to mean that nothing was written.
                    causes.add(&format!("{} has no leader", server.address).into());
                    leaderless = Some(reply);
                }
                Ok(Reply::Whole(answer)) if may_have_arrived => {
                    return answer.of_repetition(&causes).map(Reply::Whole);
                }
                Ok(reply) => return Ok(reply),
                Err(failure) if failure.kind == FailureKind::Unsent => causes.add(&failure.cause),
                Err(failure) if attempt.took < request.suspect_for && self.may_be_dead(&server, &failure) => {
                    return Box::pin(self.confine(&server, request, intake, failure)).await;
                }
                Err(failure) => {
                    may_have_arrived |= !request.method.is_safe();
                    causes.add(&failure.cause);
                    if !request.is_repeatable {
                        break;
                    }
                }
            }
        }
        if may_have_arrived {
            Err(NoAnswer::Unknown(causes))
        } else {
            leaderless.ok_or(NoAnswer::Unreachable(causes))
        }
    }

    /// Sends a request to one server, and tells the uplink the outcome.
    async fn try_at(
        &self,
        server: &Server,
        request: &ServerRequest,
        intake: &Intake,
    ) -> (Result<Reply, Failure>, Attempt) {
        let began = Instant::now();
        let mut exchange =
            pin!(server.exchange(&self.uplink, request, intake, server.begin_request(&self.uplink)));
        // Blocking queries and long reads have more time, and are never slow.
        let slow_after = if request.within <= ANSWER_TIME { SLOW_REQUEST } else { Duration::MAX };
        let result = if let Ok(result) = timeout(slow_after, &mut exchange).await {
            result
        } else {
            self.uplink.report(server.id, ServerEvent::RequestSlow);
            exchange.await
        };
        let outcome = match &result {
            Ok(Reply::Whole(answer)) => match answer.verdict() {
                Verdict::NoLeader => AttemptOutcome::NoLeader,
                Verdict::Busy => AttemptOutcome::Busy,
                _ => AttemptOutcome::Answered,
            },
            Ok(Reply::Long(_)) => AttemptOutcome::Answered,
            Err(failure) if failure.kind == FailureKind::Late => AttemptOutcome::Late,
            Err(_) => AttemptOutcome::Failed,
        };
        let attempt = Attempt { server: server.id, lane: request.lane, took: began.elapsed(), outcome };
        self.uplink.report(server.id, ServerEvent::Attempted(attempt));
        (result, attempt)
    }

    /// Waits until a request of this lane may connect after the loss of a server.
    pub(super) async fn await_turn(&self, lane: Lane) {
        match lane {
            _ if !self.status().is_paused => {}
            Lane::Background => self.until(|status| !status.is_paused).await,
            Lane::Agent | Lane::Programs | Lane::LongReads => self.handle(Event::ServerNeeded),
        }
    }

    /// False if the uplink has left the server although it answers: it has no leader, or is no member any more.
    fn may_be_dead(&self, server: &Server, failure: &Failure) -> bool {
        let health = self.ask(|uplink, _| uplink.health_of(server.id));
        failure.kind != FailureKind::Abandoned || health == Some(Health::Silent)
    }

    /// Ends a read of which a server may have died. If only the connection was broken, the same server answers
    /// on a new one, and asking it again endangers no other.
    async fn confine(
        &self,
        server: &Server,
        request: &ServerRequest,
        intake: &Intake,
        failure: Failure,
    ) -> Result<Reply, NoAnswer> {
        if failure.kind == FailureKind::Broken {
            server.close_idle();
            match server.exchange(&self.uplink, request, intake, server.begin_request(&self.uplink)).await {
                // Whoever gets this response asks another server.
                Ok(Reply::Whole(answer)) if answer.has_no_leader() => {}
                Ok(reply) => return Ok(reply),
                Err(_) => {}
            }
        }
        let path = request.target.split('?').next();
        tracing::warn!(
            path,
            reason = failure.cause.text,
            "a server gave no response to a read that no other one gets"
        );
        Err(NoAnswer::Withheld(failure.cause))
    }

    /// Sends a request with a body that can be read once, to one server: a snapshot, or another long upload. The
    /// head of the response may take any time. Its body is cut if the server [pauses](LongAnswer::into_body) too
    /// long. Only a refusal of the credential is read whole.
    pub(super) async fn stream(&self, request: &ServerRequest, body: Body) -> Result<Reply, NoAnswer> {
        self.await_turn(request.lane).await;
        let server = self.uplink.route(&[]);
        let server = server.ok_or_else(|| NoAnswer::Unreachable("no server is known".into()))?;
        let write = self.copies.begin_write(request);
        let (response, _) = server.attempt(&self.uplink, request, body, &AtomicBool::new(false)).await?;
        if let Some(write) = write {
            write.answered();
        }
        if response.status() == StatusCode::FORBIDDEN {
            let refusal = self.for_programs.read(response, server.begin_request(&self.uplink)).await;
            return refusal
                .map_err(|error| NoAnswer::Unknown(format!("the response can't be read: {error}").into()));
        }
        Ok(Reply::Long(LongAnswer::new(response, server.begin_request(&self.uplink), false).into()))
    }
}
