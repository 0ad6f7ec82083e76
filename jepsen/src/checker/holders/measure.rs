//! Figures of one contest in one trial.

use std::{fmt, time::Duration};

use crate::{
    clock::Micros,
    holders::record::{
        COMMAND_STOPS_IN, ContestRecord, HolderFault, Program, Route, Side, Term, TrialRecord,
    },
};

/// Time in which a holder must learn that its key was deleted, on a busy machine.
const DELETION_NOTICED_WITHIN: Duration = Duration::from_secs(3);
/// Time between two rounds of Patroni. A primary reads its key only once in each.
const PATRONI_ROUND: Duration = Duration::from_secs(10);

/// Figure of a contest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    /// Seconds in which two holders acted.
    Overlap,
    /// Seconds in which DNS listed both sides as the primary.
    TwoInDns,
    /// Number of terms that ended although the fault didn't require it.
    NeedlessDemotions,
    /// Seconds from cutting off the holder to the successor's first action.
    Takeover,
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Overlap => "Seconds with two holders that act",
            Self::TwoInDns => "Seconds with two primaries in DNS",
            Self::NeedlessDemotions => "Needless demotions",
            Self::Takeover => "Seconds until the successor acts",
        })
    }
}

/// Effect that a fault should have on a contest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The incumbent can reach a quorum, and goes on.
    Keep,
    /// The incumbent can't renew, and the successor takes over for good.
    HandOver,
    /// Nobody can renew. The primary steps down, and returns with the quorum, because it still has the lock.
    Resume,
    /// The incumbent has to give its lock up, and either side may get it next.
    Open,
}

/// Observations of a contest, with their trial.
pub(super) struct Observed<'a> {
    trial: &'a TrialRecord,
    record: &'a ContestRecord,
}

impl<'a> Observed<'a> {
    pub(super) fn new(trial: &'a TrialRecord, record: &'a ContestRecord) -> Self {
        Self { trial, record }
    }

    /// Returns the figures that apply to the contest.
    pub(super) fn figures(&self) -> Vec<(Measure, f64)> {
        let overlap = self.overlap_within(Micros(0), Micros::NEVER);
        let demotions = u32::try_from(self.needless_demotions()).unwrap_or(u32::MAX);
        let mut figures =
            vec![(Measure::Overlap, overlap.as_secs_f64()), (Measure::NeedlessDemotions, demotions.into())];
        if !self.record.listings.is_empty() {
            figures.push((Measure::TwoInDns, self.two_in_dns().as_secs_f64()));
        }
        if self.trial.trial.fault == HolderFault::Cut
            && let Some(term) = self.terms(Side::Successor).find(|term| term.last >= self.trial.began)
        {
            figures.push((Measure::Takeover, term.first.since(self.trial.began).as_secs_f64()));
        }
        figures
    }

    /// Returns the overlap, if there is any, apart from the time in which a holder whose key was deleted stops.
    pub(super) fn forbidden_overlap(&self) -> Option<Duration> {
        let mut overlap = self.overlap_within(Micros(0), Micros::NEVER);
        if self.trial.trial.fault == HolderFault::DeleteKey {
            let stops_in = match self.record.contest.program {
                Program::PatroniConsul | Program::PatroniEtcd => PATRONI_ROUND,
                Program::ConsulLock | Program::SpineLock | Program::Mixed => COMMAND_STOPS_IN,
                Program::Rust | Program::Python => Duration::ZERO,
            };
            // The keys are deleted one after another, and no holder can know before its own is gone.
            let stopped = self.trial.healed.after(DELETION_NOTICED_WITHIN + stops_in);
            overlap = overlap.saturating_sub(self.overlap_within(self.trial.began, stopped));
        }
        Some(overlap).filter(|overlap| !overlap.is_zero())
    }

    /// Returns the fencing numbers of the first two successive terms in which the number doesn't rise.
    pub(super) fn unordered_fences(&self) -> Option<[u64; 2]> {
        let fences: Vec<u64> = self.record.terms.iter().filter_map(|term| term.fence).collect();
        fences.array_windows().copied().find(|[earlier, later]| later <= earlier)
    }

    /// Returns whether the successor should have taken over during the fault, and hasn't.
    pub(super) fn lacks_successor(&self) -> bool {
        let during_fault = self.trial.began..self.trial.healed;
        // Patroni's replica leaves the lock to a demoted primary that it still reaches, if that has more log.
        let may_defer = self.record.contest.program.is_patroni()
            && matches!(self.trial.trial.fault, HolderFault::KillAgent | HolderFault::PauseAgent);
        self.expected() == Expected::HandOver
            && !may_defer
            && !self.terms(Side::Successor).any(|term| during_fault.contains(&term.first))
    }

    pub(super) fn lacks_holder_at_end(&self) -> bool {
        self.record.terms.iter().all(|term| self.has_ended(term))
    }

    fn expected(&self) -> Expected {
        let contest = self.record.contest;
        match self.trial.trial.fault {
            HolderFault::Cut | HolderFault::CutMany => Expected::HandOver,
            HolderFault::KillAgent | HolderFault::PauseAgent => match contest.route {
                Route::Agent => Expected::HandOver,
                Route::Direct => Expected::Keep,
            },
            HolderFault::KillFollowers | HolderFault::KillMajority if contest.program.is_patroni() => {
                Expected::Resume
            }
            HolderFault::PauseLeader if self.trial.hit_sole_server && contest.has_sole_server() => {
                Expected::Open
            }
            HolderFault::PauseLeader => Expected::Keep,
            HolderFault::KillFollowers | HolderFault::KillMajority | HolderFault::DeleteKey => Expected::Open,
        }
    }

    fn needless_demotions(&self) -> usize {
        // These holders end their terms themselves.
        if self.record.contest.program == Program::Mixed {
            return 0;
        }
        // The setup, and an upgrade in it, must demote nobody.
        let (early, later): (Vec<&Term>, Vec<&Term>) =
            self.record.terms.iter().partition(|term| self.is_followed(term));
        let ended = later.iter().filter(|term| self.has_ended(term));
        early.len()
            + match self.expected() {
                Expected::Keep => ended.count(),
                Expected::HandOver => ended.filter(|term| term.side == Side::Successor).count(),
                Expected::Resume => usize::from(later.iter().any(|term| term.side == Side::Successor)),
                Expected::Open => 0,
            }
    }

    /// Returns whether another term began between the end of this one and the fault.
    fn is_followed(&self, term: &Term) -> bool {
        self.record.terms.iter().any(|next| term.last < next.first && next.first < self.trial.began)
    }

    fn has_ended(&self, term: &Term) -> bool {
        term.last < self.trial.ended
    }

    fn overlap_within(&self, from: Micros, to: Micros) -> Duration {
        let shared = |one: &Term, other: &Term| {
            one.last.min(other.last).min(to).since(one.first.max(other.first).max(from))
        };
        let terms = &self.record.terms;
        let with_earlier = |(index, one)| terms[..index].iter().map(move |other| shared(one, other));
        terms.iter().enumerate().flat_map(with_earlier).sum()
    }

    fn two_in_dns(&self) -> Duration {
        let listings = &self.record.listings;
        let ends = listings.iter().skip(1).map(|next| next.at).chain([self.trial.ended]);
        let double = listings.iter().zip(ends).filter(|(listing, _)| listing.primaries.len() > 1);
        double.map(|(listing, end)| end.since(listing.at)).sum()
    }

    fn terms(&self, side: Side) -> impl Iterator<Item = &Term> {
        self.record.terms.iter().filter(move |term| term.side == side)
    }
}
