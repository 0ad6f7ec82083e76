//! Short form of common registrations.

mod proxy;
mod update;

use std::{collections::BTreeMap, time::Duration};

use spine_proto::v1::{self, check_definition::Kind};

pub use self::{proxy::Proxy, update::InstanceUpdate};

/// Registration of a service instance, with the most common options.
/// [`proto::RegisterRequest`](crate::proto::RegisterRequest) has all of them.
///
/// It replaces the instance with the same id as a whole: what it doesn't set is cleared.
///
/// ```
/// use std::time::Duration;
///
/// use spine_client::{Proxy, Registration};
///
/// let photo = Registration::new("photo", "10.0.0.7", 8080)
///     .version("v2")
///     .http_check("http://10.0.0.7:8080/health", Duration::from_secs(5))
///     .sidecar(Proxy::new().upstream("db", 9001));
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Registration {
    node: String,
    service: v1::Service,
    checks: Vec<v1::CheckDefinition>,
    sidecar: Option<v1::Sidecar>,
    existing_checks: v1::ExistingChecks,
    heartbeat_ms: Option<u64>,
}

impl Registration {
    /// Creates a registration of `service` at `address`, a host name or an IP address, and `port`. The
    /// instance's id consists of all three, so another address is another instance.
    pub fn new(service: &str, address: &str, port: u16) -> Self {
        // All fields are named, so that the compiler asks whether a new one needs a method.
        let service = v1::Service {
            id: default_id(service, address, port.into()),
            name: service.to_owned(),
            address: address.to_owned(),
            port: port.into(),
            tags: Vec::new(),
            tagged_addresses: BTreeMap::new(),
            meta: BTreeMap::new(),
            weights: None,
            socket_path: String::new(),
            kind: String::new(),
            ports: Vec::new(),
            locality: None,
            proxy: None,
            is_mesh_native: Some(false),
            enable_tag_override: Some(false),
        };
        Self {
            node: String::new(),
            service,
            checks: Vec::new(),
            sidecar: None,
            existing_checks: v1::ExistingChecks::Unspecified,
            heartbeat_ms: None,
        }
    }

    /// Sets the id of the instance, which must be unique on its node.
    pub fn id(mut self, id: &str) -> Self {
        id.clone_into(&mut self.service.id);
        self
    }

    /// Sets the node of the instance. Default: the node of the server that handles the request.
    pub fn node(mut self, node: &str) -> Self {
        node.clone_into(&mut self.node);
        self
    }

    /// Sets the version, by which instances can be resolved. It is stored in the metadata for filters, and as
    /// a tag for DNS.
    pub fn version(self, version: &str) -> Self {
        self.meta("version", version).tag(version)
    }

    /// Sets the share of the traffic while the instance is passing. 0 means no traffic. Default: 1.
    pub fn weight(mut self, weight: u16) -> Self {
        self.service.weights = Some(v1::Weights { passing: weight.into(), warning: weight.min(1).into() });
        self
    }

    /// Sets the shares of the traffic while the instance is passing, and while a check is warning.
    pub fn weights(mut self, passing: u16, warning: u16) -> Self {
        self.service.weights = Some(v1::Weights { passing: passing.into(), warning: warning.into() });
        self
    }

    /// Adds a tag.
    pub fn tag(mut self, tag: &str) -> Self {
        self.service.tags.push(tag.to_owned());
        self
    }

    /// Lets others change the tags in the catalog: the agent that owns the instance takes them over.
    pub fn tag_override(mut self) -> Self {
        self.service.enable_tag_override = Some(true);
        self
    }

