//! Finds out whether this server is too busy to hear the hosts in time.
//!
//! It counts the renewals of hosts that had to wait long. An election lets many wait, too,
//! but those end together. So only waits that go on for some seconds are an overload.

use std::{collections::VecDeque, time::Duration};

use spine_core::NodeName;

use super::OVERLOAD_LASTS;

/// Wait from which a request is late.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// Seconds for which a late request counts.
const COUNTED_SECONDS: u64 = 10;
/// Number of late requests that are an overload, and the seconds over which they must be spread.
const LATE_REQUESTS_MIN: u32 = 64;
const SPREAD_SECONDS_MIN: u64 = 3;

/// Recent late requests of one server.
#[derive(Debug, Default)]
pub(super) struct LateRequests {
    /// Seconds of the monotonic clock, each with the number of those that ended in it.
    counts: VecDeque<(u64, u32)>,
    /// Seconds and hosts of the newest ones. Those don't count again, so that no host makes an overload by flooding its own queue.
    hosts: VecDeque<(u64, NodeName)>,
    overloaded_at: Option<Duration>,
}

impl LateRequests {
    /// Records that a late request has ended.
    pub(super) fn record(&mut self, host: NodeName, now: Duration) {
        let second = now.as_secs();
        if self.hosts.iter().any(|(at, known)| *known == host && at + COUNTED_SECONDS > second) {
            return;
        }
        self.hosts.push_front((second, host));
        self.hosts.truncate(LATE_REQUESTS_MIN as usize);
        self.counts.retain(|(at, _)| at + COUNTED_SECONDS > second);
        match self.counts.back_mut() {
            Some((at, count)) if *at >= second => *count += 1,
            Some(_) | None => self.counts.push_back((second, 1)),
        }
        let total: u32 = self.counts.iter().map(|(_, count)| count).sum();
        if total >= LATE_REQUESTS_MIN && self.counts[0].0 + SPREAD_SECONDS_MIN <= second {
            self.overloaded_at = Some(now);
        }
    }

    /// Records that a request has failed. That begins no overload, because in an outage cluster time stands still. But
    /// it keeps one going: an outage doesn't extend a lease again, so it would end right afterwards. `of_peers` is
    /// the time at which another server was last overloaded.
    pub(super) fn record_failed(&mut self, host: NodeName, now: Duration, of_peers: Option<Duration>) {
        if self.overloaded_at.max(of_peers).is_some_and(|at| now < at + OVERLOAD_LASTS) {
            self.record(host, now);
        }
    }

    /// Time of the last late request that was part of an overload.
    pub(super) fn overloaded_at(&self) -> Option<Duration> {
        self.overloaded_at
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Second of the overload after bursts of late requests, which this number of hosts send in turn.
    fn overloaded_at_with(hosts: usize, bursts: &[(u64, usize)]) -> Option<u64> {
        let mut late = LateRequests::default();
        let seconds = bursts.iter().flat_map(|(second, count)| std::iter::repeat_n(*second, *count));
        for (number, second) in seconds.enumerate() {
            late.record(
                NodeName::parse(&format!("h{}", number % hosts)).unwrap(),
                Duration::from_secs(second),
            );
        }
        late.overloaded_at().map(|at| at.as_secs())
    }

    #[test]
    fn a_few_hosts_make_no_overload_however_often_they_renew() {
        let flood = [(5, 2_000), (8, 2_000)];
        assert_eq!([1, 63, 65].map(|hosts| overloaded_at_with(hosts, &flood)), [None, None, Some(8)]);
        assert_eq!(
            overloaded_at_with(64, &[(5, 64), (60, 32), (63, 32)]),
            Some(63),
            "they count again later"
        );
    }

    #[test]
    fn an_outage_keeps_an_overload_going_and_begins_none() {
        let overloaded_at = |late_seconds: u64, outage: Range<u64>, of_peers| {
            let mut late = LateRequests::default();
            let host = |tick| NodeName::parse(&format!("h{tick}")).unwrap();
            for tick in 0..late_seconds * 100 {
                late.record(host(tick), Duration::from_millis(10 * tick));
            }
            for tick in outage.start * 100..outage.end * 100 {
                late.record_failed(host(tick), Duration::from_millis(10 * tick), of_peers);
            }
            late.overloaded_at().map(|at| at.as_secs())
        };
        assert_eq!(overloaded_at(5, 8..60, None), Some(59));
        assert_eq!(overloaded_at(0, 8..60, Some(Duration::from_secs(5))), Some(59));
        assert_eq!(overloaded_at(5, 20..60, None), Some(4));
        assert_eq!(overloaded_at(0, 8..60, None), None);
    }

    #[test]
    fn only_many_late_requests_over_several_seconds_are_an_overload() {
        let overloaded_at = |bursts: &[(u64, usize)]| overloaded_at_with(usize::MAX, bursts);
        let trickle: Vec<_> = (0..100).map(|second| (second, 6)).collect();
        assert_eq!(overloaded_at(&trickle), None);
        assert_eq!(overloaded_at(&[(5, 2_000), (6, 500)]), None, "an election");
        assert_eq!(overloaded_at(&[(5, 2_000), (15, 2_000)]), None, "two elections");
        assert_eq!(overloaded_at(&[(5, 32), (8, 32)]), Some(8));
        assert_eq!(overloaded_at(&[(5, 32), (8, 32), (60, 1)]), Some(8));
    }
}
