//! Decision of the leader to hand leadership over because of its disk. It follows from what the leader sees.
//! Nothing here waits.
//!
//! | disk of the leader | time until the transfer | pause until the next one |
//! |---|---|---|
//! | slow: half of its writes take over 50 ms, and over ten times what they take elsewhere | 10 s | 5 minutes |
//! | stuck: a write has not finished for 5 s | none | none |
//!
//! The 5 minutes count from the last transfer of this kind, whichever server made it. The new leader's disk
//! must be far faster, so leadership doesn't go back and forth: of two disks only one can be ten times slower
//! than the other. `node/decisions/0016-slow-disks.md` explains the numbers.

use std::time::Duration;

use super::Pace;

/// Half of the writes of a slow disk take longer than this. A busy rotating disk needs less.
pub(crate) const SLOW: Duration = Duration::from_millis(50);
/// Factor by which writes of a slow disk take longer than elsewhere. If all disks are slow, no server is
/// better.
pub(crate) const SLOWER_TIMES: u32 = 10;
/// Time for which a disk must be slow. A disk that is busy with something else for a moment is tolerated.
pub(crate) const SLOW_FOR: Duration = Duration::from_secs(10);
/// Time after which a write that has not finished may never do so.
pub const STUCK: Duration = Duration::from_secs(5);
/// Time after such a transfer in which the new leader keeps leadership, unless its disk is stuck.
pub(crate) const NOT_AGAIN_WITHIN: Duration = Duration::from_mins(5);
/// Fewest writes from which a disk's speed is rated.
pub(crate) const WRITES_MIN: u32 = 3;
/// Longest pause between two checks. After a longer one, the time for which the disk was slow begins anew.
const CHECK_GAP_MAX: Duration = Duration::from_secs(3);

/// Logs and disks of all voters, as the leader sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskView {
    /// Monotonic clock of the leader.
    pub now: Duration,
    /// Speed of its own log.
    pub own: Pace,
    /// Time since any of the servers last handed leadership over for this reason; `None` if none did.
    pub last: Option<Duration>,
    /// Last committed log index.
    pub committed: u64,
    /// The other voters that have answered recently.
    pub others: Vec<Voter>,
}

/// Another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Node id.
    pub id: u64,
    /// Speed of its log.
    pub pace: Pace,
    /// Last log index that it is known to have; `None` if nothing is known.
    pub matched: Option<u64>,
}

/// Leadership transfer that is due, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipTransfer {
    /// Node id of the voter that is to lead.
    pub to: u64,
    /// Time that a write has to expect here.
    pub own: Duration,
    /// Time that a write has to expect there.
    pub other: Duration,
}

/// The leader's memory between two checks.
#[derive(Clone, Debug, Default)]
pub struct TransferDecider {
    /// Time since when its disk is slow.
    slow_since: Option<Duration>,
    /// Time of the last check, and the committed index then.
    looked: Option<(Duration, u64)>,
}

impl TransferDecider {
    /// Returns the transfer that is due, if there is one. To be called about once a second while this server
    /// leads.
    pub fn next(&mut self, view: &DiskView) -> Option<LeadershipTransfer> {
        let before = self.looked.replace((view.now, view.committed));
        let (looked, committed) = before.unwrap_or((view.now, view.committed));
        if view.now.saturating_sub(looked) > CHECK_GAP_MAX {
            self.slow_since = None;
        }
        // A voter that has by now what was committed at the last check has caught up, however fast the log
        // grows.
        let ready = |voter: &&Voter| voter.matched.is_some_and(|matched| matched >= committed);
        if view.own.waiting >= STUCK {
            return best(view, view.others.iter().filter(ready));
        }
        let better = if is_slow(view) { best(view, measured(view).filter(ready)) } else { None };
        let Some(transfer) = better else {
            self.slow_since = None;
            return None;
        };
        let since = *self.slow_since.get_or_insert(view.now);
        let is_due = view.now.saturating_sub(since) >= SLOW_FOR;
        let is_too_soon = view.last.is_some_and(|ago| ago < NOT_AGAIN_WITHIN);
        (is_due && !is_too_soon).then_some(transfer)
    }
}

/// Voters with enough writes to rate their disks.
fn measured(view: &DiskView) -> impl Iterator<Item = &Voter> {
    view.others.iter().filter(|voter| voter.pace.writes >= WRITES_MIN)
}

fn is_slow(view: &DiskView) -> bool {
    let own = view.own;
    let mut others: Vec<_> = measured(view).map(|voter| voter.pace.slowness()).collect();
    others.sort_unstable();
    let Some(typical) = others.get(others.len() / 2) else {
        return false;
    };
    let is_measured = own.writes >= WRITES_MIN || own.waiting >= SLOW;
    is_measured && own.slowness() > SLOW && own.slowness() > *typical * SLOWER_TIMES
}

