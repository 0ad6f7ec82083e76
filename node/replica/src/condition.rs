//! Condition of the servers: speed of their logs, clocks and releases. Each server measures its own log,
//! polls the other servers once a second, and answers their polls.
//!
//! ```text
//!  the log's thread ──► Flushes ──► Pace ──┬──► polls of other servers: `peers::ConditionService`
//!                                          └──► decide::TransferDecider ──► leadership transfer
//!  other servers ─────► PeerStatus::peers ──┘
//! ```
//!
//! The condition has these uses:
//! - `spine doctor` shows it, as each server sees it.
//! - A leader whose disk is far slower than those of the other servers [hands leadership over](decide), as
//!   long as that has no cost. All writes go through the leader's log. They wait for its disk as soon as
//!   another server is away, or more writes arrive than the disk takes.
//! - The feature level of a newer release waits until all servers have run it for some time. Each server
//!   reports since when it does ([`ReleaseRun`]).
//! - Secrets are sealed with a new key only once all servers have it. Each server reports the ids of its
//!   sealing keys.
//! - Certificates of the mesh are dated by the majority's wall clock if that of this server is far off.
//! - The state may grow as far as the memory of most voters allows. Each server reports its limit.
//! - The leases of hosts are extended while a server is too busy to hear them. Each server reports that.

mod clocks;
pub mod decide;
mod flushes;
pub(crate) mod heartbeats;
mod overload;
pub mod peers;
pub mod root_key;
pub(crate) mod steward;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use spine_core::{NodeName, State, Time, WallTime};
use spine_registry::{
    memory::{Budget, MemoryLimit},
    seal::{KeyId, MemberSealKeys, SealKeys},
};
use spine_storage::log::{Flush, LogObserver};

pub use self::flushes::{Flushes, Pace, WINDOW};
use self::{
    clocks::PeerClocks,
    overload::{LATE, LateRequests},
    root_key::{RootKeyFile, RootKeyRequest},
};
use crate::{
    metrics_sink::NodeMetrics,
    raft::{ApplyProgress, Consensus, Timing},
    registry::has_many_hosts,
    startup::identity::Identity,
    world::clock::Clock,
};

/// Time for which a server counts as overloaded after its last late request. Hosts that it has kept waiting may
/// have backed off for as long.
const OVERLOAD_LASTS: Duration = Duration::from_secs(10);

/// Status of this server and of the other members, as far as this server knows it: disk speed, clock, release
/// and keys.
#[derive(Debug)]
pub struct PeerStatus {
    clock: Arc<dyn Clock>,
    timing: Timing,
    flushes: Flushes,
    /// Unset before Raft runs.
    apply_progress: OnceLock<Arc<ApplyProgress>>,
    peers: Mutex<BTreeMap<u64, KnownCondition>>,
    peer_clocks: Mutex<PeerClocks>,
    /// Time at which this server last handed leadership over because of its disk.
    stepped_aside: Mutex<Option<Duration>>,
    release: Mutex<ReleaseRun>,
    /// File in which an operator requests a new root key. Unset before the data directory is known.
    root_key_file: OnceLock<RootKeyFile>,
    root_key_request: Mutex<Option<RootKeyRequest>>,
    /// Sealing keys of this server. Not set: it has none.
    seal_keys: OnceLock<SealKeysLink>,
    /// Memory of this server.
    memory: Budget,
    /// Limits that the other members have reported last. One that is down keeps its limit.
    peer_memory: Mutex<BTreeMap<u64, MemoryLimit>>,
    late_requests: Mutex<LateRequests>,
    /// Last time at which another member was overloaded, as far as it has reported.
    peer_overloaded_at: Mutex<Option<Duration>>,
}

/// Release data of a server: since when it runs its release, and for how long it holds a newer feature level
/// back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReleaseRun {
    /// Cluster time at which the server first ran a release that knows the same feature level, with no older
    /// release since. `None`: it hasn't recorded that yet, or its release doesn't report it.
    pub since: Option<Time>,
    /// Time for which the server holds a newer feature level back while it leads. `None`: until an operator
    /// enables it, or its release doesn't report it.
    pub hold: Option<Duration>,
}

/// Condition of another member, as this server knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownCondition {
    /// Name of the member.
    pub name: String,
    /// Address at which it is polled.
    pub address: String,
    /// Last response; `None` if there was none.
    pub answer: Option<Answer>,
    /// Reason why the last poll failed, if it did.
    pub failure: Option<String>,
    /// Ids of its sealing keys, the newest first. `None`: it has never answered, or its release doesn't
    /// report them.
    pub seal_keys: Option<Vec<KeyId>>,
}

