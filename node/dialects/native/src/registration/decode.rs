//! Conversion of registrations from messages to the core's types.
//!
//! Messages are destructured without `..`, so that a new field can't be forgotten. A message without a valid
//! meaning is rejected as `invalid`. The core checks the limits.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Map, Value};
use spine_core::{
    CheckDefinition, CheckDetails, CheckId, CheckKind, Command, ExistingChecks, GrpcProbe, HttpProbe,
    InstanceId, InstanceUpdate, Locality, NodeDefinition, NodeDetails, NodeName, Pace, PartialRegistration,
    Register, Registration, Service, ServiceAddress, ServiceChange, ServiceDetails, ServiceName, ServicePort,
    TcpProbe, Thresholds, Ttl, UnstatedFields, Weights,
    mesh::{PROXY_KIND, Proxy, SIDECAR_SUFFIX, Upstream},
};
use spine_model::config_entry::{Check, settings::UpstreamSettings};
use spine_proto::v1::{self, check_definition::Kind};

use crate::decode::{Decoded, invalid, node_and_scope, status};

/// Default interval of a probe.
const INTERVAL_DEFAULT_MS: u64 = 10_000;
const INTERVAL_MIN_MS: u64 = 1_000;
const TIMEOUT_DEFAULT_MS_MAX: u64 = 10_000;

/// Content of a request to register.
#[derive(Clone, Debug)]
pub struct DecodedRegistration {
    /// Node, instance and checks.
    pub main: PartialRegistration,
    /// Sidecar of the instance, which [`PlanSidecar`](spine_core::PlanSidecar) completes.
    pub sidecar: Option<PartialRegistration>,
}

/// Decodes a registration. `own` is the node and `ttl` the heartbeat of a request that names none.
pub fn registration(
    wire: v1::RegisterRequest,
    own: NodeName,
    ttl: Option<Ttl>,
) -> Decoded<DecodedRegistration> {
    let v1::RegisterRequest {
        node,
        node_definition,
        service,
        checks,
        existing_checks,
        heartbeat_ms,
        sidecar,
    } = wire;
    let (node_update, node_details) = node_definition.map(self::node_definition).unzip();
    // A tool that writes the catalog names a node. Its repeats are no heartbeat of the program.
    let ttl = ttl.filter(|_| node_update.is_none());
    let register = Register {
        node: if node.is_empty() { own } else { NodeName::parse(&node)? },
        node_update,
        service: None,
        checks: Vec::new(),
        existing: self::existing_checks(existing_checks)?,
        heartbeat: heartbeat_ms.map_or(ttl, |ms| (ms > 0).then_some(Ttl(ms))),
    };
    let mut main = with_rows(register, service, checks)?;
    let Registration { register, service, .. } = &mut main.registration;
    service.has_stated_heartbeat = register.service.is_some() && heartbeat_ms.is_some_and(|ms| ms > 0);
    main.unstated.maintenance = main.registration.register.service.is_some();
    main.unstated.node_address =
        main.registration.register.node_update.as_ref().is_some_and(|node| node.address.is_empty());
    main.registration.node = node_details.unwrap_or_default();
    let sidecar = sidecar.map(|sidecar| self::sidecar(sidecar, &main.registration)).transpose()?;
    Ok(DecodedRegistration { main, sidecar })
}

/// Adds an instance and checks to a registration that has neither.
pub(crate) fn with_rows(
    register: Register,
    service: Option<v1::Service>,
    checks: Vec<v1::CheckDefinition>,
) -> Decoded<PartialRegistration> {
    let mut unstated = UnstatedFields::default();
    let mut registration = Registration::from(register);
    if let Some(wire) = service {
        unstated.mesh_native = wire.is_mesh_native.is_none();
        unstated.tag_override = wire.enable_tag_override.is_none();
        let (service, details) = self::service(wire)?;
        (registration.register.service, registration.service) = (Some(service), details);
    }
    let several = checks.len() > 1;
    for (number, wire) in (1..).zip(checks) {
        let hides_secrets = !wire.replaces_secrets
            && matches!(&wire.kind, Some(Kind::Http(probe)) if probe.headers.is_empty() && probe.body.is_empty());
        let lists = [
            (wire.kind.is_none(), &mut unstated.check_kinds),
            (wire.name.is_empty(), &mut unstated.check_names),
            (hides_secrets, &mut unstated.check_secrets),
        ];
        let instance = registration.register.service.as_ref().map(|service| &service.id);
        let (definition, details) = check(wire, instance, several.then_some(number))?;
        for (_, list) in lists.into_iter().filter(|(is_unstated, _)| *is_unstated) {
            list.insert(definition.id.clone());
        }
        registration = registration.with_checks([(definition, details)]);
    }
    Ok(PartialRegistration::new(registration, unstated))
}

