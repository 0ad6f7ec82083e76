//! Times without a leader, which don't count towards deadlines.

use std::time::Duration;

/// Time that a leader may take to notice the loss of its quorum.
const NOTICE: Duration = Duration::from_secs(1);

/// Bounds of the time in which cluster time stood still.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages {
    /// Periods in which it may have.
    pub(crate) leaderless: Leaderless,
    /// Periods in which it must have, because no server reached a majority.
    pub(crate) without_quorum: Leaderless,
}

/// Periods without a leader that could commit entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaderless {
    /// Start and end of each period. The last one may not have ended yet.
    spans: Vec<(Duration, Duration)>,
    now: Duration,
}

impl Leaderless {
    /// Records a step that ended at `now`. `led` is true if there was a leader then.
    pub(crate) fn step(&mut self, now: Duration, led: bool) {
        let before = std::mem::replace(&mut self.now, now);
        if led {
            return;
        }
        match self.spans.last_mut() {
            Some((_, to)) if *to == before => *to = now,
            _ => self.spans.push((before, now)),
        }
    }

    /// Time without a leader between two moments, and the number of periods in it.
    pub(crate) fn between(&self, from: Duration, to: Duration) -> (Duration, u32) {
        let mut total = Duration::ZERO;
        let mut count = 0;
        for (begins, ends) in &self.spans {
            let common = (*ends).min(to).saturating_sub((*begins).max(from));
            if !common.is_zero() {
                total += common;
                count += 1;
            }
        }
        (total, count)
    }

    /// Earliest end of a TTL that began at `from`, if cluster time certainly stood still in these periods.
    pub(crate) fn earliest_end(&self, from: Duration, ttl: Duration) -> Duration {
        let mut end = from + ttl;
        for (begins, ends) in &self.spans {
            let noticed = from.max(*begins) + NOTICE;
            if noticed < end {
                end += ends.saturating_sub(noticed);
            }
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_joined_and_cut_to_the_question() {
        let ms = Duration::from_millis;
        let mut leaderless = Leaderless::default();
        for (now, led) in [(10, true), (20, false), (30, false), (40, true), (50, false)] {
            leaderless.step(ms(now), led);
        }
        assert_eq!(leaderless.between(ms(0), ms(100)), (ms(30), 2));
        assert_eq!(leaderless.between(ms(25), ms(45)), (ms(10), 2));
        assert_eq!(leaderless.between(ms(30), ms(40)), (ms(0), 0));
    }

    #[test]
    fn only_an_outage_that_is_noticed_before_the_end_postpones_it() {
        let seconds = Duration::from_secs;
        let mut outages = Leaderless::default();
        outages.step(seconds(10), true);
        outages.step(seconds(20), false);
        let ends = [5, 8, 9, 25].map(|from| outages.earliest_end(seconds(from), seconds(3)).as_secs());
        assert_eq!(ends, [8, 11, 21, 28]);
    }
}
