//! References between tables, for states that come from a file.

use super::State;
use crate::{codec::DecodeError, deadline::DeadlineKey};

impl State {
    /// Checks that the rows exist on which queries and pulses rely. Commands keep this true. A digest doesn't
    /// show it, because whoever writes a file can compute one.
    ///
    /// # Errors
    /// The first kind of row that is missing.
    pub fn check_references(&self) -> Result<(), DecodeError> {
        let has_node = |node| self.catalog.node(node).is_some();
        let problem = if !self.catalog.instances().all(|instance| has_node(&instance.node)) {
            "an instance without its node"
        } else if !self.health.checks().all(|check| has_node(&check.node)) {
            "a check without its node"
        } else if !self.deadlines.rows.iter().all(|(key, _)| self.has_subject(key)) {
            "a deadline without its lease, check or heartbeat"
        } else if self.secrets.rows.iter().any(|(_, secret)| secret.versions.is_empty()) {
            "a secret without a version"
        } else {
            return Ok(());
        };
        Err(DecodeError::Malformed(problem.into()))
    }

    /// False if the end of a deadline needs a row that is missing.
    fn has_subject(&self, key: &DeadlineKey) -> bool {
        match key {
            DeadlineKey::Lease(id) => self.leases.get(*id).is_some(),
            DeadlineKey::CheckTtl(check) | DeadlineKey::Critical(check) | DeadlineKey::Output(check) => {
                self.health.check(check).is_some()
            }
            DeadlineKey::Heartbeat(instance) => self.heartbeats.contains(instance),
            DeadlineKey::Implicit(_)
            | DeadlineKey::Session(_)
            | DeadlineKey::LockDelay(_)
            | DeadlineKey::Orphans(_)
            | DeadlineKey::Hold
            | DeadlineKey::HostTiming(_)
            | DeadlineKey::CaRoot(_)
            | DeadlineKey::Link(_)
            | DeadlineKey::UserToken(_) => true,
        }
    }
}