fn sidecar(wire: v1::Sidecar, main: &Registration) -> Decoded<PartialRegistration> {
    let Some(instance) = main.register.service.as_ref().filter(|service| service.kind.is_empty()) else {
        return invalid("a sidecar needs an instance in the same request, and one that is no proxy");
    };
    let v1::Sidecar { service, checks } = wire;
    let mut service = v1::Service { kind: PROXY_KIND.into(), ..service.unwrap_or_default() };
    if service.id.is_empty() {
        service.id = format!("{}{SIDECAR_SUFFIX}", instance.id);
    }
    if service.name.is_empty() {
        service.name = format!("{}{SIDECAR_SUFFIX}", instance.name);
    }
    let register = Register {
        node: main.register.node.clone(),
        node_update: None,
        service: None,
        checks: Vec::new(),
        existing: main.register.existing,
        heartbeat: None,
    };
    let mut sidecar = with_rows(register, Some(service), checks)?;
    sidecar.unstated.maintenance = true;
    // It is completed only after its instance is written, so a draft is validated now.
    let mut draft = sidecar.registration.clone();
    if let Some(own) = &mut draft.register.service {
        own.port = own.port.max(1);
    }
    let proxy = Arc::make_mut(draft.service.proxy.get_or_insert_default());
    (proxy.destination, proxy.destination_id) = (instance.name.as_str().into(), instance.id.as_str().into());
    Command::Registration(draft.into()).check_sent()?;
    Ok(sidecar)
}

/// Decodes a change of an instance. `own` is the node of a request that names none.
pub fn instance_update(wire: v1::UpdateInstanceRequest, own: NodeName) -> Decoded<InstanceUpdate> {
    let v1::UpdateInstanceRequest {
        node,
        instance,
        passing_weight,
        warning_weight,
        tags,
        remove_tags,
        add_tags,
        remove_meta,
        set_meta,
        force,
    } = wire;
    let weight = |wire: Option<u32>| wire.map(|weight| short("weight", weight)).transpose();
    let mut change = ServiceChange::default();
    change.passing_weight = weight(passing_weight)?;
    change.warning_weight = weight(warning_weight)?;
    change.tags = tags.map(|list| texts(list.tags));
    change.remove_tags = texts(remove_tags);
    change.add_tags = texts(add_tags);
    change.remove_meta = texts(remove_meta);
    change.set_meta = pairs(set_meta);
    let (node, scope) = node_and_scope(&node, own)?;
    Ok(InstanceUpdate { node, id: InstanceId::parse(&instance)?, scope, change, ignores_agent: force })
}

fn existing_checks(wire: i32) -> Decoded<ExistingChecks> {
    use v1::ExistingChecks as Wire;

    match Wire::try_from(wire) {
        Ok(Wire::Unspecified | Wire::Replace | Wire::ReplaceStrict) => Ok(ExistingChecks::Replace),
        Ok(Wire::Keep | Wire::KeepStrict) => Ok(ExistingChecks::Keep),
        Ok(Wire::Overwrite | Wire::OverwriteStrict) => Ok(ExistingChecks::Overwrite),
        Err(_) => invalid(format!("unknown existing_checks {wire}")),
    }
}

fn texts(wire: Vec<String>) -> Vec<Arc<str>> {
    wire.into_iter().map(Into::into).collect()
}

