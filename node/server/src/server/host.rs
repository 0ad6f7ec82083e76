//! Diagnosis of this server, for `spine doctor` and `spine debug`.

mod upkeep;

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc, time::Duration};

use spine_consul::NOTATION;
use spine_core::{
    ConfigEntriesOfKind, ConfigKind, HostProblems, Index, Query, RULES_KNOWN, State, access::Mode,
};
use spine_proto::v1;
use spine_registry::{Registry, Role, login};
use spine_replica::{
    Node,
    condition::{KnownCondition, Pace, PeerStatus},
    digests::Marks,
    startup::MemberTls,
    world::clock::Clock,
};
use tokio::{sync::Semaphore, time::timeout};

use super::{bootstrap_reset, ops::ServerHandles};
use crate::{
    config::{Config, ServerIdentity},
    machine::{self, Disk},
    server::upkeep::UpkeepSchedule,
    telemetry::{self, metrics::Metrics},
};

/// Timeout for each measurement of the disk. One that takes longer is left out.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// Members that are listed because TLS doesn't work with them. No cluster has more members.
const PLAIN_PEERS_MAX: usize = 64;
/// Number of problems of hosts that a diagnosis has.
const HOST_PROBLEMS_NAMED: usize = 64;

/// Answers the native API's questions about the server itself.
pub(super) struct Host {
    registry: Arc<dyn Registry>,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    condition: Arc<PeerStatus>,
    marks: Arc<Marks>,
    peer_tls: Option<MemberTls>,
    data_dir: PathBuf,
    dns: Arc<super::dns::Parts>,
    config: BTreeMap<String, String>,
    unprotected_ports: Vec<String>,
    upkeep: UpkeepSchedule,
    identity: Option<ServerIdentity>,
    /// Mode that `--governance` names, unless it is a dry run.
    least_mode: Mode,
    /// Allows one timed write at once. A disk that hangs then blocks one thread, and not one for each call.
    probing: Arc<Semaphore>,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").finish_non_exhaustive()
    }
}

impl Host {
    /// Diagnosis of `node`, which runs with `config`.
    pub(super) fn new(node: &Node, config: &Config, handles: &ServerHandles) -> Self {
        Self {
            registry: node.registry(),
            condition: node.condition(),
            marks: node.marks(),
            peer_tls: node.peer_tls().cloned(),
            upkeep: UpkeepSchedule::of(config),
            identity: config.identity.clone(),
            least_mode: if config.governance.mode_source == crate::config::ModeSource::Given
                && !config.governance.dry_run
            {
                config.governance.mode
            } else {
                Mode::Open
            },
            metrics: handles.metrics.clone(),
            clock: handles.clock.clone(),
            data_dir: handles.data_dir.clone(),
            dns: handles.dns.clone(),
            config: config.shown(),
            unprotected_ports: config.unprotected_ports().into_iter().map(str::to_owned).collect(),
            probing: Arc::new(Semaphore::new(1)),
        }
    }

    /// Duration of a small write with its flush. `None` if the disk doesn't finish in time.
    async fn probe(&self) -> Option<Duration> {
        let permit = self.probing.clone().try_acquire_owned().ok()?;
        let directory = self.data_dir.clone();
        let clock = self.clock.clone();
        let probe = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            machine::time_flushes(&directory, &*clock, 1)
        });
        let took = timeout(DISK_TIMEOUT, probe).await.ok()?.ok()?.ok()?;
        took.first().copied()
    }

    /// File system of the data directory. `None` if the disk doesn't answer in time.
    async fn disk(&self) -> Option<Disk> {
        let directory = self.data_dir.clone();
        let disk = tokio::task::spawn_blocking(move || Disk::of(&directory));
        timeout(DISK_TIMEOUT, disk).await.ok()?.ok()?.ok()
    }
}

