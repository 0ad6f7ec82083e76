//! Backoff: how long the agent waits before it calls a server silent.
//!
//! An agent that leaves a server makes handshakes and repeats its queries. If the server was only overloaded,
//! thousands do that at once, and the others become as slow. So all timeouts for beats, pings and connections
//! are multiplied by one factor. It allows twice the longest recent delay, and halves each minute.

use std::time::Duration;

use spine_consul::host::BEAT_INTERVAL;
use spine_registry::pace::SLOW_BEAT_INTERVAL;
use tokio::time::{Instant, timeout, timeout_at};

/// Time by which a beat may be late while the factor is 1.
pub(super) const BEAT_DELAY_MAX: Duration = Duration::from_millis(1_400);
/// With more, a request would use up its time while it waits for a connection.
const FACTOR_MAX: f64 = 4.0;
const HALF_LIFE: Duration = Duration::from_mins(1);

/// Longest interval of beats that a host accepts: it must notice a hung server within a quarter of its lease.
pub(super) fn beat_max(lease: Duration) -> Duration {
    if SLOW_BEAT_INTERVAL + BEAT_DELAY_MAX <= lease / 4 { SLOW_BEAT_INTERVAL } else { BEAT_INTERVAL }
}

/// Factor for the timeouts, over time.
#[derive(Debug)]
pub(super) struct Patience {
    factor_max: f64,
    /// Factor at `recorded_at`.
    recorded: f64,
    recorded_at: Instant,
}

impl Patience {
    /// The wait for a beat of the usual interval never grows beyond a quarter of the host's lease.
    pub(super) fn new(lease: Duration, now: Instant) -> Self {
        let affordable = (lease / 4).saturating_sub(BEAT_INTERVAL).div_duration_f64(BEAT_DELAY_MAX);
        Self { factor_max: affordable.min(FACTOR_MAX), recorded: 1.0, recorded_at: now }
    }

    /// At least 1.
    pub(super) fn factor(&self, now: Instant) -> f64 {
        let halvings = now.saturating_duration_since(self.recorded_at).div_duration_f64(HALF_LIFE);
        (self.recorded / halvings.exp2()).max(1.0)
    }

    /// Records that a server has made the agent wait for so long.
    pub(super) fn record(&mut self, delay: Duration, now: Instant) {
        let needed = 2.0 * delay.div_duration_f64(BEAT_DELAY_MAX);
        self.recorded = needed.min(self.factor_max).max(self.factor(now));
        self.recorded_at = now;
    }
}

/// Timeout that doesn't blame a server for a stall of this process. The response may then be in the socket,
/// where another task has yet to read it. So the wait goes on for as long as the timer was late, but at most
/// for `time` again.
pub(super) async fn fair_timeout<T>(time: Duration, mut wait: impl Future<Output = T> + Unpin) -> Option<T> {
    let due = Instant::now() + time;
    if let Ok(outcome) = timeout_at(due, &mut wait).await {
        return Some(outcome);
    }
    timeout(due.elapsed().min(time), wait).await.ok()
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use futures::poll;
    use tokio::time::{advance, sleep};

    use super::*;

    /// Time for a late beat in ms, after each of these events: seconds since the start, and a delay in ms.
    fn allowed<const N: usize>(lease_seconds: u64, events: [(u64, u64); N]) -> [u128; N] {
        let start = Instant::now();
        let mut patience = Patience::new(Duration::from_secs(lease_seconds), start);
        events.map(|(second, delay)| {
            let now = start + Duration::from_secs(second);
            patience.record(Duration::from_millis(delay), now);
            (BEAT_DELAY_MAX.mul_f64(patience.factor(now)).as_micros() + 500) / 1_000
        })
    }

    #[test]
    fn twice_the_longest_delay_is_allowed_and_halves_each_minute() {
        assert_eq!(allowed(30, [(0, 700), (0, 1_400), (0, 900), (0, 2_800)]), [1_400, 2_800, 2_800, 5_600]);
        assert_eq!(allowed(30, [(0, 2_800), (60, 0), (120, 0), (1 << 20, 0)]), [5_600, 2_800, 1_400, 1_400]);
        assert_eq!(allowed(30, [(0, 2_000), (50, 2_000), (100, 2_000)]), [4_000; 3]);
    }

    #[test]
    fn a_short_lease_leaves_no_room_for_patience() {
        let longest = [3, 6, 11, 20, 30, 3_600].map(|lease| allowed(lease, [(0, 60_000)])[0]);
        assert_eq!(longest, [1_400, 1_400, 1_400, 3_500, 5_600, 5_600]);
    }

    #[test]
    fn only_a_long_lease_allows_rare_beats() {
        let accepted = [3, 25, 26, 30].map(|lease| beat_max(Duration::from_secs(lease)).as_millis());
        assert_eq!(accepted, [1_500, 1_500, 5_000, 5_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_the_agent_is_no_timeout() {
        let (time, began) = (Duration::from_secs(1), Instant::now());
        assert_eq!(fair_timeout(time, pending::<()>()).await, None);
        assert!(began.elapsed() < time + time / 100);

        let read_after_stall = pin!(sleep(10 * time + time / 2));
        let mut wait = pin!(fair_timeout(time, read_after_stall));
        assert!(poll!(&mut wait).is_pending());
        advance(10 * time).await;
        assert_eq!(wait.await, Some(()));
    }
}