fn pairs(wire: BTreeMap<String, String>) -> BTreeMap<Arc<str>, Arc<str>> {
    wire.into_iter().map(|(key, value)| (key.into(), value.into())).collect()
}

/// Decodes the definition of a node.
pub fn node_definition(wire: v1::NodeDefinition) -> (NodeDefinition, NodeDetails) {
    let v1::NodeDefinition { id, address, tagged_addresses, meta, locality } = wire;
    let definition = NodeDefinition {
        id: id.into(),
        address: address.into(),
        tagged_addresses: pairs(tagged_addresses),
        meta: pairs(meta),
    };
    let mut details = NodeDetails::default();
    details.locality = self::locality(locality);
    (definition, details)
}

/// Decodes a service. Its absent fields get their defaults.
pub fn service(wire: v1::Service) -> Decoded<(Service, ServiceDetails)> {
    let v1::Service {
        id,
        name,
        tags,
        address,
        port,
        tagged_addresses,
        meta,
        weights,
        socket_path,
        kind,
        ports,
        locality,
        proxy,
        is_mesh_native,
        enable_tag_override,
    } = wire;
    if kind == PROXY_KIND && is_mesh_native == Some(true) {
        return invalid("a proxy can't be mesh-native");
    }
    let id = if id.is_empty() { &name } else { &id };
    let name = ServiceName::parse(&name)?;
    let tagged = tagged_addresses.into_iter().map(|(tag, at)| {
        let address = ServiceAddress { port: short("port", at.port)?, address: at.address.into() };
        Ok((tag.into(), address))
    });
    let service = Service {
        id: InstanceId::parse(id)?,
        name,
        kind: kind.into(),
        tags: texts(tags),
        address: address.into(),
        tagged_addresses: tagged.collect::<Decoded<_>>()?,
        port: short("port", port)?,
        socket_path: socket_path.into(),
        meta: pairs(meta),
        weights: weights.map_or(Ok(Weights::default()), self::weights)?,
        enable_tag_override: enable_tag_override.unwrap_or(false),
    };
    let mut details = ServiceDetails::default();
    details.ports = ports.into_iter().map(service_port).collect::<Decoded<_>>()?;
    details.locality = self::locality(locality);
    details.proxy = proxy.map(self::proxy).transpose()?.map(Arc::new);
    details.is_mesh_native = is_mesh_native.unwrap_or(false);
    Ok((service, details))
}

fn proxy(wire: v1::Proxy) -> Decoded<Proxy> {
    let v1::Proxy {
        destination,
        destination_id,
        local_address,
        local_port,
        local_ports,
        upstreams,
        config_json,
        metrics_port,
        ends_with_instance,
        follows_instance,
        has_assigned_port,
    } = wire;
    let config = json_object("config_json of a proxy", &config_json)?;
    let metrics = config.get("envoy_prometheus_bind_addr");
    let configured_port = metrics.and_then(|address| address.as_str()?.rsplit_once(':')?.1.parse().ok());
    let mut proxy = Proxy::default();
    proxy.destination = destination.into();
    proxy.destination_id = destination_id.into();
    proxy.local_address = local_address.into();
    proxy.local_port = short("port", local_port)?;
    proxy.local_ports = local_ports.into_iter().map(service_port).collect::<Decoded<_>>()?;
    proxy.upstreams = upstreams.into_iter().map(upstream).collect::<Decoded<_>>()?;
    proxy.config = json_text(config, config_json);
    proxy.metrics_port = match short("port", metrics_port)? {
        0 => configured_port.unwrap_or(0),
        port => port,
    };
    proxy.ends_with_instance = ends_with_instance;
    proxy.follows_instance = follows_instance;
    proxy.has_assigned_port = has_assigned_port;
    Ok(proxy)
}

