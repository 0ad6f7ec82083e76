//! Identity of a client for the limits of its use.

use spine_core::{
    State,
    access::{CredentialId, Mode},
};

use super::{AccessControl, Sender, principal};

impl AccessControl {
    /// Id of the sender's credential, under which its use is counted. `None` if the registry is open, or the
    /// credential is missing or not valid: such a sender could take another one for each request.
    ///
    /// All grants that were narrowed from one have its id. Otherwise a holder could make further ones for
    /// further use.
    pub fn credential_id(&self, state: &State, sender: Sender<'_>) -> Option<CredentialId> {
        if self.settings(state).mode == Mode::Open || sender.credential.is_none() {
            return None;
        }
        let holder = self.holders.find(state, sender);
        let principal = principal(&holder).ok()?;
        let authorizer = state.governance().authorizer(self.clock_skew);
        authorizer.check_time(principal, (self.wall)()).ok()?;
        principal.credentials.first().cloned()
    }
}
