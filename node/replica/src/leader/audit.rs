//! Bound of the audit trail that fits the memory of the servers.
//!
//! Invariant: a bound never drops a record at once. A trail that is larger already keeps its size, and new records push
//! out old ones. The bound follows it down when it shrinks.

use spine_core::{Command, Feature, State, audit::AuditUpdate};

/// Share of the state's memory that the encoded records may take. In memory they take about twice as much.
const SHARE: u64 = 16;

/// Command that sets the bound, if it is due. `capacity` is the memory for the state; `None` if memory limits nothing.
pub(super) fn due(state: &State, capacity: Option<u64>) -> Option<Command> {
    let trail = state.audit();
    let bound = next_bound(trail.bound(), trail.bytes(), capacity.map_or(u64::MAX, |memory| memory / SHARE))?;
    state.has(Feature::AuditUpdates).then(|| Command::Audit(AuditUpdate::Bound(bound).into()))
}

fn next_bound(present: Option<u64>, used: u64, fitting: u64) -> Option<u64> {
    let present = present.unwrap_or(u64::MAX);
    let wanted = fitting.max(used.min(present));
    // Most trails never come near it, and small steps aren't worth an entry.
    let is_due = wanted > present || (used > fitting / 2 && wanted < present - present / 8);
    is_due.then_some(wanted)
}

#[cfg(test)]
mod tests {
    use super::next_bound;

    #[test]
    fn a_bound_drops_no_record_and_follows_the_trail_and_the_memory() {
        assert_eq!(next_bound(None, 400, 1_000), None);
        assert_eq!(next_bound(None, 600, 1_000), Some(1_000));
        assert_eq!(next_bound(Some(1_000), 1_000, 1_000), None);
        // A large trail of an earlier release, which an operator then shortens.
        assert_eq!(next_bound(None, 9_000, 1_000), Some(9_000));
        assert_eq!(next_bound(Some(9_000), 8_900, 1_000), None);
        assert_eq!(next_bound(Some(9_000), 700, 1_000), Some(1_000));
        // The servers get more memory, or a quota.
        assert_eq!(next_bound(Some(1_000), 1_000, 4_000), Some(4_000));
        assert_eq!(next_bound(Some(1_000), 1_000, u64::MAX), Some(u64::MAX));
    }
}
