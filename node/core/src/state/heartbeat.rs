//! Heartbeats: a program repeats its registration, which has no check, to stay registered.
//!
//! | heartbeat | counts from | when the repeats have stopped for its TTL |
//! |---|---|---|
//! | [stated](crate::ServiceDetails::has_stated_heartbeat) by the client | the second repeat | the instance is removed |
//! | inferred, with the server's default TTL | the third repeat at even gaps | it [lapses](lapse) |
//!
//! A living program may repeat its registration for other reasons, and then stop. So a server tries the port of a lapsed
//! instance, and removes the instance only if that is closed. Before level 11, every heartbeat counted as stated.

mod lapse;
mod shared_id;

use serde::{Deserialize, Serialize};

pub use self::lapse::{LapsedHeartbeat, PortAttempts, PortState};
use super::State;
use crate::{
    catalog::HostRowId,
    deadline::DeadlineKey,
    feature::Feature,
    id::{CheckId, Index, InstanceId, InstanceKey},
    replay,
    time::{Time, Ttl},
    tree::Stamped,
    writer::Writer,
};

/// Shortest gap between two stated heartbeats. An earlier repeat is a retry: it neither counts nor resets the number
/// of repeats.
const HEARTBEAT_GAP_MIN: Ttl = Ttl::seconds(2);
/// Number of counted repeats from which an instance depends on them.
const HEARTBEATS_MIN: u32 = 2;

/// Repeats of an instance's registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    /// Time of the last repeat that was no retry.
    last: Time,
    /// Number of consecutive repeats that counted. The first repeat of an inferred heartbeat only sets the pace.
    repeats: u32,
    /// Time after the last repeat at which the heartbeat ends, once it is established.
    pub(super) ttl: Ttl,
}

/// Further fact about an inferred heartbeat. One that is established and running has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HeartbeatMark {
    /// Gap before the last repeat.
    Pace(Ttl),
    /// Another machine has taken the [shared id](shared_id).
    Replaced {
        /// Id that the replaced instance would have of its own.
        own_id: InstanceId,
        /// Time of its last registration.
        last: Time,
        /// True if the other machine had been replaced itself, and has come back.
        alternates: bool,
    },
    /// The repeats have stopped.
    Lapsed,
}

impl State {
    /// Records a registration with this time to live. `repeated` is true if it equals the one before.
    pub(super) fn record_heartbeat(
        &mut self,
        w: &Writer,
        key: InstanceKey,
        ttl: Option<Ttl>,
        repeated: bool,
    ) {
        let has_checks = self
            .health
            .of(&key.node, Some(&key.id))
            .any(|check| !check.implicit && self.replaces_heartbeat(&key, &check.definition.id));
        let Some(ttl) = ttl.filter(|_| !has_checks) else {
            self.forget_heartbeat(&key);
            return;
        };
        let before = self.heartbeats.get(&key).copied().filter(|heartbeat| heartbeat.ttl == ttl);
        let pace = match self.heartbeat_marks.get(&key) {
            Some(HeartbeatMark::Pace(pace)) => Some(*pace),
            Some(HeartbeatMark::Replaced { .. } | HeartbeatMark::Lapsed) | None => None,
        };
        let (row, pace) = match before {
            Some(before) if repeated && !before.is_established() && self.infers_heartbeat(&key) => {
                before.after_inferred_repeat(w.time, pace)
            }
            // An instance with established heartbeats keeps them when it is registered with other content.
            Some(before) if repeated || before.is_established() => {
                (before.after_repeat(w.time, self.heartbeat_gap_min(ttl)), None)
            }
            // A machine gets an id of its own only after it has shown that it repeats.
            None if self.has_got_own_id(&key) => {
                (Heartbeat { last: w.time, repeats: HEARTBEATS_MIN, ttl }, None)
            }
            _ => (Heartbeat { last: w.time, repeats: 0, ttl }, None),
        };
        // A machine with a slower pace may still come back.
        let pace = pace.filter(|_| self.replaced(&key, w.time).is_none());
        match (pace, self.heartbeat_marks.get(&key)) {
            (Some(pace), _) => drop(self.heartbeat_marks.put(key.clone(), HeartbeatMark::Pace(pace))),
            (None, Some(HeartbeatMark::Pace(_) | HeartbeatMark::Lapsed)) => {
                drop(self.heartbeat_marks.remove(&key));
            }
            (None, Some(HeartbeatMark::Replaced { .. }) | None) => {}
        }
        let since = self.record_repeat(w.time, &key.node, HostRowId::Instance(key.id.clone()));
        let end = since.filter(|_| row.is_established()).map(|since| since.after(ttl));
        self.deadlines.set_or_clear(DeadlineKey::Heartbeat(key.clone()), end);
        self.heartbeats.put(key, row);
    }

