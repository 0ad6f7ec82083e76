//! The instances of one Service, by its type.
//!
//! | Service | instances | ready if |
//! |---|---|---|
//! | with external IPs, or `LoadBalancer` | each address or host name | any endpoint is |
//! | `NodePort` | each node with an endpoint | an endpoint there is |
//! | `ClusterIP`, headless | each endpoint | it is |

use std::collections::{BTreeMap, BTreeSet};

use spine_client::proto as v1;
use spine_core::limits::META_PAIRS_MAX;

use super::form::{Form, PORT_META, PortChoice};
use crate::{
    objects::{Endpoint, EndpointSlice, Node, NodeAddress, ObjectKey, Port, Service},
    rows::{KUBERNETES, NAMESPACE, Readiness, Row, Rows, SOURCE, instance_id},
};

/// Metadata of an instance.
pub(super) const POD_NAME: &str = "external-k8s-ref-name";
const NODE_NAME: &str = "external-k8s-node-name";
const NO_ADDRESS: &str = "its load balancer has no address yet";

/// Place at which a Service takes connections.
struct Listener<'a> {
    address: &'a str,
    ports: Vec<(&'a str, u32)>,
    readiness: Readiness,
    pod: Option<&'a str>,
    node: Option<&'a Node>,
    zone: Option<&'a str>,
}

/// All that Kubernetes and the catalog have of one Service.
pub(super) struct Facts<'a> {
    pub(super) service: &'a Service,
    pub(super) slices: &'a [&'a EndpointSlice],
    pub(super) nodes: &'a BTreeMap<ObjectKey, Node>,
    pub(super) present: &'a [&'a Row],
    /// One of its present instances, or a former one while it has a problem.
    pub(super) sample: Option<&'a v1::Service>,
}

impl Facts<'_> {
    pub(super) fn instances(&self, form: &Form) -> Result<Rows, String> {
        match self.service.spec.kind.as_str() {
            "ExternalName" => Err("a Service of the type ExternalName is not supported".into()),
            // It keeps the type that it had before, for the minutes until a cloud gives it an address.
            _ if self.awaits_address() => self.as_kind(self.former_kind().ok_or(NO_ADDRESS)?, form),
            kind => self.as_kind(kind, form),
        }
    }

    /// Reason for which its instances rest on earlier ones, if they do.
    pub(super) fn fallback(&self, form: &Form) -> Option<String> {
        if self.awaits_address() {
            return Some(format!("{NO_ADDRESS} (its instances are those of its former type)"));
        }
        let problem = missing_port(&listeners(&self.service.spec.kind, self), form)?;
        Some(format!("{problem} (its instances keep their former port)"))
    }

    /// Type from which its instances were made. `None` if they were a load balancer's.
    fn former_kind(&self) -> Option<&'static str> {
        let sample = self.sample?;
        let has_address = |node: &Node| node.status.addresses.iter().any(|one| one.address == sample.address);
        let node =
            sample.meta.get(NODE_NAME).map(|name| ObjectKey { namespace: String::new(), name: name.clone() });
        // Endpoints that were written by hand may name neither pod nor node.
        let mut endpoints = self.slices.iter().flat_map(|slice| &slice.endpoints);
        let present: BTreeSet<_> = self.present.iter().map(|row| &row.service.address).collect();
        match node {
            _ if sample.meta.contains_key(POD_NAME) => Some("ClusterIP"),
            Some(node) if self.nodes.get(&node).is_none_or(has_address) => Some("NodePort"),
            Some(_) => Some("ClusterIP"),
            None => endpoints
                .any(|one| one.addresses.iter().any(|at| present.contains(at)))
                .then_some("ClusterIP"),
        }
    }

    fn awaits_address(&self) -> bool {
        let Service { spec, status, .. } = self.service;
        spec.kind == "LoadBalancer" && status.load_balancer.ingress.is_empty() && spec.external_ips.is_empty()
    }

    fn as_kind(&self, kind: &str, form: &Form) -> Result<Rows, String> {
        let listeners = listeners(kind, self);
        let present_ports: BTreeMap<_, _> =
            self.present.iter().map(|row| (row.service.address.as_str(), row.service.port)).collect();
        let (key, mut rows) = (self.service.metadata.key(), Rows::new());
        for listener in &listeners {
            // After a port was renamed, the slices follow their Service one by one.
            let former = || {
                let own = present_ports.get(listener.address).copied();
                let wanted = own.or(self.sample.map(|sample| sample.port))?;
                listener.ports.iter().copied().find(|(_, number)| *number == wanted)
            };
            let Some(port) = listener.port(&form.port).or_else(former) else { continue };
            let row = listener.row(&key, form, port);
            // An endpoint can be in two slices, and a new pod can have the address of one that is terminating.
            if rows.get(&row.service.id).is_none_or(|other| other.readiness < row.readiness) {
                rows.insert(row.service.id.clone(), row);
            }
        }
        missing_port(&listeners, form).filter(|_| rows.is_empty()).map_or(Ok(rows), Err)
    }
}

