//! The switch from the mode `writes` to public discovery, once, when feature level 11 begins.
//!
//! Before that level, clusters with identities were founded in the mode `writes`, which shows every key to everybody.
//! Those whose operators have chosen that mode keep it. Public discovery also takes the place of the policy that
//! `--keep-discovery` gave the anonymous token before.

use super::State;
use crate::{
    access::{ANONYMOUS, Mode, Policy},
    command::{GovernanceChange, GovernanceRowId},
    feature::Feature,
    id::Index,
};

/// Id of the policy that records the choice of the mode `writes`. Servers of release 0.7.0 can store nothing else for
/// it, and a command that sets the present mode leaves no trace.
const CHOICE_ID: &str = "00000000-0000-0000-0000-00000000000b";
/// Index of the settings that a founding has made. They follow the first feature level.
const FOUNDING_INDEX: Index = Index(2);
/// Name of the policy that `--keep-discovery` of release 0.7.0 has linked to the anonymous token.
const FORMER_POLICY_NAME: &str = "anonymous-discovery";
/// Its rules. They also show intentions and the headers of routers. A policy with other rules is its operator's.
const FORMER_POLICY_TEXT: &str = "service_prefix \"\" { policy = \"read\" }\nnode_prefix \"\" { policy = \"read\" }\n\
    query_prefix \"\" { policy = \"read\" }\n";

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

    /// Makes the switch if it is due, and drops the record of a choice. Returns the changed rows.
    pub(crate) fn begin_public_discovery(&mut self, index: Index) -> Vec<GovernanceRowId> {
        let mut changed = Vec::new();
        let mut settings = self.governance.settings().content.clone();
        let mut is_due = self.awaits_public_discovery();
        if self.governance.remove_policy(index, &CHOICE_ID.into()) {
            changed.push(GovernanceRowId::Policy(CHOICE_ID.into()));
        }
        if self.unlink_former_policy(index) {
            changed.push(GovernanceRowId::Token(ANONYMOUS.into()));
            is_due |= settings.mode == Mode::All;
        }
        if is_due {
            (settings.mode, settings.public_discovery) = (Mode::All, true);
            self.governance.set_settings(index, settings);
            changed.push(GovernanceRowId::Settings);
        }
        changed
    }

    /// Takes the former policy from the anonymous token, if that has it. The policy stays for other tokens.
    fn unlink_former_policy(&mut self, index: Index) -> bool {
        let tables = &self.governance;
        let Some(row) = tables.tokens().get(&ANONYMOUS.into()) else { return false };
        let mut token = row.content.clone();
        let policy = |id: &_| tables.policies().get(id).map(|row| &row.content);
        let is_former = |it: &Policy| &*it.name == FORMER_POLICY_NAME && &*it.text == FORMER_POLICY_TEXT;
        if !token.links.policies.iter().filter_map(policy).any(is_former) {
            return false;
        }
        // A token can't be stored with links to rows that were removed.
        token.links.policies.retain(|id| policy(id).is_some_and(|it| !is_former(it)));
        token.roles.retain(|id| tables.roles().contains(id));
        self.governance.set_token(index, &token).is_ok()
    }
}
