//! Ages of revisions, as one leader has seen them.

use std::{collections::VecDeque, time::Duration};

/// Samples of the newest revision that are remembered within the age.
const SAMPLES: u32 = 256;

/// Finds the revision that was the newest one a fixed time ago.
#[derive(Clone, Debug)]
pub(super) struct RevisionAges {
    age: Duration,
    /// Newest revision at earlier times, oldest first.
    samples: VecDeque<(Duration, u64)>,
    aged: u64,
}

impl RevisionAges {
    pub(super) fn new(age: Duration) -> Self {
        Self { age, samples: VecDeque::new(), aged: 0 }
    }

    /// Records the newest revision at `now` of the monotonic clock. Returns [`aged`](Self::aged).
    pub(super) fn record(&mut self, newest: u64, now: Duration) -> u64 {
        if self.samples.back().is_none_or(|(at, _)| now >= *at + self.age / SAMPLES) {
            self.samples.push_back((now, newest));
        }
        while let Some((_, revision)) = self.samples.pop_front_if(|(at, _)| *at + self.age <= now) {
            self.aged = revision;
        }
        self.aged
    }

    /// Newest revision that is known to have the age. 0 if there is none.
    pub(super) fn aged(&self) -> u64 {
        self.aged
    }
}
