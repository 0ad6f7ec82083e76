//! JSON types of responses, with the names, the order and the formats of Consul's fields.
//!
//! Lists and maps are never `null`, and durations are Go's strings. The core's rows contain no field only
//! because Consul has it. Features that Consul shows and the core lacks, such as mesh gateways, are shown as
//! Consul shows them when they are not used.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Serialize, Serializer, ser::SerializeMap};
use spine_core::{
    Check, CheckKind, Endpoint, GrpcProbe, HttpProbe, Instance, Key, KvRow, LeaseId, Locality, Node, Pace,
    ServiceAddress, ServiceDetails, Status, TcpProbe, Ttl, Weights, query::CheckView,
};

use super::{
    body::CheckBody,
    duration::GoDuration,
    proxy::{ConnectWire, ProxyWire},
};

/// Encoding of bytes in JSON, which depends on the mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    /// Base64, like Consul.
    #[default]
    Base64,
    /// Hexadecimal, on the mount `/hex`.
    Hex,
}

impl Encoding {
    /// Encodes bytes. No bytes become `null`.
    fn write(self, bytes: &[u8]) -> Option<String> {
        match self {
            _ if bytes.is_empty() => None,
            Self::Base64 => Some(STANDARD.encode(bytes)),
            Self::Hex => Some(hex::encode(bytes)),
        }
    }
}

/// Key with its value.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct KvWire {
    lock_index: u64,
    key: String,
    flags: u64,
    value: Option<String>,
    create_index: u64,
    modify_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
}

impl KvWire {
    pub(crate) fn of(key: &Key, row: &KvRow, encoding: Encoding) -> Self {
        Self {
            lock_index: row.lock_index,
            key: key_text(key),
            flags: row.flags,
            value: encoding.write(&row.value),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
            session: row.lock.map(session_text),
        }
    }
}

/// Converts a key to text, because JSON has no bytes.
pub(crate) fn key_text(key: &Key) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Formats the ID of a session as a UUID.
pub(crate) fn session_text(LeaseId(id): LeaseId) -> String {
    uuid::Uuid::from_u128(id).to_string()
}

/// Map whose keys are chosen by the client.
type TextMap = BTreeMap<Arc<str>, Arc<str>>;

/// Node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a TextMap,
    meta: &'a TextMap,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityWire<'a>>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> NodeWire<'a> {
    pub(crate) fn of(node: &'a Node, datacenter: &'a str) -> Self {
        Self {
            id: &node.definition.id,
            node: node.name.as_str(),
            address: &node.definition.address,
            datacenter,
            tagged_addresses: &node.definition.tagged_addresses,
            meta: &node.definition.meta,
            locality: LocalityWire::of(&node.details.locality),
            create_index: node.create_index.0,
            modify_index: node.modify_index.0,
        }
    }
}

/// Location of a node or a service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct LocalityWire<'a> {
    region: &'a str,
    zone: &'a str,
}

impl<'a> LocalityWire<'a> {
    fn of(locality: &'a Locality) -> Option<Self> {
        let Locality { region, zone } = locality;
        let is_known = !region.is_empty() || !zone.is_empty();
        is_known.then_some(Self { region, zone })
    }
}

/// One of several ports of a service.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortWire<'a> {
    name: &'a str,
    port: u16,
    default: bool,
}

fn ports(service: &ServiceDetails) -> Vec<PortWire<'_>> {
    let ports = service.ports.iter();
    ports.map(|port| PortWire { name: &port.name, port: port.port, default: port.is_default }).collect()
}

/// Weights of an instance, by status.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct WeightsWire {
    passing: u16,
    warning: u16,
}

impl From<Weights> for WeightsWire {
    fn from(weights: Weights) -> Self {
        Self { passing: weights.passing, warning: weights.warning }
    }
}

/// Address with a port.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AddressWire<'a> {
    address: &'a str,
    port: u16,
}

fn tagged(addresses: &BTreeMap<Arc<str>, ServiceAddress>) -> BTreeMap<&str, AddressWire<'_>> {
    addresses
        .iter()
        .map(|(name, at)| (&**name, AddressWire { address: &at.address, port: at.port }))
        .collect()
}

/// Empty object, `{}`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Empty {}

/// Service with the fields of its node: `catalog/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CatalogServiceWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: &'a TextMap,
    node_meta: &'a TextMap,
    service_kind: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [Arc<str>],
    service_address: &'a str,
    service_tagged_addresses: BTreeMap<&'a str, AddressWire<'a>>,
    service_weights: WeightsWire,
    service_meta: &'a TextMap,
    service_port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<PortWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<LocalityWire<'a>>,
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    service_proxy: ProxyWire<'a>,
    service_connect: ConnectWire,
    create_index: u64,
    modify_index: u64,
}

