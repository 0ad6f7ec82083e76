//! DNS for the host's programs. Questions for services are answered from the agent's copy while that is current.
//! Others go to the servers through the pool. While none answers, a service's last list serves, and for other names the
//! last response.

mod corrections;
mod local;
mod message;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::FutureExt;
use http::{HeaderValue, Method};
use parking_lot::Mutex;
use spine_consul::host::{DNS_PROFILE, HOST_ADDRESS, path};
use spine_dns::{Transport, Unresolved};
use spine_replica::world::{
    net::{Listener, Net, Stream},
    rng::Rng,
};
use spine_server::{
    config::HostPort,
    server::{
        datagram::{DatagramSender, DatagramSocket},
        dns::{DnsForwarder, read_message, write_message},
        gate::Reserves,
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::timeout,
};

pub(super) use self::corrections::{KeptResponse, OwnInstance};
use self::{
    local::LocalDns,
    message::{HEADER_BYTES, MESSAGE_BYTES_MAX, NXDOMAIN, REFUSED, SERVFAIL},
};
use super::{
    host::{Host, Waiting},
    listen::{accept, bind},
    options::DnsSettings,
    servers::{Lane, ServerRequest},
    tokens::TokenKind,
};
use crate::limits::{AGENT_DNS_QUESTIONS_MAX, AGENT_DNS_RECURSIONS_MAX};

/// Time that a client may let pass between two questions on a TCP connection.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// Time after which a kept response replaces that of a slow or silent server. Resolvers give up after 5 s.
const SERVER_WAIT_MAX: Duration = Duration::from_millis(3_500);

/// Question without what differs each time: see [`message::recognizable`]. Responses over UDP may be cut, so they
/// are kept apart.
pub(super) type QuestionKey = (Transport, Box<[u8]>);

/// Relay between the host's programs and the servers.
pub(super) struct DnsRelay {
    host: Arc<Host>,
    local: LocalDns,
    /// DNS ports of the servers, if the options name them.
    ports: Option<DnsForwarder>,
    recursors: Option<DnsForwarder>,
    /// Domains that never go to the recursors.
    domains: Vec<String>,
    questions: Arc<Semaphore>,
    recursions: Semaphore,
    refusal: Mutex<Waiting>,
}

/// Bound ports of a relay.
pub(super) struct DnsPorts {
    udp: Arc<DatagramSocket>,
    tcp: Arc<dyn Listener>,
}

impl DnsPorts {
    /// Binds an address for UDP and TCP.
    pub(super) async fn bind(net: &dyn Net, at: &HostPort) -> io::Result<Self> {
        let tcp = bind(net, at).await?;
        let udp = Arc::new(DatagramSocket::bind(tcp.address()?)?);
        Ok(Self { udp, tcp })
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.tcp.address()
    }
}

impl DnsRelay {
    pub(super) fn new(host: Arc<Host>, settings: DnsSettings, rng: &Arc<dyn Rng>) -> Self {
        let forwarder = |servers| DnsForwarder::new(servers, host.servers.dialer.net.clone(), rng.clone());
        let recursors = Some(settings.recursors).filter(|recursors| !recursors.is_empty());
        Self {
            local: LocalDns::new(&host, rng.bits()),
            ports: settings.servers.map(forwarder),
            recursors: recursors.map(forwarder),
            domains: settings.domains,
            questions: Arc::new(Semaphore::new(AGENT_DNS_QUESTIONS_MAX)),
            recursions: Semaphore::new(AGENT_DNS_RECURSIONS_MAX),
            refusal: Mutex::default(),
            host,
        }
    }

    /// Answers questions until it is dropped.
    pub(super) async fn serve(self: Arc<Self>, ports: DnsPorts) {
        let mut tasks = JoinSet::new();
        let mut connections = JoinSet::new();
        let gate = self.host.gate.for_port(AGENT_DNS_QUESTIONS_MAX, Reserves::None);
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        loop {
            tokio::select! {
                Some(_) = tasks.join_next() => {}
                received = ports.udp.recv_from(&mut buffer) => {
                    let Ok((length, client)) = received else { continue };
                    // A task would cost as much as the answer.
                    if let Some(response) = self.of_copy(Transport::Udp, &buffer[..length]) {
                        send(&ports.udp, &response, client).await;
                        continue;
                    }
                    let Some(permit) = self.admit() else { continue };
                    let relay = self.clone();
                    let question = buffer[..length].to_vec();
                    let udp = ports.udp.clone();
                    tasks.spawn(async move {
                        if let Some(response) = relay.answer(Transport::Udp, &question).await {
                            send(&udp, &response, client).await;
                        }
                        drop(permit);
                    });
                }
                (accepted, connection) = accept(&*ports.tcp, &gate, &mut connections) => {
                    let Some(permit) = self.admit() else { continue };
                    let relay = self.clone();
                    connections.spawn(async move {
                        // The client has left, or sent no DNS message.
                        let _ = relay.converse(accepted.stream).await;
                        drop((permit, connection));
                    });
                }
            }
        }
    }

    /// Permit for another question or connection. `None` if there are too many.
    fn admit(&self) -> Option<OwnedSemaphorePermit> {
        self.questions.clone().try_acquire_owned().ok()
    }

    /// Answers the questions of a TCP connection.
    async fn converse(self: &Arc<Self>, mut stream: Box<dyn Stream>) -> io::Result<()> {
        loop {
            let question = timeout(IDLE_TIME_MAX, read_message(&mut *stream)).await??;
            let response = match self.of_copy(Transport::Tcp, &question) {
                None => self.answer(Transport::Tcp, &question).await,
                response => response,
            };
            match response {
                Some(response) => write_message(&mut *stream, &response).await?,
                None => return Ok(()),
            }
        }
    }

    /// Recursors for a question, unless it is in a domain of the cluster.
    fn recursors_for(&self, question: &[u8]) -> Option<&DnsForwarder> {
        self.recursors.as_ref().filter(|_| !self.is_of_cluster(question))
    }

    fn is_of_cluster(&self, question: &[u8]) -> bool {
        self.domains.iter().any(|domain| message::is_in_domain(question, domain))
            || self.local.is_in_domain(question)
    }

    /// Answers a question from the copy, if that gives what a server would.
    fn of_copy(&self, transport: Transport, question: &[u8]) -> Option<Vec<u8>> {
        self.recursors_for(question).is_none().then(|| self.local.answer(&self.host, transport, question))?
    }

    /// Answers a question with the help of other servers. `None` if it isn't one.
    async fn answer(self: &Arc<Self>, transport: Transport, question: &[u8]) -> Option<Vec<u8>> {
        // Answering a response could start an endless exchange with another server.
        if question.len() < HEADER_BYTES || question[2] & 0x80 != 0 {
            return None;
        }
        // The servers pass other names on to their own recursors, which may be silent too.
        let is_own = self.is_of_cluster(question);
        let Ok(_permit) = (!is_own).then(|| self.recursions.try_acquire()).transpose() else {
            return Some(message::failure(question));
        };
        let Some(recursors) = &self.recursors else {
            return Some(self.of_cluster(transport, question).await);
        };
        if is_own {
            let response = self.of_cluster(transport, question).await;
            let unresolved =
                Unresolved::of_response(question, &response, transport, |it| !self.is_of_cluster(it));
            return Some(match unresolved {
                Some(unresolved) => recursors.complete(unresolved, transport, &self.recursions).await,
                None => response,
            });
        }
        // The catalog knows the names of its own addresses.
        if message::is_in_domain(question, "arpa") {
            let response = self.of_cluster(transport, question).await;
            if !matches!(message::code(&response), SERVFAIL | NXDOMAIN | REFUSED) {
                return Some(response);
            }
        }
        Some(recursors.ask(question, transport).await.unwrap_or_else(|| message::failure(question)))
    }

    /// Response of a server, or one from what the agent has last learned.
    async fn of_cluster(self: &Arc<Self>, transport: Transport, question: &[u8]) -> Vec<u8> {
        let key = (transport, message::recognizable(question).unwrap_or_else(|| question[2..].into()));
        let host = &*self.host;
        let kept = || {
            let of_list = self.local.answer_from_last_list(host, transport, question);
            of_list.or_else(|| host.memory.dns(&key).map(|kept| corrected(host, question, kept)))
        };
        if host.servers.are_lost()
            && let Some(kept) = kept()
        {
            return kept;
        }
        let mut asking = Box::pin(self.clone().ask_and_keep(key.clone(), question.to_vec()));
        let response = match timeout(SERVER_WAIT_MAX, &mut asking).await {
            Ok(response) => response,
            Err(_)
                if let Some(kept) = kept()
                    && let Some(permit) = self.admit() =>
            {
                // The late response must replace the kept one, or that would be repeated throughout an overload.
                tokio::spawn(asking.map(|_| drop(permit)));
                return kept;
            }
            Err(_) => asking.await,
        };
        match response {
            Some(response) if !message::is_failure(&response) => response,
            failure => kept().or(failure).unwrap_or_else(|| message::failure(question)),
        }
    }

    /// Asks the servers, and keeps their response unless it is a failure.
    async fn ask_and_keep(self: Arc<Self>, key: QuestionKey, question: Vec<u8>) -> Option<Vec<u8>> {
        let host = &*self.host;
        let response = self.ask_servers(key.0, &question).await?;
        if message::is_failure(&response) {
            return Some(response);
        }
        if host.servers.may_have_leader() {
            self.local.record_server_answer(host, key.0, &question, &response);
        }
        let new = kept_response(host, &response);
        // A server without a leader doesn't have the host's last changes either.
        let response =
            if host.servers.may_have_leader() { response } else { corrected(host, &question, new.clone()) };
        host.memory.keep_dns(key, new);
        Some(response)
    }

    async fn ask_servers(&self, transport: Transport, question: &[u8]) -> Option<Vec<u8>> {
        if let Some(ports) = &self.ports {
            return ports.ask(question, transport).await;
        }
        let target = match transport {
            Transport::Udp => format!("{}?transport=udp", path::DNS),
            Transport::Tcp => format!("{}?transport=tcp", path::DNS),
        };
        let request = ServerRequest::own(Method::POST, target, question.to_vec());
        let token = self.host.tokens.get(TokenKind::Default);
        let mut request = ServerRequest { lane: Lane::Programs, ..request };
        request.headers.insert(HOST_ADDRESS, self.host.address_header());
        if self.host.keeps_copies && self.local.lacks_profile() {
            request.headers.insert(DNS_PROFILE, HeaderValue::from_static("true"));
        }
        let answer = self.host.call_as(token.as_ref(), request).await.ok()?;
        if !answer.status.is_success() {
            if !answer.verdict().is_transient() {
                self.refusal.lock().because("the servers refuse this agent's DNS questions", answer.text());
            }
            return None;
        }
        if let Some(profile) = answer.headers.get(DNS_PROFILE) {
            self.local.learn(&self.host, profile);
        }
        Some(answer.body.into())
    }
}

/// Answers a question with a kept response, and with the changes that this host has made since.
fn corrected(host: &Host, question: &[u8], kept: KeptResponse) -> Vec<u8> {
    message::answering(question, kept.corrected(&host.store.get().offers))
}

fn kept_response(host: &Host, response: &[u8]) -> KeptResponse {
    KeptResponse::new(response, &host.node(), &host.store.get().offers, &host.known_catalog())
}

async fn send(socket: &DatagramSocket, response: &[u8], client: DatagramSender) {
    if let Err(error) = socket.send_to(response, client).await {
        tracing::debug!(%error, client = %client.address, "can't send a DNS response");
    }
}

#[cfg(test)]
mod tests {
    use spine_dns::Transport;
    use spine_replica::World;

    use super::*;
    use crate::limits::{AGENT_DNS_QUESTIONS_MAX, AGENT_DNS_RECURSIONS_MAX};

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a recursor is part of the world outside")]
    async fn questions_for_a_silent_recursor_leave_room_for_others() {
        const QUESTION: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01";
        let place = tempfile::tempdir().unwrap();
        let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let recursor = silent.local_addr().unwrap().to_string();
        let line =
            ["--join", "127.0.0.1", "--data-dir", place.path().to_str().unwrap(), "--recursors", &recursor];
        let settings = crate::options::tests::parse(&line).unwrap();
        let host = crate::open_host(&settings, &World::real()).await.unwrap();
        let relay = Arc::new(DnsRelay::new(host.into(), settings.dns, &World::real().rng));
        let ask = |_| Box::pin(relay.answer(Transport::Udp, QUESTION));
        let mut questions: Vec<_> = (0..=AGENT_DNS_RECURSIONS_MAX).map(ask).collect();
        let answers: Vec<_> = questions.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert_eq!(answers, [Some(message::failure(QUESTION))]);
    }

    #[tokio::test]
    async fn questions_above_the_limit_are_dropped_and_responses_are_not_answered() {
        let place = tempfile::tempdir().unwrap();
        let line = ["--join", "127.0.0.1", "--data-dir", place.path().to_str().unwrap()];
        let settings = crate::options::tests::parse(&line).unwrap();
        let host = crate::open_host(&settings, &World::real()).await.unwrap();
        let relay = Arc::new(DnsRelay::new(host.into(), settings.dns, &World::real().rng));
        let mut admitted: Vec<_> = (0..AGENT_DNS_QUESTIONS_MAX).map_while(|_| relay.admit()).collect();
        assert_eq!(admitted.len(), AGENT_DNS_QUESTIONS_MAX);
        assert!(relay.admit().is_none());
        admitted.pop();
        assert!(relay.admit().is_some());
        for wrong in [&b"short"[..], &[0xff; 20]] {
            assert_eq!(relay.answer(Transport::Udp, wrong).await, None);
        }
    }
}