/// Response of a member to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Time of its arrival, by this server's monotonic clock.
    pub at: Duration,
    /// Time from the request to the response.
    pub round_trip: Duration,
    /// Milliseconds by which the member's wall clock is ahead of this server's, give or take half of the
    /// round trip.
    pub ahead_ms: i64,
    /// Speed of its log.
    pub pace: Pace,
    /// Time at which it last handed leadership over because of its disk, by this server's monotonic clock.
    pub stepped_aside: Option<Duration>,
    /// Release data of the member.
    pub release: ReleaseRun,
    /// Interval at which it expects heartbeats.
    pub heartbeat: Duration,
    /// Key of the root authority that is requested there.
    pub root_key: Option<RootKeyRequest>,
}

/// Sealing keys, and those that a rotation has put in their place. Requests borrow them, so none are dropped.
#[derive(Debug)]
struct SealKeysLink {
    keys: SealKeys,
    next: Box<OnceLock<Self>>,
}

impl PeerStatus {
    /// Creates the condition of a server that expects responses of other servers within `timing`. Nothing is
    /// known of them yet.
    pub fn new(clock: Arc<dyn Clock>, timing: Timing) -> Self {
        Self {
            clock,
            timing,
            flushes: Flushes::default(),
            apply_progress: OnceLock::new(),
            peers: Mutex::default(),
            peer_clocks: Mutex::default(),
            stepped_aside: Mutex::default(),
            release: Mutex::default(),
            root_key_file: OnceLock::new(),
            root_key_request: Mutex::default(),
            seal_keys: OnceLock::new(),
            memory: Budget::unlimited(),
            peer_memory: Mutex::default(),
            late_requests: Mutex::default(),
            peer_overloaded_at: Mutex::default(),
        }
    }

    /// Sets the memory of this server.
    pub(crate) fn with_memory(self, memory: Budget) -> Self {
        Self { memory, ..self }
    }

    /// Memory that a majority of the voters has. `own` is the node id of this server.
    pub(crate) fn majority_memory(&self, consensus: &Consensus, own: Identity) -> Option<MemoryLimit> {
        let roster = consensus.newest_roster(own.cluster)?;
        let peers = self.peer_memory.lock();
        let voters = roster.members.iter().filter(|(_, member)| member.votes);
        let limit =
            |id: &u64| if *id == own.node { Some(self.memory.limit()) } else { peers.get(id).copied() };
        MemoryLimit::of_majority(voters.map(|(id, _)| limit(id)))
    }

    /// Records the time for which the renewal of a host has waited at this server.
    pub fn record_wait(&self, host: NodeName, waited: Duration) {
        if waited >= LATE {
            self.late_requests.lock().record(host, self.clock.monotonic());
        }
    }

    /// Records that a host's renewal has got no decision.
    pub(crate) fn record_failed_renewal(&self, host: NodeName) {
        let of_peers = *self.peer_overloaded_at.lock();
        self.late_requests.lock().record_failed(host, self.clock.monotonic(), of_peers);
    }

    /// Time since this server was last too busy to hear the hosts in time. `None` if it never was, and in a small
    /// cluster, whose few renewals pass any flood.
    pub fn host_overload_ago(&self, state: &State) -> Option<Duration> {
        self.overloaded_ago().filter(|_| has_many_hosts(state))
    }

    /// Returns true if this server or another one is too busy for that now.
    pub(crate) fn has_host_overload(&self, state: &State) -> bool {
        let at = self.late_requests.lock().overloaded_at().max(*self.peer_overloaded_at.lock());
        at.is_some_and(|at| self.clock.monotonic() < at + OVERLOAD_LASTS) && has_many_hosts(state)
    }

    fn overloaded_ago(&self) -> Option<Duration> {
        let at = self.late_requests.lock().overloaded_at()?;
        Some(self.clock.monotonic().saturating_sub(at))
    }

    /// Sets the sealing keys of this server, or replaces them.
    pub fn set_seal_keys(&self, keys: SealKeys) {
        let (mut link, mut place) = (SealKeysLink { keys, next: Box::default() }, &self.seal_keys);
        while let Err(refused) = place.set(link) {
            link = refused;
            place = &place.get().expect("the place is taken").next;
        }
    }

    /// Sealing keys of this server.
    pub(crate) fn seal_keys(&self) -> &SealKeys {
        static NONE: LazyLock<SealKeys> = LazyLock::new(SealKeys::none);
        std::iter::successors(self.seal_keys.get(), |link| link.next.get())
            .last()
            .map_or(&NONE, |link| &link.keys)
    }

    /// Sealing keys of these members. Those of a member that doesn't answer at the moment aren't known.
    pub(crate) fn seal_keys_of(&self, members: impl Iterator<Item = (u64, String)>) -> Vec<MemberSealKeys> {
        let peers = self.peers.lock();
        let members = members.map(|(id, name)| {
            let answering = peers.get(&id).filter(|seen| seen.failure.is_none());
            MemberSealKeys { name: name.into(), keys: answering.and_then(|seen| seen.seal_keys.clone()) }
        });
        members.collect()
    }

    /// Wall time on which most members agree. `own` is this server's wall time.
    pub(crate) fn agreed_wall(&self, own: WallTime) -> WallTime {
        self.peer_clocks.lock().agreed(own, self.clock.monotonic())
    }

