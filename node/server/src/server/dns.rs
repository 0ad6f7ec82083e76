//! DNS of a server: datagrams and connections on its port, and the questions that host agents pass on.
//!
//! `spine_dns` answers the messages. This module carries them, and passes those about other names on to
//! recursors.

mod forward;
mod tcp;
mod udp;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::join_all;
use spine_consul::{HostQuestion, ServerTokens, host::DnsProfile};
use spine_dns::{Allowance, AskingHost, Dns, Reply, Transport, limits::DNS_RECURSIONS_MAX};
use spine_registry::{Registry, registry::Credential};
use spine_replica::{World, world::net::Listener};
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

pub use self::{
    forward::DnsForwarder,
    tcp::{read_message, write_message},
};
use super::{
    ServeError,
    bind::{self, PortListener},
    clients::gate::PortGate,
    datagram::DatagramSocket,
    port::RunningPort,
};
use crate::{
    config::{DnsConfig, Endpoint, HostPort},
    telemetry::metrics::Metrics,
};

/// Attempts to find a port that is free for both protocols, if any will do.
const PORT_ATTEMPTS: usize = 16;

/// Sockets of the port, bound but not answering yet.
pub(super) struct DnsListener {
    udp: Vec<DatagramSocket>,
    tcp: PortListener,
}

impl DnsListener {
    /// Binds all addresses for both protocols.
    pub(super) async fn bind(world: &World, endpoint: &Endpoint) -> Result<Self, ServeError> {
        let bound = bind::each("--dns-addr", endpoint, |address| bind_both(world, address)).await?;
        let (udp, tcp) = bound.into_iter().unzip();
        Ok(Self { udp, tcp: PortListener::new(tcp) })
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.tcp.addresses()
    }
}

async fn bind_both(world: &World, address: SocketAddr) -> io::Result<(DatagramSocket, Arc<dyn Listener>)> {
    for attempt in 1.. {
        let tcp = world.net.listen(address).await?;
        match DatagramSocket::bind(tcp.address()?) {
            Ok(udp) => return Ok((udp, tcp)),
            // The system chose a port for connections alone.
            Err(_) if address.port() == 0 && attempt < PORT_ATTEMPTS => {}
            Err(error) => return Err(error),
        }
    }
    unreachable!("the loop ends with a result")
}

/// Creates the DNS interface.
fn interface(config: &DnsConfig, datacenter: &str, registry: Arc<dyn Registry>) -> Arc<Dns> {
    let settings = spine_dns::Settings {
        domains: config.domains.clone(),
        only_passing: config.only_passing,
        service_ttls: config.service_ttls.clone(),
        node_ttl: config.node_ttl,
        has_recursors: !config.recursors.is_empty(),
        truncate: config.truncate,
        credential: config.token.as_ref().map(|token| Credential::Secret(token.expose().into())),
        ..spine_dns::Settings::new(datacenter)
    };
    Arc::new(Dns::new(registry, settings))
}

/// Parts that all who answer questions share.
pub(super) struct Parts {
    /// DNS interface of the registry, once the server is ready.
    dns: OnceLock<Arc<Dns>>,
    recursors: DnsForwarder,
    /// Places for the questions that wait for a recursor.
    recursions: Semaphore,
    allowance: Allowance,
    metrics: Arc<Metrics>,
}

/// Answers messages until the stop signal.
pub(super) fn serve(
    listener: DnsListener,
    port: Arc<Parts>,
    gate: PortGate,
    stop: &watch::Receiver<bool>,
) -> RunningPort {
    let DnsListener { udp, tcp } = listener;
    let udp = join_all(udp.into_iter().map(|socket| udp::serve(port.clone(), socket, stop.clone())));
    let tcp = tcp::serve(port, Arc::new(tcp), gate, stop.clone());
    RunningPort(tokio::spawn(async {
        tokio::join!(udp, tcp);
    }))
}

impl Parts {
    pub(super) fn new(recursors: &[SocketAddr], world: &World, metrics: &Arc<Metrics>) -> Self {
        let recursors = recursors.iter().map(|it| HostPort::new(it.ip().to_string(), it.port())).collect();
        Self {
            dns: OnceLock::new(),
            recursors: DnsForwarder::new(recursors, world.net.clone(), world.rng.clone()),
            recursions: Semaphore::new(DNS_RECURSIONS_MAX),
            allowance: Allowance::new(world.rng.bits(), Instant::now()),
            metrics: metrics.clone(),
        }
    }

    /// Answers from the registry from now on. To be called once.
    pub(super) fn set_ready(&self, config: &DnsConfig, datacenter: &str, registry: Arc<dyn Registry>) {
        let is_first = self.dns.set(interface(config, datacenter, registry)).is_ok();
        debug_assert!(is_first, "a server becomes ready once");
    }

    /// Reads the registry with the tokens that an operator has set.
    pub(super) fn use_tokens(&self, tokens: &ServerTokens) {
        if let Some(dns) = self.dns.get() {
            dns.use_credential(tokens.dns.as_ref(), tokens.default.as_ref());
        }
    }

    /// Settings for the agents that answer from their copies. `None` until the server is ready.
    pub(super) fn profile(&self) -> Option<DnsProfile> {
        let settings = self.dns.get()?.settings();
        Some(DnsProfile {
            domains: settings.domains.iter().map(ToString::to_string).collect(),
            datacenter: settings.datacenter,
            only_passing: settings.only_passing,
            service_ttls: settings.service_ttls.entries(),
            has_recursors: settings.has_recursors,
            truncate: settings.truncate,
            has_credential: settings.credential.is_some(),
        })
    }

    /// Settings with which the registry is read. `None` until the server is ready.
    pub(super) fn access(&self) -> Option<spine_registry::feed::DnsAccess> {
        self.dns.get().map(|dns| dns.access())
    }

    /// Answers a message that the agent of a host passes on. `None` if it is no question.
    pub(super) async fn answer_host(self: Arc<Self>, question: HostQuestion) -> Option<Vec<u8>> {
        let HostQuestion { host, address, credential, is_datagram, message } = question;
        let transport = if is_datagram { Transport::Udp } else { Transport::Tcp };
        let began = self.metrics.now();
        let reply = match self.dns.get() {
            Some(dns) => {
                dns.clone()
                    .answer_host(&message, transport, AskingHost { node: host, address, credential })
                    .await
            }
            None => spine_dns::unavailable(&message),
        };
        let Reply::Answer(answer) = self.complete(Some(reply), &message, transport).await else {
            return None;
        };
        self.answered(&answer, began);
        Some(answer)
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
            Reply::Recurse => match self.recurse(message, transport).await {
                Some(answer) => Reply::Answer(answer),
                None => spine_dns::unavailable(message),
            },
            Reply::Resolve(unresolved) => {
                Reply::Answer(self.recursors.complete(*unresolved, transport, &self.recursions).await)
            }
            Reply::Answer(_) | Reply::Silence => reply,
        }
    }

    /// Asks the recursors. `None` if none answers, or if too many questions wait for them.
    async fn recurse(&self, question: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let _place = self.recursions.try_acquire().ok()?;
        self.recursors.ask(question, transport).await
    }

    /// Counts an answer.
    fn answered(&self, answer: &[u8], began: Duration) {
        let took = self.metrics.now().saturating_sub(began);
        self.metrics.request("dns", spine_dns::outcome(answer), Some(took));
    }
}
