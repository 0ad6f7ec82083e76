//! Wait for the first management token and the root authority of a new cluster.
//!
//! The leader creates them in entries of their own, shortly after the first one. A script that uses its token
//! as soon as the server is ready must not be refused.

use std::time::Duration;

use spine_registry::Registry;
use spine_replica::leader::ConfiguredGovernance;
use tokio::time::{sleep, timeout};

/// Limit of the wait. A leader that is configured without these credentials never creates them.
const WAIT_MAX: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Waits until the cluster has the credentials that this server is configured with, or [`WAIT_MAX`] is over.
pub(super) async fn wait(configured: ConfiguredGovernance, registry: &dyn Registry) {
    let created = async {
        while configured.is_pending(&registry.hub().newest()) {
            sleep(LOOK_EVERY).await;
        }
    };
    if timeout(WAIT_MAX, created).await.is_err() {
        tracing::warn!(
            "the cluster lacks the first management token or the root authority that this server is configured \
             with: only a leader creates them, so give all servers the same settings"
        );
    }
}
