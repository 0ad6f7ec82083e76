//! Status of an upgrade, and its end by an operator, after which a downgrade is no longer possible.

use spine_core::{Command, RULES_KNOWN, State, Time};
use spine_registry::{Consistency, Context, Error, Registry, upgrade::UpgradeStatus};

use super::NodeRegistry;
use crate::leader::Servers;

impl NodeRegistry {
    /// Cluster time, as far as this node knows.
    pub(crate) fn cluster_time(&self) -> Time {
        self.consensus.cluster_time().max(self.hub.newest().time())
    }

    /// Status of the upgrade, as far as this node knows.
    pub(super) fn upgrade_status(&self, state: &State) -> UpgradeStatus {
        let node = self.settings.identity.node;
        let members = self.consensus.member_names();
        let releases = self.condition.releases(node);
        let leader = self.consensus.leader().borrow().as_ref().map(|leader| leader.id);
        let hold = leader.and_then(|leader| releases.get(&leader)?.hold);
        let servers = Servers { state, members: &members, releases: &releases };
        servers.status(hold, self.cluster_time())
    }

    /// Raises the feature level to the newest one that all servers know.
    pub(super) async fn finalize_upgrade(&self, cx: &Context) -> Result<UpgradeStatus, Error> {
        let cx = Context { consistency: Consistency::Linearizable, ..cx.clone() };
        let state = self.view(&cx).await?;
        let members = self.consensus.member_names();
        let servers = Servers {
            state: &state,
            members: &members,
            releases: &self.condition.releases(self.settings.identity.node),
        };
        let rules = servers.known_by_all().min(RULES_KNOWN);
        if rules > state.rules() {
            let raised = self.propose(&cx, Command::RulesRaise(rules)).await?;
            let state = self.hub.newest();
            // The leader may have raised them at the same moment.
            return match raised.result {
                Err(rejection) if state.rules() < rules => Err(rejection.into()),
                Ok(_) | Err(_) => Ok(self.upgrade_status(&state)),
            };
        }
        let status = self.upgrade_status(&state);
        if status.next_rules > status.rules {
            let UpgradeStatus { next_rules, held_by, .. } = status;
            let text = format!("not every server knows rules {next_rules}: {}", held_by.join("; "));
            return Err(Error::Unsafe(text.into()));
        }
        Ok(status)
    }
}