impl<'a> CatalogServiceWire<'a> {
    pub(crate) fn of(node: &'a Node, instance: &'a Instance, datacenter: &'a str) -> Self {
        let service = &instance.service;
        Self {
            id: &node.definition.id,
            node: node.name.as_str(),
            address: &node.definition.address,
            datacenter,
            tagged_addresses: &node.definition.tagged_addresses,
            node_meta: &node.definition.meta,
            service_kind: &service.kind,
            service_id: service.id.as_str(),
            service_name: service.name.as_str(),
            service_tags: &service.tags,
            service_address: &service.address,
            service_tagged_addresses: tagged(&service.tagged_addresses),
            service_weights: service.weights.into(),
            service_meta: &service.meta,
            service_port: service.port,
            service_ports: ports(&instance.details),
            service_locality: LocalityWire::of(&instance.details.locality),
            service_socket_path: &service.socket_path,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: ProxyWire::of(&instance.details).unwrap_or_default(),
            service_connect: ConnectWire::of(&instance.details).unwrap_or_default(),
            create_index: instance.create_index.0,
            modify_index: instance.modify_index.0,
        }
    }
}

/// Service without its node: `catalog/node`, `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceWire<'a> {
    #[serde(flatten)]
    common: ServiceFields<'a>,
    proxy: ProxyWire<'a>,
    connect: ConnectWire,
    create_index: u64,
    modify_index: u64,
}

/// Service as its agent shows it: `agent/services`, `agent/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentServiceWire<'a> {
    #[serde(flatten)]
    common: ServiceFields<'a>,
    datacenter: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<ProxyWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connect: Option<ConnectWire>,
    /// Only set in responses to blocking queries by hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_hash: Option<String>,
}

/// Fields that both forms of a service share.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceFields<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'a str>,
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [Arc<str>],
    address: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    tagged_addresses: Option<BTreeMap<&'a str, AddressWire<'a>>>,
    meta: &'a TextMap,
    port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<PortWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<LocalityWire<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    socket_path: Option<&'a str>,
    weights: WeightsWire,
    enable_tag_override: bool,
}

impl<'a> ServiceFields<'a> {
    fn of(instance: &'a Instance) -> Self {
        let service = &instance.service;
        Self {
            kind: Some(&service.kind),
            id: service.id.as_str(),
            service: service.name.as_str(),
            tags: &service.tags,
            address: &service.address,
            tagged_addresses: Some(tagged(&service.tagged_addresses)),
            meta: &service.meta,
            port: service.port,
            ports: ports(&instance.details),
            locality: LocalityWire::of(&instance.details.locality),
            socket_path: Some(&service.socket_path),
            weights: service.weights.into(),
            enable_tag_override: service.enable_tag_override,
        }
    }
}

impl<'a> ServiceWire<'a> {
    pub(crate) fn of(instance: &'a Instance) -> Self {
        Self {
            common: ServiceFields::of(instance),
            proxy: ProxyWire::of(&instance.details).unwrap_or_default(),
            connect: ConnectWire::of(&instance.details).unwrap_or_default(),
            create_index: instance.create_index.0,
            modify_index: instance.modify_index.0,
        }
    }
}

impl<'a> AgentServiceWire<'a> {
    pub(crate) fn of(instance: &'a Instance, datacenter: &'a str) -> Self {
        Self::with_empty_fields(instance, datacenter).shortened()
    }

    /// Leaves out the fields that Consul leaves out if they are empty.
    pub(crate) fn shortened(mut self) -> Self {
        self.common.kind.take_if(|kind| kind.is_empty());
        self.common.tagged_addresses.take_if(|addresses| addresses.is_empty());
        self.common.socket_path.take_if(|path| path.is_empty());
        self
    }

    /// Form for filters, which find services with `Kind == ""`.
    pub(crate) fn with_empty_fields(instance: &'a Instance, datacenter: &'a str) -> Self {
        Self {
            common: ServiceFields::of(instance),
            datacenter,
            proxy: ProxyWire::of(&instance.details),
            connect: ConnectWire::of(&instance.details),
            content_hash: None,
        }
    }
}