/// Decodes an upstream of a proxy.
pub fn upstream(wire: v1::Upstream) -> Decoded<Upstream> {
    let v1::Upstream { service, port_name, bind_address, bind_port, datacenter, config_json } = wire;
    let config = json_object("config_json of an upstream", &config_json)?;
    let settings = UpstreamSettings::parse(config.clone()).map_err(|error| error.to_string());
    if let Err(problem) = settings.and_then(|settings| settings.check()) {
        return invalid(format!("config_json of upstream {service:?}: {problem}"));
    }
    let mut upstream = Upstream::default();
    upstream.service = service.into();
    upstream.port_name = port_name.into();
    upstream.datacenter = datacenter.into();
    upstream.bind_address = bind_address.into();
    upstream.bind_port = short("port", bind_port)?;
    upstream.config = json_text(config, config_json);
    Ok(upstream)
}

/// Parses a field that is empty or a JSON object. The error doesn't quote it, because it may hold a secret.
fn json_object(what: &str, text: &str) -> Decoded<Map<String, Value>> {
    if text.is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_str(text).or_else(|error| {
        invalid(format!("{what} must be a JSON object; see line {}, column {}", error.line(), error.column()))
    })
}

/// Stored form of an object: compact, so that the core finds its secrets. A text that is compact already keeps
/// the order of its fields, so that writing it back changes nothing.
fn json_text(object: Map<String, Value>, text: String) -> Arc<str> {
    if object.is_empty() {
        return if text == "{}" { text.into() } else { Arc::default() };
    }
    let compact = Value::Object(object).to_string();
    let sorted = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        bytes.sort_unstable();
        bytes
    };
    if sorted(&text) == sorted(&compact) { text.into() } else { compact.into() }
}

fn service_port(wire: v1::ServicePort) -> Decoded<ServicePort> {
    let v1::ServicePort { name, port, is_default } = wire;
    Ok(ServicePort { name: name.into(), port: short("port", port)?, is_default })
}

fn locality(wire: Option<v1::Locality>) -> Locality {
    let v1::Locality { region, zone } = wire.unwrap_or_default();
    Locality { region: region.into(), zone: zone.into() }
}

fn weights(wire: v1::Weights) -> Decoded<Weights> {
    Ok(Weights { passing: short("weight", wire.passing)?, warning: short("weight", wire.warning)? })
}

/// Decodes a port or a weight.
pub fn short(what: &str, wire: u32) -> Decoded<u16> {
    u16::try_from(wire).or_else(|_| invalid(format!("{what} {wire} must be at most {}", u16::MAX)))
}

/// Decodes a check. Defaults come from the instance that is registered with it, and from its position in a
/// registration of several checks.
pub fn check(
    wire: v1::CheckDefinition,
    instance: Option<&InstanceId>,
    number: Option<usize>,
) -> Decoded<(CheckDefinition, CheckDetails)> {
    let v1::CheckDefinition {
        id,
        name,
        notes,
        instance: named,
        judges_node,
        status: initial,
        kind,
        deregister_after_ms,
        thresholds,
        output,
        replaces_secrets: _,
    } = wire;
    let subject = match (judges_node, named.is_empty()) {
        (true, false) => return invalid("a check applies to its node or to an instance, not to both"),
        (true, true) => None,
        (false, false) => Some(InstanceId::parse(&named)?),
        (false, true) => instance.cloned(),
    };
    let id = match (&subject, number) {
        _ if !id.is_empty() => id,
        (Some(instance), None) => format!("service:{instance}"),
        (Some(instance), Some(number)) => format!("service:{instance}:{number}"),
        (None, _) => return invalid("a check of a node needs an id"),
    };
    let details = check_details(kind.as_ref())?;
    let definition = CheckDefinition {
        name: if name.is_empty() { id.as_str() } else { &name }.into(),
        id: CheckId::parse(&id)?,
        notes: notes.into(),
        service: subject,
        status: status(initial)?,
        output: output.into(),
        kind: check_kind(kind)?,
        deregister_after: (deregister_after_ms > 0).then_some(Ttl(deregister_after_ms)),
        thresholds: self::thresholds(thresholds.unwrap_or_default()),
    };
    Ok((definition, details))
}

