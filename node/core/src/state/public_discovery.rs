//! The switch from the mode `writes` to public discovery, once, when feature level 11 begins.
//!
//! Before that level, clusters with identities were founded in the mode `writes`, which shows every key to everybody.
//! Those whose operators have chosen that mode keep it.

use super::State;
use crate::{
    access::{Mode, Policy},
    command::{GovernanceChange, GovernanceRowId},
    feature::Feature,
    id::Index,
};

/// Id of the policy that records the choice of the mode `writes`. Servers of release 0.7.0 can store nothing else for
/// it, and a command that sets the present mode leaves no trace.
const CHOICE_ID: &str = "00000000-0000-0000-0000-00000000000b";
/// Index of the settings that a founding has made. They follow the first feature level.
const FOUNDING_INDEX: Index = Index(2);

impl State {
    /// True if the cluster will switch to public discovery when its upgrade becomes final.
    pub fn awaits_public_discovery(&self) -> bool {
        if self.has(Feature::PublicDiscovery) {
            return false;
        }
        let settings = self.governance.settings();
        // Apart from the mode, only the time from which grants are accepted was ever changed.
        let has_switched = settings.create_index > FOUNDING_INDEX
            || settings.modify_index > settings.create_index && settings.content.grants_accepted_from.0 == 0;
        settings.content.mode == Mode::Writes
            && !settings.content.dry_run
            && !has_switched
            && self.governance.has_server_identity()
            && self.governance.policies().get(&CHOICE_ID.into()).is_none()
    }

    /// Change that keeps the mode `writes` beyond the upgrade. `None` if none is needed.
    pub fn choice_of_mode_writes(&self) -> Option<GovernanceChange> {
        self.awaits_public_discovery().then(|| {
            GovernanceChange::SetPolicy(Policy {
                id: CHOICE_ID.into(),
                name: "keep-mode-writes".into(),
                description: "Gives no right. Keeps the mode `writes` when the upgrade becomes final.".into(),
                ..Policy::default()
            })
        })
    }

    /// Makes the switch if it is due, and drops the record of a choice. Returns the changed row.
    pub(crate) fn begin_public_discovery(&mut self, index: Index) -> Option<GovernanceRowId> {
        if !self.awaits_public_discovery() {
            let was_chosen = self.governance.remove_policy(index, &CHOICE_ID.into());
            return was_chosen.then(|| GovernanceRowId::Policy(CHOICE_ID.into()));
        }
        let mut settings = self.governance.settings().content.clone();
        (settings.mode, settings.public_discovery) = (Mode::All, true);
        self.governance.set_settings(index, settings);
        Some(GovernanceRowId::Settings)
    }
}
