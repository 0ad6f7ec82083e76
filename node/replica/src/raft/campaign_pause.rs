//! Pause of campaigns on a server whose disk is slow.
//!
//! An election has three flushes in a row: the candidate's vote, the voter's, and the winner's record of its
//! majority. openraft's timeout doesn't allow for them. On slow disks, each election would be interrupted by
//! the next one. So a server that has stored a vote slowly waits for some flush times before it campaigns.

use std::{mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Timing;
use crate::world::rng::Rng;

/// Shortest pause, in flush times. Two flushes follow that of the candidate.
const FLUSHES_MIN: u32 = 2;
/// Longest random addition, in flush times. Two campaigns split the votes if they begin within one flush.
const FLUSHES_RANDOM: u32 = 6;

/// Times the writes of this server's votes, and decides whether it may campaign.
#[derive(Debug)]
pub(super) struct CampaignPause {
    timing: Timing,
    rng: Arc<dyn Rng>,
    writes: Mutex<VoteWrites>,
}

#[derive(Debug, Default)]
struct VoteWrites {
    /// Duration of the last completed write.
    last: Duration,
    is_in_progress: bool,
    paused_until: Option<Instant>,
}

impl CampaignPause {
    pub(super) fn new(timing: Timing, rng: Arc<dyn Rng>) -> Self {
        Self { timing, rng, writes: Mutex::default() }
    }

    /// Awaits the write of a vote, and begins a pause if the disk is slow.
    pub(super) async fn time_write<T>(&self, write: impl Future<Output = T>) -> T {
        let began = Instant::now();
        self.writes.lock().is_in_progress = true;
        let result = write.await;
        let took = began.elapsed();

        let mut writes = self.writes.lock();
        writes.is_in_progress = false;
        // The shorter of two writes counts, so that a single stall delays no election.
        let flush = mem::replace(&mut writes.last, took).min(took);
        writes.paused_until = self.is_slow(flush).then(|| Instant::now() + self.pause_after(flush));
        result
    }

    /// Returns true if openraft's timeout should begin no campaign now. It is asked once per heartbeat interval.
    pub(super) fn is_active(&self) -> bool {
        let writes = self.writes.lock();
        // openraft looks at its timeout as soon as the write ends, so the pause must begin before that.
        (writes.is_in_progress && self.is_slow(writes.last))
            || writes.paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// True if the three flushes of an election don't fit into openraft's shortest timeout.
    fn is_slow(&self, flush: Duration) -> bool {
        flush * 3 > self.timing.campaign_delay_min()
    }

    fn pause_after(&self, flush: Duration) -> Duration {
        // The limit bounds the wait for a leader after the disks have recovered.
        let flush = flush.min(self.timing.election_timeout());
        let [random, ..] = self.rng.bits().to_le_bytes();
        flush * FLUSHES_MIN + flush * FLUSHES_RANDOM * u32::from(random) / u32::from(u8::MAX)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[derive(Debug)]
    struct Fixed(u64);

    impl Rng for Fixed {
        fn bits(&self) -> u64 {
            self.0
        }
    }

    /// Length of the pause after writes of these durations. All times are in milliseconds.
    async fn pause_after(writes: &[u64], random: u64) -> u128 {
        let pause = CampaignPause::new(Timing::for_lan(), Arc::new(Fixed(random)));
        for write in writes {
            pause.time_write(advance(Duration::from_millis(*write))).await;
        }
        let began = Instant::now();
        while pause.is_active() {
            advance(Duration::from_millis(1)).await;
        }
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_disk_or_a_single_stall_causes_no_pause() {
        for writes in [&[50, 50][..], &[9_000], &[1, 9_000], &[300, 300, 1]] {
            assert_eq!(pause_after(writes, u64::MAX).await, 0, "{writes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_grows_with_the_flush_time_up_to_a_limit() {
        assert_eq!(pause_after(&[300, 300], 0).await, 600);
        assert_eq!(pause_after(&[300, 300], u64::MAX).await, 2_400);
        assert_eq!(pause_after(&[9_000, 9_000], u64::MAX).await, 4_800);
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_begins_during_the_second_slow_write() {
        let pause = CampaignPause::new(Timing::for_lan(), Arc::new(Fixed(0)));
        let write = async || {
            advance(Duration::from_millis(300)).await;
            pause.is_active()
        };
        assert!(!pause.time_write(write()).await);
        assert!(pause.time_write(write()).await);
    }
}