/// Options of a check that are not part of the core's definition.
fn check_details(wire: Option<&Kind>) -> Decoded<CheckDetails> {
    let mut details = CheckDetails::default();
    match wire {
        Some(Kind::Http(probe)) => details.follow_redirects = probe.follow_redirects,
        Some(
            Kind::Tcp(v1::TcpProbe { tls_skip_verify, tls_server_name, .. })
            | Kind::Grpc(v1::GrpcProbe { tls_skip_verify, tls_server_name, .. }),
        ) => {
            details.tls_skip_verify = *tls_skip_verify;
            details.tls_server_name = tls_server_name.as_str().into();
        }
        Some(Kind::Alias(v1::AliasCheck { instance, node })) => {
            details.alias_service =
                (!instance.is_empty()).then(|| InstanceId::parse(instance)).transpose()?;
            details.alias_node = (!node.is_empty()).then(|| NodeName::parse(node)).transpose()?;
            details.monitor_kind = "alias".into();
            if !details.is_alias() {
                return invalid("an alias check needs an instance or a node");
            }
        }
        Some(Kind::External(v1::ExternalCheck { monitor_kind, definition_json })) => {
            let definition = json_object("definition_json of a check", definition_json)?;
            // Under another spelling, a header would be shown to every reader.
            let is_misspelt = |name: &String| {
                ["Header", "Body", "HTTP"]
                    .iter()
                    .any(|known| name.eq_ignore_ascii_case(known) && name != known)
            };
            if definition.keys().any(is_misspelt) {
                return invalid("definition_json of a check must spell HTTP, Header and Body in this way");
            }
            details.monitor = json_text(definition, definition_json.clone());
            details.monitor_kind = monitor_kind.as_str().into();
        }
        Some(Kind::TtlMs(_)) | None => {}
    }
    Ok(details)
}

fn thresholds(wire: v1::Thresholds) -> Thresholds {
    Thresholds {
        success_before_passing: wire.success_before_passing,
        failures_before_warning: wire.failures_before_warning,
        failures_before_critical: wire.failures_before_critical,
    }
}

fn check_kind(wire: Option<Kind>) -> Decoded<CheckKind> {
    Ok(match wire {
        None | Some(Kind::Alias(_) | Kind::External(_)) => CheckKind::External,
        Some(Kind::TtlMs(ms)) => CheckKind::Ttl(Ttl(ms)),
        Some(Kind::Http(probe)) => CheckKind::Http(http_probe(probe)?),
        Some(Kind::Tcp(probe)) => CheckKind::Tcp(TcpProbe {
            address: probe.address.into(),
            tls: probe.tls,
            pace: pace(probe.pace)?,
        }),
        Some(Kind::Grpc(probe)) => CheckKind::Grpc(GrpcProbe {
            address: probe.address.into(),
            service: probe.service.into(),
            tls: probe.tls,
            pace: pace(probe.pace)?,
        }),
    })
}

fn http_probe(wire: v1::HttpProbe) -> Decoded<HttpProbe> {
    let mut header = BTreeMap::<Arc<str>, Vec<Arc<str>>>::new();
    for line in wire.headers {
        header.entry(line.name.into()).or_default().push(line.value.into());
    }
    Ok(HttpProbe {
        url: wire.url.into(),
        method: wire.method.into(),
        header,
        body: wire.body.into(),
        tls_skip_verify: wire.tls_skip_verify,
        tls_server_name: wire.tls_server_name.into(),
        disable_redirects: !wire.follow_redirects,
        pace: pace(wire.pace)?,
    })
}

fn pace(wire: Option<v1::Pace>) -> Decoded<Pace> {
    let wire = wire.unwrap_or_default();
    let interval_ms = if wire.interval_ms == 0 { INTERVAL_DEFAULT_MS } else { wire.interval_ms };
    if interval_ms < INTERVAL_MIN_MS {
        return invalid(format!("interval_ms {interval_ms} must be at least {INTERVAL_MIN_MS}"));
    }
    let timeout_ms =
        if wire.timeout_ms == 0 { interval_ms.min(TIMEOUT_DEFAULT_MS_MAX) } else { wire.timeout_ms };
    Ok(Pace { interval: Ttl(interval_ms), timeout: Ttl(timeout_ms) })
}