    /// Adds a pair of metadata.
    pub fn meta(mut self, key: &str, value: &str) -> Self {
        self.service.meta.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Adds a named port, for an instance that has several.
    pub fn named_port(mut self, name: &str, port: u16) -> Self {
        self.service.ports.push(v1::ServicePort {
            name: name.to_owned(),
            port: port.into(),
            is_default: false,
        });
        self
    }

    /// Adds the named port that callers in the service mesh use when they name none. It replaces an earlier
    /// default, which stays as a named port.
    pub fn default_port(mut self, name: &str, port: u16) -> Self {
        for earlier in &mut self.service.ports {
            earlier.is_default = false;
        }
        self.service.ports.push(v1::ServicePort {
            name: name.to_owned(),
            port: port.into(),
            is_default: true,
        });
        self
    }

    /// Sets the region and the zone of the instance. The zone may be empty. Default: the locality of its
    /// node.
    pub fn locality(mut self, region: &str, zone: &str) -> Self {
        self.service.locality = Some(v1::Locality { region: region.to_owned(), zone: zone.to_owned() });
        self
    }

    /// Adds a further address under a name, such as `wan`.
    pub fn tagged_address(mut self, name: &str, address: &str, port: u16) -> Self {
        let address = v1::ServiceAddress { address: address.to_owned(), port: port.into() };
        self.service.tagged_addresses.insert(name.to_owned(), address);
        self
    }

    /// Sets the path of the instance's Unix socket.
    pub fn socket_path(mut self, path: &str) -> Self {
        path.clone_into(&mut self.service.socket_path);
        self
    }

    /// Puts the instance into the service mesh without a proxy: it speaks the mesh's mutual TLS itself.
    pub fn mesh_native(mut self) -> Self {
        self.service.is_mesh_native = Some(true);
        self
    }

    /// Registers a sidecar with the instance. The server picks its port, which the response tells.
    pub fn sidecar(self, proxy: Proxy) -> Self {
        self.sidecar_at(0, proxy)
    }

    /// Registers a sidecar at this port with the instance.
    pub fn sidecar_at(self, port: u16, proxy: Proxy) -> Self {
        let service = v1::Service { port: port.into(), proxy: Some(proxy.into()), ..v1::Service::default() };
        self.sidecar_with(v1::Sidecar { service: Some(service), checks: Vec::new() })
    }

    /// Registers a sidecar with all of its options with the instance.
    pub fn sidecar_with(mut self, sidecar: v1::Sidecar) -> Self {
        self.sidecar = Some(sidecar);
        self
    }

    /// Makes the instance itself a proxy that stands for the service `destination`.
    pub fn proxy_for(mut self, destination: &str, proxy: impl Into<v1::Proxy>) -> Self {
        "connect-proxy".clone_into(&mut self.service.kind);
        self.service.proxy = Some(v1::Proxy { destination: destination.to_owned(), ..proxy.into() });
        self
    }

    /// Gives an instance without checks a lease of this length, once its registration is repeated regularly.
    /// Zero means none. Default: three repeats at even gaps count as a heartbeat (`--default-service-ttl`).
    pub fn heartbeat(mut self, ttl: Duration) -> Self {
        self.heartbeat_ms = Some(millis(ttl));
        self
    }

    /// Keeps the checks of the instance that this registration doesn't have, such as its maintenance.
    pub fn keep_other_checks(mut self) -> Self {
        self.existing_checks = v1::ExistingChecks::Keep;
        self
    }

    /// Adds a TTL check. The service reports its status with [`Health::report`](crate::Health::report) and
    /// the id of the check, `service:ID`. The check turns critical if no report arrives for this long.
    pub fn ttl_check(self, ttl: Duration) -> Self {
        self.check_of(Kind::TtlMs(millis(ttl)))
    }

    /// Adds a check that sends an HTTP request every `interval`.
    pub fn http_check(self, url: &str, interval: Duration) -> Self {
        let probe =
            v1::HttpProbe { url: url.to_owned(), pace: Some(every(interval)), ..v1::HttpProbe::default() };
        self.check_of(Kind::Http(probe))
    }

    /// Adds a check that opens a TCP connection to `HOST:PORT` every `interval`.
    pub fn tcp_check(self, address: &str, interval: Duration) -> Self {
        let probe = v1::TcpProbe {
            address: address.to_owned(),
            tls: false,
            pace: Some(every(interval)),
            ..v1::TcpProbe::default()
        };
        self.check_of(Kind::Tcp(probe))
    }

    /// Adds a check that calls gRPC's standard health service at `HOST:PORT` every `interval`.
    pub fn grpc_check(self, address: &str, interval: Duration) -> Self {
        let probe = v1::GrpcProbe {
            address: address.to_owned(),
            pace: Some(every(interval)),
            ..v1::GrpcProbe::default()
        };
        self.check_of(Kind::Grpc(probe))
    }

    /// Adds a check that copies the health of another instance on the same node.
    pub fn alias_check(self, instance: &str) -> Self {
        self.check_of(Kind::Alias(v1::AliasCheck { instance: instance.to_owned(), node: String::new() }))
    }

    /// Adds a check that copies the health of a node.
    pub fn node_alias_check(self, node: &str) -> Self {
        self.check_of(Kind::Alias(v1::AliasCheck { instance: String::new(), node: node.to_owned() }))
    }

    /// Adds a check with all options of its definition.
    pub fn check(mut self, check: v1::CheckDefinition) -> Self {
        self.checks.push(check);
        self
    }

    /// Returns true if the id is the default one, and lacks the address or the port that tell processes apart.
    pub(crate) fn has_ambiguous_id(&self) -> bool {
        let v1::Service { id, name, address, port, .. } = &self.service;
        (address.is_empty() || *port == 0) && *id == default_id(name, address, *port)
    }

    fn check_of(self, kind: Kind) -> Self {
        let replaces_secrets = matches!(kind, Kind::Http(_));
        self.check(v1::CheckDefinition {
            kind: Some(kind),
            replaces_secrets,
            ..v1::CheckDefinition::default()
        })
    }
}

fn default_id(service: &str, address: &str, port: u32) -> String {
    if address.contains(':') {
        format!("{service}@[{address}]:{port}")
    } else {
        format!("{service}@{address}:{port}")
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn every(interval: Duration) -> v1::Pace {
    v1::Pace { interval_ms: millis(interval), timeout_ms: 0 }
}

impl From<Registration> for v1::RegisterRequest {
    fn from(registration: Registration) -> Self {
        let Registration { node, service, checks, sidecar, existing_checks, heartbeat_ms } = registration;
        Self {
            node,
            node_definition: None,
            service: Some(service),
            checks,
            existing_checks: existing_checks.into(),
            heartbeat_ms,
            sidecar,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_ports_and_the_locality_are_in_the_request() {
        let registration = Registration::new("db", "10.0.0.1", 5432)
            .default_port("old", 5431)
            .default_port("sql", 5432)
            .named_port("metrics", 9187)
            .locality("eu", "eu-a");
        let service = v1::RegisterRequest::from(registration).service.unwrap();
        let ports: Vec<_> =
            service.ports.iter().map(|port| (&*port.name, port.port, port.is_default)).collect();
        assert_eq!(ports, [("old", 5431, false), ("sql", 5432, true), ("metrics", 9187, false)]);
        assert_eq!(service.locality, Some(v1::Locality { region: "eu".into(), zone: "eu-a".into() }));
    }

    #[test]
    fn each_probe_has_its_kind_target_and_interval() {
        let registration = Registration::new("web", "10.0.0.1", 80)
            .http_check("http://10.0.0.1/health", Duration::from_secs(1))
            .tcp_check("10.0.0.1:81", Duration::from_millis(2500))
            .grpc_check("10.0.0.1:82", Duration::from_secs(3));
        let pace = |interval_ms| Some(v1::Pace { interval_ms, timeout_ms: 0 });
        let expected = [
            Kind::Http(v1::HttpProbe {
                url: "http://10.0.0.1/health".into(),
                pace: pace(1000),
                ..Default::default()
            }),
            Kind::Tcp(v1::TcpProbe { address: "10.0.0.1:81".into(), pace: pace(2500), ..Default::default() }),
            Kind::Grpc(v1::GrpcProbe {
                address: "10.0.0.1:82".into(),
                pace: pace(3000),
                ..Default::default()
            }),
        ];
        let checks = v1::RegisterRequest::from(registration).checks;
        assert_eq!(checks.into_iter().filter_map(|check| check.kind).collect::<Vec<_>>(), expected);
    }
}
