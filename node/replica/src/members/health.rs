//! Health of the members, as their leader sees it.

use std::{collections::BTreeMap, time::Duration};

use spine_core::{Autopilot, WallTime};

use crate::raft::{MemberState, MembersView};

/// Moment by both clocks of this server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Monotonic time, by which durations are measured.
    pub monotonic: Duration,
    /// Wall time, for display.
    pub wall: WallTime,
}

/// Health of a member, and since when it is so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// True if the member is healthy.
    pub healthy: bool,
    /// Time of the last change, or of the first check by this leader.
    pub since: Moment,
}

/// Health of all members since this node leads.
#[derive(Clone, Debug, Default)]
pub struct HealthHistory(BTreeMap<u64, MemberHealth>);

impl HealthHistory {
    /// Updates the health of all members. To be called regularly.
    pub fn update(&mut self, seen: &MembersView, settings: &Autopilot, now: Moment) {
        self.0.retain(|id, _| seen.members.contains_key(id));
        for (id, member) in &seen.members {
            let healthy = is_healthy(seen, settings, *id, member);
            let health = self.0.entry(*id).or_insert(MemberHealth { healthy, since: now });
            if health.healthy != healthy {
                *health = MemberHealth { healthy, since: now };
            }
        }
    }

    /// Health of a member; `None` before its first check.
    pub fn of(&self, id: u64) -> Option<MemberHealth> {
        self.0.get(&id).copied()
    }

    /// Returns whether a member has been healthy, or unhealthy, for at least this time.
    pub(super) fn lasts(&self, id: u64, healthy: bool, time: Duration, now: Duration) -> bool {
        let health = self.of(id).filter(|health| health.healthy == healthy);
        health.is_some_and(|health| now.saturating_sub(health.since.monotonic) >= time)
    }
}

/// Decides whether a member is healthy. The leader is. Another member has answered recently, and lacks few
/// entries.
///
/// The last heartbeat that a member has answered was sent up to two round trips ago. So a silence of two thirds of the
/// lease says nothing.
pub fn is_healthy(seen: &MembersView, settings: &Autopilot, id: u64, member: &MemberState) -> bool {
    let silence_max = Duration::from_millis(settings.silence_max.0).max(seen.timing.lease() * 2 / 3);
    let newest = seen.members.get(&seen.leader).and_then(|leader| leader.matched).unwrap_or(seen.committed);
    let behind = newest.saturating_sub(member.matched.unwrap_or(0));
    id == seen.leader
        || member.heard.is_some_and(|heard| heard <= silence_max) && behind <= settings.entries_behind_max
}
