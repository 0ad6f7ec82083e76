//! JSON form of a check.

use std::{collections::BTreeMap, sync::Arc};

use serde::Serialize;
use spine_core::{Check, CheckKind, GrpcProbe, HttpProbe, Instance, Pace, TcpProbe, Ttl, query::CheckView};

use crate::{catalog::CheckBody, duration::GoDuration};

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
    Own(Box<DefinitionWire<'a>>),
    Monitor(serde_json::Value),
}

impl<'a> ShownDefinition<'a> {
    fn of(check: &'a Check) -> Self {
        let monitor = Some(&check.details.monitor).filter(|monitor| !monitor.is_empty());
        match monitor.and_then(|monitor| serde_json::from_str(monitor).ok()) {
            Some(monitor) => Self::Monitor(monitor),
            None => Self::Own(Box::new(DefinitionWire::of(check))),
        }
    }
}

/// Definition for an external monitor, as JSON with Consul's names.
pub(crate) fn monitor(body: &CheckBody) -> String {
    let text = |duration: GoDuration| (duration != GoDuration::default()).then(|| duration.to_string());
    let definition = DefinitionWire {
        interval: text(body.interval),
        timeout: text(body.timeout),
        deregister_critical_service_after: text(body.deregister_critical_service_after),
        ttl: text(body.ttl),
        http: &body.http,
        header: (!body.header.is_empty()).then_some(&body.header),
        method: &body.method,
        body: &body.body,
        tls_server_name: &body.tls_server_name,
        tls_skip_verify: body.tls_skip_verify,
        disable_redirects: body.disable_redirects,
        tcp: &body.tcp,
        tcp_use_tls: body.tcp_use_tls,
        grpc: body.grpc.clone(),
        grpc_use_tls: body.grpc_use_tls,
        udp: &body.udp,
        os_service: &body.os_service,
        success_before_passing: body.success_before_passing,
        failures_before_warning: body.failures_before_warning,
        failures_before_critical: body.failures_before_critical,
    };
    serde_json::to_string(&definition).expect("the wire types have string keys and write to memory")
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

/// Definition of a check. Fields without a value are omitted.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(clippy::struct_excessive_bools, reason = "Consul's fields")]
struct DefinitionWire<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    interval: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deregister_critical_service_after: Option<String>,
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(rename = "HTTP", skip_serializing_if = "str::is_empty")]
    http: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<&'a BTreeMap<Arc<str>, Vec<Arc<str>>>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    method: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    body: &'a str,
    #[serde(rename = "TLSServerName", skip_serializing_if = "str::is_empty")]
    tls_server_name: &'a str,
    #[serde(rename = "TLSSkipVerify", skip_serializing_if = "is_false")]
    tls_skip_verify: bool,
    #[serde(skip_serializing_if = "is_false")]
    disable_redirects: bool,
    #[serde(rename = "TCP", skip_serializing_if = "str::is_empty")]
    tcp: &'a str,
    #[serde(rename = "TCPUseTLS", skip_serializing_if = "is_false")]
    tcp_use_tls: bool,
    #[serde(rename = "GRPC", skip_serializing_if = "String::is_empty")]
    grpc: String,
    #[serde(rename = "GRPCUseTLS", skip_serializing_if = "is_false")]
    grpc_use_tls: bool,
    #[serde(rename = "UDP", skip_serializing_if = "str::is_empty")]
    udp: &'a str,
    #[serde(rename = "OSService", skip_serializing_if = "str::is_empty")]
    os_service: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    success_before_passing: u32,
    #[serde(skip_serializing_if = "is_zero")]
    failures_before_warning: u32,
    #[serde(skip_serializing_if = "is_zero")]
    failures_before_critical: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the form that serde calls")]
fn is_false(flag: &bool) -> bool {
    !flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the form that serde calls")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl<'a> DefinitionWire<'a> {
    fn of(check: &'a Check) -> Self {
        let definition = &check.definition;
        let pace = definition_pace(&definition.kind);
        let common = Self {
            interval: pace.map(|pace| go(pace.interval)),
            timeout: pace.map(|pace| go(pace.timeout)),
            deregister_critical_service_after: definition.deregister_after.map(go),
            success_before_passing: definition.thresholds.success_before_passing,
            failures_before_warning: definition.thresholds.failures_before_warning,
            failures_before_critical: definition.thresholds.failures_before_critical,
            ..Self::default()
        };
        match &definition.kind {
            CheckKind::External => common,
            CheckKind::Ttl(ttl) => Self { ttl: Some(go(*ttl)), ..common },
            CheckKind::Http(probe) => Self {
                http: &probe.url,
                header: (!probe.header.is_empty()).then_some(&probe.header),
                method: &probe.method,
                body: &probe.body,
                tls_server_name: &probe.tls_server_name,
                tls_skip_verify: probe.tls_skip_verify,
                disable_redirects: probe.disable_redirects,
                ..common
            },
            CheckKind::Tcp(probe) => Self {
                tcp: &probe.address,
                tcp_use_tls: probe.tls,
                tls_server_name: &check.details.tls_server_name,
                tls_skip_verify: check.details.tls_skip_verify,
                ..common
            },
            CheckKind::Grpc(probe) => Self {
                grpc: grpc_target(probe),
                grpc_use_tls: probe.tls,
                tls_server_name: &check.details.tls_server_name,
                tls_skip_verify: check.details.tls_skip_verify,
                ..common
            },
        }
    }
}

fn grpc_target(probe: &GrpcProbe) -> String {
    if probe.service.is_empty() {
        probe.address.to_string()
    } else {
        format!("{}/{}", probe.address, probe.service)
    }
}
