//! Wall clocks of the other members, which outvote a wrong one of this server.

use std::{collections::BTreeMap, time::Duration};

use spine_core::{WallTime, limits::LEAF_TTL_MIN};

use super::peers::millis;

/// Difference from the other members' clocks up to which this server keeps to its own. Their readings vary a
/// little from poll to poll, and an ordinary clock shouldn't move with them. A leaf is renewed a third of its
/// life before its end, which is cut to whole seconds. So a clock that is this much behind renews it in time.
const TOLERANCE_MS: u64 = LEAF_TTL_MIN.0 / 3 - 1_000;

/// Last readings of the other members' wall clocks, by node id. `None`: it hasn't responded yet.
///
/// A reading advances with this server's monotonic clock. So it is right immediately after this server's wall
/// clock has jumped, and also while that jump cuts the server off from the others.
#[derive(Debug, Default)]
pub(super) struct PeerClocks(BTreeMap<u64, Option<Reading>>);

#[derive(Clone, Copy, Debug)]
struct Reading {
    wall: WallTime,
    /// Time of the reading by this server's monotonic clock.
    at: Duration,
}

impl PeerClocks {
    /// Records that a member's clock showed `wall` when this server's monotonic clock showed `at`.
    pub(super) fn record(&mut self, member: u64, wall: WallTime, at: Duration) {
        self.0.insert(member, Some(Reading { wall, at }));
    }

    /// Sets the other members. The readings of those that stay are kept.
    pub(super) fn set_members(&mut self, members: impl Iterator<Item = u64>) {
        self.0 = members.map(|id| (id, self.0.get(&id).copied().flatten())).collect();
    }

    /// Returns `own`, or the median of all clocks if `own` is far from it. `now` is the monotonic clock.
    pub(super) fn agreed(&self, own: WallTime, now: Duration) -> WallTime {
        let advanced =
            |reading: Reading| reading.wall.0.saturating_add(millis(now.saturating_sub(reading.at)));
        // A member without a reading counts for this server's clock, so that a minority can't outvote it.
        let others = self.0.values().map(|reading| reading.map_or(own.0, advanced));
        let mut clocks: Vec<u64> = others.chain([own.0]).collect();
        clocks.sort_unstable();
        // An even number of clocks has two in the middle. The one nearer to `own` counts.
        let median = own.0.clamp(clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
        if median.abs_diff(own.0) > TOLERANCE_MS { WallTime(median) } else { own }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;

    fn clocks(walls: &[u64]) -> PeerClocks {
        let mut clocks = PeerClocks::default();
        for (member, wall) in (1..).zip(walls) {
            clocks.record(member, WallTime(*wall), Duration::ZERO);
        }
        clocks
    }

    #[test]
    fn only_a_majority_outvotes_a_clock() {
        let (ahead, behind) = (NOW + DAY, NOW - DAY);
        for (own, others, agreed) in [
            (ahead, &[][..], ahead),
            (ahead, &[NOW], ahead),
            (behind, &[NOW], behind),
            (ahead, &[NOW, NOW + 5], NOW + 5),
            (behind, &[NOW, NOW + 5], NOW),
            (NOW, &[ahead, NOW + 5], NOW),
            (NOW, &[ahead, behind], NOW),
            (ahead, &[NOW, NOW, ahead], ahead),
            (ahead, &[NOW, NOW, NOW], NOW),
            (ahead, &[NOW, NOW, NOW, u64::MAX], NOW),
            (NOW + TOLERANCE_MS, &[NOW, NOW], NOW + TOLERANCE_MS),
            (NOW + TOLERANCE_MS + 1, &[NOW, NOW], NOW),
        ] {
            assert_eq!(clocks(others).agreed(WallTime(own), Duration::ZERO).0, agreed, "{own} {others:?}");
        }
    }

    #[test]
    fn members_without_a_reading_count_for_the_own_clock() {
        let mut clocks = clocks(&[NOW + DAY, NOW + DAY]);
        clocks.set_members(1..=4);
        assert_eq!(clocks.agreed(WallTime(NOW), Duration::ZERO), WallTime(NOW));
        clocks.record(3, WallTime(NOW + DAY), Duration::ZERO);
        assert_eq!(clocks.agreed(WallTime(NOW), Duration::ZERO), WallTime(NOW + DAY));
    }

    #[test]
    fn a_reading_advances_until_its_server_is_removed() {
        let (mut clocks, later) = (clocks(&[NOW, NOW]), Duration::from_millis(DAY));
        assert_eq!(clocks.agreed(WallTime(0), later), WallTime(NOW + DAY));
        clocks.set_members(1..=1);
        assert_eq!(clocks.agreed(WallTime(0), later), WallTime(0));
    }
}
