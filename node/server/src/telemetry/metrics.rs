//! All metrics. Their names, units and meanings are in [`SERIES`]. `/metrics` shows exactly these, in the
//! `OpenMetrics` text format.
//!
//! The number of label values is bounded: dialects, outcomes, commands and statuses, but never a key, a name
//! or a token.

mod backups;
mod clients;
mod elections;
mod etcd;
mod findings;
mod labelled;
mod links;
mod memory;
mod process;
mod registration;
mod series;
mod teams;
mod xds;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::text::encode,
    metrics::{counter::Counter, gauge::Gauge, histogram::Histogram},
};
use spine_consul::Metric;
use spine_core::{Hold, RULES_KNOWN, Status, access::Reason};
use spine_registry::{NodeStatus, Role};
use spine_replica::{
    leader::Quota,
    metrics_sink::{NodeMetrics, RaftEvent, Request},
    probe::ProbeMetrics,
    trace::{AppliedBatch, TracedWrite},
    world::clock::Clock,
};

pub use self::series::{Row, SERIES};
use self::{
    backups::BackupProgress, etcd::EtcdMetrics, labelled::Labelled, registration::RegisteredMetrics,
    xds::XdsMetrics,
};
use crate::telemetry::traces::Tracer;

/// From 0.1 ms to 6.5 s in steps of factor 2. A good disk flushes within a millisecond.
const FLUSH_BUCKETS: Buckets = Buckets { start: 0.000_1, factor: 2.0, count: 17 };
/// From 0.1 ms, the time of a read in memory, to beyond the deadline of a request.
const REQUEST_BUCKETS: Buckets = Buckets { start: 0.000_1, factor: 2.5, count: 13 };
/// From 1 ms, for a small state, to a few minutes, for gigabytes.
const CHECKPOINT_BUCKETS: Buckets = Buckets { start: 0.001, factor: 3.0, count: 12 };

/// Exponential buckets of a histogram.
#[derive(Clone, Copy)]
struct Buckets {
    /// Upper bound of the first bucket, in seconds.
    start: f64,
    factor: f64,
    count: u16,
}

fn histogram(Buckets { start, factor, count }: Buckets) -> Histogram {
    Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(start, factor, count))
}

/// The metrics of one server.
#[derive(Debug)]
pub struct Metrics {
    /// Receives the times of writes, if traces are sent.
    pub(crate) tracer: Option<Arc<Tracer>>,
    registered: RegisteredMetrics,
    clock: Arc<dyn Clock>,
    started: Duration,
    checkpointed_ms: AtomicU64,
    ready: Gauge,
    is_leader: Gauge,
    has_leader: Gauge,
    term: Position,
    stepped_aside: Counter,
    log: Position,
    committed: Position,
    applied: Position,
    index: Position,
    rules: Position,
    rules_known: Position,
    state_bytes: Position,
    quota_bytes: Position,
    quota_alarm: Gauge,
    held: Gauge,
    credentials_expiring: Gauge,
    flush: Histogram,
    flushed_entries: Counter,
    flushed_bytes: Counter,
    unprepared: Counter,
    checkpoint: Histogram,
    checkpoint_age: Gauge<f64, AtomicU64>,
    checkpoint_failures: Counter,
    backup_age: Gauge<f64, AtomicU64>,
    backup_failures: Counter,
    backups: Mutex<BackupProgress>,
    digest_mismatches: Counter,
    elections: Mutex<elections::Elections>,
    commands: Labelled<Counter, 3>,
    command_time: Labelled<Histogram, 3>,
    forbidden: Labelled<Counter, 2>,
    waiters: Gauge,
    requests: Labelled<Counter, 2>,
    request_time: Labelled<Histogram, 2>,
    connections: Labelled<Gauge, 1>,
    connections_refused: Labelled<Counter, 1>,
    client_refusals: Labelled<Counter, 1>,
    certificate_expiry: Labelled<Gauge, 1>,
    probes: Labelled<Gauge, 1>,
    probe_runs: Labelled<Counter, 2>,
    probe_delay: Histogram,
    probe_contradictions: Counter,
    xds: Arc<XdsMetrics>,
    etcd: EtcdMetrics,
    budget: memory::MemoryMetrics,
    busiest: clients::ClientMetrics,
    links: links::LinkMetrics,
    teams: teams::TeamMetrics,
    findings: findings::FindingMetrics,
    memory: Position,
    cpu: Counter<f64, AtomicU64>,
    open_fds: Position,
}

