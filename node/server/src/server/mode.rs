//! The `--governance` of this server beside the mode of its cluster.

use std::{sync::Arc, time::Duration};

use spine_core::{Command, Dialect, GovernanceUpdate, State, access::Mode};
use spine_registry::{Context, Registry};
use spine_replica::leader::ConfiguredGovernance;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Logs a difference between the mode that this server is given and that of its cluster.
pub(super) fn report(configured: ConfiguredGovernance, state: &State) {
    // The first entry of a new cluster sets its mode.
    if configured.only_at_founding || state.index().0 == 0 {
        return;
    }
    let (given, in_force) = (configured.settings(), &state.governance().settings().content);
    if given.is_stricter_than(in_force) {
        tracing::warn!(
            "this server enforces --governance {0} on its own ports, but the cluster's mode is lower; `spine governance \
             mode {0}` switches all servers",
            given.mode_words()
        );
    } else if in_force.is_stricter_than(&given) {
        tracing::warn!(
            "the cluster is in the mode {}, which holds here too, although --governance says {}",
            in_force.mode_words(),
            given.mode_words()
        );
    }
}

/// True if neither the cluster nor this server asks clients for a credential.
pub(super) fn is_open(configured: ConfiguredGovernance, state: &State) -> bool {
    let is_enforced = state.governance().settings().content.is_enforced();
    state.index().0 > 0 && !is_enforced && !configured.least_settings().is_enforced()
}

/// Keeps the mode `writes` beyond the upgrade to public discovery, if this server is given that mode.
pub(super) async fn record_choice(configured: ConfiguredGovernance, registry: Arc<dyn Registry>) {
    if configured.least_settings().mode != Mode::Writes {
        return;
    }
    while let Some(choice) = registry.hub().newest().choice_of_mode_writes() {
        let command = Command::Governance(GovernanceUpdate::always(choice).into());
        if let Err(error) = registry.propose(&Context::new(Dialect::Internal), command).await {
            tracing::debug!("the choice of the mode writes isn't recorded yet: {error}");
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
