//! Revocations that a state from a snapshot may lack, and the credentials that they would have ended.

use super::State;
use crate::time::WallTime;

impl State {
    /// Refuses all grants that were issued before `time`. For a restored state, which lacks the newest
    /// revocations: grants leave no row, so nothing else tells the revoked ones from the others.
    #[must_use]
    pub fn refusing_grants_before(&self, time: WallTime) -> Self {
        let mut next = self.clone();
        let mut settings = next.governance.settings().content.clone();
        settings.grants_accepted_from = time;
        next.governance.set_settings(next.index, settings);
        next
    }

    /// True if the state has credentials whose later revocation may be missing: tokens, users, or
    /// authorities, which sign grants.
    pub fn has_credentials(&self) -> bool {
        let governance = &self.governance;
        !(governance.tokens().is_empty()
            && governance.users().is_empty()
            && governance.authorities().is_empty())
    }
}
