//! Short form of common registrations.

use std::{collections::BTreeMap, time::Duration};

use spine_proto::v1::{self, check_definition::Kind};

/// Registration of a service instance, with the most common options.
/// [`proto::RegisterRequest`](crate::proto::RegisterRequest) has all of them.
///
/// It replaces the instance with the same id as a whole: tags, ports and a locality that it doesn't set are
/// cleared.
#[derive(Clone, Debug)]
#[must_use]
pub struct Registration {
    node: String,
    service: v1::Service,
    checks: Vec<v1::CheckDefinition>,
}

impl Registration {
    /// Creates a registration of `service` at `address`, a host name or an IP address, and `port`. The
    /// instance's id consists of all three, so another address is another instance.
    pub fn new(service: &str, address: &str, port: u16) -> Self {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        // All fields are named, so that the compiler asks whether a new one needs a method.
        let service = v1::Service {
            id: format!("{service}@{host}:{port}"),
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
        };
        Self { node: String::new(), service, checks: Vec::new() }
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

    /// Adds a tag.
    pub fn tag(mut self, tag: &str) -> Self {
        self.service.tags.push(tag.to_owned());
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

    /// Adds a TTL check. The service reports its status with [`Health::report`](crate::Health::report) and
    /// the id of the check, `service:ID`. The check turns critical if no report arrives for this long.
    pub fn ttl_check(self, ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        self.check(v1::CheckDefinition { kind: Some(Kind::TtlMs(ttl_ms)), ..v1::CheckDefinition::default() })
    }

    /// Adds a check that sends an HTTP request every `interval`.
    pub fn http_check(self, url: &str, interval: Duration) -> Self {
        let probe =
            v1::HttpProbe { url: url.to_owned(), pace: Some(every(interval)), ..v1::HttpProbe::default() };
        self.check(v1::CheckDefinition { kind: Some(Kind::Http(probe)), ..v1::CheckDefinition::default() })
    }

    /// Adds a check that opens a TCP connection to `HOST:PORT` every `interval`.
    pub fn tcp_check(self, address: &str, interval: Duration) -> Self {
        let probe = v1::TcpProbe {
            address: address.to_owned(),
            tls: false,
            pace: Some(every(interval)),
            ..v1::TcpProbe::default()
        };
        self.check(v1::CheckDefinition { kind: Some(Kind::Tcp(probe)), ..v1::CheckDefinition::default() })
    }

    /// Adds a check that calls gRPC's standard health service at `HOST:PORT` every `interval`.
    pub fn grpc_check(self, address: &str, interval: Duration) -> Self {
        let probe = v1::GrpcProbe {
            address: address.to_owned(),
            pace: Some(every(interval)),
            ..v1::GrpcProbe::default()
        };
        self.check(v1::CheckDefinition { kind: Some(Kind::Grpc(probe)), ..v1::CheckDefinition::default() })
    }

    /// Adds a check with all options of its definition.
    pub fn check(mut self, check: v1::CheckDefinition) -> Self {
        self.checks.push(check);
        self
    }
}

fn every(interval: Duration) -> v1::Pace {
    v1::Pace { interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX), timeout_ms: 0 }
}

impl From<Registration> for v1::RegisterRequest {
    fn from(registration: Registration) -> Self {
        let Registration { node, service, checks } = registration;
        Self {
            node,
            node_definition: None,
            service: Some(service),
            checks,
            existing_checks: v1::ExistingChecks::Unspecified.into(),
            heartbeat_ms: None,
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
        let expected = expected.map(|kind| v1::CheckDefinition { kind: Some(kind), ..Default::default() });
        assert_eq!(v1::RegisterRequest::from(registration).checks, expected);
    }
}