#[tonic::async_trait]
impl spine_native::Host for Host {
    fn dns_access(&self) -> Option<spine_registry::feed::DnsAccess> {
        self.dns.access()
    }

    fn unprotected_ports(&self) -> Vec<String> {
        self.unprotected_ports.clone()
    }

    fn upkeep(&self) -> Option<spine_registry::overview::Upkeep> {
        Some(self.upkeep.read(&self.metrics))
    }

    fn bootstrap_reset(&self) -> Option<u64> {
        bootstrap_reset::read(&self.data_dir)
    }

    fn bootstrap_was_reset(&self) {
        bootstrap_reset::remove(&self.data_dir);
    }

    async fn diagnose(&self) -> v1::DiagnoseResponse {
        let arrived = self.clock.monotonic();
        let status = self.registry.status();
        let state = self.registry.hub().newest();
        let pace = self.condition.pace();
        let (disk, probe) = tokio::join!(self.disk(), async {
            // No test write while the log has recent writes, or one that the disk hasn't finished: their
            // times are enough.
            if pace.writes == 0 && pace.waiting.is_zero() { self.probe().await } else { None }
        });
        let marks = self.marks.after(Index(0)).into_iter();
        let (peer_tls, plain_peers) = peer_tls(self.peer_tls.as_ref());
        let host_problems = HostProblems.ask(&state).value;
        let limit = self.registry.hub().memory().limit();
        let missing_address = self.identity.as_ref().and_then(ServerIdentity::missing_address);
        v1::DiagnoseResponse {
            least_mode: self.least_mode.as_str().to_owned(),
            awaits_public_discovery: state.awaits_public_discovery(),
            future_refusals: self.registry.access().future_refusals(),
            missing_address: missing_address.map_or_default(|address| address.to_string()),
            memory: Some(v1::ServerMemory {
                limit: limit.0,
                state: state.memory().live,
                state_fitting: limit.state_capacity(),
                state_capacity: self.registry.state_capacity(),
            }),
            host_overload_ms: self.condition.host_overload_ago(&state).map(millis),
            recent_elections: self.metrics.recent_elections() as u64,
            longest_pause_ms: millis(self.metrics.longest_pause()),
            // They depend on the rights of the caller, so the API adds them.
            findings: Vec::new(),
            name: status.name.to_string(),
            id: status.node_id,
            cluster_id: status.cluster_id.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            rules: state.rules(),
            rules_known: RULES_KNOWN,
            uptime_ms: millis(self.metrics.uptime()),
            role: role(status.role).into(),
            leader: status.leader.as_ref().map_or_default(ToString::to_string),
            term: status.term,
            last_log: status.last_log,
            committed: status.committed,
            applied: status.applied,
            index: status.index.0,
            ready: status.ready,
            apply_stuck_ms: self.condition.apply_stuck_for().map_or(0, millis),
            state_bytes: status.state_bytes,
            state_bytes_max: status.state_quota,
            log: Some(log_pace(pace)),
            probe_us: probe.map(micros),
            disk: disk.map(|disk| v1::Disk {
                kind: disk.kind,
                total_bytes: disk.total_bytes,
                available_bytes: disk.available_bytes,
            }),
            open_files: machine::open_files().map(|(open, limit)| v1::OpenFiles { open, limit }),
            peers: self.condition.peers().into_iter().map(|(id, seen, ago)| peer(id, seen, ago)).collect(),
            marks: marks
                .map(|mark| v1::StateMark {
                    index: mark.index.0,
                    digest: mark.digest.to_be_bytes().to_vec().into(),
                })
                .collect(),
            digest_mismatches: self.metrics.digest_mismatches(),
            peer_tls: peer_tls.into(),
            plain_peers,
            old_agents: Vec::new(),
            old_agents_count: 0,
            host_problems_count: host_problems.len() as u64,
            host_problems: host_problems
                .into_iter()
                .take(HOST_PROBLEMS_NAMED)
                .map(|(host, problem)| v1::HostProblem { host: host.to_string(), problem })
                .collect(),
            methods_for_any_audience: login::methods_for_any_audience(state.governance(), NOTATION),
            dormant_entries: dormant_entries(&state),
            suspects: state.hold().map_or(0, |hold| hold.suspects as u64),
            upkeep: Some(upkeep::report(&self.upkeep, &state, &self.metrics)),
            // Measured last, so that the client can tell the time spent here from that on the network.
            took_us: micros(self.clock.monotonic().saturating_sub(arrived)),
            wall_ms: self.clock.wall().0,
        }
    }

