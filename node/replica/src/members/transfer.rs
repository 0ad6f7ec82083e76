//! Transfers of leadership. The leader makes them, and other servers ask it to.

use std::time::Duration;

use spine_registry::Error;
use tokio::time::{Instant, sleep};

use super::{
    changes::{Members, RETRY_PAUSE},
    link,
};
use crate::raft::TransferError;

/// Pause between two attempts to transfer leadership.
const RECHECK_PAUSE: Duration = Duration::from_millis(20);

/// Result of a request to transfer leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Transferred {
    /// Name of the new leader.
    To(String),
    /// No voter has the requested name.
    Unknown,
    /// No other server can take over, for this reason.
    Refused(String),
    /// This node doesn't lead. Nothing was done.
    NotLeader,
}

impl Members {
    /// Hands leadership to the voter `name`, or to the one with the most complete log, and returns the name
    /// of the new leader.
    ///
    /// # Errors
    /// No voter has the name, none can take over, or the result is unknown.
    pub async fn transfer(&self, name: Option<&str>, deadline: Instant) -> Result<String, Error> {
        let unknown = || Error::NoMember(name.unwrap_or_default().into());
        loop {
            let leader = self.consensus.leader().borrow().clone();
            let transferred = match &leader {
                None => Transferred::NotLeader,
                Some(leader) if leader.id == self.me.identity.node => self.transfer_here(name).await?,
                Some(leader) => {
                    let answer = link::transfer(&self.links, self.me, leader, name).await;
                    answer
                        .map_err(|why| Error::Unknown(format!("the leader, {}: {why}", leader.name).into()))?
                }
            };
            match transferred {
                Transferred::To(name) => return Ok(name),
                Transferred::Unknown => return Err(unknown()),
                Transferred::Refused(why) => return Err(Error::Unsafe(why.into())),
                Transferred::NotLeader if Instant::now() + RETRY_PAUSE >= deadline => {
                    return Err(Error::NoLeader);
                }
                Transferred::NotLeader => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Hands leadership over as the leader. The voters get an election timeout to answer, because a new
    /// leader has not received any answers yet.
    ///
    /// # Errors
    /// The node is shutting down, or the result is unknown.
    pub(super) async fn transfer_here(&self, name: Option<&str>) -> Result<Transferred, Error> {
        let voters = self.consensus.voters();
        let voter = match name {
            None => None,
            Some(name) => {
                let named = voters.iter().find(|(_, peer)| peer.name == name);
                let Some((id, _)) = named else {
                    return Ok(Transferred::Unknown);
                };
                Some(*id)
            }
        };
        if let Some(name) = name
            && voter == Some(self.me.identity.node)
            && self.consensus.leads()
        {
            return Ok(Transferred::To(name.to_owned()));
        }
        let heard_by = Instant::now() + self.consensus.timing().election_timeout();
        loop {
            let handed = match voter {
                None => self.consensus.transfer().await,
                Some(voter) => self.consensus.transfer_to(voter).await,
            };
            return match handed {
                Ok(leader) => Ok(Transferred::To(leader.name)),
                Err(TransferError::NoFollower) if Instant::now() < heard_by => {
                    sleep(RECHECK_PAUSE).await;
                    continue;
                }
                Err(TransferError::Ended) => Err(Error::ShuttingDown),
                Err(TransferError::NotLeader) => Ok(Transferred::NotLeader),
                Err(error @ TransferError::NotTaken(_)) => Err(Error::Unknown(
                    format!("{error}, but may still do so; `spine members` shows the leader").into(),
                )),
                Err(error @ (TransferError::Alone | TransferError::NoFollower)) => {
                    Ok(Transferred::Refused(error.to_string()))
                }
            };
        }
    }
}
