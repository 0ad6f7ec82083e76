//! Speed of this server's log, measured by its own writes: each from its beginning until it is on disk.
//!
//! The write itself counts, and not the flush alone. If a file system is frozen or its cache is full, it is
//! the write that waits.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;

use crate::limits;

/// Age after which a write no longer counts, so that a disk that has recovered is soon known to be fast.
pub const WINDOW: Duration = Duration::from_secs(10);

/// Log writes of the last [`WINDOW`]. The log's thread records them, other tasks read them. Times are of one
/// monotonic clock.
#[derive(Debug, Default)]
pub struct Flushes(Mutex<RecentWrites>);

#[derive(Debug, Default)]
struct RecentWrites {
    /// End and duration of each write.
    writes: VecDeque<(Duration, Duration)>,
    /// Beginning of the write in progress.
    began: Option<Duration>,
}

/// Speed of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// Number of writes that were measured.
    pub writes: u32,
    /// Longest time that the faster half of them took.
    pub median: Duration,
    /// Longest time that the fastest 99 % of them took.
    pub p99: Duration,
    /// Longest time that one of them took.
    pub longest: Duration,
    /// Time that the write in progress has taken so far.
    pub waiting: Duration,
}

impl Flushes {
    /// Records the beginning of a write. There is one at a time.
    pub fn begins(&self, now: Duration) {
        self.0.lock().began.get_or_insert(now);
    }

    /// Records that the write is on disk.
    pub fn ends(&self, now: Duration) {
        let mut recent = self.0.lock();
        let Some(began) = recent.began.take() else {
            return;
        };
        if recent.writes.len() == limits::FLUSHES_KEPT_MAX {
            recent.writes.pop_front();
        }
        recent.writes.push_back((now, now.saturating_sub(began)));
    }

    /// Time that the write in progress has taken so far.
    pub fn waiting(&self, now: Duration) -> Duration {
        let began = self.0.lock().began;
        began.map_or(Duration::ZERO, |began| now.saturating_sub(began))
    }

    /// Speed of the log in the last [`WINDOW`].
    pub fn pace(&self, now: Duration) -> Pace {
        let waiting = self.waiting(now);
        let mut recent = self.0.lock();
        let is_old = |(ended, _): &(Duration, Duration)| now.saturating_sub(*ended) > WINDOW;
        while recent.writes.front().is_some_and(is_old) {
            recent.writes.pop_front();
        }
        let took = recent.writes.iter().map(|(_, took)| *took).collect();
        drop(recent);
        Pace::of(took, waiting)
    }
}

impl Pace {
    /// Speed of a log whose writes took these times.
    fn of(mut took: Vec<Duration>, waiting: Duration) -> Self {
        took.sort_unstable();
        // Smallest time that this percentage of the writes don't exceed.
        let quantile = |percent: usize| {
            let rank = (took.len() * percent).div_ceil(100).max(1);
            took.get(rank - 1).copied().unwrap_or_default()
        };
        Self {
            writes: u32::try_from(took.len()).unwrap_or(u32::MAX),
            median: quantile(50),
            p99: quantile(99),
            longest: quantile(100),
            waiting,
        }
    }

    /// Time that a write has to expect: the median, or the time of the write in progress if that is longer.
    pub(crate) fn slowness(&self) -> Duration {
        self.median.max(self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn write(flushes: &Flushes, began: u64, took: u64) {
        flushes.begins(ms(began));
        flushes.ends(ms(began + took));
    }

    #[test]
    fn the_pace_has_the_median_the_99th_percentile_and_the_longest_write() {
        let flushes = Flushes::default();
        assert_eq!(flushes.pace(ms(0)), Pace::default());
        for number in 0..200 {
            write(&flushes, number * 10, if number % 100 == 99 { 9 } else { 2 });
        }
        let pace = flushes.pace(ms(2_000));
        assert_eq!((pace.writes, pace.median, pace.p99), (200, ms(2), ms(2)));
        assert_eq!((pace.longest, pace.waiting), (ms(9), ms(0)));
    }

    #[test]
    fn writes_older_than_the_window_do_not_count() {
        let flushes = Flushes::default();
        write(&flushes, 0, 500);
        write(&flushes, 5_000, 1);
        let window = u64::try_from(WINDOW.as_millis()).unwrap();
        assert_eq!(flushes.pace(ms(500 + window)).longest, ms(500));
        let pace = flushes.pace(ms(501 + window));
        assert_eq!((pace.writes, pace.longest), (1, ms(1)));
    }

    #[test]
    fn an_unfinished_write_counts_with_its_time_so_far() {
        let flushes = Flushes::default();
        write(&flushes, 0, 1);
        flushes.begins(ms(100));
        // The same write continues: a group is written again after a new segment was begun.
        flushes.begins(ms(150));
        let pace = flushes.pace(ms(4_100));
        assert_eq!((pace.waiting, pace.slowness()), (ms(4_000), ms(4_000)));
        flushes.ends(ms(5_000));
        assert_eq!(flushes.pace(ms(5_000)).longest, ms(4_900));
    }

    #[test]
    fn the_number_of_writes_kept_is_limited() {
        let flushes = Flushes::default();
        for number in 0..=limits::FLUSHES_KEPT_MAX as u64 {
            write(&flushes, number, u64::from(number == 0));
        }
        let pace = flushes.pace(ms(5_000));
        assert_eq!(pace.writes as usize, limits::FLUSHES_KEPT_MAX);
        assert_eq!(pace.longest, ms(0), "the oldest has gone");
    }
}
