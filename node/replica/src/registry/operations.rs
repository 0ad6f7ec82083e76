//! Audit of the operations that Raft carries out: removals of servers, and transfers of leadership.
//!
//! The request is recorded before it is carried out, because a server that has left can't propose anything,
//! and an operation whose outcome is unknown must have a record, too.

use std::time::Duration;

use spine_core::{Command, Dialect, NodeName, Operation, access::Mode};
use spine_registry::{AdminCommand, Context, Error, Registry};
use tokio::time::Instant;

use super::NodeRegistry;

/// Time for the record of a transfer. The leader's disk may be stuck, and a transfer is the remedy for that.
const TRANSFER_RECORD_TIME: Duration = Duration::from_secs(1);

impl NodeRegistry {
    /// Records who has asked for an operation, if changes are recorded.
    pub(super) async fn record_operation(&self, cx: &Context, command: &AdminCommand) -> Result<(), Error> {
        let Some(operation) = self.operation(cx, command) else {
            return Ok(());
        };
        let is_transfer = matches!(operation, Operation::Transfer(_));
        let record = Command::Operation(operation);
        let state = self.hub.newest();
        if state.governance().settings().content.mode == Mode::Open {
            return Ok(());
        }
        let mut cx = Context { request: None, ..cx.clone() };
        if is_transfer {
            cx.deadline = cx.deadline.min(Instant::now() + TRANSFER_RECORD_TIME);
        }
        match self.propose(&cx, record).await {
            Ok(applied) => Ok(applied.result.map(|_| ())?),
            Err(error @ (Error::Unknown(_) | Error::NoLeader | Error::Overloaded { .. })) if is_transfer => {
                tracing::warn!(%error, client = cx.peer.as_deref(), "a transfer of leadership may have no audit record");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Operation of a command. `None` if it changes nothing in the cluster, has a record of its own, or names
    /// no member.
    fn operation(&self, cx: &Context, command: &AdminCommand) -> Option<Operation> {
        let members = self.consensus.member_names();
        let member = |name: &str| {
            let known = members.values().find(|known| known.eq_ignore_ascii_case(name))?;
            NodeName::parse(known).ok()
        };
        let own = || self.settings.name.clone();
        Some(match command {
            AdminCommand::RemoveMember { name, forced: false } => Operation::Remove(member(name)?),
            AdminCommand::RemoveMember { name, forced: true } => Operation::ForceRemove(member(name)?),
            AdminCommand::RemoveServer { id } => Operation::Remove(member(members.get(id)?)?),
            AdminCommand::Leave if cx.dialect == Dialect::Consul => Operation::AgentLeave(own()),
            AdminCommand::Leave => Operation::Leave(own()),
            AdminCommand::Transfer { name: Some(name) } => Operation::Transfer(Some(member(name)?)),
            AdminCommand::Transfer { name: None } => Operation::Transfer(None),
            AdminCommand::Checkpoint
            | AdminCommand::ReportServers
            | AdminCommand::UpgradeStatus
            | AdminCommand::FinalizeUpgrade => return None,
        })
    }
}
