//! Port for DNS: datagrams and connections.
//!
//! `spine_dns` answers the messages. This module carries them, and passes those about other names on to
//! recursors.

mod recursor;
mod tcp;
mod udp;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use spine_dns::{Allowance, Dns, Reply, Transport};
use spine_registry::{Registry, registry::Credential};
use spine_replica::{World, world::net::Listener};
use tokio::{net::UdpSocket, sync::watch, time::Instant};

use self::recursor::Recursors;
use super::{clients::ClientConnections, port::RunningPort};
use crate::{config::DnsConfig, telemetry::metrics::Metrics};

/// Attempts to find a port that is free for both protocols, if any will do.
const PORT_ATTEMPTS: usize = 16;

/// Sockets of the port, bound but not answering yet.
pub(super) struct DnsListener {
    udp: UdpSocket,
    tcp: Arc<dyn Listener>,
}

impl DnsListener {
    /// Binds the address for both protocols.
    #[expect(
        clippy::disallowed_methods,
        reason = "World's network has no datagrams, and a simulated server no DNS"
    )]
    pub(super) async fn bind(world: &World, address: SocketAddr) -> io::Result<Self> {
        for attempt in 1.. {
            let tcp = world.net.listen(address).await?;
            match UdpSocket::bind(tcp.address()?).await {
                Ok(udp) => return Ok(Self { udp, tcp }),
                // The system chose a port for connections alone.
                Err(_) if address.port() == 0 && attempt < PORT_ATTEMPTS => {}
                Err(error) => return Err(error),
            }
        }
        unreachable!("the loop ends with a result")
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.udp.local_addr().ok()
    }
}

/// DNS interface of the registry, once the server is ready.
pub(super) type ReadyDns = Arc<OnceLock<Arc<Dns>>>;

/// Creates the DNS interface.
pub(super) fn interface(config: &DnsConfig, datacenter: &str, registry: Arc<dyn Registry>) -> Arc<Dns> {
    let settings = spine_dns::Settings {
        domains: config.domains.clone(),
        only_passing: config.only_passing,
        service_ttls: config.service_ttls.clone(),
        node_ttl: config.node_ttl,
        has_recursors: !config.recursors.is_empty(),
        truncate: config.truncate,
        credential: config.token.as_ref().map(|token| Credential(token.expose().into())),
        ..spine_dns::Settings::new(datacenter)
    };
    Arc::new(Dns::new(registry, settings))
}

/// Parts that all tasks of the port share.
pub(super) struct Parts {
    dns: ReadyDns,
    recursors: Recursors,
    allowance: Allowance,
    metrics: Arc<Metrics>,
}

/// Limits of the port's connections.
pub(super) struct ConnectionLimits {
    pub(super) connections_max: usize,
    pub(super) clients: ClientConnections,
}

/// Answers messages until the stop signal.
pub(super) fn serve(
    listener: DnsListener,
    parts: Parts,
    limits: ConnectionLimits,
    stop: &watch::Receiver<bool>,
) -> RunningPort {
    let (port, DnsListener { udp, tcp }) = (Arc::new(parts), listener);
    let udp = udp::serve(port.clone(), udp, stop.clone());
    let tcp = tcp::serve(port, tcp, limits, stop.clone());
    RunningPort(tokio::spawn(async {
        tokio::join!(udp, tcp);
    }))
}

impl Parts {
    pub(super) fn new(
        dns: ReadyDns,
        recursors: &[SocketAddr],
        world: &World,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            dns,
            recursors: Recursors::new(recursors, world),
            allowance: Allowance::new(world.rng.bits(), Instant::now()),
            metrics: metrics.clone(),
        }
    }

    /// Answers a message from the registry, or says that a recursor must. `None` if a template must be
    /// compiled first.
    fn reply(&self, message: &[u8], transport: Transport) -> Option<Reply> {
        match self.dns.get() {
            Some(dns) => dns.try_answer(message, transport),
            None => Some(spine_dns::unavailable(message)),
        }
    }

    /// Completes a reply: waits for the compilation of a template, and for recursors.
    async fn complete(&self, reply: Option<Reply>, message: &[u8], transport: Transport) -> Reply {
        let reply = match (reply, self.dns.get()) {
            (Some(reply), _) => reply,
            (None, Some(dns)) => dns.clone().answer_in_turn(message, transport).await,
            (None, None) => spine_dns::unavailable(message),
        };
        match reply {
            Reply::Recurse => match self.recursors.ask(message, transport).await {
                Some(answer) => Reply::Answer(answer),
                None => spine_dns::unavailable(message),
            },
            Reply::Resolve(unresolved) => {
                let resolved = self.recursors.ask(unresolved.question(), transport).await;
                Reply::Answer(unresolved.answer(resolved.as_deref()))
            }
            Reply::Answer(_) | Reply::Silence => reply,
        }
    }

    /// Counts an answer.
    fn answered(&self, answer: &[u8], began: Duration) {
        let took = self.metrics.now().saturating_sub(began);
        self.metrics.request("dns", spine_dns::outcome(answer), Some(took));
    }
}
