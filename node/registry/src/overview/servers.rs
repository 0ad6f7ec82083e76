//! Assessment of the servers: the losses that the cluster survives, and whether one can be restarted.

use spine_core::Status;

use super::Finding;
use crate::registry::ServerReport;

const CLUSTER: &str = "cluster";
const RESTART: &str = "restart";

/// Assesses the leader's report. A voter that is silent or far behind counts as lost.
pub(super) fn judge(servers: &[ServerReport]) -> [Finding; 2] {
    let names = |is_wanted: &dyn Fn(&ServerReport) -> bool| -> Vec<&str> {
        servers.iter().filter(|server| is_wanted(server)).map(|server| &*server.name).collect()
    };
    let voters = names(&|server| server.votes).len();
    let sound = names(&|server| server.votes && server.healthy);
    let unhealthy = names(&|server| !server.healthy);
    let spare = sound.len().checked_sub(voters / 2 + 1);

    let mut parts = vec![format!("{} server{}", servers.len(), if servers.len() == 1 { "" } else { "s" })];
    if voters < servers.len() {
        parts.push(format!("{} without a vote", servers.len() - voters));
    }
    if !unhealthy.is_empty() {
        parts.push(format!("{} down or behind", unhealthy.join(" and ")));
    }
    parts.push(match spare {
        None => "no healthy majority".into(),
        Some(0) if sound.len() == voters => "no fault tolerance".into(),
        Some(0) => "survives no further loss".into(),
        Some(spare) => format!("survives the loss of {spare}"),
    });
    let status = match spare {
        None => Status::Critical,
        Some(_) if unhealthy.is_empty() => Status::Passing,
        Some(_) => Status::Warning,
    };

    let sound_names = sound.join(" or ");
    let restart = match spare {
        Some(1..) => Finding::new(RESTART, Status::Passing, "any one server can be restarted now"),
        Some(0) if sound.len() == voters => {
            let text = format!("a restart of {sound_names} stops writes until it is back");
            Finding::new(RESTART, Status::Warning, text)
        }
        None => {
            let text = format!("don't restart {sound_names} now; bring back {}", unhealthy.join(" or "));
            Finding::new(RESTART, Status::Critical, text)
        }
        Some(0) => {
            let text = format!("don't restart {sound_names} now: the cluster would have no majority");
            Finding::new(RESTART, Status::Critical, text)
        }
    };
    [Finding::new(CLUSTER, status, parts.join(", ")), restart]
}

pub(super) fn without_leader() -> [Finding; 2] {
    [
        Finding::new(CLUSTER, Status::Critical, "this server knows no leader, so it accepts no writes"),
        Finding::new(RESTART, Status::Critical, "don't restart a server now: run spine doctor first"),
    ]
}

pub(super) fn unknown(reason: &str) -> [Finding; 2] {
    [
        Finding::new(
            CLUSTER,
            None,
            format!("this server knows a leader; how many servers may fail is {reason}"),
        ),
        Finding::new(RESTART, None, reason),
    ]
}

/// Findings of a server that knows a leader, and has no answer from it.
pub(super) fn silent_leader() -> [Finding; 2] {
    [
        Finding::new(
            CLUSTER,
            Status::Warning,
            "the leader didn't answer in time, so this may be out of date",
        ),
        Finding::new(RESTART, None, "unknown; run spine doctor before you restart a server"),
    ]
}
