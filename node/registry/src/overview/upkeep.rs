//! Assessment of what needs an operator's attention over time: holds, certificates and backups.

use std::time::Duration;

use spine_core::{MassFailureView, Status, WallTime};

use super::Finding;
use crate::{NodeStatus, Role};

const MASS_FAILURE: &str = "mass failure";
const CERTIFICATES: &str = "certificates";
const BACKUPS: &str = "backups";
pub(super) const SUBJECTS: [&str; 3] = [MASS_FAILURE, CERTIFICATES, BACKUPS];

/// Remaining life at which a certificate causes a warning. A server renews its own before that.
const EXPIRY_WARN: Duration = Duration::from_hours(14 * 24);
const EMBEDDED: &str = "unknown, because this registry is embedded in another program";

/// Facts that only the process of a server knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// Ports with TLS, each with the time at which its certificate expires.
    pub certificates: Vec<(String, WallTime)>,
    /// Scheduled backups. `None` if there are none.
    pub backups: Option<Backups>,
}

/// Scheduled backups. Only the leader writes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backups {
    /// Interval between two backups.
    pub every: Duration,
    /// Age of the newest one. `None` if this server knows none.
    pub age: Option<Duration>,
    /// True if the last attempt failed.
    pub is_failing: bool,
}

pub(super) fn mass_failure(view: &MassFailureView) -> Finding {
    let Some(hold) = view.hold else {
        return Finding::new(MASS_FAILURE, Status::Passing, "none is held");
    };
    let text = format!(
        "{} instances failed at once and have been held for {}; spine health release ends that",
        hold.suspects,
        span(view.now.since(hold.since).duration())
    );
    Finding::new(MASS_FAILURE, Status::Critical, text)
}

pub(super) fn certificates(upkeep: Option<&Upkeep>, mesh_root: Option<WallTime>, now: WallTime) -> Finding {
    let Some(upkeep) = upkeep else {
        return Finding::new(CERTIFICATES, None, EMBEDDED);
    };
    let ports =
        upkeep.certificates.iter().map(|(port, end)| (*end, format!("this server's {port} certificate")));
    let root = mesh_root.map(|end| (end, "the root certificate of the mesh".to_owned()));
    let Some((end, which)) = ports.chain(root).min() else {
        return Finding::new(CERTIFICATES, Status::Passing, "this server uses none");
    };
    let left = Duration::from_millis(end.0.saturating_sub(now.0));
    if left.is_zero() {
        return Finding::new(CERTIFICATES, Status::Critical, format!("{which} has expired"));
    }
    let status = if left < EXPIRY_WARN { Status::Warning } else { Status::Passing };
    Finding::new(CERTIFICATES, status, format!("{which} expires first, in {}", span(left)))
}

pub(super) fn backups(upkeep: Option<&Upkeep>, server: &NodeStatus) -> Finding {
    let Some(Backups { every, age, is_failing }) = upkeep.and_then(|upkeep| upkeep.backups) else {
        return Finding::new(BACKUPS, None, upkeep.map_or(EMBEDDED, |_| "none are scheduled (--backup-to)"));
    };
    let newest =
        age.map_or_else(|| "none is known yet".into(), |age| format!("the newest is {} old", span(age)));
    match age {
        _ if server.role != Role::Leader => {
            let leader = server.leader.as_ref().map(|name| format!(", {name},")).unwrap_or_default();
            Finding::new(
                BACKUPS,
                None,
                format!("one is due every {}; only the leader{leader} knows the newest", span(every)),
            )
        }
        _ if is_failing => Finding::new(BACKUPS, Status::Critical, format!("the last one failed; {newest}")),
        None => Finding::new(BACKUPS, None, newest),
        // The second interval is for writing it.
        Some(age) if age > every.saturating_mul(2) => {
            Finding::new(BACKUPS, Status::Warning, format!("{newest}, but one is due every {}", span(every)))
        }
        Some(_) => Finding::new(BACKUPS, Status::Passing, newest),
    }
}

/// Duration in the largest unit of which it has at least two.
fn span(time: Duration) -> String {
    let seconds = time.as_secs();
    let units = [(365 * 86_400, "years"), (86_400, "days"), (3_600, "h"), (60, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "s"));
    format!("{} {unit}", seconds / length)
}
