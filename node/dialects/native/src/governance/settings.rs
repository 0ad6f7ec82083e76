//! Changes of the settings, each of which keeps the others.

use spine_core::{
    GovernanceChange, GovernanceDone, GovernanceStatus, GovernanceUpdate, Guard, access::AccessSettings,
};
use spine_registry::{
    read::Read,
    registry::{Consistency, Context, Error},
};

use super::Api;

/// Attempts to change the settings while others change them, too.
const ATTEMPTS_MAX: usize = 5;

impl Api {
    /// Changes the settings as they are now. If somebody else changes them at the same time, both changes
    /// count.
    pub(super) async fn change_settings(
        &self,
        cx: &Context,
        change: impl Fn(&mut AccessSettings) + Send + Sync,
    ) -> Result<(), Error> {
        let reading = Context { consistency: Consistency::Linearizable, ..cx.clone() };
        for _ in 0..ATTEMPTS_MAX {
            let view = self.registry.consistent_view(&reading).await?;
            let status = view.ask(&GovernanceStatus)?.value;
            let mut settings = status.settings;
            change(&mut settings);
            let update = GovernanceUpdate {
                change: GovernanceChange::SetSettings(settings),
                guard: status.settings_changed.map_or(Guard::Absent, Guard::ModifyIndex),
            };
            if self.govern(cx, update).await? == GovernanceDone::Stored {
                return Ok(());
            }
        }
        Err(Error::Unsafe("the settings change all the time; try again".into()))
    }
}
