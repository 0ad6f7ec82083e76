//! Decides whether a cluster may be recovered from a survivor, and what may be lost. The only input are
//! descriptions of the survivors' directories.

use std::fmt;

use super::{LogEnd, Survivor};
use crate::startup::identity::ClusterId;

/// Reason why a recovery would be unsafe or useless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsafeRecovery {
    /// The server never voted, or has no log entry.
    #[error(
        "this server has {what}, so it may never have been in contact with its cluster: recover another server, or \
         restore a snapshot (`spine snapshot restore`)"
    )]
    Blank {
        /// Data that it lacks.
        what: &'static str,
    },
    /// The server was removed from its cluster.
    #[error(
        "this server was removed from its cluster, whose members are {members}: its data ends at the removal; recover \
         one of these"
    )]
    Removed {
        /// Current members.
        members: String,
    },
    /// The server is only a learner.
    #[error(
        "{server} is only a learner: it may lack entries that the voters acknowledged without it; recover one of the \
         voters, which are {voters}"
    )]
    Learner {
        /// Name of the server.
        server: String,
        /// Voters of the cluster.
        voters: String,
    },
    /// The server is the only voter of its cluster.
    #[error("{server} is the only voter of its cluster: there is nothing to recover, start it")]
    OnlyVoter {
        /// Name of the server.
        server: String,
    },
    /// Another server has a later log.
    #[error(
        "{other} has a later log: it ends at {theirs}, and that of {server} at {own}; recover {other}, so that nothing \
         is lost that one of them has"
    )]
    Behind {
        /// Name of the server.
        server: String,
        /// End of its log.
        own: LogEnd,
        /// Server with the later log.
        other: String,
        /// End of that server's log.
        theirs: LogEnd,
    },
    /// Another server remembers newer data of this server.
    #[error(
        "this is an old copy of {server}'s directory: {other} remembers {what}; recover {other}, or put {server}'s own newest \
         directory back"
    )]
    OldCopy {
        /// Name of the server.
        server: String,
        /// Server that remembers it.
        other: String,
        /// Remembered data, and the data in this directory.
        what: String,
    },
    /// A compared server belongs to another cluster.
    #[error(
        "{other} belongs to cluster {theirs}, but {server} belongs to {own}: compare only servers of one cluster"
    )]
    OtherCluster {
        /// Name of the server.
        server: String,
        /// Cluster of the server.
        own: ClusterId,
        /// Name of the other server.
        other: String,
        /// Cluster of the other server.
        theirs: ClusterId,
    },
}

/// Entries that may be lost, or may take effect, by a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedLoss {
    /// Number of entries at the end of the log that aren't known to be committed. They are kept.
    pub unconfirmed: u64,
    /// Server that reported entries which are lost now, and the number of these entries.
    pub missing: Option<(String, u64)>,
    /// Voters whose directories were not compared. Entries that only they have are lost.
    pub unseen: Vec<String>,
}

/// Checks that the cluster may be recovered from `me`. `compared` are the other surviving servers.
///
/// # Errors
/// The reason why it may not.
pub fn assess(me: &Survivor, compared: &[Survivor]) -> Result<ExpectedLoss, UnsafeRecovery> {
    let blank = |what| UnsafeRecovery::Blank { what };
    let last = me.last.ok_or(blank("no entry in its log"))?;
    if me.term.is_none() {
        return Err(blank("never voted, nor followed a leader"));
    }
    check_is_voter(me)?;
    // Copies of its own directory are no evidence about the other servers.
    for other in compared.iter().filter(|other| other.node != me.node) {
        if other.cluster != me.cluster {
            return Err(UnsafeRecovery::OtherCluster {
                server: me.server.clone(),
                own: me.cluster,
                other: other.server.clone(),
                theirs: other.cluster,
            });
        }
        check_is_current(me, last, other)?;
        if let Some(theirs) = other.last.filter(|theirs| *theirs > last) {
            return Err(UnsafeRecovery::Behind {
                server: me.server.clone(),
                own: last,
                other: other.server.clone(),
                theirs,
            });
        }
    }
    Ok(ExpectedLoss {
        unconfirmed: last.index - me.committed.map_or(0, |committed| committed.min(last.index)),
        missing: missing(me, last),
        unseen: me
            .other_voters()
            .filter(|voter| compared.iter().all(|other| other.node != voter.node))
            .map(|voter| voter.server.clone())
            .collect(),
    })
}

/// Checks that the server is a voter, and not the only one.
fn check_is_voter(me: &Survivor) -> Result<(), UnsafeRecovery> {
    let list = |votes: bool| {
        let named = me.members.iter().filter(|member| member.votes || !votes);
        let named: Vec<_> = named.map(|member| member.server.as_str()).collect();
        named.join(", ")
    };
    match me.own() {
        None => Err(UnsafeRecovery::Removed { members: list(false) }),
        Some(own) if !own.votes => {
            Err(UnsafeRecovery::Learner { server: me.server.clone(), voters: list(true) })
        }
        Some(_) if me.other_voters().next().is_none() => {
            Err(UnsafeRecovery::OnlyVoter { server: me.server.clone() })
        }
        Some(_) => Ok(()),
    }
}

/// Refuses a directory if `other` remembers newer data of it.
fn check_is_current(me: &Survivor, last: LogEnd, other: &Survivor) -> Result<(), UnsafeRecovery> {
    let said = other.members.iter().find(|member| member.node == me.node);
    let Some(said) = said.and_then(|member| member.said) else {
        return Ok(());
    };
    let what = match said.committed {
        _ if said.starts > me.starts => format!("start {} of it, and here are {}", said.starts, me.starts),
        Some(committed) if committed > last.index => {
            format!("entries of it up to {committed}, and here they end at {}", last.index)
        }
        Some(_) | None => return Ok(()),
    };
    Err(UnsafeRecovery::OldCopy { server: me.server.clone(), other: other.server.clone(), what })
}

