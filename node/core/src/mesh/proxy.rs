//! Proxies: instances that take the connections of another service, and open those to its upstreams.

use core::net::IpAddr;
use std::{collections::BTreeSet, sync::Arc};

use crate::{
    catalog::Instance,
    command::{Service, ServicePort, Weights},
    id::{ServiceName, check_name},
    limits,
    outcome::Rejection,
    tagged::tagged_fields,
};

/// Kind of a proxy's instance.
pub const PROXY_KIND: &str = "connect-proxy";
/// End of the default id and service name of a sidecar. They begin with those of its instance.
pub const SIDECAR_SUFFIX: &str = "-sidecar-proxy";
/// Metadata key of a sidecar with the port of its metrics, for the service discovery of Prometheus.
pub const METRICS_PORT_KEY: &str = "metrics_port";

tagged_fields! {
    /// Settings of a proxy. Other proxies connect to the port of its instance.
    pub Proxy encoded as ProxyField {
        /// Name of the service that the proxy stands for.
        destination: Arc<str> => Destination,
        /// Id of that service's instance on the same node. Empty if the proxy isn't a sidecar.
        destination_id: Arc<str> => DestinationId,
        /// IP address at which the proxy reaches the instance. Empty for 127.0.0.1.
        local_address: Arc<str> => LocalAddress,
        /// Port at which the proxy reaches the instance. 0 if the instance only calls others.
        local_port: u16 => LocalPort,
        /// Named ports of the instance.
        local_ports: Vec<ServicePort> => LocalPorts,
        /// Services that the instance calls through the proxy.
        upstreams: Vec<Upstream> => Upstreams,
        /// Further settings as a JSON object. Empty if there are none.
        config: Arc<str> => Config,
        /// Port at which the proxy serves its metrics. 0 if it doesn't.
        metrics_port: u16 => MetricsPort,
        /// True if the sidecar is removed together with its instance.
        ends_with_instance: bool => EndsWithInstance,
        /// True if tags, metadata, weights and local ports of the sidecar change with those of its instance.
        follows_instance: bool => FollowsInstance,
        /// True if the registry chose the sidecar's port.
        has_assigned_port: bool => HasAssignedPort,
    }
}

tagged_fields! {
    /// Service that an instance calls through a local port of its proxy.
    pub Upstream encoded as UpstreamField {
        /// Name of the service.
        service: Arc<str> => Service,
        /// Name of the service's port. Empty for the default one.
        port_name: Arc<str> => PortName,
        /// Data centre of the service. Empty for this one.
        datacenter: Arc<str> => Datacenter,
        /// IP address at which the proxy listens. Empty for 127.0.0.1.
        bind_address: Arc<str> => BindAddress,
        /// Port at which the proxy listens.
        bind_port: u16 => BindPort,
        /// Further settings as a JSON object. Empty if there are none.
        config: Arc<str> => Config,
    }
}

impl Proxy {
    /// Validates the proxy together with its own instance, regardless of the state.
    pub(crate) fn check(&self, own: Option<&Service>) -> Result<(), Rejection> {
        let Some(own) = own.filter(|own| *own.kind == *PROXY_KIND) else {
            return Err(Rejection::invalid(format!("a proxy must be a service of kind {PROXY_KIND:?}")));
        };
        check_name("destination service of a proxy", &self.destination)?;
        if *self.destination == *super::ANY_SERVICE || *self.destination_id == *own.id.as_str() {
            return Err(Rejection::invalid("a proxy must stand for one service, and not for itself"));
        }
        if own.port == 0 {
            return Err(Rejection::invalid("a proxy needs a port"));
        }
        local_ip("local service address", &self.local_address)?;
        if self.upstreams.len() > limits::UPSTREAMS_MAX {
            return Err(Rejection::too_many("upstreams", limits::UPSTREAMS_MAX));
        }
        let mut bound = BTreeSet::new();
        for Upstream { service, bind_address, bind_port, .. } in &self.upstreams {
            check_name("service of an upstream", service)?;
            let address = local_ip("local bind address", bind_address)?;
            if *bind_port == 0 || !bound.insert((address, bind_port)) {
                return Err(Rejection::invalid(format!(
                    "upstream {service:?} needs a local port of its own"
                )));
            }
        }
        Ok(())
    }

    /// Copies to a sidecar what it shares with its instance. Callers choose sidecars by these tags, metadata
    /// and weights.
    pub(crate) fn inherit(&mut self, own: &mut Service, instance: &Instance) {
        let from = &instance.service;
        let all = self.follows_instance;
        if all || own.tags.is_empty() {
            own.tags.clone_from(&from.tags);
        }
        if all || own.meta.is_empty() {
            own.meta.clone_from(&from.meta);
        }
        if all || own.weights == Weights::default() {
            own.weights = from.weights;
        }
        self.local_ports.clone_from(&instance.details.ports);
        if all || self.local_port == 0 {
            let default = self.local_ports.iter().find(|port| port.is_default);
            self.local_port = default.map_or(from.port, |port| port.port);
        }
        if self.metrics_port != 0 && own.meta.len() < limits::META_PAIRS_MAX {
            own.meta.insert(METRICS_PORT_KEY.into(), self.metrics_port.to_string().into());
        }
    }
}

fn local_ip(what: &str, address: &str) -> Result<IpAddr, Rejection> {
    if address.is_empty() {
        return Ok([127, 0, 0, 1].into());
    }
    let wrong = |_| Rejection::invalid(format!("{what} {address:?} must be an IP address"));
    address.parse().map_err(wrong)
}

impl Instance {
    /// Service that this instance is a proxy for, in lower case.
    pub fn proxied_service(&self) -> Option<ServiceName> {
        let proxy = self.details.proxy.as_ref()?;
        Some(ServiceName::parse(&proxy.destination).ok()?.folded())
    }

    /// Calls that this instance makes as a proxy.
    pub(crate) fn calls(&self) -> impl Iterator<Item = ProxiedCall> {
        let caller = self.proxied_service();
        let upstreams = self.details.proxy.iter().flat_map(|proxy| &proxy.upstreams);
        upstreams.filter_map(move |upstream| {
            let upstream = ServiceName::parse(&upstream.service).ok()?.folded();
            Some(ProxiedCall { upstream, caller: caller.clone()? })
        })
    }
}

/// Service that calls another one through a proxy. Both names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProxiedCall {
    pub upstream: ServiceName,
    pub caller: ServiceName,
}