    /// Speed of this server's log.
    pub fn pace(&self) -> Pace {
        self.flushes.pace(self.clock.monotonic())
    }

    /// Returns whether a write of this server's log has taken so long that it may never finish.
    pub fn is_stuck(&self) -> bool {
        self.flushes.waiting(self.clock.monotonic()) >= decide::STUCK
    }

    /// Sets the progress of this server's apply loop.
    pub(crate) fn watch_apply(&self, progress: Arc<ApplyProgress>) {
        self.apply_progress.get_or_init(|| progress);
    }

    /// Time for which the apply loop has been stuck. `None` if it isn't.
    pub fn apply_stuck_for(&self) -> Option<Duration> {
        self.apply_progress.get()?.stuck_for()
    }

    /// Reason why this server can't apply writes, whatever the other servers do.
    pub fn obstacle(&self) -> Option<String> {
        if self.is_stuck() {
            return Some("a write to the disk does not finish".to_owned());
        }
        let seconds = self.apply_stuck_for()?.as_secs();
        Some(format!("the apply loop has been stuck on one log entry for {seconds} s"))
    }

    /// The other members, each with its node id and the age of its last response.
    pub fn peers(&self) -> Vec<(u64, KnownCondition, Option<Duration>)> {
        let now = self.clock.monotonic();
        let peers = self.peers.lock();
        let aged = peers.iter().map(|(id, seen)| {
            let ago = seen.answer.map(|answer| now.saturating_sub(answer.at));
            (*id, seen.clone(), ago)
        });
        aged.collect()
    }

    /// Release data of all servers, including this one, whose node id is `own`. Servers that didn't answer
    /// the last poll are left out.
    pub fn releases(&self, own: u64) -> BTreeMap<u64, ReleaseRun> {
        let peers = self.peers.lock();
        let answered = peers.iter().filter(|(_, seen)| seen.failure.is_none());
        let reported = answered.filter_map(|(id, seen)| Some((*id, seen.answer?.release)));
        reported.chain([(own, *self.release.lock())]).collect()
    }

    /// Shortest heartbeat interval that one of these members expects; `None` without members.
    pub(crate) fn heartbeat_wanted(&self, members: impl Iterator<Item = u64>) -> Option<Duration> {
        let peers = self.peers.lock();
        // A member that has not answered yet may run any release.
        let answer = |id| peers.get(&id).and_then(|seen| seen.answer);
        members.map(|id| answer(id).map_or(Timing::default().heartbeat(), |answer| answer.heartbeat)).min()
    }

    /// Records the release data of this server.
    pub(crate) fn runs_release(&self, release: ReleaseRun) {
        *self.release.lock() = release;
    }

    /// Release data of this server.
    pub(crate) fn release(&self) -> ReleaseRun {
        *self.release.lock()
    }

    /// Sets the file in which an operator requests a new root key.
    pub(crate) fn watch_root_key(&self, file: RootKeyFile) {
        self.root_key_file.get_or_init(|| file);
    }

    /// Requests for a new root key, by server. `own` is the node id of this one. Servers that didn't answer
    /// the last poll are left out.
    pub fn root_key_requests(&self, own: u64) -> BTreeMap<u64, RootKeyRequest> {
        let peers = self.peers.lock();
        let answered = peers.iter().filter(|(_, seen)| seen.failure.is_none());
        let requested = answered.filter_map(|(id, seen)| Some((*id, seen.answer?.root_key?)));
        let here = self.root_key_request.lock().map(|request| (own, request));
        requested.chain(here).collect()
    }

    /// Time since this server last handed leadership over because of its disk.
    fn stepped_aside_ago(&self) -> Option<Duration> {
        let at = (*self.stepped_aside.lock())?;
        Some(self.clock.monotonic().saturating_sub(at))
    }
}

/// Measures the writes of the log, for the metrics and for [`PeerStatus`].
pub(crate) struct FlushTimer {
    condition: Arc<PeerStatus>,
    metrics: Arc<dyn NodeMetrics>,
    began: Mutex<Duration>,
}

impl FlushTimer {
    pub(crate) fn new(condition: Arc<PeerStatus>, metrics: Arc<dyn NodeMetrics>) -> Self {
        Self { condition, metrics, began: Mutex::default() }
    }
}

impl LogObserver for FlushTimer {
    fn write_begins(&self) {
        let PeerStatus { clock, flushes, .. } = &*self.condition;
        flushes.begins(clock.monotonic());
    }

    fn flush_begins(&self) {
        *self.began.lock() = self.condition.clock.monotonic();
    }

    fn flush_ends(&self, flush: Flush) {
        let now = self.condition.clock.monotonic();
        self.condition.flushes.ends(now);
        let took = now.saturating_sub(*self.began.lock());
        self.metrics.flushed(took, flush.entries, flush.bytes);
    }

    fn segment_unprepared(&self) {
        self.metrics.segment_unprepared();
    }
}
