//! Estimate of the servers' load, and the timeouts that follow from it.
//!
//! An agent that leaves a server makes handshakes and repeats its queries. If the server was only overloaded,
//! thousands do that at once, and the others become as slow. So all timeouts for beats, pings and connections
//! are multiplied by one factor. It allows twice the longest recent delay, and halves each minute.
//!
//! A small fleet can't tell slow servers from an outage while all are silent. Its timeouts grow meanwhile, but only until
//! a ping has measured the real delay. So the next outage is noticed as soon as the first.
//!
//! A large fleet doesn't wait for delays. It takes the greatest factor after a *sign of load*: a late answer, a 429, an
//! election, the end of a server's process, or a second silent server whose machine accepts connections. Silence alone
//! is none.

use std::time::Duration;

use spine_registry::pace::BEAT_INTERVAL;
use tokio::time::Instant;

use super::{
    Uplink,
    timers::{BEAT_DELAY_MAX, BUSY_LASTS, LATE, SIGN_LASTS},
};
use crate::host::RETRY_DELAY;

/// With more, a request would use up its time while it waits for a connection.
const FACTOR_MAX: f64 = 4.0;
const HALF_LIFE: Duration = Duration::from_mins(1);
/// Longest pause before a refused call is sent again.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// Load of the servers. In a small fleet it is always normal, because its hosts can't overload them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Normal,
    /// They are slow, or about to be. Haste would add to their load.
    Expected,
    /// One has just answered late, or refused work. That is no guess, so the agent also asks for less.
    Busy,
}

#[derive(Debug)]
pub(super) struct LoadEstimate {
    pub(super) is_large_fleet: bool,
    sign_seen_at: Option<Instant>,
    busy_seen_at: Option<Instant>,
    factor_max: f64,
    /// Factor for the delays of the servers.
    slowness: Factor,
    /// Factor for the time that a small fleet has waited in vain for all of them.
    outage: Option<Factor>,
}

/// Factor for the timeouts. It halves each [`HALF_LIFE`], down to 1.
#[derive(Clone, Copy, Debug)]
struct Factor {
    value: f64,
    since: Instant,
}

impl Factor {
    fn at(self, now: Instant) -> f64 {
        let halvings = (now - self.since).div_duration_f64(HALF_LIFE);
        (self.value / halvings.exp2()).max(1.0)
    }
}

impl LoadEstimate {
    /// The wait for a beat of the usual interval never grows beyond a quarter of the host's lease.
    pub(super) fn new(now: Instant, lease: Duration) -> Self {
        let affordable = (lease / 4).saturating_sub(BEAT_INTERVAL).div_duration_f64(BEAT_DELAY_MAX);
        Self {
            is_large_fleet: false,
            sign_seen_at: None,
            busy_seen_at: None,
            factor_max: affordable.min(FACTOR_MAX),
            slowness: Factor { value: 1.0, since: now },
            outage: None,
        }
    }

    pub(super) fn at(&self, now: Instant) -> Load {
        let lasts =
            |seen: Option<Instant>, time| self.is_large_fleet && seen.is_some_and(|at| now - at < time);
        if lasts(self.busy_seen_at, BUSY_LASTS) {
            Load::Busy
        } else if lasts(self.sign_seen_at, SIGN_LASTS) {
            Load::Expected
        } else {
            Load::Normal
        }
    }

    pub(super) fn allowed(&self, now: Instant, usual: Duration) -> Duration {
        usual.mul_f64(self.factor(now))
    }

    pub(super) fn has_longer_timeouts(&self, now: Instant) -> bool {
        self.factor(now) > 1.0
    }

    /// Records that a server has made the agent wait for so long.
    pub(super) fn record_delay(&mut self, now: Instant, delay: Duration) {
        self.slowness = Factor { value: self.needed_for(delay).max(self.slowness.at(now)), since: now };
    }

    /// Records that all servers are silent, the last one for so long.
    pub(super) fn record_outage(&mut self, now: Instant, waited: Duration) {
        if self.is_large_fleet {
            self.record_delay(now, waited);
        } else {
            self.outage = Some(Factor { value: self.needed_for(waited).max(self.factor(now)), since: now });
        }
    }

    /// True from an outage until the next [measurement](Self::record_round_trip).
    pub(super) fn needs_measurement(&self) -> bool {
        self.outage.is_some()
    }

    /// Records the time that a ping has taken.
    pub(super) fn record_round_trip(&mut self, now: Instant, took: Duration) {
        self.outage = None;
        self.record_lateness(now, took);
    }

