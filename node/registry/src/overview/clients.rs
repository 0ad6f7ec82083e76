//! Clients that cause the most work on this server.

use spine_core::{NewestAuditRecords, Status};

use super::Finding;
use crate::{
    Registry, View,
    fair::{BusyClient, Workload},
};

const SUBJECT: &str = "busiest clients";

/// The busiest clients. `None` unless the sender may read the audit trail, which has the same names.
pub fn busiest_clients(view: &View, workload: &Workload) -> Option<Vec<BusyClient>> {
    view.would_allow(&NewestAuditRecords::need()).then(|| workload.busiest())
}

/// Finding that names them. A busy client is no fault, so it is never a warning.
pub fn clients(view: &View, registry: &dyn Registry) -> Finding {
    let Some(busiest) = busiest_clients(view, registry.workload()) else {
        return Finding::new(SUBJECT, None, "unknown without the right to read governance");
    };
    let described = |BusyClient { client, share, requests }: &BusyClient| {
        let plural = if *requests == 1 { "" } else { "s" };
        format!("{client} ({:.0} %, {requests} request{plural})", 100.0 * share)
    };
    let list: Vec<_> = busiest.iter().map(described).collect();
    let list = if list.is_empty() { "none".to_owned() } else { list.join(", ") };
    let server = registry.status().name;
    Finding::new(SUBJECT, Status::Passing, format!("at {server} in the last minute: {list}"))
}
