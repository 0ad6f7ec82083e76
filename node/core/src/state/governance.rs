//! Governance: changes of its tables, and the check of each request when it is applied.

use super::State;
use crate::{
    access::{Authorization, Need},
    command::{GovernanceChange, GovernanceUpdate},
    event::Change,
    feature::Feature,
    outcome::{Outcome, Rejection},
    writer::Writer,
};

impl State {
    /// Checks that the authorization of a request still holds.
    pub(super) fn check_authorization<N: AsRef<[Need]>>(
        &self,
        authorization: &Authorization,
        needs: impl FnOnce() -> N,
    ) -> Result<(), Rejection> {
        let checked = self.governance.check_needs(authorization, needs);
        checked.map_err(Rejection::StaleAuthorization)
    }

    pub(super) fn update_governance(
        &mut self,
        w: &mut Writer,
        update: &GovernanceUpdate,
    ) -> Result<Outcome, Rejection> {
        // The clone is cheap, because it shares all rows. It is dropped after a rejection.
        let mut next = self.governance.clone();
        if matches!(update.change, GovernanceChange::Bootstrap(_))
            && self.has(Feature::RootUserClosesBootstrap)
        {
            next.close_bootstrap_for_root();
        }
        let (done, changed) = next.update(w.index, update)?;
        self.governance = next;
        for row in changed {
            w.emit(Change::Governance(row));
        }
        Ok(Outcome::Governance(done))
    }
}
