//! State of an upgrade: the feature level in force, and the next one that a newer release brought.

use std::{sync::Arc, time::Duration};

/// State of the last upgrade, finished or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// Feature level in force. Releases that don't support it can't take part in the cluster.
    pub rules: u32,
    /// Next feature level. If it equals `rules`, the last upgrade is final.
    pub next_rules: u32,
    /// Time until the next feature level is enabled automatically, which ends the possibility to downgrade.
    /// `None` if it is in force already, or if it waits for the servers in `held_by` or for an operator.
    pub final_in: Option<Duration>,
    /// Servers that prevent the next feature level, each with the reason and a remedy.
    pub held_by: Vec<Arc<str>>,
}