/// A number that is copied from its source when the metrics are shown.
type Position = Gauge<u64, AtomicU64>;

fn request_histogram() -> Histogram {
    histogram(REQUEST_BUCKETS)
}

impl Metrics {
    /// Creates the metrics of a server that starts now.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let started = clock.monotonic();
        let metrics = Self {
            tracer: None,
            registered: RegisteredMetrics::default(),
            checkpointed_ms: AtomicU64::new(millis(started)),
            clock,
            started,
            ready: Gauge::default(),
            is_leader: Gauge::default(),
            has_leader: Gauge::default(),
            term: Gauge::default(),
            stepped_aside: Counter::default(),
            log: Gauge::default(),
            committed: Gauge::default(),
            applied: Gauge::default(),
            index: Gauge::default(),
            rules: Gauge::default(),
            rules_known: Gauge::default(),
            state_bytes: Gauge::default(),
            quota_bytes: Gauge::default(),
            quota_alarm: Gauge::default(),
            held: Gauge::default(),
            credentials_expiring: Gauge::default(),
            flush: histogram(FLUSH_BUCKETS),
            flushed_entries: Counter::default(),
            flushed_bytes: Counter::default(),
            unprepared: Counter::default(),
            checkpoint: histogram(CHECKPOINT_BUCKETS),
            checkpoint_age: Gauge::default(),
            checkpoint_failures: Counter::default(),
            backup_age: Gauge::default(),
            backup_failures: Counter::default(),
            backups: Mutex::default(),
            digest_mismatches: Counter::default(),
            elections: Mutex::default(),
            commands: Labelled::default(),
            command_time: Labelled::new(request_histogram),
            forbidden: Labelled::default(),
            waiters: Gauge::default(),
            requests: Labelled::default(),
            request_time: Labelled::new(request_histogram),
            connections: Labelled::default(),
            connections_refused: Labelled::default(),
            client_refusals: Labelled::default(),
            certificate_expiry: Labelled::default(),
            probes: Labelled::default(),
            probe_runs: Labelled::default(),
            probe_delay: histogram(REQUEST_BUCKETS),
            probe_contradictions: Counter::default(),
            xds: XdsMetrics::new().into(),
            etcd: EtcdMetrics::new(),
            budget: memory::MemoryMetrics::default(),
            busiest: clients::ClientMetrics::default(),
            links: links::LinkMetrics::default(),
            teams: teams::TeamMetrics::default(),
            findings: findings::FindingMetrics::default(),
            memory: Gauge::default(),
            cpu: Counter::default(),
            open_fds: Gauge::default(),
        };
        metrics.newest_backup(None);
        metrics.registered()
    }

    /// Registers every metric under its name.
    fn registered(mut self) -> Self {
        let mut all = RegisteredMetrics::default();
        let version: Labelled<Gauge, 1> = Labelled::default();
        version.get([("version", env!("CARGO_PKG_VERSION"))]).set(1);
        all.add("spine_build_info", &version);
        all.add("spine_ready", &self.ready);
        all.add("spine_raft_is_leader", &self.is_leader);
        all.add("spine_raft_has_leader", &self.has_leader);
        all.add("spine_raft_term", &self.term);
        all.add("spine_raft_stepped_aside_total", &self.stepped_aside);
        all.add("spine_raft_log_position", &self.log);
        all.add("spine_raft_committed_position", &self.committed);
        all.add("spine_raft_applied_position", &self.applied);
        all.add("spine_index", &self.index);
        all.add("spine_rules", &self.rules);
        all.add("spine_rules_known", &self.rules_known);
        all.add("spine_state_bytes", &self.state_bytes);
        all.add("spine_state_quota_bytes", &self.quota_bytes);
        all.add("spine_state_quota_alarm", &self.quota_alarm);
        self.budget.register(&mut all);
        self.busiest.register(&mut all);
        self.links.register(&mut all);
        self.teams.register(&mut all);
        self.findings.register(&mut all);
        all.add("spine_held_instances", &self.held);
        all.add("spine_credentials_expiring", &self.credentials_expiring);
        all.add("spine_log_flush_duration_seconds", &self.flush);
        all.add("spine_log_flushed_entries_total", &self.flushed_entries);
        all.add("spine_log_flushed_bytes_total", &self.flushed_bytes);
        all.add("spine_log_segments_unprepared_total", &self.unprepared);
        all.add("spine_checkpoint_duration_seconds", &self.checkpoint);
        all.add("spine_checkpoint_age_seconds", &self.checkpoint_age);
        all.add("spine_checkpoint_failures_total", &self.checkpoint_failures);
        all.add("spine_backup_age_seconds", &self.backup_age);
        all.add("spine_backup_failures_total", &self.backup_failures);
        all.add("spine_digest_mismatches_total", &self.digest_mismatches);
        all.add("spine_commands_total", &self.commands);
        all.add("spine_command_duration_seconds", &self.command_time);
        all.add("spine_forbidden_total", &self.forbidden);
        all.add("spine_waiters", &self.waiters);
        all.add("spine_requests_total", &self.requests);
        all.add("spine_request_duration_seconds", &self.request_time);
        all.add("spine_connections", &self.connections);
        all.add("spine_connections_refused_total", &self.connections_refused);
        all.add("spine_client_refusals_total", &self.client_refusals);
        all.add("spine_certificate_expiry_timestamp_seconds", &self.certificate_expiry);
        all.add("spine_probes", &self.probes);
        all.add("spine_probe_runs_total", &self.probe_runs);
        all.add("spine_probe_delay_seconds", &self.probe_delay);
        all.add("spine_probe_contradictions_total", &self.probe_contradictions);
        self.xds.register(&mut all);
        all.add("process_resident_memory_bytes", &self.memory);
        all.add("process_cpu_seconds_total", &self.cpu);
        all.add("process_open_fds", &self.open_fds);
        self.registered = all;
        self
    }

    /// Metrics of the xDS server.
    pub(crate) fn xds(&self) -> Arc<dyn spine_xds::Observer> {
        self.xds.clone()
    }

    /// Sets the time at which the certificate of `port` expires.
    pub(crate) fn certificate_expires(&self, port: &'static str, unix_seconds: i64) {
        self.certificate_expiry.get([("port", port)]).set(unix_seconds);
    }

    /// Ports with a certificate, and the time at which it expires, in seconds since 1970.
    pub(crate) fn certificate_expiries(&self) -> Vec<(&'static str, i64)> {
        let all = self.certificate_expiry.all().into_iter();
        all.map(|([(_, port)], expiry)| (port, expiry.get())).collect()
    }

    /// Sets the number of instances in a mass failure. `None`: there is no mass failure.
    pub fn hold(&self, hold: Option<Hold>) {
        let suspects = hold.map_or(0, |hold| hold.suspects);
        self.held.set(i64::try_from(suspects).unwrap_or(i64::MAX));
    }

    /// Copies the values that only the registry has.
    pub(crate) fn observe_registry(&self, registry: &dyn spine_registry::Registry) {
        let (state, access) = (registry.hub().newest(), registry.access());
        self.hold(state.hold());
        let used = access.used_credentials(state.governance());
        let expiring = used.iter().filter(|used| used.is_expiring(access.wall())).count();
        self.credentials_expiring.set(i64::try_from(expiring).unwrap_or(i64::MAX));
        self.budget.observe(registry);
        self.links.observe(registry);
        self.teams.observe(&registry.hub().newest());
        self.busiest.observe(registry.hub().workload());
    }

    /// Copies the findings of the overview.
    pub(crate) fn observe_findings(
        &self,
        registry: &dyn spine_registry::Registry,
        upkeep: &spine_registry::overview::Upkeep,
    ) {
        self.findings.observe(registry, upkeep);
    }

    /// Returns all metrics as text, with the current values of `status` and `waiters`.
    pub fn text(&self, status: &NodeStatus, waiters: usize) -> String {
        self.observe(status, waiters);
        self.observe_process();
        let mut text = String::with_capacity(16 << 10);
        encode(&mut text, &self.registered.registry).expect("writing to a string does not fail");
        text
    }

    /// Returns the values of all metrics, with the current values of `status` and `waiters`.
    pub fn values(&self, status: &NodeStatus, waiters: usize) -> Vec<Metric> {
        self.observe(status, waiters);
        self.observe_process();
        self.registered.values()
    }

    fn observe(&self, status: &NodeStatus, waiters: usize) {
        self.ready.set(status.ready.into());
        self.is_leader.set((status.role == Role::Leader).into());
        self.has_leader.set(status.leader.is_some().into());
        self.term.set(status.term);
        self.log.set(status.last_log);
        self.committed.set(status.committed);
        self.applied.set(status.applied);
        self.index.set(status.index.0);
        self.rules.set(status.rules.into());
        self.rules_known.set(RULES_KNOWN.into());
        self.state_bytes.set(status.state_bytes);
        self.quota_bytes.set(status.state_quota);
        let alarm = Quota(status.state_quota).is_alarming(status.state_bytes);
        self.quota_alarm.set(alarm.into());
        self.waiters.set(i64::try_from(waiters).unwrap_or(i64::MAX));
        let checkpointed = Duration::from_millis(self.checkpointed_ms.load(Ordering::Relaxed));
        self.checkpoint_age.set(self.clock.monotonic().saturating_sub(checkpointed).as_secs_f64());
    }

    fn observe_process(&self) {
        let Some(usage) = process::usage() else { return };
        self.memory.set(usage.resident_bytes);
        self.cpu.inner().store(usage.cpu.as_secs_f64().to_bits(), Ordering::Relaxed);
        self.open_fds.set(usage.open_fds);
    }

    /// Number of comparisons in which another server's state differed from this one's.
    pub fn digest_mismatches(&self) -> u64 {
        self.digest_mismatches.get()
    }

    /// Time since the server's start.
    pub fn uptime(&self) -> Duration {
        self.clock.monotonic().saturating_sub(self.started)
    }

    /// Number of silent leaders that were replaced in the last 15 minutes.
    pub(crate) fn recent_elections(&self) -> usize {
        self.elections.lock().count(self.now())
    }

    /// Longest time for which this process hasn't run in those minutes.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.elections.lock().longest_pause(self.now())
    }

    /// Current time of the monotonic clock, to measure the duration for [`Metrics::request`].
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Counts an answered request. `took` is `None` if it waited for a change.
    pub fn request(&self, dialect: &'static str, outcome: &'static str, took: Option<Duration>) {
        let labels = [("dialect", dialect), ("outcome", outcome)];
        self.requests.get(labels).inc();
        if let Some(took) = took {
            self.request_time.get(labels).observe(took.as_secs_f64());
        }
    }

    /// Counts a connection to `port` as open until the returned guard is dropped.
    pub fn connection(&self, port: &'static str) -> OpenConnection {
        // A counter that begins with its first refusal would hide that from `rate`.
        let _ = self.connections_refused.get([("port", port)]);
        let gauge = self.connections.get([("port", port)]);
        gauge.inc();
        OpenConnection(gauge)
    }

    /// Counts a connection to `port` that was closed at once because of the limit.
    pub(crate) fn connection_refused(&self, port: &'static str) {
        self.connections_refused.get([("port", port)]).inc();
    }

    /// Counts a request or a connection that was refused because its client had reached a limit.
    pub(crate) fn client_refused(&self, limit: &'static str) {
        self.client_refusals.get([("limit", limit)]).inc();
    }
}

