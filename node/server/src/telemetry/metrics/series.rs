//! Table of all metrics.

/// Name and meaning of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// Full name. It ends with the unit.
    pub name: &'static str,
    /// Description, as shown on `/metrics`.
    pub meaning: &'static str,
}

const fn row(name: &'static str, meaning: &'static str) -> Row {
    Row { name, meaning }
}

/// All metrics of a server.
pub const SERIES: &[Row] = &[
    row("spine_build_info", "Always 1; the label is this server's release"),
    row("spine_ready", "1 while this server is ready for requests"),
    row("spine_raft_is_leader", "1 while this server is the leader"),
    row("spine_raft_has_leader", "1 while this server knows a leader"),
    row("spine_raft_term", "Current Raft term"),
    row(
        "spine_raft_stepped_aside_total",
        "Leadership transfers because this server's disk was far slower than that of another server",
    ),
    row("spine_raft_log_position", "Position of the last entry in this server's log"),
    row(
        "spine_raft_committed_position",
        "Commit index: last log position known to be on a majority of the voters",
    ),
    row("spine_raft_applied_position", "Applied index: last log position applied on this server"),
    row("spine_index", "Index of the registry: requests applied since the cluster was formed"),
    row("spine_rules", "The rules in force in the cluster"),
    row(
        "spine_rules_known",
        "Newest rules that this server's release supports; once all servers support newer rules than those in force, the leader enables them",
    ),
    row("spine_state_bytes", "Bytes of replicated state, history included"),
    row(
        "spine_state_quota_bytes",
        "Bytes of replicated state beyond which writes that make it grow are refused",
    ),
    row(
        "spine_state_quota_alarm",
        "1 while nine tenths of the quota are used: writes that make the state grow are slowed down",
    ),
    row("spine_memory_limit_bytes", "Memory that this server may use"),
    row("spine_memory_used_bytes", "Estimated memory that clients use besides the state, by its use"),
    row("spine_state_memory_bytes", "Estimated memory of the state without its history and its change log"),
    row("spine_state_past_memory_bytes", "Estimated memory of the history and the change log"),
    row("spine_state_fitting_bytes", "Largest spine_state_memory_bytes that this server has memory for"),
    row(
        "spine_state_capacity_bytes",
        "Largest spine_state_memory_bytes that most voters have memory for, beyond which growth is refused; NaN if a quota is given",
    ),
    row(
        "spine_held_instances",
        "Instances that fell silent together with many others and are held; 0: there is no mass failure",
    ),
    row(
        "spine_credentials_expiring",
        "Grants and tokens that clients still use here in the last fifth of their life, at most a week, or after it",
    ),
    row(
        "spine_link_age_seconds",
        "Time since the copy of a linked cluster was last known to be current, by link; 0: the link is up; NaN: it has never been",
    ),
    row("spine_link_readable", "1 while a link has a copy that is read, by link"),
    row("spine_link_instances", "Instances in the copy of a linked cluster, by link"),
    row("spine_team_used_bytes", "Bytes that count towards the quota of a team, by team"),
    row("spine_team_quota_bytes", "Quota of a team, by team"),
    row(
        "spine_findings",
        "Worst finding of spine overview, by subject, such as services, backups or rollout; 0: passing, 1: warning, 2: critical, NaN: unknown; up to 5 s old",
    ),
    row("spine_log_flush_duration_seconds", "Duration of a flush of the log to the disk"),
    row("spine_log_flushed_entries_total", "Log entries written by these flushes"),
    row("spine_log_flushed_bytes_total", "Bytes written by these flushes"),
    row(
        "spine_log_segments_unprepared_total",
        "Log segments that had to be used before their file was prepared, which makes flushes slower",
    ),
    row("spine_checkpoint_duration_seconds", "Duration of writing a checkpoint"),
    row(
        "spine_checkpoint_age_seconds",
        "Time since the last checkpoint, or since the start if none was written",
    ),
    row("spine_checkpoint_failures_total", "Checkpoints that could not be written"),
    row(
        "spine_backup_age_seconds",
        "Time since the start of the newest backup; NaN: there is none, or another server writes them",
    ),
    row("spine_backup_failures_total", "Backups that could not be written"),
    row(
        "spine_digest_mismatches_total",
        "Comparisons in which another server's state differed from this one's; must always be 0",
    ),
    row("spine_commands_total", "Write requests, by dialect, command and outcome"),
    row("spine_command_duration_seconds", "Time from a write request to its response"),
    row(
        "spine_forbidden_total",
        "Requests that were refused because of missing rights, by reason; with dry_run=\"true\" they were only counted",
    ),
    row("spine_waiters", "Blocking queries and watches that are waiting for a change"),
    row("spine_requests_total", "Requests answered, by dialect and outcome"),
    row("spine_request_duration_seconds", "Time from a request to its response, without blocking queries"),
    row("spine_connections", "Open connections, by port"),
    row("spine_connections_refused_total", "Connections closed at once because too many were open, by port"),
    row(
        "spine_client_refusals_total",
        "Requests and connections refused at a limit of their client or of the server, by limit",
    ),
    row(
        "spine_busiest_client_work_ratio",
        "Shares of the five busiest clients in this server's work of the last minute, by rank",
    ),
    row(
        "spine_certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate in use, or one in its chain, expires, by port",
    ),
    row("spine_probes", "Checks that this server probes, by status"),
    row("spine_probe_runs_total", "Probes run, by kind and result"),
    row("spine_probe_delay_seconds", "Time by which a probe started late"),
    row(
        "spine_probe_contradictions_total",
        "Probes that failed on this server but not on another one, so that their checks didn't become critical; a rising number means that this server can't reach the services",
    ),
    row("spine_xds_streams", "Open xDS streams of sidecars, gateways and gRPC clients"),
    row("spine_xds_builds_total", "Times that the xDS resources of a called service were built"),
    row("spine_xds_sent_resources_total", "xDS resources sent, by type"),
    row("spine_xds_sent_bytes_total", "Bytes of these resources"),
    row("spine_xds_ack_duration_seconds", "Time from an xDS response to its acknowledgement, by type"),
    row(
        "spine_xds_rejections_total",
        "xDS responses that a client rejected, by type; spine connect status shows why",
    ),
    row("process_resident_memory_bytes", "Memory that the process holds"),
    row("process_cpu_seconds_total", "Processor time that the process has used"),
    row("process_open_fds", "Files and sockets that the process has open"),
];
