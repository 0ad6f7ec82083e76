//! Metrics of the node under etcd's names, for `/metrics` on the port of etcd's API.

use std::time::Duration;

use prometheus_client::{
    metrics::{
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::ConstGauge,
        histogram::Histogram,
    },
    registry::Registry,
};
use rustix::process::{Resource, getrlimit};
use spine_replica::metrics_sink::{Ended, RaftEvent};

use super::{FLUSH_BUCKETS, Metrics, histogram};

/// Durations above which etcd counts these steps as slow.
const SLOW_APPLY: Duration = Duration::from_millis(100);
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// Label `To` with the node id of a peer. etcd's alerts count the peers by it.
type Recipient = [(&'static str, String); 1];

/// Metrics that have no other name than etcd's.
#[derive(Debug)]
pub(super) struct EtcdMetrics {
    round_trips: Family<Recipient, Histogram>,
    sent_failures: Family<Recipient, Counter>,
    apply: Histogram,
    counters: Counters,
}

#[derive(Debug, Default)]
struct Counters {
    leaders: Counter,
    failed_heartbeats: Counter,
    slow_applies: Counter,
    slow_reads: Counter,
    failed_reads: Counter,
    sent: Counter,
    received: Counter,
}

impl EtcdMetrics {
    pub(super) fn new() -> Self {
        Self {
            round_trips: Family::new_with_constructor(|| histogram(FLUSH_BUCKETS)),
            sent_failures: Family::default(),
            apply: histogram(FLUSH_BUCKETS),
            counters: Counters::default(),
        }
    }

    pub(super) fn applied(&self, took: Duration) {
        self.apply.observe(took.as_secs_f64());
        self.counters.slow_applies.inc_by((took >= SLOW_APPLY).into());
    }

    fn heartbeat(&self, peer: u64, took: Option<Duration>) {
        let to = [("To", format!("{peer:x}"))];
        // The series begins at 0, so that a rate shows the first failures.
        self.sent_failures.get_or_create(&to).inc_by(took.is_none().into());
        if let Some(took) = took {
            self.round_trips.get_or_create(&to).observe(took.as_secs_f64());
        }
    }

    pub(super) fn raft(&self, event: RaftEvent) {
        let counters = &self.counters;
        let (counter, amount) = match event {
            RaftEvent::HeartbeatTo { peer, took } => return self.heartbeat(peer, took),
            RaftEvent::Heartbeat(None) => (&counters.failed_heartbeats, 1),
            RaftEvent::NewLeader => (&counters.leaders, 1),
            RaftEvent::ReadIndex(Some(took)) => (&counters.slow_reads, (took >= SLOW_READ_INDEX).into()),
            RaftEvent::ReadIndex(None) => (&counters.failed_reads, 1),
            RaftEvent::Sent(bytes) => (&counters.sent, bytes as u64),
            RaftEvent::Received(bytes) => (&counters.received, bytes as u64),
            _ => return,
        };
        counter.inc_by(amount);
    }
}

impl Metrics {
    /// Adds the metrics of Raft, the disk, the network and the process. The library appends `_total` to
    /// counters.
    #[rustfmt::skip]
    pub(crate) fn register_for_etcd(&self, registry: &mut Registry) {
        let EtcdMetrics { round_trips, sent_failures, apply, counters } = &self.etcd;
        for (name, help, value) in [
            ("etcd_server_leader_changes_seen", "Terms with a leader", counters.leaders.get()),
            ("etcd_server_proposals_failed", "Writes without an outcome", self.failed_commands()),
            ("etcd_server_heartbeat_send_failures", "Heartbeats without an answer", counters.failed_heartbeats.get()),
            ("etcd_server_slow_apply", "Batches that took 100 ms to apply", counters.slow_applies.get()),
            ("etcd_server_slow_read_indexes", "Reads that waited 500 ms for the leader", counters.slow_reads.get()),
            ("etcd_server_read_indexes_failed", "Reads that no leader confirmed", counters.failed_reads.get()),
            ("etcd_network_peer_sent_bytes", "Bytes of entries sent", counters.sent.get()),
            ("etcd_network_peer_received_bytes", "Bytes of entries received", counters.received.get()),
        ] {
            registry.register(name, help, ConstCounter::new(value));
        }
        for (name, help, histogram) in [
            ("etcd_disk_wal_fsync_duration_seconds", "Duration of a flush of the log", &self.flush),
            ("etcd_disk_backend_commit_duration_seconds", "Time to apply a batch to the state in memory", apply),
        ] {
            registry.register(name, help, histogram.clone());
        }
        registry.register("etcd_network_peer_round_trip_time_seconds", "Round trip of a leader's heartbeat", round_trips.clone());
        registry.register("etcd_network_peer_sent_failures", "Heartbeats that a peer didn't answer", sent_failures.clone());
        self.observe_process();
        let files_max = getrlimit(Resource::Nofile).current.map_or(i64::MAX, u64::cast_signed);
        registry.register("process_resident_memory_bytes", "Memory that the process holds", self.memory.clone());
        registry.register("process_cpu_seconds", "Processor time that the process has used", self.cpu.clone());
        registry.register("process_open_fds", "Open files and sockets", self.open_fds.clone());
        registry.register("process_max_fds", "Limit of open files and sockets", ConstGauge::new(files_max));
    }

    fn failed_commands(&self) -> u64 {
        let failures = [Ended::NotProposed, Ended::Unknown].map(Ended::as_str);
        let all = self.commands.all().into_iter();
        let failed = all.filter(|([.., (_, outcome)], _)| failures.contains(outcome));
        failed.map(|(_, counter)| counter.get()).sum()
    }
}
