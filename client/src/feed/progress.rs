//! Progress of one stream of a feed: when its lists may be used, and when its server is left. Pure.
//!
//! | the server | is left |
//! |---|---|
//! | sends no beat | [`GRACE`] after it was due |
//! | sends beats that have waited somewhere for longer than that | at once |
//! | isn't ready | at once; by a stale client after the snapshot |
//! | has no leader, or none has confirmed its snapshot | after [`LEADERLESS_MAX`], in which an election ends; by a stale client after the snapshot |
//! | doesn't go on with its snapshot | after [`SNAPSHOT_PAUSE_MAX`] |

use std::time::Duration;

use spine_proto::v1;
use tokio::time::Instant;

use super::{Confirmation, unconfirmed};
use crate::{error::Error, pool::READ_ATTEMPT_MIN};

/// Number with which each stream asks for the leader's confirmation of its snapshot.
pub(super) const SYNC: u64 = 1;
/// Time by which a beat may be late.
const GRACE: Duration = Duration::from_millis(3_500);
/// Longest interval of beats that is believed.
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Longest silence of a stream at any interval.
pub(super) const SILENCE_MAX: Duration = INTERVAL_MAX.saturating_add(GRACE);
/// Difference between the rates of two clocks that is no delay: one in so many.
const DRIFT_ONE_IN: u32 = 5_000;
const LEADERLESS_MAX: Duration = Duration::from_secs(2);
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(30);

/// State of a stream, from the messages so far.
#[derive(Debug)]
pub(super) struct Progress {
    /// Subscriptions whose snapshot hasn't ended.
    unsynced: usize,
    accepts_stale: bool,
    /// Set if the client has lists, which a server that is behind them can't continue without a leader.
    is_resumed: bool,
    is_live: bool,
    leaderless_max: Duration,
    opened_at: Instant,
    /// Time for which the server had had the call at its first beat.
    first_beat_after: Option<Duration>,
    next_beat_by: Instant,
    silence_max: Duration,
    /// Number of the snapshot's pieces, and the arrival of the last one.
    pub(super) pieces: usize,
    updated_at: Option<Instant>,
    leaderless_since: Option<Instant>,
    /// The last beat, if it had a leader.
    pub(super) confirmation: Option<Confirmation>,
}

impl Progress {
    /// Begins at the arrival of the first message. A short `deadline` of calls must leave time for another server.
    pub(super) fn new(subscriptions: usize, accepts_stale: bool, deadline: Duration, now: Instant) -> Self {
        Self {
            unsynced: subscriptions,
            accepts_stale,
            is_resumed: false,
            is_live: false,
            leaderless_max: (deadline / 2).clamp(READ_ATTEMPT_MIN, LEADERLESS_MAX),
            opened_at: now,
            first_beat_after: None,
            next_beat_by: now + GRACE,
            silence_max: GRACE,
            pieces: 0,
            updated_at: None,
            leaderless_since: None,
            confirmation: None,
        }
    }

    /// The same for a stream that continues lists which the client has up to `index`. 0: it has none.
    pub(super) fn after(self, index: u64) -> Self {
        Self { is_resumed: index > 0, ..self }
    }

    /// Returns true once the snapshot may be used, and with it each further update.
    pub(super) fn is_live(&self) -> bool {
        self.is_live
    }