    /// Ends a heartbeat whose time to live has passed since the last repeat.
    pub(super) fn expire_heartbeat(&mut self, w: &mut Writer, key: InstanceKey) {
        if self.is_held_with_host(&key) {
            let row = self.heartbeats.get(&key).expect("a heartbeat's deadline is removed with it");
            let at = w.time.after(row.ttl);
            self.deadlines.set(DeadlineKey::Heartbeat(key), at);
        } else if self.infers_heartbeat(&key)
            && (self.is_drained(&key) || self.catalog.instance(&key).is_some_and(|row| row.service.port != 0))
        {
            self.heartbeat_marks.put(key, HeartbeatMark::Lapsed);
        } else {
            self.remove_expired_instance(w, &key);
            self.remove_node_if_unused(w, &key.node);
        }
    }

    /// True if an instance with this check depends on it, and not on heartbeats. One that is imposed says nothing about
    /// the life of the program.
    pub(super) fn replaces_heartbeat(&self, key: &InstanceKey, check: &CheckId) -> bool {
        !(self.infers_heartbeat(key) && (check.is_maintenance() || check.is_lost_address()))
    }

    fn infers_heartbeat(&self, key: &InstanceKey) -> bool {
        self.has(Feature::InferredHeartbeats)
            && self.catalog.instance(key).is_some_and(|row| !row.details.has_stated_heartbeat)
    }

    /// Shortest gap between two heartbeats with this time to live. It is at most half of that, so that one of
    /// any series of timely repeats comes neither too early nor too late.
    fn heartbeat_gap_min(&self, ttl: Ttl) -> Ttl {
        let is_short = self.had(replay::SHORT_HEARTBEATS_COUNT) && ttl.0 < 2 * HEARTBEAT_GAP_MIN.0;
        if is_short { Ttl(ttl.0.div_ceil(4)) } else { HEARTBEAT_GAP_MIN }
    }

    /// True if the repeats of an instance's registration have become a lease.
    pub(super) fn lives_by_heartbeats(&self, key: &InstanceKey) -> bool {
        self.heartbeats.get(key).is_some_and(|heartbeat| heartbeat.is_established())
    }

    pub(super) fn forget_heartbeat(&mut self, key: &InstanceKey) {
        if self.heartbeats.remove(key).is_some() {
            self.heartbeat_marks.remove(key);
        }
        self.forget_mark(&key.node, HostRowId::Instance(key.id.clone()));
        self.deadlines.clear(&DeadlineKey::Heartbeat(key.clone()));
    }
}

impl Heartbeat {
    fn is_established(self) -> bool {
        self.repeats >= HEARTBEATS_MIN
    }

    /// Row after a repeat of a stated or established heartbeat.
    fn after_repeat(self, now: Time, gap_min: Ttl) -> Self {
        let gap = now.since(self.last);
        if gap < gap_min {
            self
        } else if gap <= self.ttl || self.is_established() {
            // A late repeat still counts if its lease hasn't ended yet.
            Self { last: now, repeats: self.repeats.saturating_add(1), ..self }
        } else {
            Self { last: now, repeats: 0, ..self }
        }
    }

    /// Row and pace after a repeat that may become a heartbeat. A gap counts if it is within a quarter of the one before,
    /// which the growing pauses between retries are not.
    fn after_inferred_repeat(self, now: Time, pace: Option<Ttl>) -> (Self, Option<Ttl>) {
        let gap = now.since(self.last);
        if gap < pace_min(self.ttl) {
            return (self, pace);
        }
        let is_timely = gap <= pace_max(self.ttl);
        let is_even = is_timely && pace.is_some_and(|pace| pace.0.abs_diff(gap.0) <= pace.max(gap).0 / 4);
        let row = Self { last: now, repeats: if is_even { self.repeats + 1 } else { 0 }, ..self };
        (row, (is_timely && !row.is_established()).then_some(gap))
    }
}

/// Shortest gap between inferred heartbeats. With a TTL of 30 s, those of 2 s count although their delays vary.
fn pace_min(ttl: Ttl) -> Ttl {
    Ttl(ttl.0 / 20)
}

/// Longest gap between inferred heartbeats: half of the TTL, and time for the request.
fn pace_max(ttl: Ttl) -> Ttl {
    Ttl(ttl.0 / 2 + ttl.0 / 30)
}

impl Stamped for Heartbeat {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for HeartbeatMark {
    fn index(&self) -> Index {
        Index(0)
    }
}
