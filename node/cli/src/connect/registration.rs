//! A sidecar's own registration, and the ports in it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use spine_client::{Client, proto};
use spine_core::InstanceKey;
use tokio::time::sleep;

use crate::{
    Streams,
    claim::{Claim, is_busy},
};

/// Interval in which busy ports are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Reason for the maintenance of a sidecar whose check would pass, because another program listens on its port.
const PORT_IS_TAKEN: &str = "another program has the port of this sidecar";

/// Sidecar as it was registered when its command began.
pub(crate) struct OwnRegistration {
    client: Client,
    key: InstanceKey,
    /// `None` if the credential may not read it.
    service: Option<proto::Service>,
    /// False with `--proxy-id`.
    may_write: bool,
}

impl OwnRegistration {
    /// Reads a proxy that somebody else has registered.
    pub(super) async fn read(client: Client, key: InstanceKey) -> Self {
        let filter = format!("ID == {}", serde_json::json!(key.id.as_str()));
        let found = client.stale().catalog.node_instances(key.node.as_str(), &filter).await;
        let service = found.ok().flatten().and_then(|mut found| found.pop()?.service);
        Self { client, key, service, may_write: false }
    }

    /// Takes the response to the command's own registration.
    pub(super) fn of(client: Client, key: InstanceKey, registered: proto::RegisterSidecarResponse) -> Self {
        let proto::RegisterSidecarResponse { id, service, address, port, upstreams, .. } = registered;
        let proxy = Some(proto::Proxy { destination: service, upstreams, ..Default::default() });
        let service = proto::Service { id, address, port, proxy, ..Default::default() };
        Self { client, key, service: Some(service), may_write: true }
    }

    /// Waits until a predecessor has ended, and the sidecar's ports are free. Envoy would run without a busy one,
    /// and pass its check.
    pub(super) async fn await_ports(&self, streams: &mut Streams<'_>) -> Claim {
        let Some(own) = self.listens_at().await else { return Claim::NONE };
        let upstreams =
            self.service.iter().filter_map(|it| it.proxy.as_ref()).flat_map(|proxy| &proxy.upstreams);
        let upstreams =
            upstreams.filter_map(|it| socket_address(&it.bind_address, it.bind_port, Ipv4Addr::LOCALHOST));
        let ports: Vec<_> = [own].into_iter().chain(upstreams).collect();
        let mut told = None;
        loop {
            let busy = ports.iter().copied().find(|port| is_busy(*port));
            // A predecessor closes its port long before it ends.
            let (obstacle, is_predecessor) = match (Claim::take(&format!("sidecar {own}")), busy) {
                (Some(claim), None) => {
                    self.end_maintenance(streams).await;
                    return claim;
                }
                (Some(_), Some(busy)) => (busy, false),
                (None, _) => (own, true),
            };
            if told.replace(obstacle) != Some(obstacle) {
                // A closed pipe must not stop the command.
                let _ = writeln!(streams.err, "note: {obstacle} is in use; Envoy starts once it is free");
                if self.may_write
                    && obstacle == own
                    && !is_predecessor
                    && !speaks_tls(own).await
                    && is_busy(own)
                {
                    let begun = self.maintenance().begin(PORT_IS_TAKEN).await;
                    warn_of(begun, "its check passes although it doesn't listen", streams);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Address that Envoy will bind: the sidecar's own, or that of its node.
    async fn listens_at(&self) -> Option<SocketAddr> {
        let proto::Service { address, port, .. } = self.service.as_ref()?;
        let mut host = address.clone();
        if host.is_empty() {
            let stored =
                self.endpoints(&self.client).await.and_then(|mut found| found.pop()?.node?.definition);
            host = stored.unwrap_or_default().address;
        }
        socket_address(&host, *port, Ipv4Addr::UNSPECIFIED)
    }

    /// False if the registry says within this time that the sidecar is critical or gone.
    pub(super) async fn may_get_traffic(&self, within: Duration) -> bool {
        let endpoints = self.endpoints(&self.client.within(within).stale()).await;
        endpoints
            .is_none_or(|found| found.iter().any(|endpoint| endpoint.status() != proto::Status::Critical))
    }

    /// True if the registry says within this time that no other sidecar of the service can take calls.
    pub(super) async fn is_alone(&self, within: Duration) -> bool {
        let Some(proxy) = self.service.as_ref().and_then(|it| it.proxy.as_ref()) else { return false };
        let all = self.client.within(within).stale().catalog.mesh_instances(&proxy.destination, "").await;
        let all = all.unwrap_or_default();
        let is_own = |it: &proto::Endpoint| {
            let id = it.instance.as_ref().and_then(|instance| Some(instance.service.as_ref()?.id.as_str()));
            self.is_on_own_node(it) && id == Some(self.key.id.as_str())
        };
        all.iter().any(is_own) && all.iter().all(|it| is_own(it) || it.status() == proto::Status::Critical)
    }

    fn is_on_own_node(&self, endpoint: &proto::Endpoint) -> bool {
        endpoint.node.as_ref().is_some_and(|node| node.name.eq_ignore_ascii_case(self.key.node.as_str()))
    }

    /// The sidecar with its checks. `None` if it can't be read.
    async fn endpoints(&self, client: &Client) -> Option<Vec<proto::Endpoint>> {
        let service = &self.service.as_ref()?.proxy.as_ref()?.destination;
        let filter = format!("Service.ID == {}", serde_json::json!(self.key.id.as_str()));
        let mut found = client.catalog.mesh_instances(service, &filter).await.ok()?;
        found.retain(|it| self.is_on_own_node(it));
        // A reader without the right to the node gets an empty list too.
        (!found.is_empty()).then_some(found)
    }

    /// Ends the maintenance that this or an earlier command has begun. That of an operator stays.
    async fn end_maintenance(&self, streams: &mut Streams<'_>) {
        let endpoints = if self.may_write { self.endpoints(&self.client).await } else { None };
        let mut checks = endpoints.iter().flatten().flat_map(|endpoint| &endpoint.checks);
        if checks.any(|check| check.definition.as_ref().is_some_and(|it| it.notes == PORT_IS_TAKEN)) {
            warn_of(self.maintenance().end().await, "it stays in maintenance, and gets no calls", streams);
        }
    }

    fn maintenance(&self) -> spine_client::Maintenance {
        self.client.catalog.maintenance(Some(self.key.node.as_str()), self.key.id.as_str())
    }
}

fn warn_of<T>(result: Result<T, spine_client::Error>, consequence: &str, streams: &mut Streams<'_>) {
    if let Err(error) = result {
        let _ = writeln!(streams.err, "warning: the sidecar can't be changed, so {consequence}: {error}");
    }
}

fn socket_address(host: &str, port: u32, default: Ipv4Addr) -> Option<SocketAddr> {
    let port = u16::try_from(port).ok().filter(|port| *port != 0)?;
    Some((host.parse::<IpAddr>().unwrap_or(default.into()), port).into())
}

/// True if a port shows a certificate. Then it may be a sidecar that serves, and must not lose its calls.
async fn speaks_tls(address: SocketAddr) -> bool {
    let Ok(client) = super::local_http_client().timeout(Duration::from_secs(3)).build() else { return true };
    let Err(error) = client.get(format!("https://{address}/")).send().await else { return true };
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(&error);
    while let Some(error) = cause {
        if let Some(rustls::Error::InvalidCertificate(_)) = error.downcast_ref() {
            return true;
        }
        // The source of an I/O error skips the error that it wraps.
        let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = wrapped.map(|inner| inner as _).or_else(|| error.source());
    }
    false
}
