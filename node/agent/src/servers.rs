//! The pool of servers, for HTTP, DNS, gRPC, checks and the lease.
//!
//! A request goes to the first healthy server in this host's order. If that one can't be reached, the next
//! one gets it. A request that may have reached a server is sent again only if it is repeatable. If it
//! may also have [caused that server's loss](crate::suspicion), no other server gets it. `watchdog` finds out
//! which servers are healthy, and learns the members from them. `search` finds the first one.

mod address;
mod answer;
mod beats;
mod connection;
mod dialer;
mod feed;
mod grpc_link;
mod multiplexed;
mod overload;
mod patience;
mod reply;
mod search;
mod spread;
#[cfg(test)]
pub(super) mod tests;
mod tls;
mod watchdog;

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
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub(super) use self::{
    address::{ServerAddress, with_port},
    answer::{Answer, NoAnswer, Verdict},
    dialer::Dialer,
    multiplexed::CONNECTION_WINDOW,
    reply::{LongAnswer, Reply},
    tls::{ClientTls, TlsSettings},
};
use self::{
    connection::{Failure, FailureKind, Server},
    reply::Intake,
    spread::Spread,
};
use super::{copy::Copies, disk, host::ANSWER_TIME};

pub(super) const X_CONSUL_TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// Response header of a write that may have been applied.
pub(super) const X_SPINE_OUTCOME: HeaderName = HeaderName::from_static("x-spine-outcome");

/// File with the members.
const FILE: &str = "servers.json";
/// Time within which a closed port refuses a connection.
const QUICK_FAILURE: Duration = Duration::from_millis(200);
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
    /// Port of the agent's own HTTP API.
    own_port: Option<u16>,
    file: PathBuf,
    pub(super) members: watch::Sender<Vec<ServerEntry>>,
    /// Members that a beat has named, until the watchdog has learned them.
    announced: Mutex<Option<Vec<ServerEntry>>>,
    /// In the order of [`address::ranked`].
    list: Mutex<Vec<PoolEntry>>,
    /// Asks the watchdog to look at once.
    recheck: Notify,
    spread: Spread,
    /// Time of the last [sign of load](overload).
    load_seen_at: Mutex<Option<Instant>>,
    /// Time of the last late answer or 429.
    busy_seen_at: Mutex<Option<Instant>>,
    for_agent: Intake,
    for_programs: Intake,
}

#[derive(Clone)]
struct PoolEntry {
    server: Arc<Server>,
    health: Health,
}

impl PoolEntry {
    /// The least is the best. Among failed servers, that is one which needs no handshake.
    fn rank(&self) -> (Health, bool) {
        (self.health, self.health > Health::Untried && self.server.multiplexed.current().is_none())
    }
}

/// State of a server, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Ready,
    /// It hasn't been asked yet. A member may advertise an address that this host can't reach.
    Untried,
    /// It answers, but has no leader.
    NotReady,
    Silent,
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

/// Sender of a request. The agent has streams and connections of its own, which programs can't use up.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    Agent,
    /// Requests of the agent for which nobody waits, and which it repeats. They [pause](spread) after the loss of a
    /// server.
    Background,
    Programs,
    /// Reads of programs whose response may be long. They stay off the multiplexed connection, because a server
    /// closes a connection on which too much is unread.
    LongReads,
}

impl Servers {
    /// Creates the pool from `--join` and the members that an earlier run has learned.
    pub(super) fn new(
        dialer: Dialer,
        host: NodeName,
        joined: Vec<ServerAddress>,
        own_port: Option<u16>,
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
            spread: Spread::new(&host, dialer.lease),
            dialer,
            copies: Copies::default(),
            host,
            given,
            joined: found.clone().map_or(joined, |found| vec![found]).into(),
            found: found.into(),
            own_port,
            file,
            members,
            announced: Mutex::default(),
            list: Mutex::default(),
            recheck: Notify::new(),
            load_seen_at: Mutex::default(),
            busy_seen_at: Mutex::default(),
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
        self.recheck.notify_one();
    }