    pub(super) fn awaits_leader(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// Records a piece of a list.
    pub(super) fn updated(&mut self, now: Instant) {
        if self.unsynced > 0 {
            self.pieces += 1;
            // The beats name no leader while the stream lags, as it does during a long snapshot.
            (self.updated_at, self.leaderless_since) = (Some(now), None);
        }
    }

    /// Records the end of a subscription's snapshot.
    pub(super) fn synced(&mut self, now: Instant) {
        self.unsynced = self.unsynced.saturating_sub(1);
        if self.unsynced == 0 && !self.is_live {
            self.is_live = self.accepts_stale;
            if !self.is_live || self.confirmation.is_none() {
                self.leaderless_since.get_or_insert(now);
            }
        }
    }

    /// Records a beat. The error is the reason to leave the server at once.
    pub(super) fn beat(&mut self, beat: &v1::FeedBeat, now: Instant) -> Result<(), Error> {
        // Only the server's own durations are compared, so its clock needn't agree with this one.
        let made_after = Duration::from_millis(beat.since_sync_ms);
        let made_after = made_after.saturating_sub(*self.first_beat_after.get_or_insert(made_after));
        let drift = made_after / DRIFT_ONE_IN;
        let waited =
            now.saturating_duration_since(self.opened_at).saturating_sub(made_after.saturating_add(drift));
        if self.is_live && waited > GRACE {
            return Err(Error::Unreachable(format!("the feed is {} s behind", waited.as_secs()).into()));
        }
        if !beat.is_ready && !beat.has_leader && (self.is_live || !self.accepts_stale) {
            return Err(Error::NoLeader);
        }
        self.silence_max = Duration::from_millis(beat.interval_ms.into()).min(INTERVAL_MAX) + GRACE;
        self.next_beat_by = now + self.silence_max;
        self.confirmation = beat.has_leader.then(|| Confirmation {
            arrived: now,
            lag: Duration::from_millis(beat.lag_ms.into()) + waited,
            lasts: self.silence_max,
        });
        self.is_live |= beat.sync == SYNC && self.unsynced == 0;
        if !beat.has_leader {
            self.leaderless_since.get_or_insert(now);
        } else if self.is_live || self.unsynced > 0 {
            self.leaderless_since = None;
        }
        Ok(())
    }

    /// Time at which the server is left, unless a message changes it.
    pub(super) fn leave_at(&self) -> Instant {
        // A server sends its own state only after it has looked for a leader in vain, and the next one would too.
        let needs_leader = self.is_live || self.is_resumed || !self.accepts_stale;
        let leaderless =
            self.leaderless_since.filter(|_| needs_leader).map(|since| since + self.leaderless_max);
        let stalled = (!self.is_live).then(|| self.updated_at.unwrap_or(self.opened_at) + SNAPSHOT_PAUSE_MAX);
        leaderless.into_iter().chain(stalled).fold(self.next_beat_by, Instant::min)
    }

    pub(super) fn reason_to_leave(&self) -> Error {
        if self.awaits_leader() { Error::NoLeader } else { unconfirmed(self.silence_max) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays messages as `MS:KIND`, and returns whether the stream is live, and the time at which it is left.
    /// Kinds: `update`, `synced`, and beats: `led`, `slow`, `sync`, `leaderless`, `unready`, and `old`, made at 0.
    fn play(accepts_stale: bool, script: &str) -> (bool, u128) {
        let start = Instant::now();
        let mut progress = Progress::new(1, accepts_stale, Duration::from_secs(5), start);
        for step in script.split(' ') {
            let (ms, kind) = step.split_once(':').unwrap();
            let ms = ms.parse().unwrap();
            let now = start + Duration::from_millis(ms);
            let beat = v1::FeedBeat {
                has_leader: !matches!(kind, "leaderless" | "unready"),
                is_ready: kind != "unready",
                interval_ms: if kind == "slow" { 5_000 } else { 1_500 },
                sync: u64::from(kind == "sync"),
                since_sync_ms: if kind == "old" { 0 } else { ms },
                ..Default::default()
            };
            match kind {
                "update" => progress.updated(now),
                "synced" => progress.synced(now),
                _ if progress.beat(&beat, now).is_err() => return (progress.is_live(), ms.into()),
                _ => {}
            }
        }
        (progress.is_live(), (progress.leave_at() - start).as_millis())
    }

    #[test]
    fn lists_are_used_after_a_confirmation_and_a_useless_server_is_left() {
        for (script, expected) in [
            ("0:led 10:update", (false, 5_000)),
            ("0:led 10:update 20:sync", (false, 5_020)),
            ("0:led 10:synced 1500:led", (false, 2_010)),
            ("0:leaderless 10:synced 20:sync", (true, 5_020)),
            ("0:led 10:synced 20:sync 1000:slow 3000:update", (true, 9_500)),
            ("0:led 10:synced 20:sync 900:leaderless 1000:update 2400:leaderless", (true, 2_900)),
            ("0:led 10:synced 20:sync 900:leaderless 1400:led", (true, 6_400)),
            ("0:led 10:synced 20:sync 3000:old", (true, 8_000)),
            ("0:led 10:synced 20:sync 3000:old 4000:old", (true, 4_000)),
            ("0:leaderless 1900:update 3000:leaderless 4000:update", (false, 8_000)),
            ("0:led 10:update 29000:led", (false, 30_010)),
            ("0:unready", (false, 0)),
        ] {
            assert_eq!(play(false, script), expected, "{script}");
        }
        assert_eq!(play(true, "0:unready 900:update 1000:synced"), (true, 3_000));
        assert_eq!(play(true, "0:unready 1500:unready"), (false, 6_500));
        assert_eq!(play(true, "0:led 10:synced"), (true, 5_000));
    }

    #[test]
    fn a_stale_client_with_lists_leaves_a_server_that_has_no_leader() {
        for (index, stays) in [(0, GRACE + Duration::from_millis(1_500)), (7, LEADERLESS_MAX)] {
            let start = Instant::now();
            let mut progress = Progress::new(1, true, Duration::from_secs(5), start).after(index);
            progress.beat(&v1::FeedBeat { interval_ms: 1_500, ..Default::default() }, start).unwrap();
            assert_eq!(progress.leave_at() - start, stays);
        }
    }
}
