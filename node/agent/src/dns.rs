//! Relay for DNS: passes questions to the servers, and keeps the last response to each for the time when no
//! server can be reached. It reads no more of a message than it needs to recognize an equal question.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use spine_replica::world::net::{Listener, Net, Stream};
use spine_server::config::HostPort;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{cache::Cache, listen::bind};
use crate::limits::{AGENT_DNS_KEPT_BYTES_MAX, AGENT_DNS_QUESTIONS_MAX};

/// Time for a server's response. Resolvers ask again after 5 s, and there may be three servers.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Pause before the servers are asked again, if none has answered.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Time that a client may let pass between two questions on a TCP connection.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// Largest UDP message. DNS messages over TCP have the same limit.
const MESSAGE_BYTES_MAX: usize = 65_535;
/// Bytes of a message's header. A shorter message is none.
const HEADER_BYTES: usize = 12;
/// Response code for a question that can't be answered now.
const SERVFAIL: u8 = 2;

/// Transport of a question. Responses over UDP may be cut, so they are kept apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Transport {
    Udp,
    Tcp,
}

/// Question without what differs each time: see [`recognizable`].
type QuestionKey = (Transport, Box<[u8]>);

/// The last response to each question. The oldest ones make room.
#[derive(Debug)]
struct KeptResponses(Cache<QuestionKey, Box<[u8]>>);

impl KeptResponses {
    fn new() -> Self {
        Self(Cache::new(AGENT_DNS_KEPT_BYTES_MAX))
    }

    fn keep(&mut self, key: QuestionKey, response: &[u8]) {
        let bytes = entry_bytes(&key, response);
        self.0.insert(key, response.into(), bytes);
    }

    fn find(&self, key: &QuestionKey) -> Option<Vec<u8>> {
        self.0.peek(key).map(|response| response.to_vec())
    }
}

/// Bytes of an entry, with the tables around it.
fn entry_bytes((_, question): &QuestionKey, response: &[u8]) -> usize {
    200 + 2 * question.len() + response.len()
}

/// Relay between the host's programs and the servers.
pub(super) struct DnsRelay {
    net: Arc<dyn Net>,
    servers: Vec<HostPort>,
    kept: Mutex<KeptResponses>,
    /// Time until which no server is asked if there is a kept response, because none has answered lately.
    lost_until: Mutex<Option<Instant>>,
    questions: Arc<Semaphore>,
}

/// Bound ports of a relay.
pub(super) struct DnsPorts {
    udp: Arc<UdpSocket>,
    tcp: Arc<dyn Listener>,
}

impl DnsPorts {
    /// Binds an address for UDP and TCP.
    #[expect(clippy::disallowed_methods, reason = "World's network has no datagrams")]
    pub(super) async fn bind(net: &dyn Net, at: &HostPort) -> io::Result<Self> {
        let tcp = bind(net, at).await?;
        let udp = Arc::new(UdpSocket::bind(tcp.address()?).await?);
        Ok(Self { udp, tcp })
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.tcp.address()
    }
}

impl DnsRelay {
    pub(super) fn new(net: Arc<dyn Net>, servers: Vec<HostPort>) -> Self {
        Self {
            net,
            servers,
            kept: Mutex::new(KeptResponses::new()),
            lost_until: Mutex::default(),
            questions: Arc::new(Semaphore::new(AGENT_DNS_QUESTIONS_MAX)),
        }
    }