    /// True if the agent itself listens there.
    fn is_own(&self, address: &ServerAddress) -> bool {
        address.at.is_loopback() && Some(address.at.port) == self.own_port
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

    /// Makes the list from the members. Servers that stay keep their health and their connections.
    fn rank(&self) {
        let mut list = self.list.lock();
        let known = |address| match list.iter().find(|known| known.server.address == address) {
            Some(known) => known.clone(),
            None => PoolEntry { server: Server::new(address).into(), health: Health::Untried },
        };
        let joined = self.joined();
        let mut ranked = address::ranked(&self.host, &joined, &self.members.borrow());
        // Through a tunnel, a server may advertise the loopback address at which this agent listens.
        ranked.retain(|it| !self.is_own(it) || joined.contains(it));
        let ranked: Vec<_> = ranked.into_iter().map(known).collect();
        // The watchdog no longer asks the others, so nothing else would end their requests.
        for gone in
            list.iter().filter(|before| !ranked.iter().any(|it| Arc::ptr_eq(&it.server, &before.server)))
        {
            gone.server.abandon();
        }
        *list = ranked;
    }

    /// The best server first.
    fn in_order(&self) -> Vec<Arc<Server>> {
        let mut list = self.list.lock().clone();
        list.sort_by_cached_key(PoolEntry::rank);
        list.into_iter().map(|known| known.server).collect()
    }

    /// Addresses of all servers.
    pub(super) fn addresses(&self) -> Vec<ServerAddress> {
        self.in_order().iter().map(|server| server.address.clone()).collect()
    }

    fn best_health(&self) -> Health {
        self.list.lock().iter().map(|known| known.health).min().unwrap_or(Health::Silent)
    }

    /// True if no server answers.
    pub(super) fn are_lost(&self) -> bool {
        self.best_health() == Health::Silent
    }

    /// False if every server is known to be silent or without a leader.
    pub(super) fn may_have_leader(&self) -> bool {
        self.best_health() <= Health::Untried
    }

    /// Returns the health before. The loss of the server in use begins the [pause](spread).
    fn set_health(&self, server: &Arc<Server>, health: Health) -> Option<Health> {
        let mut list = self.list.lock();
        let in_use = list.iter().find(|known| known.health == Health::Ready);
        if health != Health::Ready && in_use.is_some_and(|known| Arc::ptr_eq(&known.server, server)) {
            self.spread.begin();
        }
        let known = list.iter_mut().find(|known| Arc::ptr_eq(&known.server, server))?;
        Some(std::mem::replace(&mut known.health, health))
    }

    /// Sets the time beyond which no [pause](spread) may last, because the host's lease needs a server.
    pub(super) fn end_pauses_by(&self, latest: Instant) {
        self.spread.set_latest_end(latest);
    }

    fn has_health(&self, server: &Arc<Server>, health: Health) -> bool {
        self.list.lock().iter().any(|known| Arc::ptr_eq(&known.server, server) && known.health == health)
    }

    /// Sends a request and reads the whole response.
    pub(super) async fn send(&self, request: &ServerRequest) -> Result<Answer, NoAnswer> {
        match self.exchange(request, &self.for_agent).await? {
            Reply::Whole(answer) => Ok(answer),
            Reply::Long(_) if request.method.is_safe() => Err(NoAnswer::Unreachable(TOO_LARGE.to_owned())),
            Reply::Long(_) => Err(NoAnswer::Unknown(TOO_LARGE.to_owned())),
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
        let is_read = request.method.is_safe();
        let mut reasons = Vec::new();
        let mut may_have_arrived = false;
        let mut leaderless = None;
        self.await_turn(request.lane).await;
        let mut servers = self.in_order();
        while !servers.is_empty() {
            let server = servers.remove(0);
            let began = Instant::now();
            let (outcome, may_stay) = self.try_at(&server, request, intake).await;
            match outcome {
                // A busy server says so, too. The watchdog asks whether it is ready.
                Ok(Reply::Whole(answer))
                    if answer.has_no_leader() && may_stay && !may_have_arrived && self.is_large_fleet() =>
                {
                    self.doubt(&server);
                    return Ok(Reply::Whole(answer));
                }
                Ok(Reply::Whole(answer)) if answer.has_no_leader() => {
                    // A server that is cut off from the others finds no leader, while they may have one.
                    self.set_health(&server, Health::NotReady);
                    self.recheck.notify_one();
                    if !self.may_have_leader() && !may_have_arrived {
                        return Ok(Reply::Whole(answer));
                    }
                    // Not in the server's words: clients take those to mean that nothing was written.
                    reasons.push(format!("{} has no leader", server.address));
                    leaderless = Some(Reply::Whole(answer));
                }
                Ok(reply) => {
                    if self.are_lost() {
                        self.recheck.notify_one();
                    }
                    return match reply {
                        Reply::Whole(answer) if may_have_arrived => {
                            answer.of_repetition(&reasons).map(Reply::Whole)
                        }
                        reply => Ok(reply),
                    };
                }
                Err(failure) if failure.kind == FailureKind::Unsent => reasons.push(failure.reason),
                Err(failure)
                    if began.elapsed() < request.suspect_for && self.may_be_dead(&server, &failure) =>
                {
                    return Box::pin(self.confine(&server, request, intake, failure)).await;
                }
                Err(failure) => {
                    may_have_arrived |= !is_read;
                    reasons.push(failure.reason);
                    if !request.is_repeatable {
                        servers.clear();
                    }
                }
            }
            self.recheck.notify_one();
            // The watchdog may have found meanwhile that others are silent, too. The client waits for one
            // only.
            let has_waited = began.elapsed() > QUICK_FAILURE;
            // For a silent server the watchdog has begun the pause.
            if !self.has_health(&server, Health::Silent) {
                self.spread.begin();
            }
            self.await_turn(request.lane).await;
            // A server that the watchdog still prefers is only busy. Another would be as busy, and need a handshake.
            if may_stay && self.is_large_fleet() && self.is_best(&server) {
                break;
            }
            let is_silent = |server: &Arc<Server>| self.has_health(server, Health::Silent);
            servers.sort_by_key(is_silent);
            if has_waited && servers.first().is_some_and(is_silent) {
                break;
            }
        }
        let reasons = reasons.join("; ");
        if may_have_arrived {
            Err(NoAnswer::Unknown(reasons))
        } else {
            leaderless.ok_or(NoAnswer::Unreachable(reasons))
        }
    }

    /// Sends a request to one server. Also returns true if a failure is no reason to leave that server.
    async fn try_at(
        &self,
        server: &Server,
        request: &ServerRequest,
        intake: &Intake,
    ) -> (Result<Reply, Failure>, bool) {
        let began = Instant::now();
        let is_slow = || matches!(request.lane, Lane::Background) && self.may_be_only_slow(server);
        let exchange = pin!(server.exchange_patiently(&self.dialer, request, intake, is_slow));
        let is_brief = request.within <= ANSWER_TIME && !matches!(request.lane, Lane::Background);
        let outcome = if is_brief { self.doubting(server, exchange).await } else { exchange.await };
        // A program may exceed limits of its own.
        let is_own = matches!(request.lane, Lane::Agent | Lane::Background);
        match &outcome {
            Ok(Reply::Whole(answer)) if answer.has_no_leader() => self.expect_load(),
            Ok(Reply::Whole(answer)) if is_own && answer.verdict() == Verdict::Busy => self.record_busy(),
            Ok(_) | Err(_) => {}
        }
        let is_late = outcome.as_ref().is_err_and(|it| it.kind == FailureKind::Late);
        let may_stay = match request.lane {
            Lane::Agent => false,
            Lane::Background => true,
            Lane::Programs | Lane::LongReads => {
                is_late && (self.are_busy() || *server.heard_at.lock() > began)
            }
        };
        (outcome, may_stay)
    }

    /// Waits until a request of this lane may connect after the loss of a server.
    pub(super) async fn await_turn(&self, lane: Lane) {
        match lane {
            Lane::Background => self.spread.wait().await,
            Lane::Agent | Lane::Programs | Lane::LongReads => self.spread.end(),
        }
    }

    /// False if the watchdog has left the server although it answers: it has no leader, or is no member any more.
    fn may_be_dead(&self, server: &Arc<Server>, failure: &Failure) -> bool {
        failure.kind != FailureKind::Abandoned || self.has_health(server, Health::Silent)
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
        self.recheck.notify_one();
        if failure.kind == FailureKind::Broken {
            server.close_idle();
            match server.exchange(&self.dialer, request, intake).await {
                // Whoever gets this response asks another server.
                Ok(Reply::Whole(answer)) if answer.has_no_leader() => {}
                Ok(reply) => return Ok(reply),
                Err(_) => {}
            }
        }
        let path = request.target.split('?').next();
        tracing::warn!(
            path,
            reason = failure.reason,
            "a server gave no response to a read that no other one gets"
        );
        Err(NoAnswer::Withheld(failure.reason))
    }

    /// Sends a request with a body that can be read once, to one server: a snapshot, or another long upload. The
    /// head of the response may take any time. Its body is cut if the server [pauses](LongAnswer::into_body) too
    /// long. Only a refusal of the credential is read whole.
    pub(super) async fn stream(&self, request: &ServerRequest, body: Body) -> Result<Reply, NoAnswer> {
        self.spread.end();
        let server = self.in_order().into_iter().next();
        let server = server.ok_or_else(|| NoAnswer::Unreachable("no server is known".to_owned()))?;
        let write = self.copies.begin_write(request);
        let (response, _) = server.attempt(&self.dialer, request, body, &AtomicBool::new(false)).await?;
        if let Some(write) = write {
            write.answered();
        }
        if response.status() == StatusCode::FORBIDDEN {
            let refusal = self.for_programs.read(response, server.begin_request()).await;
            return refusal
                .map_err(|error| NoAnswer::Unknown(format!("the response can't be read: {error}")));
        }
        Ok(Reply::Long(LongAnswer::new(response, server.begin_request(), false).into()))
    }
}