    async fn debug(&self) -> v1::DebugResponse {
        let status = self.registry.status();
        let state = self.registry.hub().newest();
        let rows = state.counts().into_iter();
        self.metrics.observe_registry(&*self.registry);
        v1::DebugResponse {
            name: status.name.to_string(),
            metrics: self.metrics.text(&status, self.registry.hub().waiting()),
            config: self.config.clone(),
            log: telemetry::recent_lines(),
            rows: rows
                .map(|(table, rows)| (table.to_owned(), u64::try_from(rows).unwrap_or(u64::MAX)))
                .collect(),
            threads: machine::threads(),
            build: build(),
            log_left_out: false,
        }
    }
}

/// Release, profile and target of this build.
fn build() -> BTreeMap<String, String> {
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    [
        ("version", env!("CARGO_PKG_VERSION")),
        ("profile", profile),
        ("architecture", std::env::consts::ARCH),
        ("system", std::env::consts::OS),
    ]
    .map(|(what, value)| (what.to_owned(), value.to_owned()))
    .into()
}

fn role(role: Role) -> v1::Role {
    match role {
        Role::Leader => v1::Role::Leader,
        Role::Follower => v1::Role::Follower,
        Role::Candidate => v1::Role::Candidate,
        Role::Learner => v1::Role::Learner,
    }
}

/// Protection of the traffic with other servers, and the members with which TLS doesn't work yet.
fn peer_tls(members: Option<&MemberTls>) -> (v1::PeerTls, Vec<String>) {
    let Some(members) = members else {
        return (v1::PeerTls::Off, Vec::new());
    };
    let mut plain = members.plain_peers();
    plain.truncate(PLAIN_PEERS_MAX);
    if members.is_required() { (v1::PeerTls::Required, plain) } else { (v1::PeerTls::Optional, plain) }
}

fn log_pace(pace: Pace) -> v1::LogPace {
    v1::LogPace {
        writes: pace.writes,
        median_us: micros(pace.median),
        p99_us: micros(pace.p99),
        longest_us: micros(pace.longest),
        waiting_us: micros(pace.waiting),
    }
}

fn peer(id: u64, seen: KnownCondition, ago: Option<Duration>) -> v1::PeerCondition {
    v1::PeerCondition {
        name: seen.name,
        id,
        peer_address: seen.address,
        answered_ms: ago.map(millis),
        round_trip_us: seen.answer.map_or(0, |answer| micros(answer.round_trip)),
        clock_ahead_ms: seen.answer.map_or(0, |answer| answer.ahead_ms),
        failure: seen.failure.unwrap_or_default(),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// First config entries with settings that an older release has stored without effect.
fn dormant_entries(state: &State) -> Vec<v1::DormantEntry> {
    const NAMED: usize = 64;
    let kinds = [ConfigKind::Mesh, ConfigKind::IngressGateway, ConfigKind::ServiceResolver];
    let entries = kinds.into_iter().flat_map(|kind| ConfigEntriesOfKind(kind).ask(state).value).map(|row| {
        let entry = &row.content;
        let fields = spine_model::config_entry::dormant_fields(entry);
        v1::DormantEntry { kind: entry.kind.as_str().into(), name: entry.name.to_string(), fields }
    });
    entries.filter(|entry| !entry.fields.is_empty()).take(NAMED).collect()
}
