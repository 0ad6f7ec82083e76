//! Offers from rows of the catalog, for an agent that has no store of its own yet.

use serde_json::{Value, json};
use spine_core::{Check, CheckKind, Instance, InstanceId, NodeName, Pace, Ttl};

use super::{CheckOffer, ServiceOffer};
use crate::wire::AgentServiceWire;

impl ServiceOffer {
    /// Offer whose registration gives this row. `None` if an agent's routes can't register it.
    pub fn of_row(row: &Instance) -> Option<Self> {
        let mut body = serde_json::to_value(AgentServiceWire::of(row, "")).ok()?;
        body["Name"] = row.service.name.as_str().into();
        Some(Self::decode(body.to_string().as_bytes()).ok()?.0)
    }
}

impl CheckOffer {
    /// Offer whose registration gives this row. `None` for the host's lease, for a check that a report has
    /// created, and for one that a server or an external monitor runs.
    pub fn of_row(row: &Check) -> Option<Self> {
        let Check { definition, details, .. } = row;
        let maintenance = Self::maintenance(definition.service.clone(), Some(&definition.notes)).ok();
        if let Some(maintenance) = maintenance.filter(|offer| offer.definition.id == definition.id) {
            return Some(maintenance);
        }
        if row.implicit || details.host_lease {
            return None;
        }
        let mut body = kind_of(row);
        let common = json!({
            "CheckID": definition.id.as_str(),
            "Name": definition.name,
            "Notes": definition.notes,
            "ServiceID": definition.service.as_ref().map(InstanceId::as_str),
            "DeregisterCriticalServiceAfter": definition.deregister_after.map(duration),
            "SuccessBeforePassing": definition.thresholds.success_before_passing,
            "FailuresBeforeWarning": definition.thresholds.failures_before_warning,
            "FailuresBeforeCritical": definition.thresholds.failures_before_critical,
        });
        for (name, value) in common.as_object()? {
            body[name] = value.clone();
        }
        Self::decode(body.to_string().as_bytes()).ok().filter(|offer| offer.is_row(row))
    }

    /// True if the row has this offer's definition.
    pub fn is_row(&self, row: &Check) -> bool {
        let plain = spine_core::CheckDefinition { status: None, ..self.definition.clone() };
        plain == row.definition && self.details == row.details && !row.implicit
    }
}

/// Fields that determine the kind of a check.
fn kind_of(Check { definition, details, .. }: &Check) -> Value {
    let paced = |mut body: Value, pace: Pace| {
        body["Interval"] = duration(pace.interval).into();
        body["Timeout"] = duration(pace.timeout).into();
        body
    };
    let secured = |mut body: Value, pace| {
        body["TLSSkipVerify"] = details.tls_skip_verify.into();
        body["TLSServerName"] = (*details.tls_server_name).into();
        paced(body, pace)
    };
    match &definition.kind {
        CheckKind::Ttl(ttl) => json!({ "TTL": duration(*ttl) }),
        CheckKind::External => json!({
            "AliasService": details.alias_service.as_ref().map(InstanceId::as_str),
            "AliasNode": details.alias_node.as_ref().map(NodeName::as_str),
        }),
        CheckKind::Http(probe) => {
            let body = json!({
                "HTTP": probe.url,
                "Method": probe.method,
                "Header": probe.header,
                "Body": probe.body,
                "TLSSkipVerify": probe.tls_skip_verify,
                "TLSServerName": probe.tls_server_name,
                "DisableRedirects": probe.disable_redirects,
            });
            paced(body, probe.pace)
        }
        CheckKind::Tcp(probe) => secured(json!({ "TCP": probe.address, "TCPUseTLS": probe.tls }), probe.pace),
        CheckKind::Grpc(probe) => {
            let target = format!("{}/{}", probe.address, probe.service);
            secured(json!({ "GRPC": target, "GRPCUseTLS": probe.tls }), probe.pace)
        }
    }
}

fn duration(Ttl(milliseconds): Ttl) -> String {
    format!("{milliseconds}ms")
}