    /// Records the delay of a beat or an answer that has arrived.
    pub(super) fn record_lateness(&mut self, now: Instant, delay: Duration) {
        self.record_delay(now, delay);
        if delay > LATE {
            self.record_busy(now);
        }
    }

    pub(super) fn record_busy(&mut self, now: Instant) {
        self.busy_seen_at = Some(now);
        self.record_sign(now);
    }

    /// Records a sign of load.
    pub(super) fn record_sign(&mut self, now: Instant) {
        if self.is_large_fleet {
            self.sign_seen_at = Some(now);
            self.record_delay(now, Duration::MAX);
        }
    }

    fn factor(&self, now: Instant) -> f64 {
        self.slowness.at(now).max(self.outage.map_or(1.0, |outage| outage.at(now)))
    }

    fn needed_for(&self, delay: Duration) -> f64 {
        (2.0 * delay.div_duration_f64(BEAT_DELAY_MAX)).min(self.factor_max)
    }
}

impl Uplink {
    pub(crate) fn load(&self, now: Instant) -> Load {
        self.load.at(now)
    }

    /// Present length of a timeout: the usual one, or more while the servers are slow.
    pub(crate) fn allowed(&self, now: Instant, usual: Duration) -> Duration {
        self.load.allowed(now, usual)
    }

    /// Length of a timeout or a pause of the agent's own work. It grows only while the servers may be overloaded.
    pub(crate) fn unhurried(&self, now: Instant, usual: Duration) -> Duration {
        if self.load(now) == Load::Normal { usual } else { self.allowed(now, usual) }
    }

    /// Pause before a call that was refused so many times in a row is sent again. In a large fleet it doubles, because
    /// a refusal costs an overloaded server half as much as a success.
    pub(crate) fn retry_delay(&self, refusals: u32) -> Duration {
        doubled(RETRY_DELAY, if self.load.is_large_fleet { refusals } else { 0 }, RETRY_DELAY_MAX)
    }

    /// Pause that doubles with each failure up to `longest`, and is then lengthened by up to itself, so that the hosts
    /// don't all send at the same time.
    pub(crate) fn staggered_backoff(&self, first: Duration, failures: u32, longest: Duration) -> Duration {
        doubled(first, failures, longest).mul_f64(1.0 + self.pause.share)
    }
}

fn doubled(pause: Duration, times: u32, longest: Duration) -> Duration {
    pause.saturating_mul(2_u32.saturating_pow(times)).min(longest)
}

#[cfg(test)]
mod tests {
    use spine_core::NodeName;

    use super::*;

    /// Time for a late beat in ms, after each of these events: seconds since the start, and a delay in ms.
    fn allowed<const N: usize>(lease_seconds: u64, events: [(u64, u64); N]) -> [u128; N] {
        let start = Instant::now();
        let mut load = LoadEstimate::new(start, Duration::from_secs(lease_seconds));
        events.map(|(second, delay)| {
            let now = start + Duration::from_secs(second);
            load.record_delay(now, Duration::from_millis(delay));
            (load.allowed(now, BEAT_DELAY_MAX).as_micros() + 500) / 1_000
        })
    }

    #[test]
    fn twice_the_longest_delay_is_allowed_and_halves_each_minute() {
        assert_eq!(allowed(30, [(0, 700), (0, 1_400), (0, 900), (0, 2_800)]), [1_400, 2_800, 2_800, 5_600]);
        assert_eq!(allowed(30, [(0, 2_800), (60, 0), (120, 0), (1 << 20, 0)]), [5_600, 2_800, 1_400, 1_400]);
        assert_eq!(allowed(30, [(0, 2_000), (50, 2_000), (100, 2_000)]), [4_000; 3]);
    }

    #[test]
    fn a_short_lease_leaves_no_room_for_longer_timeouts() {
        let longest = [3, 6, 11, 20, 30, 3_600].map(|lease| allowed(lease, [(0, 60_000)])[0]);
        assert_eq!(longest, [1_400, 1_400, 1_400, 3_500, 5_600, 5_600]);
    }

    #[test]
    fn only_a_long_lease_allows_rare_beats() {
        let host = NodeName::parse("web7").unwrap();
        let beat_max = |lease| Uplink::new(Instant::now(), &host, Duration::from_secs(lease)).beat_max();
        assert_eq!([3, 25, 26, 30].map(|lease| beat_max(lease).as_millis()), [1_500, 1_500, 5_000, 5_000]);
    }
}
