//! Detects a server that runs on an old copy of its disk, with the help of the other servers.
//!
//! Such a server has forgotten votes that it gave and entries that it acknowledged. If it counted as a voter,
//! the cluster could lose committed entries. The server can't detect this alone. So each server reports its
//! durable state to the others ([`reporter`](super::reporter)), at its start and then every few seconds. They
//! remember the greatest values ([`peer_reports`](super::peer_reports)), and return them to a server that
//! starts. A server that has less than it reported before is refused ([`check_disk`]).
//!
//! A report contains only data that no crash can undo: the start, the flushed vote, and the *committed* part
//! of the log. Uncommitted entries may be replaced by those of another leader.

use std::fmt;

use spine_storage::log::{LogState, Position};

use super::{
    boot_history::{Boot, BootHistory},
    refusal::REJOIN,
};
use crate::raft::wire;

/// Vote that a node must keep to. In each term it votes for one candidate, and then for the elected leader,
/// which may be another node: a candidate votes for itself and then follows the winner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRecord {
    /// Term of the vote.
    pub term: u64,
    /// True if `node` is the elected leader of the term.
    pub elected: bool,
    /// Node that got the vote.
    pub node: u64,
}

impl VoteRecord {
    /// Sort key of a vote. It never falls on an intact disk.
    fn rank(self) -> (u64, bool) {
        (self.term, self.elected)
    }
}

/// Durable state of a server, as it reports it to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurabilityReport {
    /// Last start.
    pub boot: Boot,
    /// Last vote.
    pub vote: Option<VoteRecord>,
    /// Commit position. The log has all entries up to it.
    pub committed: Option<Position>,
}

impl DurabilityReport {
    /// Creates the report for a log in this state, all of which is flushed.
    pub fn of(boot: Boot, log: &LogState) -> Result<Self, wire::Malformed> {
        let vote = log.vote.as_deref().map(wire::decode_vote).transpose()?;
        Ok(Self {
            boot,
            vote: vote.map(|vote| VoteRecord {
                term: vote.leader_id.term,
                elected: vote.committed,
                node: vote.leader_id.voted_for,
            }),
            committed: log.committed.max(log.purged),
        })
    }

    /// Merges an earlier report of the same server into this one. The vote and the commit position never go
    /// back; `boot` is always that of this report.
    pub(super) fn merge(self, before: Self) -> Self {
        let vote = match (self.vote, before.vote) {
            (Some(now), Some(then)) if then.rank() > now.rank() => Some(then),
            (now, then) => now.or(then),
        };
        Self { boot: self.boot, vote, committed: self.committed.max(before.committed) }
    }
}

/// Error of a server that has less data than it had before, because it runs on an old copy of its disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this server runs on an old copy of its disk: {witness} remembers {what}. Later votes and acknowledged entries are \
     missing here, so it must not take part: {REJOIN}"
)]
pub struct OldDisk {
    /// Server that remembers more.
    pub witness: String,
    /// Data that is missing here.
    pub what: MissingData,
}

/// Data that a server has lost, according to its earlier report that a peer remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingData {
    /// The server had a start that this directory doesn't know.
    Start {
        /// Number of the current start.
        own: u64,
        /// Number of the remembered start.
        known: u64,
    },
    /// The server has voted later, or for another node.
    Vote {
        /// Vote in this directory.
        own: Option<VoteRecord>,
        /// Remembered vote.
        known: VoteRecord,
    },
    /// The committed part of the log was longer.
    Log {
        /// Commit index in this directory.
        own: Option<u64>,
        /// Remembered commit index.
        known: u64,
    },
}

impl fmt::Display for MissingData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start { own, known } if own < known => {
                write!(f, "start {known} of it, and this is start {own}")
            }
            Self::Start { known, .. } => {
                write!(f, "a start {known} of it that this directory knows nothing of")
            }
            Self::Vote { own: None, known } => write!(f, "a vote in term {}, and here is none", known.term),
            Self::Vote { own: Some(own), known } => {
                let term = known.term;
                let node = known.node;
                write!(f, "a vote in term {term} for node {node:016x}, and here the last one is ")?;
                write!(f, "in term {} for node {:016x}", own.term, own.node)
            }
            Self::Log { own, known } => {
                write!(f, "committed entries up to position {known}, and here they end ")?;
                match own {
                    Some(own) => write!(f, "at {own}"),
                    None => f.write_str("before the first"),
                }
            }
        }
    }
}

