//! Renewal of a host's lease by an agent that answers repeated reports and registrations itself.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CheckUpdate, Scope, Status, UpdateSource};
use crate::{
    catalog::HostRowId,
    id::CheckKey,
    limits,
    outcome::Rejection,
    time::{Time, Ttl},
    validate::check_count,
};

/// Renew the lease of a host, and state which of its TTL checks and heartbeats its agent times. Since level 9.
///
/// Each row comes with its age: the time since the last request for it that the agent has answered or that a
/// server has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostTiming {
    /// Lease of the host.
    pub lease: CheckKey,
    /// Output of the lease.
    pub output: Arc<str>,
    /// Time for which the agent answers, counted from the moment at which it sent this.
    pub window: Ttl,
    /// All rows that the agent wants to time. The servers take back all others.
    pub timed: BTreeMap<HostRowId, Ttl>,
    /// Rows whose time has run out at the agent. It has stopped answering for them.
    pub missed: BTreeMap<HostRowId, Ttl>,
    /// [`TimingView::stamp`](crate::TimingView::stamp) after the agent's last acknowledged renewal. With another
    /// one this command may have been overtaken, so the ages in `missed` don't count.
    pub seen: Option<Time>,
}

impl HostTiming {
    /// Report that renews the lease alone.
    pub fn lease_report(&self) -> CheckUpdate {
        CheckUpdate {
            node: self.lease.node.clone(),
            check: self.lease.id.clone(),
            status: Status::Passing,
            output: self.output.clone(),
            source: UpdateSource::Service,
            scope: Scope::Node,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        self.lease.node.check()?;
        self.lease.id.check()?;
        if self.window > limits::HOST_TIMING_WINDOW_MAX {
            return Err(Rejection::invalid(format!(
                "an agent may answer for at most {} after a renewal, not {}",
                limits::HOST_TIMING_WINDOW_MAX,
                self.window
            )));
        }
        let count = self.timed.len() + self.missed.len();
        check_count("rows that a host times", count, limits::HOST_TIMED_ROWS_MAX)?;
        for row in self.timed.keys().chain(self.missed.keys()) {
            match row {
                HostRowId::Instance(id) => id.check()?,
                HostRowId::Check(id) => id.check()?,
            }
        }
        Ok(())
    }
}
