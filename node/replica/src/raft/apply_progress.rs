//! Progress of the apply loop, as other threads see it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::Instant;

use crate::limits::APPLY_PAUSE_MAX;

/// Value of [`ApplyProgress::since_ms`] while there is nothing to apply.
const IDLE: u64 = u64::MAX;

/// Time since which the apply loop has had work without finishing an entry.
#[derive(Debug)]
pub(crate) struct ApplyProgress {
    start: Instant,
    /// Milliseconds after `start`.
    since_ms: AtomicU64,
}

impl ApplyProgress {
    pub(super) fn new() -> Self {
        Self { start: Instant::now(), since_ms: AtomicU64::new(IDLE) }
    }

    /// Records that work has arrived, or that an entry is applied and others may follow.
    pub(super) fn advance(&self) {
        let now = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(IDLE);
        self.since_ms.store(now, Ordering::Relaxed);
    }

    /// Records that all work is done.
    pub(super) fn rest(&self) {
        self.since_ms.store(IDLE, Ordering::Relaxed);
    }

    /// Time for which no entry has been finished, if it has reached [`APPLY_PAUSE_MAX`].
    pub(crate) fn stuck_for(&self) -> Option<Duration> {
        let since = Some(self.since_ms.load(Ordering::Relaxed)).filter(|since| *since != IDLE)?;
        let pause = self.start.elapsed().saturating_sub(Duration::from_millis(since));
        (pause >= APPLY_PAUSE_MAX).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::limits::APPLY_PAUSE_MAX;

    #[tokio::test(start_paused = true)]
    async fn neither_an_idle_loop_nor_a_busy_one_is_stuck() {
        let progress = ApplyProgress::new();
        advance(2 * APPLY_PAUSE_MAX).await;
        for _ in 0..4 {
            assert_eq!(progress.stuck_for(), None);
            progress.advance();
            advance(APPLY_PAUSE_MAX / 2).await;
        }
        advance(APPLY_PAUSE_MAX / 2).await;
        assert_eq!(progress.stuck_for(), Some(APPLY_PAUSE_MAX));
        progress.rest();
        assert_eq!(progress.stuck_for(), None);
    }
}
