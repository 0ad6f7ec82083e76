//! Announcement of a node in the replicated state, once it has started.

use std::{sync::Arc, time::Duration};

use spine_core::{Addresses, Command, Dialect, Member, MemberAddresses, MemberName};
use spine_registry::{Context, Registry};

use crate::registry::NodeRegistry;

/// Pause after an announcement that wasn't applied.
const ANNOUNCE_AGAIN: Duration = Duration::from_millis(200);

/// Announces a node and its addresses in the replicated state. The node catches up first, because checks are
/// assigned to it from then on.
pub(crate) async fn announce(registry: Arc<NodeRegistry>, member: Member, addresses: Addresses) {
    let own = MemberName { name: member.name.clone(), id: member.id };
    propose_until_answered(&registry, Command::MemberUp(member)).await;
    if registry.hub().newest().addresses_of(&own.name) != addresses {
        let command = Command::MemberAddresses(MemberAddresses { member: own, addresses });
        propose_until_answered(&registry, command).await;
    }
}

/// Proposes a command again and again until it is applied or refused.
async fn propose_until_answered(registry: &NodeRegistry, command: Command) {
    while registry.ready().wait_for(|ready| *ready).await.is_ok() {
        match registry.propose(&Context::new(Dialect::Internal), command.clone()).await {
            Ok(applied) => {
                if let Err(rejection) = applied.result {
                    tracing::error!(%rejection, "the announcement of this node was refused: {}", command.name());
                }
                return;
            }
            Err(spine_registry::Error::ShuttingDown) => return,
            Err(error) => tracing::debug!(%error, "this node is not announced yet"),
        }
        tokio::time::sleep(ANNOUNCE_AGAIN).await;
    }
}