fn missing_port(listeners: &[Listener<'_>], form: &Form) -> Option<String> {
    let PortChoice::Named(name) = &form.port else { return None };
    let is_missing = !listeners.is_empty() && listeners.iter().all(|one| one.port(&form.port).is_none());
    is_missing.then(|| format!("no endpoint has the Service's port {name:?}; check its targetPort"))
}

fn listeners<'a>(kind: &str, &Facts { service, slices, nodes, .. }: &Facts<'a>) -> Vec<Listener<'a>> {
    let Service { spec, status, .. } = service;
    // A pod with two addresses is one instance, with the address of the Service's first family.
    let has_slices = |family: &&String| slices.iter().any(|slice| slice.address_type == **family);
    let family = spec.ip_families.iter().find(has_slices);
    let slices = slices.iter().filter(|slice| family.is_none_or(|family| slice.address_type == *family));
    let endpoints = slices.flat_map(|slice| slice.endpoints.iter().map(move |endpoint| (*slice, endpoint)));
    let node_of = |endpoint: &Endpoint| {
        nodes.get(&ObjectKey { namespace: String::new(), name: endpoint.node_name.clone()? })
    };
    let outside = |addresses: Vec<&'a String>| {
        let best = endpoints.clone().map(|(_, endpoint)| readiness(endpoint)).max();
        let listener = |address: &'a String| Listener {
            address,
            ports: numbered(&spec.ports, |port| port.number),
            readiness: best.unwrap_or(Readiness::NotReady),
            pod: None,
            node: None,
            zone: None,
        };
        addresses.into_iter().map(listener).collect()
    };
    let on_node = |(_, endpoint): (_, &'a Endpoint)| {
        let node = node_of(endpoint)?;
        // A node port is open only in the families of its Service.
        let is_served = |address: &&NodeAddress| {
            let family = if address.address.contains(':') { "IPv6" } else { "IPv4" };
            spec.ip_families.is_empty() || spec.ip_families.iter().any(|served| served == family)
        };
        let of_kind =
            |kind| node.status.addresses.iter().filter(is_served).find(|address| address.kind == kind);
        Some(Listener {
            address: &of_kind("ExternalIP").or_else(|| of_kind("InternalIP"))?.address,
            ports: numbered(&spec.ports, |port| port.on_nodes),
            readiness: readiness(endpoint),
            pod: None,
            node: Some(node),
            zone: None,
        })
    };
    let at_endpoint = |(slice, endpoint): (&'a EndpointSlice, &'a Endpoint)| {
        Some(Listener {
            address: endpoint.addresses.first()?,
            ports: numbered(&slice.ports, |port| port.number),
            readiness: readiness(endpoint),
            pod: endpoint.target_ref.as_ref().map(|target| target.name.as_str()),
            node: node_of(endpoint),
            zone: endpoint.zone.as_deref(),
        })
    };
    let ingress = status.load_balancer.ingress.iter();
    match kind {
        _ if !spec.external_ips.is_empty() => outside(spec.external_ips.iter().collect()),
        "LoadBalancer" => {
            outside(ingress.filter_map(|one| one.ip.as_ref().or(one.hostname.as_ref())).collect())
        }
        "NodePort" => endpoints.filter_map(on_node).collect(),
        _ => endpoints.filter_map(at_endpoint).collect(),
    }
}