/// Returns the voter that reported the greatest commit index, and the number of its entries that are missing
/// here.
fn missing(me: &Survivor, last: LogEnd) -> Option<(String, u64)> {
    let said = me.other_voters().filter_map(|voter| Some((voter, voter.said?.committed?)));
    let (voter, committed) = said.max_by_key(|(_, committed)| *committed)?;
    let missing = committed.checked_sub(last.index).filter(|missing| *missing > 0)?;
    Some((voter.server.clone(), missing))
}

impl fmt::Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "position {} of term {}", self.index, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::recovery::{Member, ReportedState};

    const fn at(term: u64, index: u64) -> LogEnd {
        LogEnd { term, index }
    }

    fn member(node: u64, votes: bool) -> Member {
        Member { server: format!("n{node}"), node, peer_address: format!("n{node}:8300"), votes, said: None }
    }

    /// One of three voters, whose log ends at `last`.
    fn survivor(node: u64, last: LogEnd) -> Survivor {
        Survivor {
            server: format!("n{node}"),
            node,
            cluster: ClusterId(7),
            starts: 3,
            term: Some(last.term),
            last: Some(last),
            committed: Some(last.index.saturating_sub(2)),
            checkpoint: None,
            index: 90,
            revision: 80,
            last_write: None,
            members: (1..=3).map(|node| member(node, true)).collect(),
        }
    }

    fn said(me: &mut Survivor, of: u64, starts: u64, committed: u64) {
        let member = me.members.iter_mut().find(|member| member.node == of).unwrap();
        let committed = Some(committed);
        member.said = Some(ReportedState { starts, committed });
    }

    #[test]
    fn the_survivor_with_the_latest_log_is_accepted() {
        let others = [survivor(2, at(3, 90)), survivor(3, at(2, 100))];
        let loss = assess(&survivor(1, at(3, 90)), &others).unwrap();
        assert_eq!(loss, ExpectedLoss { unconfirmed: 2, ..ExpectedLoss::default() });
        // A later term outweighs a longer log.
        let behind = assess(&others[1], &[survivor(1, at(3, 90))]).unwrap_err();
        assert!(matches!(&behind, UnsafeRecovery::Behind { other, .. } if other == "n1"), "{behind}");
        assert!(behind.to_string().contains("position 90 of term 3"), "{behind}");
        assert!(assess(&survivor(2, at(3, 89)), &[survivor(1, at(3, 90))]).is_err());
    }

    #[test]
    fn uncompared_voters_and_missing_entries_are_reported() {
        let mut me = survivor(1, at(3, 90));
        said(&mut me, 2, 3, 80);
        said(&mut me, 3, 3, 95);
        let loss = assess(&me, &[]).unwrap();
        assert_eq!(loss.missing, Some(("n3".to_owned(), 5)));
        assert_eq!(loss.unseen, ["n2", "n3"]);
        said(&mut me, 3, 3, 90);
        let loss = assess(&me, &[survivor(2, at(3, 80))]).unwrap();
        assert_eq!((loss.missing, loss.unseen), (None, vec!["n3".to_owned()]));
    }

    #[test]
    fn non_voters_and_single_voters_are_refused() {
        let me = survivor(1, at(3, 90));
        let with = |members: Vec<Member>| assess(&Survivor { members, ..me.clone() }, &[]).unwrap_err();
        let removed = with(vec![member(2, true), member(3, true)]);
        assert!(matches!(removed, UnsafeRecovery::Removed { .. }), "{removed}");
        let learner = with(vec![member(1, false), member(2, true)]);
        assert!(learner.to_string().contains("which are n2"), "{learner}");
        let alone = with(vec![member(1, true), member(2, false)]);
        assert!(matches!(alone, UnsafeRecovery::OnlyVoter { .. }), "{alone}");
        let mut blank = me.clone();
        blank.term = None;
        assert!(matches!(assess(&blank, &[]), Err(UnsafeRecovery::Blank { .. })));
        blank.last = None;
        assert!(matches!(assess(&blank, &[]), Err(UnsafeRecovery::Blank { .. })));
    }

    #[test]
    fn old_copies_and_servers_of_other_clusters_are_refused() {
        let me = survivor(1, at(3, 90));
        for (starts, committed) in [(4, 10), (3, 91)] {
            let mut other = survivor(2, at(3, 80));
            said(&mut other, 1, starts, committed);
            let old = assess(&me, &[other]).unwrap_err();
            assert!(matches!(old, UnsafeRecovery::OldCopy { .. }), "{old}");
        }
        let mut other = survivor(2, at(3, 80));
        said(&mut other, 1, 3, 90);
        assert!(assess(&me, &[other]).is_ok());
        let stranger = Survivor { cluster: ClusterId(8), ..survivor(2, at(1, 1)) };
        assert!(matches!(assess(&me, &[stranger]), Err(UnsafeRecovery::OtherCluster { .. })));
        // A copy of its own directory.
        assert!(assess(&me, std::slice::from_ref(&me)).is_ok());
    }

    #[test]
    fn a_printed_survivor_can_be_read_again() {
        let mut me = survivor(1, at(3, 90));
        said(&mut me, 2, 3, 80);
        let text = serde_json::to_string(&me).unwrap();
        assert!(text.contains("\"0000000000000001\""), "{text}");
        assert_eq!(serde_json::from_str::<Survivor>(&text).unwrap(), me);
    }
}