    /// Answers questions until it is dropped.
    pub(super) async fn serve(self: Arc<Self>, ports: DnsPorts) {
        let mut tasks = JoinSet::new();
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        loop {
            tokio::select! {
                Some(_) = tasks.join_next() => {}
                received = ports.udp.recv_from(&mut buffer) => {
                    let Ok((length, client)) = received else { continue };
                    let Some(permit) = self.admit() else { continue };
                    let relay = self.clone();
                    let question = buffer[..length].to_vec();
                    let udp = ports.udp.clone();
                    tasks.spawn(async move {
                        if let Some(response) = relay.answer(Transport::Udp, &question).await
                            && let Err(error) = udp.send_to(&response, client).await
                        {
                            tracing::debug!(%error, %client, "can't send a DNS response");
                        }
                        drop(permit);
                    });
                }
                accepted = ports.tcp.accept() => {
                    let Ok((stream, _)) = accepted else { continue };
                    let Some(permit) = self.admit() else { continue };
                    let relay = self.clone();
                    tasks.spawn(async move {
                        // The client has left, or sent no DNS message.
                        let _ = relay.converse(stream).await;
                        drop(permit);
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
    async fn converse(&self, mut stream: Box<dyn Stream>) -> io::Result<()> {
        loop {
            let question = timeout(IDLE_TIME_MAX, read_message(&mut stream)).await??;
            match self.answer(Transport::Tcp, &question).await {
                Some(response) => write_message(&mut stream, &response).await?,
                None => return Ok(()),
            }
        }
    }

    /// Answers a question. `None` if it isn't one.
    async fn answer(&self, transport: Transport, question: &[u8]) -> Option<Vec<u8>> {
        let (id, rest) = question.split_first_chunk::<2>()?;
        if question.len() < HEADER_BYTES {
            return None;
        }
        let asked = HEADER_BYTES..question_end(question).unwrap_or(HEADER_BYTES);
        let key = (transport, recognizable(question).unwrap_or_else(|| rest.into()));
        // The name in the response is written as in the question.
        let with_id = |mut response: Vec<u8>| {
            response[..2].copy_from_slice(id);
            if let Some(own) = response.get_mut(asked.clone()) {
                own.copy_from_slice(&question[asked.clone()]);
            }
            response
        };
        let kept = self.kept.lock().find(&key);
        let are_lost = (*self.lost_until.lock()).is_some_and(|until| Instant::now() < until);
        if let Some(kept) = kept.clone().filter(|_| are_lost) {
            return Some(with_id(kept));
        }
        for server in &self.servers {
            let asked = timeout(ANSWER_TIME, self.ask(transport, server, question)).await;
            match asked {
                Ok(Ok(response)) if says_something(&response) => {
                    self.kept.lock().keep(key, &response);
                    return Some(response);
                }
                Ok(Ok(_)) => {}
                Ok(Err(error)) => tracing::debug!(%server, %error, "a server didn't answer a DNS question"),
                Err(_) => tracing::debug!(%server, "a server didn't answer a DNS question in time"),
            }
        }
        *self.lost_until.lock() = Some(Instant::now() + RETRY_DELAY);
        Some(kept.map_or_else(|| failure(question), with_id))
    }

    async fn ask(&self, transport: Transport, server: &HostPort, question: &[u8]) -> io::Result<Vec<u8>> {
        let addresses = self.net.resolve(&server.host, server.port).await?;
        let address = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        match transport {
            Transport::Udp => ask_over_udp(address, question).await,
            Transport::Tcp => {
                let mut stream = self.net.connect(address).await?;
                write_message(&mut stream, question).await?;
                read_message(&mut stream).await
            }
        }
    }
}

/// End of the question's name, type and class. `None` if they aren't whole.
fn question_end(message: &[u8]) -> Option<usize> {
    let mut at = HEADER_BYTES;
    loop {
        let label = usize::from(*message.get(at)?);
        at += 1 + label;
        match label {
            0 => return (at + 4 <= message.len()).then_some(at + 4),
            1..=63 => {}
            _ => return None,
        }
    }
}

/// Part of a message by which an equal question is recognized: its flags, the name without regard to case,
/// type and class, and the size and flags that the client's EDNS record gives. The id, cookies and the like
/// differ each time.
fn recognizable(message: &[u8]) -> Option<Box<[u8]>> {
    const EDNS: [u8; 3] = [0, 0, 41];
    /// Name, type, size and flags of the record, before its options.
    const EDNS_BYTES: usize = 9;
    let end = question_end(message)?;
    let mut key = message[2..end].to_vec();
    let (name, _) = key[HEADER_BYTES - 2..].split_at_mut(end - HEADER_BYTES - 4);
    name.make_ascii_lowercase();
    if message[end..].starts_with(&EDNS) {
        key.extend(message[end..].iter().take(EDNS_BYTES));
    }
    Some(key.into())
}

/// Sends a question from a port of its own, so that others can't guess where the response is expected.
#[expect(clippy::disallowed_methods, reason = "World's network has no datagrams")]
async fn ask_over_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() {
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))
    } else {
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut response = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let length = socket.recv(&mut response).await?;
        if length >= HEADER_BYTES && response[..2] == question[..2] {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn read_message(stream: &mut Box<dyn Stream>) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut Box<dyn Stream>, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    let framed = [&length.to_be_bytes(), message].concat();
    stream.write_all(&framed).await
}

/// True if a response is about the question, and not about the state of the server.
fn says_something(response: &[u8]) -> bool {
    response.len() >= HEADER_BYTES && response[3] & 0x0f != SERVFAIL
}

/// Response that no server can be reached: the question with the code SERVFAIL.
fn failure(question: &[u8]) -> Vec<u8> {
    let mut response = question.to_vec();
    response[2] |= 0x80;
    response[3] = (response[3] & 0xf0) | SERVFAIL;
    response
}

#[cfg(test)]
mod tests {
    use spine_replica::world::net::OsNet;

    use super::*;
    use crate::limits::{AGENT_DNS_KEPT_BYTES_MAX, AGENT_DNS_QUESTIONS_MAX};

    fn message(id: u8, name: &str) -> Vec<u8> {
        let mut message = vec![0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        message.extend(name.as_bytes());
        message
    }

    #[tokio::test]
    async fn a_question_without_a_server_gets_an_error_or_the_last_response() {
        let relay = DnsRelay::new(Arc::new(OsNet), Vec::new());
        let answer = relay.answer(Transport::Udp, &message(7, "web")).await.unwrap();
        assert_eq!((answer[1], answer[2] & 0x80, answer[3] & 0x0f), (7, 0x80, SERVFAIL));
        assert!(!says_something(&answer));
        let key = (Transport::Udp, Box::from(&message(1, "web")[2..]));
        relay.kept.lock().keep(key, &message(1, "answer"));
        assert_eq!(relay.answer(Transport::Udp, &message(9, "web")).await, Some(message(9, "answer")));
        let over_tcp = relay.answer(Transport::Tcp, &message(9, "web")).await.unwrap();
        assert_eq!(over_tcp[3] & 0x0f, SERVFAIL);
        assert_eq!(relay.answer(Transport::Udp, b"short").await, None);
    }

    #[tokio::test]
    async fn a_question_is_recognized_despite_its_cookie_and_its_spelling() {
        let question = |id: u8, name: &str, size: u8, cookie: u8| {
            let mut message = vec![0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1, 3];
            message.extend(name.as_bytes());
            message.extend([0, 0, 1, 0, 1]);
            message.extend([0, 0, 41, size, 0, 0, 0, 0, 0, 0, 5, 0, 10, 0, 1, cookie]);
            message
        };
        let relay = DnsRelay::new(Arc::new(OsNet), Vec::new());
        let first = question(1, "web", 4, 1);
        let key = (Transport::Udp, recognizable(&first).unwrap());
        relay.kept.lock().keep(key, &first);
        let again = relay.answer(Transport::Udp, &question(9, "WeB", 4, 2)).await;
        assert_eq!(again, Some(question(9, "WeB", 4, 1)), "the kept response");
        for other in [question(9, "wet", 4, 1), question(9, "web", 2, 1)] {
            let answer = relay.answer(Transport::Udp, &other).await.unwrap();
            assert_eq!(answer[3] & 0x0f, SERVFAIL);
        }
    }

    #[test]
    fn the_kept_responses_have_a_limit() {
        let mut kept = KeptResponses::new();
        let key = |n: usize| (Transport::Udp, Box::from(n.to_be_bytes().as_slice()));
        let response = vec![0; 60_000];
        let last = AGENT_DNS_KEPT_BYTES_MAX / response.len() + 1;
        for n in 0..=last {
            kept.keep(key(n), &response);
            kept.keep(key(n), &response);
        }
        assert!(kept.0.is_within_limit());
        assert!(kept.find(&key(0)).is_none() && kept.find(&key(last)).is_some());
    }

    #[test]
    fn questions_above_the_limit_are_dropped() {
        let relay = DnsRelay::new(Arc::new(OsNet), Vec::new());
        let mut admitted: Vec<_> = (0..AGENT_DNS_QUESTIONS_MAX).map_while(|_| relay.admit()).collect();
        assert_eq!(admitted.len(), AGENT_DNS_QUESTIONS_MAX);
        assert!(relay.admit().is_none());
        admitted.pop();
        assert!(relay.admit().is_some());
    }
}