fn readiness(endpoint: &Endpoint) -> Readiness {
    // With `publishNotReadyAddresses`, a terminating pod is still called ready.
    match (endpoint.conditions.terminating, endpoint.conditions.ready) {
        (Some(true), _) => Readiness::Terminating,
        (_, Some(false)) => Readiness::NotReady,
        (_, Some(true) | None) => Readiness::Ready,
    }
}

/// Names and numbers of ports, in the order of the names. The order in a slice differs from one write to the next.
fn numbered(ports: &[Port], number: fn(&Port) -> i64) -> Vec<(&str, u32)> {
    let valid =
        ports.iter().filter_map(|port| Some((port.name.as_str(), u16::try_from(number(port)).ok()?.into())));
    let mut ports: Vec<_> = valid.filter(|(_, number)| *number > 0).collect();
    ports.sort_unstable();
    ports
}

impl Listener<'_> {
    /// Name and number of the chosen port. `None` if it has no port with that name.
    fn port(&self, choice: &PortChoice) -> Option<(&str, u32)> {
        let mut ports = self.ports.iter().copied();
        match choice {
            PortChoice::Named(wanted) => ports.find(|(name, _)| name == wanted),
            PortChoice::Number(wanted) => ports.find(|(_, number)| number == wanted).or(Some(("", *wanted))),
        }
    }

    fn row(&self, service: &ObjectKey, form: &Form, (default, port): (&str, u32)) -> Row {
        let named = self.ports.iter().filter(|(name, _)| !name.is_empty());
        let ports = named.map(|&(name, port)| v1::ServicePort {
            name: name.into(),
            port,
            is_default: name == default,
        });
        let ports: Vec<_> = ports.collect();
        let service = v1::Service {
            id: instance_id(service, self.address, port),
            name: form.name.clone(),
            tags: form.tags.clone(),
            address: self.address.to_owned(),
            port,
            meta: self.meta(service, form, &ports),
            weights: Some(v1::Weights { passing: form.weight, warning: 1 }),
            ports,
            locality: self.locality(),
            ..v1::Service::default()
        };
        Row { service, readiness: Some(self.readiness) }
    }

    fn meta(&self, service: &ObjectKey, form: &Form, ports: &[v1::ServicePort]) -> BTreeMap<String, String> {
        let own = [
            (SOURCE, Some(KUBERNETES)),
            (NAMESPACE, Some(&service.namespace)),
            (POD_NAME, self.pod),
            (NODE_NAME, self.node.map(|node| node.metadata.name.as_str())),
        ];
        let mut meta = form.meta.clone();
        meta.extend(own.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))));
        let of_ports = ports.iter().map(|port| (format!("{PORT_META}{}", port.name), port.port.to_string()));
        let room = META_PAIRS_MAX.saturating_sub(meta.len());
        meta.extend(of_ports.take(room));
        meta
    }

    fn locality(&self) -> Option<v1::Locality> {
        let labels = self.node.map(|node| &node.metadata.labels);
        let region = labels.and_then(|labels| labels.region.clone()).unwrap_or_default();
        let zone = self.zone.or_else(|| labels?.zone.as_deref()).unwrap_or_default().to_owned();
        Some(v1::Locality { region, zone }).filter(|locality| *locality != v1::Locality::default())
    }
}