/// Check.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CheckWire<'a> {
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
    service_tags: &'a [Arc<str>],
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
    pub(crate) fn of(check: &'a Check, instance: Option<&'a Instance>) -> Self {
        let definition = &check.definition;
        let pace = definition_pace(&definition.kind);
        Self {
            node: check.node.as_str(),
            check_id: definition.id.as_str(),
            name: &definition.name,
            status: check.status.as_str(),
            notes: &definition.notes,
            output: &check.output,
            service_id: definition.service.as_ref().map_or("", |id| id.as_str()),
            service_name: instance.map_or("", |instance| instance.service.name.as_str()),
            service_tags: instance.map_or(&[], |instance| &instance.service.tags),
            kind: kind_word(check),
            interval: pace.map_or_else(String::new, |pace| go(pace.interval)),
            timeout: pace.map_or_else(String::new, |pace| go(pace.timeout)),
            exposed_port: 0,
            definition: ShownDefinition::of(check),
            create_index: check.create_index.0,
            modify_index: check.modify_index.0,
        }
    }

    pub(crate) fn of_view(view: &'a CheckView) -> Self {
        Self::of(&view.check, view.instance.as_deref())
    }
}

/// Type of a check that clients read. For a check of an external monitor, the type that was registered.
fn kind_word(check: &Check) -> &str {
    match check.definition.kind {
        CheckKind::External => &check.details.monitor_kind,
        CheckKind::Ttl(_) | CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
            check.definition.kind.as_str()
        }
    }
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

/// Definition for an external monitor, as JSON with Consul's names; empty if there is none.
pub(crate) fn monitor(body: &CheckBody) -> String {
    if *body == CheckBody::default() {
        return String::new();
    }
    let lines = |lines: &Vec<String>| lines.iter().map(|line| line.as_str().into()).collect();
    let header: BTreeMap<Arc<str>, Vec<Arc<str>>> =
        body.header.iter().map(|(name, values)| (name.as_str().into(), lines(values))).collect();
    let text = |duration: GoDuration| (duration != GoDuration::default()).then(|| duration.to_string());
    let definition = DefinitionWire {
        interval: text(body.interval),
        timeout: text(body.timeout),
        deregister_critical_service_after: text(body.deregistercriticalserviceafter),
        ttl: text(body.ttl),
        http: &body.http,
        header: (!header.is_empty()).then_some(&header),
        method: &body.method,
        body: &body.body,
        tls_server_name: &body.tlsservername,
        tls_skip_verify: body.tlsskipverify,
        disable_redirects: body.disableredirects,
        tcp: &body.tcp,
        tcp_use_tls: body.tcpusetls,
        grpc: body.grpc.clone(),
        grpc_use_tls: body.grpcusetls,
        udp: &body.udp,
        os_service: &body.osservice,
        success_before_passing: body.successbeforepassing,
        failures_before_warning: body.failuresbeforewarning,
        failures_before_critical: body.failuresbeforecritical,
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
#[expect(clippy::struct_excessive_bools, reason = "the wire's fields")]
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

/// Instance with its node and its checks: `health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct EndpointWire<'a> {
    node: NodeWire<'a>,
    service: ServiceWire<'a>,
    checks: Vec<CheckWire<'a>>,
}

impl<'a> EndpointWire<'a> {
    pub(crate) fn of(endpoint: &'a Endpoint, datacenter: &'a str) -> Self {
        Self {
            node: NodeWire::of(&endpoint.node, datacenter),
            service: ServiceWire::of(&endpoint.instance),
            checks: checks_of(endpoint),
        }
    }
}

/// Checks of an instance and its node. The node's checks belong to no service.
pub(crate) fn checks_of(endpoint: &Endpoint) -> Vec<CheckWire<'_>> {
    let instance_of = |check: &Check| check.definition.service.is_some().then_some(&*endpoint.instance);
    endpoint.checks.iter().map(|check| CheckWire::of(check, instance_of(check))).collect()
}

/// Health of an instance as its agent shows it: `agent/health/service`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentHealthWire<'a> {
    aggregated_status: &'static str,
    service: AgentServiceWire<'a>,
    checks: Vec<CheckWire<'a>>,
}

impl<'a> AgentHealthWire<'a> {
    pub(crate) fn of(endpoint: &'a Endpoint, datacenter: &'a str) -> Self {
        Self {
            aggregated_status: aggregated(endpoint),
            service: AgentServiceWire::of(&endpoint.instance, datacenter),
            checks: checks_of(endpoint),
        }
    }
}

/// Worst status of an instance's checks. Maintenance mode takes precedence.
pub(crate) fn aggregated(endpoint: &Endpoint) -> &'static str {
    let mut checks = endpoint.checks.iter();
    let maintained =
        checks.any(|check| check.status == Status::Critical && check.definition.id.is_maintenance());
    if maintained { "maintenance" } else { endpoint.status().as_str() }
}

/// Map that is serialized in the given order.
#[derive(Debug)]
pub(crate) struct InOrder<K, V>(pub(crate) Vec<(K, V)>);

impl<K: Serialize, V: Serialize> Serialize for InOrder<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (key, value) in &self.0 {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}
