//! Short form of the settings of a proxy.

use spine_proto::v1;

/// Settings of a proxy of the service mesh, for [`Registration::sidecar`](super::Registration::sidecar) and
/// [`Registration::proxy_for`](super::Registration::proxy_for).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Proxy(v1::Proxy);

impl Proxy {
    /// Creates settings without upstreams.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service that the instance calls at this port of 127.0.0.1.
    pub fn upstream(self, service: &str, local_port: u16) -> Self {
        let service = service.to_owned();
        self.upstream_with(v1::Upstream { service, bind_port: local_port.into(), ..v1::Upstream::default() })
    }

    /// Adds an upstream with all of its options.
    pub fn upstream_with(mut self, upstream: v1::Upstream) -> Self {
        self.0.upstreams.push(upstream);
        self
    }

    /// Sets the IP address and the port at which the proxy reaches its instance. Default of a sidecar:
    /// 127.0.0.1, and the instance's port.
    pub fn local(mut self, address: &str, port: u16) -> Self {
        address.clone_into(&mut self.0.local_address);
        self.0.local_port = port.into();
        self
    }

    /// Sets the port at which the proxy serves its metrics.
    pub fn metrics_port(mut self, port: u16) -> Self {
        self.0.metrics_port = port.into();
        self
    }

    /// Sets further settings: the JSON object that is `Proxy.Config` in Consul's API.
    pub fn config_json(mut self, json: &str) -> Self {
        json.clone_into(&mut self.0.config_json);
        self
    }
}

impl From<Proxy> for v1::Proxy {
    fn from(proxy: Proxy) -> Self {
        proxy.0
    }
}
