//! JSON form of a check.

use std::sync::Arc;

use serde::{Serialize, Serializer, ser::SerializeMap};
use spine_core::{Check, CheckKind, GrpcProbe, HttpProbe, Instance, Pace, TcpProbe, Ttl, query::CheckView};

use crate::{
    catalog::{CheckBody, is_default},
    duration::GoDuration,
};

/// Check.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CheckWire<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: &'static str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: Option<&'a [Arc<str>]>,
    #[serde(rename = "Type")]
    kind: &'a str,
    interval: String,
    timeout: String,
    exposed_port: u16,
    definition: ShownDefinition<'a>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CheckWire<'a> {
    /// Form of a check. `instance` is the one that it belongs to.
    pub fn of(check: &'a Check, instance: Option<&'a Instance>) -> Self {
        let definition = &check.definition;
        let pace = definition_pace(&definition.kind);
        let shown = ShownDefinition::of(check);
        Self {
            node: check.node.as_str(),
            check_id: definition.id.as_str(),
            name: &definition.name,
            status: check.status.as_str(),
            notes: &definition.notes,
            output: &check.output,
            service_id: definition.service.as_ref().map_or("", |id| id.as_str()),
            service_name: instance.map_or("", |instance| instance.service.name.as_str()),
            service_tags: Some(instance.map_or(&[], |instance| &instance.service.tags)),
            kind: kind_word(check, &shown),
            interval: pace.map_or_else(String::new, |pace| go(pace.interval)),
            timeout: pace.map_or_else(String::new, |pace| go(pace.timeout)),
            exposed_port: 0,
            definition: shown,
            create_index: check.create_index.0,
            modify_index: check.modify_index.0,
        }
    }

    /// Form in the result of a transaction, where Consul has `null` for no tags.
    #[must_use]
    pub fn in_transaction(self) -> Self {
        Self { service_tags: self.service_tags.filter(|tags| !tags.is_empty()), ..self }
    }

    /// Form of a check that a query found.
    pub fn of_view(view: &'a CheckView) -> Self {
        Self::of(&view.check, view.instance.as_deref())
    }
}

/// Type of a check that clients read. For a check of an external monitor, the type that was registered,
/// or else that of its definition.
fn kind_word<'a>(check: &'a Check, shown: &ShownDefinition<'_>) -> &'a str {
    match check.definition.kind {
        CheckKind::External if check.details.monitor_kind.is_empty() => match shown {
            ShownDefinition::Monitor(definition) => monitor_kind(definition),
            ShownDefinition::Own(_) => "",
        },
        CheckKind::External => &check.details.monitor_kind,
        CheckKind::Ttl(_) | CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
            check.definition.kind.as_str()
        }
    }
}

/// Type that Consul derives from a monitor's definition: the first that fits. A probe needs an interval.
fn monitor_kind(definition: &serde_json::Value) -> &'static str {
    const KINDS: [(&str, &str); 6] = [
        ("GRPC", "grpc"),
        ("HTTP", "http"),
        ("TTL", "ttl"),
        ("TCP", "tcp"),
        ("UDP", "udp"),
        ("OSService", "os_service"),
    ];
    // Fields without a value aren't stored.
    let has = |field: &str| definition.get(field).is_some();
    let fits = |field: &str| has(field) && (field == "TTL" || has("Interval"));
    KINDS.into_iter().find(|(field, _)| fits(field)).map_or("", |(_, kind)| kind)
}

/// Definition of a check: that of this cluster, or that of an external monitor.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum ShownDefinition<'a> {
    Own(#[serde(serialize_with = "own_definition")] &'a Check),
    Monitor(serde_json::Value),
}

impl<'a> ShownDefinition<'a> {
    fn of(check: &'a Check) -> Self {
        let monitor = Some(&check.details.monitor).filter(|monitor| !monitor.is_empty());
        match monitor.and_then(|monitor| serde_json::from_str(monitor).ok()) {
            Some(monitor) => Self::Monitor(monitor),
            None => Self::Own(check),
        }
    }
}

fn own_definition<S: Serializer>(check: &Check, serializer: S) -> Result<S::Ok, S::Error> {
    DefinitionWire(&CheckBody::of_behaviour(&check.definition, &check.details)).serialize(serializer)
}

/// Definition for an external monitor, as JSON with Consul's names.
pub(crate) fn monitor(body: &CheckBody) -> String {
    serde_json::to_string(&DefinitionWire(body)).expect("the wire types have string keys and write to memory")
}

fn definition_pace(kind: &CheckKind) -> Option<Pace> {
    match kind {
        CheckKind::External | CheckKind::Ttl(_) => None,
        CheckKind::Http(HttpProbe { pace, .. })
        | CheckKind::Tcp(TcpProbe { pace, .. })
        | CheckKind::Grpc(GrpcProbe { pace, .. }) => Some(*pace),
    }
}

fn go(ttl: Ttl) -> String {
    GoDuration::from(ttl).to_string()
}

/// Field `Definition` of a check. Fields without a value are omitted. The definition of an external monitor is
/// stored in this form, so the order of the fields must stay.
#[derive(Debug)]
pub struct DefinitionWire<'a>(pub &'a CheckBody);

impl Serialize for DefinitionWire<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (body, mut map) = (self.0, serializer.serialize_map(None)?);
        add(&mut map, "Interval", &body.interval)?;
        add(&mut map, "Timeout", &body.timeout)?;
        add(&mut map, "DeregisterCriticalServiceAfter", &body.deregister_critical_service_after)?;
        add(&mut map, "TTL", &body.ttl)?;
        add(&mut map, "HTTP", &body.http)?;
        add(&mut map, "Header", &body.header)?;
        add(&mut map, "Method", &body.method)?;
        add(&mut map, "Body", &body.body)?;
        add(&mut map, "TLSServerName", &body.tls_server_name)?;
        add(&mut map, "TLSSkipVerify", &body.tls_skip_verify)?;
        add(&mut map, "DisableRedirects", &body.disable_redirects)?;
        add(&mut map, "TCP", &body.tcp)?;
        add(&mut map, "TCPUseTLS", &body.tcp_use_tls)?;
        add(&mut map, "GRPC", &body.grpc)?;
        add(&mut map, "GRPCUseTLS", &body.grpc_use_tls)?;
        add(&mut map, "UDP", &body.udp)?;
        add(&mut map, "OSService", &body.os_service)?;
        add(&mut map, "SuccessBeforePassing", &body.success_before_passing)?;
        add(&mut map, "FailuresBeforeWarning", &body.failures_before_warning)?;
        add(&mut map, "FailuresBeforeCritical", &body.failures_before_critical)?;
        map.end()
    }
}

fn add<M: SerializeMap, T: Default + PartialEq + Serialize>(
    map: &mut M,
    name: &str,
    value: &T,
) -> Result<(), M::Error> {
    if is_default(value) { Ok(()) } else { map.serialize_entry(name, value) }
}
