//! Warnings about instances that are registered through the agent, and are on a server's node all the same.

use std::{collections::BTreeSet, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits;

/// Time after which a warning is repeated.
const PERIOD: Duration = Duration::from_hours(1);

/// Reason why an instance is on a server's node, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    UnkeepablePart,
    LeaseOrNode,
    NativeGrant,
    Tls,
    Sidecar,
    MaybeAnothers,
    Undecided,
    MoveAbandoned,
    SearchRefused,
    RemovalRefused,
}

impl Cause {
    fn text(self) -> &'static str {
        match self {
            Self::UnkeepablePart => {
                "a registration goes to a server's node, because it has a part that no agent keeps; to register \
                 it on this host, leave that out"
            }
            Self::LeaseOrNode => {
                "a registration goes to a server's node, because it has a lease or defines a node; without an \
                 address it publishes that node's. To register it on this host, leave those out and use a TTL check"
            }
            Self::NativeGrant => {
                "a registration goes to a server's node, because its grant allows only the gRPC API; to \
                 register it on this host, use a grant that allows Consul's API too"
            }
            Self::Tls => {
                "a client speaks TLS to the agent's port for gRPC, so its registrations go to a server's node; to \
                 register on this host, connect to the agent without TLS"
            }
            Self::Sidecar => {
                "an instance stays on a server's node, because its sidecar is there; to move it to this host, \
                 remove the sidecar with `spine service deregister ID-sidecar-proxy --node NODE` and register again"
            }
            Self::MaybeAnothers => {
                "a server's node has an instance of the same ID, which may be another machine's; if it is this \
                 host's, remove it with `spine service deregister ID --node NODE`"
            }
            Self::Undecided => {
                "a server's node may still have an earlier registration of an instance, because the servers or \
                 their ports for gRPC are unavailable; the agent goes on trying"
            }
            Self::MoveAbandoned => {
                "an instance was removed or replaced before the agent could look for its earlier registration on a \
                 server's node; if there is one, remove it with `spine service deregister ID --node NODE`"
            }
            Self::SearchRefused => {
                "a server refuses the search for an earlier registration of an instance on its node; if there is one, \
                 register again with a valid token, or remove it with `spine service deregister ID --node NODE`"
            }
            Self::RemovalRefused => {
                "can't remove an instance from a server's node; remove it with `spine service deregister ID \
                 --node NODE`"
            }
        }
    }
}

/// Warnings of the present period, with its beginning. Programs may register every few seconds.
#[derive(Default)]
pub(crate) struct PlacementWarnings(Mutex<Option<(Instant, Logged)>>);

type Logged = BTreeSet<(Cause, Option<String>)>;

impl PlacementWarnings {
    /// Logs a warning, unless this period has had the same one or too many.
    pub(crate) fn warn(&self, cause: Cause, id: Option<&str>, node: Option<&str>, reason: Option<&str>) {
        if self.admit(cause, id, Instant::now()) {
            tracing::warn!(id, node, reason, "{}", cause.text());
        }
    }

    fn admit(&self, cause: Cause, id: Option<&str>, now: Instant) -> bool {
        let mut period = self.0.lock();
        period.take_if(|(began, _)| now >= *began + PERIOD);
        let (_, logged) = period.get_or_insert_with(|| (now, Logged::new()));
        logged.len() < limits::AGENT_PLACEMENT_WARNINGS_MAX && logged.insert((cause, id.map(str::to_owned)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_has_each_warning_once_and_a_limited_number() {
        let (warnings, now) = (PlacementWarnings::default(), Instant::now());
        let admit = |id: usize, at| warnings.admit(Cause::Sidecar, Some(&id.to_string()), at);
        let most = limits::AGENT_PLACEMENT_WARNINGS_MAX;
        assert!((0..most).all(|id| admit(id, now) && !admit(id, now)));
        assert!(!admit(most, now));
        assert!(admit(0, now + PERIOD));
    }
}
