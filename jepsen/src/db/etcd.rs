//! Real etcd in the place of Spine, as a control of the harness: a checker that blames it may demand too
//! much. This file has what differs for its servers.

use std::{
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    process::{Command, ExitStatus},
    time::Duration,
};

use serde_json::Value;
use spine_testbed::{
    process::Signal,
    server::{ServerSettings, founders},
};

use super::{
    LogEngine,
    server::{PEER, address},
};
use crate::{
    endpoint::Endpoint,
    history::{Dialect, Workload},
    net::Node,
    run::RunPlan,
    schedule::FaultKind,
};

/// Workloads that need nothing of Spine.
pub(crate) const WORKLOADS: [Workload; 6] =
    [Workload::Register, Workload::Set, Workload::Watch, Workload::Append, Workload::Lock, Workload::Lease];

/// Faults that need nothing of Spine.
pub(crate) const FAULTS: [FaultKind; 11] = [
    FaultKind::Kill,
    FaultKind::Pause,
    FaultKind::Partition,
    FaultKind::Restart,
    FaultKind::Route,
    FaultKind::Delay,
    FaultKind::Loss,
    FaultKind::Duplication,
    FaultKind::Reordering,
    FaultKind::Compaction,
    FaultKind::Throttle,
];

/// Rules that are promises of Spine alone. Each new leader of etcd gives all leases their full time again,
/// and etcd promises nothing for a pause of all servers.
pub(crate) const NOT_PROMISED: &[&str] = &["ended late", "ended for time without a quorum"];

/// Restricts a run to etcd's dialect.
///
/// # Errors
/// A workload or a fault of the run needs Spine.
pub fn restrict(plan: &mut RunPlan) -> Result<(), String> {
    if let Some(workload) = plan.workloads.iter().find(|workload| !WORKLOADS.contains(workload)) {
        let known = WORKLOADS.map(Workload::name).join(", ");
        return Err(format!("the workload {workload} needs Spine: with --shape etcd use {known}"));
    }
    if let Some(fault) = plan.faults.iter().find(|fault| !FAULTS.contains(fault)) {
        let known = FAULTS.map(FaultKind::name).join(", ");
        return Err(format!("the fault {fault} needs Spine: with --shape etcd use {known}"));
    }
    if plan.log_engine != LogEngine::default() {
        return Err("--log-engine needs Spine: with --shape etcd leave it out".to_owned());
    }
    plan.dialects = vec![Dialect::Etcd];
    Ok(())
}

/// Returns the command that starts one of `nodes` servers, for the first time or again.
pub(super) fn command(binary: &Path, settings: &ServerSettings, nodes: u8) -> Command {
    let (clients, peers) = (format!("http://{}", settings.http), format!("http://{}", settings.peer));
    let cluster = founders(Node::first(nodes).map(|node| (node, format!("http://{}", address(node, PEER)))));
    let mut command = Command::new(binary);
    // etcd takes settings and proxies from its environment.
    command.env_clear().process_group(0);
    command
        .args(["--name", &settings.name, "--initial-cluster", &cluster])
        .arg("--data-dir")
        .arg(&settings.data);
    command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command
}

/// Returns whether a server has a leader. It serves clients only after it has caught up with one.
pub(super) fn is_ready(server: &Endpoint, timeout: Duration) -> bool {
    status(server, timeout).is_some_and(|status| status["leader"].as_str().is_some_and(|id| id != "0"))
}

/// Returns the term of a server, if it reports that it is the leader.
pub(super) fn leading_term(server: &Endpoint, timeout: Duration) -> Option<u64> {
    let status = status(server, timeout)?;
    let term = status["raftTerm"].as_str()?.parse().ok()?;
    (status["leader"] == status["header"]["member_id"]).then_some(term)
}

fn status(server: &Endpoint, timeout: Duration) -> Option<Value> {
    let response = server.access.send(server.http, "POST", "/v3/maintenance/status", b"{}", timeout).ok()?;
    serde_json::from_slice(&response.body).ok()
}

/// Returns whether a server has shut down in order. etcd then sends itself the signal again.
pub(super) fn has_ended_in_order(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::TERM.as_raw())
}
