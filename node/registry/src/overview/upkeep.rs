//! Assessment of what needs an operator's attention over time: holds, certificates and backups. `spine doctor`
//! judges by the same rules.

use std::{cmp::Reverse, time::Duration};

use spine_core::{MassFailureView, Status, WallTime, span};

use super::Finding;
use crate::{NodeStatus, Role};

const MASS_FAILURE: &str = "mass failure";
const CERTIFICATES: &str = "certificates";
const BACKUPS: &str = "backups";
pub(super) const SUBJECTS: [&str; 3] = [MASS_FAILURE, CERTIFICATES, BACKUPS];

/// Remaining life at which a certificate that an operator must replace causes a warning.
const EXPIRY_WARN: Duration = Duration::from_hours(14 * 24);
/// The same for the root of the mesh's CA. Its rotation takes time, because each proxy must learn the new one first.
pub const MESH_ROOT_WARN: Duration = Duration::from_hours(365 * 24);
const EMBEDDED: &str = "unknown, because this registry is embedded in another program";

/// Facts that only the process of a server knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// Ports with TLS, each with its certificate.
    pub certificates: Vec<(&'static str, Certificate)>,
    /// Backups that the leader writes to a destination. `None` if this server has no destination.
    pub backups: Option<Backups>,
    /// Backups that this server writes into its data directory instead.
    pub local_backups: Option<Backups>,
    /// True for `spine dev`, whose data nobody would miss.
    pub is_for_development: bool,
}

/// End of a certificate's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Certificate {
    /// Time at which it expires.
    pub expires: WallTime,
    /// Time before that at which the server renews it. `None` if an operator must replace it.
    pub renewal_margin: Option<Duration>,
}

impl Certificate {
    /// Status and remaining life.
    pub fn assess(self, now: WallTime) -> (Status, Duration) {
        let left = Duration::from_millis(self.expires.0.saturating_sub(now.0));
        // A renewal is overdue once half of the time for it has passed.
        let warn_below = self.renewal_margin.map_or(EXPIRY_WARN, |margin| margin / 2);
        let status = match left {
            Duration::ZERO => Status::Critical,
            _ if left < warn_below => Status::Warning,
            _ => Status::Passing,
        };
        (status, left)
    }
}

/// Scheduled backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backups {
    /// Interval between two backups.
    pub every: Duration,
    /// Age of the newest one. `None` if this server knows none.
    pub age: Option<Duration>,
    /// True if the last attempt failed.
    pub is_failing: bool,
}

impl Backups {
    /// Status of the backups at the server that writes them, and the reason. The status is `None` if it is unknown.
    pub fn assess(self) -> (Option<Status>, String) {
        let Self { every, age, is_failing } = self;
        let newest =
            age.map_or_else(|| "none is known".into(), |age| format!("the newest is {} old", span(age)));
        match age {
            _ if is_failing => (Some(Status::Critical), format!("the last backup failed; {newest}")),
            None => (None, "the leader hasn't finished or found one since its election".into()),
            // The second interval is for writing it.
            Some(age) if age > every.saturating_mul(2) => {
                (Some(Status::Warning), format!("{newest}, but one is due every {}", span(every)))
            }
            Some(_) => (Some(Status::Passing), newest),
        }
    }
}

pub(super) fn mass_failure(view: &MassFailureView) -> Finding {
    let Some(hold) = view.hold else {
        return Finding::new(
            MASS_FAILURE,
            Status::Passing,
            "no hold is active, so every failed check takes effect",
        );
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
        upkeep.certificates.iter().map(|(port, it)| (*it, format!("this server's {port} certificate")));
    let root = mesh_root.map(|expires| {
        (Certificate { expires, renewal_margin: None }, "the root certificate of the mesh".to_owned())
    });
    let root_left = root.as_ref().map(|(it, _)| it.assess(now).1).filter(|left| *left < MESH_ROOT_WARN);
    let most_urgent = ports.chain(root).min_by_key(|(it, _)| (Reverse(it.assess(now).0), it.expires));
    let Some((certificate, which)) = most_urgent else {
        return Finding::new(CERTIFICATES, Status::Passing, "this server uses none");
    };
    let (status, left) = certificate.assess(now);
    if let Some(left) = root_left.filter(|_| status == Status::Passing) {
        let text = format!("the root certificate of the mesh expires in {}", span(left));
        return Finding::new(CERTIFICATES, Status::Warning, text).with_remedy("run: spine ca rotate");
    }
    let text = match (status, certificate.renewal_margin) {
        (Status::Critical, _) => format!("{which} has expired"),
        (Status::Warning, Some(_)) => {
            format!("{which} wasn't renewed in time, and expires in {}", span(left))
        }
        (Status::Warning, None) => format!("{which} expires in {}", span(left)),
        (Status::Passing, Some(_)) => format!("{which} expires first, in {}, and renews itself", span(left)),
        (Status::Passing, None) => format!("{which} expires first, in {}", span(left)),
    };
    Finding::new(CERTIFICATES, status, text)
}

pub(super) fn backups(upkeep: Option<&Upkeep>, server: &NodeStatus) -> Finding {
    let Some(upkeep) = upkeep else {
        return Finding::new(BACKUPS, None, EMBEDDED);
    };
    if let Some(local) = upkeep.local_backups {
        let failure = if local.is_failing { "; the last one here failed" } else { "" };
        let text = format!("none is off the servers' machines (--backup-to){failure}");
        return Finding::new(BACKUPS, Status::Warning, text);
    }
    let leader = server.leader.as_ref().map_or_default(|name| format!(", {name},"));
    let (status, text) = match (upkeep.backups, server.role == Role::Leader) {
        (Some(backups), true) => backups.assess(),
        (None, _) if upkeep.is_for_development => {
            (Some(Status::Passing), "a development server needs none".into())
        }
        (None, true) => (Some(Status::Warning), "none are scheduled (--backup-to)".into()),
        (Some(Backups { every, .. }), false) => {
            (None, format!("one is due every {}; only the leader{leader} knows the newest", span(every)))
        }
        (None, false) => (
            Some(Status::Warning),
            "this server has no --backup-to, so none are written while it leads".into(),
        ),
    };
    Finding::new(BACKUPS, status, text)
}