/// Checks that the disk of a server with the durable state `own` and these starts is no old copy. `known` is
/// the report that a peer remembers of it.
///
/// # Errors
/// Data that the peer remembers, and that is missing here.
pub fn check_disk(
    own: &DurabilityReport,
    starts: &BootHistory,
    known: Option<&DurabilityReport>,
) -> Result<(), MissingData> {
    let Some(known) = known else {
        return Ok(());
    };
    if !starts.contains(known.boot) {
        return Err(MissingData::Start { own: own.boot.number, known: known.boot.number });
    }
    if let Some(vote) = known.vote {
        let fell = own
            .vote
            .is_none_or(|own| own.rank() < vote.rank() || own.rank() == vote.rank() && own.node != vote.node);
        if fell {
            return Err(MissingData::Vote { own: own.vote, known: vote });
        }
    }
    let index = |position: Option<Position>| position.map(|position| position.index);
    match (index(own.committed), index(known.committed)) {
        (own, Some(known)) if own.is_none_or(|own| own < known) => Err(MissingData::Log { own, known }),
        (_, _) => Ok(()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Report of the server's start `number`, with a vote in `term` and a committed log up to `index`.
    pub(in crate::startup) fn report(number: u64, term: u64, index: u64) -> DurabilityReport {
        DurabilityReport {
            boot: Boot { number, nonce: number },
            vote: Some(VoteRecord { term, elected: false, node: 1 }),
            committed: Some(Position { term, leader: 0, index }),
        }
    }

    /// Checks a server at its fifth start against a remembered state.
    fn check_fifth(own: &DurabilityReport, known: &DurabilityReport) -> Result<(), MissingData> {
        let starts = BootHistory::of((1..=5).map(|number| Boot { number, nonce: number }));
        check_disk(own, &starts, Some(known))
    }

    #[test]
    fn a_server_with_all_its_remembered_data_may_take_part() {
        let own = report(5, 3, 10);
        let starts = BootHistory::of([own.boot]);
        assert_eq!(check_disk(&own, &starts, None), Ok(()));
        let nothing = DurabilityReport { vote: None, committed: None, ..report(4, 0, 0) };
        for known in [own, report(4, 3, 10), report(1, 1, 1), nothing] {
            assert_eq!(check_fifth(&own, &known), Ok(()));
        }
    }

    #[test]
    fn a_server_with_less_than_its_remembered_data_is_refused() {
        let own = report(5, 3, 10);
        let start = |known| Err(MissingData::Start { own: 5, known });
        assert_eq!(check_fifth(&own, &report(6, 3, 10)), start(6));
        // A copy of the directory had its own start with the same number.
        for number in [5, 3] {
            let mut twin = report(number, 3, 10);
            twin.boot.nonce = 99;
            assert_eq!(check_fifth(&own, &twin), start(number));
        }
        let vote = |known| check_fifth(&own, &known);
        assert!(matches!(vote(report(4, 4, 10)), Err(MissingData::Vote { .. })));
        let mut other = report(4, 3, 10);
        other.vote = Some(VoteRecord { term: 3, elected: false, node: 2 });
        assert!(matches!(vote(other), Err(MissingData::Vote { .. })));
        let log = Err(MissingData::Log { own: Some(10), known: 11 });
        assert_eq!(check_fifth(&own, &report(4, 3, 11)), log);
        let fresh = DurabilityReport { vote: None, committed: None, ..own };
        assert!(matches!(check_fifth(&fresh, &report(4, 3, 0)), Err(MissingData::Vote { .. })));
    }

    /// In one term a node may vote for itself and then follow another that won; never the other way round.
    #[test]
    fn a_candidate_that_lost_follows_the_winner_of_its_term() {
        let voted = |elected, node| DurabilityReport {
            vote: Some(VoteRecord { term: 3, elected, node }),
            ..report(5, 3, 10)
        };
        let earlier =
            |elected, node| DurabilityReport { boot: report(4, 3, 10).boot, ..voted(elected, node) };
        assert_eq!(check_fifth(&voted(true, 2), &earlier(false, 1)), Ok(()));
        let fell = check_fifth(&voted(false, 1), &earlier(true, 2));
        assert!(matches!(fell, Err(MissingData::Vote { .. })));
        assert_eq!(voted(false, 1).merge(earlier(true, 2)).vote, voted(true, 2).vote);
    }

    #[test]
    fn every_kind_of_missing_data_has_an_error_text() {
        let vote = |term| VoteRecord { term, elected: false, node: 1 };
        for (what, words) in [
            (MissingData::Start { own: 5, known: 6 }, "start 6 of it, and this is start 5"),
            (MissingData::Start { own: 5, known: 5 }, "a start 5 of it that this directory"),
            (MissingData::Vote { own: Some(vote(2)), known: vote(3) }, "term 3"),
            (MissingData::Vote { own: None, known: vote(3) }, "here is none"),
            (MissingData::Log { own: Some(4), known: 9 }, "at 4"),
            (MissingData::Log { own: None, known: 9 }, "before the first"),
        ] {
            let witness = "b".to_owned();
            let text = OldDisk { witness, what }.to_string();
            assert!(text.contains(words) && text.contains("spine join"), "{text}");
        }
    }
}