/// Guard that counts an open connection.
#[derive(Debug)]
pub struct OpenConnection(Gauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl NodeMetrics for Metrics {
    fn traced(&self, write: TracedWrite) {
        if let Some(tracer) = &self.tracer {
            tracer.add_write(write);
        }
    }

    fn raft(&self, event: RaftEvent) {
        // The other events come with each message.
        if matches!(event, RaftEvent::LeaderReplaced | RaftEvent::Paused(_)) {
            self.elections.lock().record(event, self.now());
        }
        self.etcd.raft(event);
    }

    fn published(&self, batch: AppliedBatch) {
        self.etcd.applied(batch.applying.end - batch.applying.start);
        if let Some(tracer) = &self.tracer {
            tracer.add_batch(batch);
        }
    }

    fn flushed(&self, took: Duration, entries: u64, bytes: u64) {
        self.flush.observe(took.as_secs_f64());
        self.flushed_entries.inc_by(entries);
        self.flushed_bytes.inc_by(bytes);
    }

    fn segment_unprepared(&self) {
        self.unprepared.inc();
    }

    fn request(&self, request: Request) {
        let labels = [
            ("dialect", request.dialect.as_str()),
            ("command", request.command),
            ("outcome", request.ended.as_str()),
        ];
        self.commands.get(labels).inc();
        self.command_time.get(labels).observe(request.took.as_secs_f64());
    }

    fn forbidden(&self, reason: Reason, is_dry_run: bool) {
        let reason = reason.row().map_or("none", |row| row.code);
        let dry_run = if is_dry_run { "true" } else { "false" };
        self.forbidden.get([("reason", reason), ("dry_run", dry_run)]).inc();
    }

    fn checkpointed(&self, took: Duration) {
        self.checkpoint.observe(took.as_secs_f64());
        self.checkpointed_ms.store(millis(self.clock.monotonic()), Ordering::Relaxed);
    }

    fn checkpoint_failed(&self) {
        self.checkpoint_failures.inc();
    }

    fn stepped_aside(&self) {
        self.stepped_aside.inc();
    }

    fn digest_differs(&self) {
        self.digest_mismatches.inc();
    }
}

impl ProbeMetrics for Metrics {
    fn probes(&self, status: Status, count: usize) {
        let gauge = self.probes.get([("status", status.as_str())]);
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    fn probe_run(&self, kind: &'static str, result: Status, delay: Duration) {
        self.probe_runs.get([("kind", kind), ("result", result.as_str())]).inc();
        self.probe_delay.observe(delay.as_secs_f64());
    }

    fn probe_contradicted(&self) {
        self.probe_contradictions.inc();
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use spine_consul::MetricValue;
    use spine_core::{
        Command, Dialect, GovernanceChange, GovernanceUpdate, Index, NodeName, Time,
        access::{AccessSettings, Mode, Team},
    };
    use spine_registry::{Context, Registry, local::Local};
    use spine_replica::{metrics_sink::Ended, world::clock::OsClock};

    use super::*;

    pub(crate) fn status() -> NodeStatus {
        NodeStatus {
            name: NodeName::parse("n1").unwrap(),
            node_id: 1,
            cluster_id: "c".into(),
            datacenter: "dc1".into(),
            role: Role::Leader,
            leader: NodeName::parse("n1").ok(),
            last_contact: None,
            term: 3,
            last_log: 12,
            committed: 11,
            applied: 10,
            index: Index(42),
            time: Time(0),
            rules: 1,
            state_bytes: 1 << 33,
            state_quota: 1 << 32,
            ready: true,
        }
    }

    async fn registry_with_a_team() -> Local {
        let registry = Local::new(status().name);
        let (mut settings, mut team) = (AccessSettings::default(), Team::default());
        settings.mode = Mode::All;
        (team.id, team.name, team.quota) = ("id".into(), "pay".into(), 1 << 20);
        for change in [GovernanceChange::SetSettings(settings), GovernanceChange::SetTeam(team)] {
            let command = Command::Governance(GovernanceUpdate::always(change).into());
            registry.propose(&Context::new(Dialect::Internal), command).await.unwrap();
        }
        registry
    }

    #[tokio::test]
    async fn the_page_shows_exactly_the_metrics_of_the_table() {
        let metrics = Metrics::new(Arc::new(OsClock));
        let _open = metrics.connection("http");
        metrics.connection_refused("http");
        metrics.client_refused("connections");
        metrics.certificate_expires("https", 2_000_000_000);
        metrics.request("consul", "ok", Some(Duration::from_millis(3)));
        metrics.probes(Status::Passing, 7);
        metrics.probe_run("http", Status::Critical, Duration::ZERO);
        NodeMetrics::request(
            &metrics,
            Request {
                dialect: Dialect::Consul,
                command: "put",
                ended: Ended::Applied,
                took: Duration::from_millis(2),
            },
        );
        metrics.flushed(Duration::from_millis(1), 3, 300);
        metrics.forbidden(Reason::NoRule, false);
        let registry = registry_with_a_team().await;
        metrics.observe_registry(&registry);
        metrics.observe_findings(&registry, &spine_registry::overview::Upkeep::default());
        let text = metrics.text(&status(), 5);
        let shown: BTreeSet<_> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split(['{', ' ']).next().unwrap())
            .map(|name| {
                ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)
            })
            .collect();
        // The tests of two linked clusters see these.
        let table: BTreeSet<_> =
            SERIES.iter().map(|row| row.name).filter(|name| !name.starts_with("spine_link_")).collect();
        assert_eq!(shown, table, "{text}");
        for line in [
            "spine_raft_applied_position 10",
            "spine_state_bytes 8589934592",
            "spine_rules 1",
            "spine_waiters 5",
            "spine_connections{port=\"http\"} 1",
            "spine_log_flush_duration_seconds_count 1",
            "spine_requests_total{dialect=\"consul\",outcome=\"ok\"} 1",
            "spine_commands_total{dialect=\"consul\",command=\"put\",outcome=\"applied\"} 1",
            "spine_probes{status=\"passing\"} 7",
            "spine_team_quota_bytes{team=\"pay\"} 1048576.0",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn the_values_are_those_of_the_page() {
        let metrics = Metrics::new(Arc::new(OsClock));
        metrics.request("consul", "ok", Some(Duration::from_millis(250)));
        metrics.request("consul", "ok", Some(Duration::from_millis(750)));
        let values = metrics.values(&status(), 5);
        let shown: BTreeSet<_> = values.iter().map(|metric| metric.name).collect();
        let text = metrics.text(&status(), 5);
        let page = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        assert_eq!(shown.len(), page.count(), "{text}");
        let find = |name: &str| values.iter().find(|metric| metric.name == name).unwrap();
        assert_eq!(find("spine_waiters").value, MetricValue::Gauge(5.0));
        let requests = find("spine_requests_total");
        assert_eq!(requests.value, MetricValue::Counter(2.0));
        assert_eq!(requests.labels, BTreeMap::from([("dialect", "consul"), ("outcome", "ok")]));
        assert_eq!(
            find("spine_request_duration_seconds").value,
            MetricValue::Distribution { count: 2, sum: 1.0 }
        );
    }

    #[test]
    fn a_connection_counts_until_it_is_closed() {
        let metrics = Metrics::new(Arc::new(OsClock));
        drop(metrics.connection("grpc"));
        assert!(metrics.text(&status(), 0).contains("spine_connections{port=\"grpc\"} 0"));
    }
}
