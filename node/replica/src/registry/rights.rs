//! Rights that don't depend on the log: the mode that this server enforces on its own ports, and who may
//! administer it.

use std::time::Duration;

use spine_core::{Command, GovernanceChange, Index, State, access::Mode};
use spine_registry::{
    AdminCommand, Consistency, Context, Error, Registry,
    access::{Sender, Write},
};
use tokio::time::{Instant, timeout, timeout_at};

use super::{NodeRegistry, requester::Requester};

/// Time for which a read that may need no credential waits for the keys of a JWT's issuer.
const KEYS_AWAITED_FOR: Duration = Duration::from_secs(1);

impl NodeRegistry {
    /// Checks a write of this server's own client, if the server is configured more strictly than its cluster.
    pub(super) async fn check_own_mode(&self, cx: &Context, write: Write<'_>) -> Result<(), Error> {
        if self.settings.policy.governance.mode == Mode::Open || cx.dialect.is_cluster() {
            return Ok(());
        }
        if self.hub.newest().index() == Index(0) {
            // The first entry of a new cluster sets its mode.
            let mut applied = self.consensus.applied();
            let begun = applied.wait_for(|applied| applied.state.index() > Index(0));
            match timeout_at(cx.deadline, begun).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return Err(Error::ShuttingDown),
                Err(_) => return Err(Error::NoLeader),
            }
        }
        let state = self.hub.newest();
        if !self.access.is_stricter_than_cluster(&state) || begins_access_control(&state, write) {
            return Ok(());
        }
        // The credential may be newer than this server's state, or revoked since.
        let state = self.view(&Context { consistency: Consistency::Linearizable, ..cx.clone() }).await?;
        Ok(self.access.check_own_client(&state, Sender::from(cx), write)?)
    }

    /// Refuses a lower mode than this server enforces.
    pub(super) fn check_lowering(&self, command: &Command) -> Result<(), Error> {
        match self.settings.policy.governance.objection_to_lowering(&self.hub.newest(), command) {
            None => Ok(()),
            Some(objection) => Err(Error::Unsafe(objection)),
        }
    }

    /// Client of a write, as the leader gets it. A forged credential never gets there.
    pub(super) fn checked_requester(&self, cx: &Context, write: Write<'_>) -> Result<Requester, Error> {
        let mut requester = Requester::from(cx);
        if !self.access.screen(&self.hub.newest(), Sender::from(cx), write)? {
            requester.credential = None;
        }
        Ok(requester)
    }

    /// Fetches what this server needs to verify the credential of a request.
    pub(super) async fn prepare(&self, cx: &Context) {
        let state = self.hub.newest();
        self.access.prepare(&state, cx.credential.as_ref()).await;
    }

    /// Does the same for a read.
    pub(super) async fn prepare_read(&self, cx: &Context) {
        if cx.credential.is_none() {
            return;
        }
        let state = self.hub.newest();
        let settings = self.access.settings(&state);
        match settings.mode {
            Mode::Open => {}
            Mode::All if !settings.has_public_discovery() => self.prepare(cx).await,
            // Only some reads need a credential, such as those of secrets. An issuer that is down must not
            // stop the others, so the wait is short, and the fetch continues in the background.
            Mode::Writes | Mode::All => {
                // The read itself needs time, too.
                let left = cx.deadline.saturating_duration_since(Instant::now());
                let _ = timeout(KEYS_AWAITED_FOR.min(left / 2), self.prepare(cx)).await;
            }
        }
    }

    /// Checks that the sender of an administrative command may administer the cluster.
    pub(super) async fn check_administrator(
        &self,
        cx: &Context,
        command: &AdminCommand,
    ) -> Result<(), Error> {
        let is_local = match command {
            AdminCommand::UpgradeStatus | AdminCommand::ReportServers | AdminCommand::Checkpoint => true,
            AdminCommand::RemoveMember { .. }
            | AdminCommand::RemoveServer { .. }
            | AdminCommand::Leave
            | AdminCommand::Transfer { .. }
            | AdminCommand::FinalizeUpgrade => false,
        };
        let need = command.need(cx.dialect, &self.settings.name);
        let newest = self.hub.newest();
        if !self.access.settings(&newest).mode.requires(&need) {
            return Ok(());
        }
        let state = if is_local {
            self.prepare(cx).await;
            newest
        } else {
            // Nobody may use a credential whose revocation was acknowledged.
            let cx = Context { consistency: Consistency::Linearizable, ..cx.clone() };
            self.view(&cx).await?
        };
        Ok(self.access.require(&state, Sender::from(cx), &[need])?)
    }
}

/// True if a write switches access control on in a cluster in which nobody can have a credential yet.
fn begins_access_control(state: &State, write: Write<'_>) -> bool {
    let Write::Command(Command::Governance(update)) = write else { return false };
    let GovernanceChange::SetSettings(settings) = &update.change else { return false };
    state.governance().lacks_first_token()
        && settings.is_stricter_than(&state.governance().settings().content)
}