/// Transfer to the voter with the fastest disk, if that is far faster than the leader's.
fn best<'a>(view: &DiskView, voters: impl Iterator<Item = &'a Voter>) -> Option<LeadershipTransfer> {
    let best = voters.min_by_key(|voter| (voter.pace.slowness(), voter.id))?;
    let own = view.own.slowness();
    let other = best.pace.slowness();
    (own > other * SLOWER_TIMES).then_some(LeadershipTransfer { to: best.id, own, other })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const fn pace(median: u64) -> Pace {
        Pace {
            writes: 100,
            median: ms(median),
            p99: ms(median),
            longest: ms(median),
            waiting: Duration::ZERO,
        }
    }

    const fn stuck(waiting: u64) -> Pace {
        Pace { waiting: ms(waiting), ..pace(2) }
    }

    fn voter(id: u64, pace: Pace) -> Voter {
        Voter { id, pace, matched: Some(100) }
    }

    /// View of the leader in a cluster of three.
    fn view(own: Pace, others: [Pace; 2]) -> DiskView {
        DiskView {
            now: Duration::ZERO,
            own,
            last: None,
            committed: 100,
            others: vec![voter(2, others[0]), voter(3, others[1])],
        }
    }

    /// Checks the same view once a second. Returns the second in which a transfer is due, and the new leader.
    fn first_transfer(view: &DiskView, seconds: u64) -> Option<(u64, u64)> {
        let mut decider = TransferDecider::default();
        (0..=seconds).find_map(|second| {
            let now = Duration::from_secs(second);
            let transfer = decider.next(&DiskView { now, ..view.clone() })?;
            Some((second, transfer.to))
        })
    }

    #[test]
    fn a_disk_is_slow_only_in_comparison_with_other_servers() {
        let cases = [
            ("far slower, for ten seconds", pace(200), [pace(5), pace(4)], Some((10, 3))),
            ("as fast as the others", pace(5), [pace(5), pace(4)], None),
            ("ten times slower, but not slow", pace(50), [pace(1), pace(1)], None),
            ("slow, and so is one of two others", pace(200), [pace(30), pace(2)], None),
            ("slow, and so are all", pace(200), [pace(150), pace(190)], None),
            ("far slower than two of which one is stuck", pace(200), [stuck(400), pace(2)], None),
            ("slow, and nothing is known of the others", pace(200), [Pace::default(); 2], None),
            ("a single long write", Pace { writes: 1, ..pace(200) }, [pace(2); 2], None),
            ("stuck: at once", stuck(5_000), [pace(2), pace(4)], Some((0, 2))),
            ("stuck, and nothing was written elsewhere", stuck(5_000), [Pace::default(); 2], Some((0, 2))),
            ("stuck, and so is another", stuck(5_000), [stuck(9_000), pace(4)], Some((0, 3))),
            ("stuck, and so are all", stuck(5_000), [stuck(5_000), stuck(700)], None),
            ("stuck for a moment", stuck(4_900), [pace(2), pace(2)], Some((10, 2))),
        ];
        for (case, own, others, expected) in cases {
            assert_eq!(first_transfer(&view(own, others), 30), expected, "{case}");
        }
    }

    #[test]
    fn leadership_never_goes_to_a_voter_that_is_behind_or_silent() {
        let mut view = view(pace(200), [pace(2), pace(3)]);
        view.others[0].matched = Some(99);
        assert_eq!(first_transfer(&view, 30), Some((10, 3)));
        view.others[1].matched = None;
        assert_eq!(first_transfer(&view, 30), None);
        view.others.clear();
        assert_eq!(first_transfer(&view, 30), None);
        assert_eq!(first_transfer(&DiskView { own: stuck(60_000), ..view }, 30), None);
    }

    #[test]
    fn no_transfer_within_five_minutes_of_the_last_one_unless_the_disk_is_stuck() {
        let slow = view(pace(200), [pace(2), pace(3)]);
        let ago = |ago: u64| DiskView { last: Some(Duration::from_secs(ago)), ..slow.clone() };
        assert_eq!(first_transfer(&ago(299), 60), None);
        assert_eq!(first_transfer(&ago(300), 60), Some((10, 2)));
        let stuck = DiskView { own: stuck(5_000), ..ago(1) };
        assert_eq!(first_transfer(&stuck, 60), Some((0, 2)), "nothing is written at all then");
    }

    #[test]
    fn the_slow_time_begins_anew_after_a_recovery_or_a_pause() {
        let slow = view(pace(200), [pace(2), pace(3)]);
        let well = view(pace(2), [pace(2), pace(3)]);
        let at = |second: u64, view: &DiskView| DiskView { now: Duration::from_secs(second), ..view.clone() };
        let mut decider = TransferDecider::default();
        for second in 0..9 {
            assert_eq!(decider.next(&at(second, &slow)), None);
        }
        assert_eq!(decider.next(&at(9, &well)), None);
        for second in 10..20 {
            assert_eq!(decider.next(&at(second, &slow)), None);
        }
        // The process was stopped for a minute.
        assert_eq!(decider.next(&at(80, &slow)), None);
        for second in 81..90 {
            assert_eq!(decider.next(&at(second, &slow)), None);
        }
        assert_eq!(decider.next(&at(90, &slow)).map(|transfer| transfer.to), Some(2));
    }

    #[test]
    fn leadership_does_not_go_back_and_forth_between_two_disks() {
        for (one, other) in [(200, 2), (60, 5), (5_000, 60), (51, 5)] {
            let there = first_transfer(&view(pace(one), [pace(other), pace(other)]), 30);
            let back = first_transfer(&view(pace(other), [pace(one), pace(other)]), 30);
            assert!(there.is_some() && back.is_none(), "{one} and {other}");
        }
    }
}
