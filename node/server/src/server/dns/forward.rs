//! Passes questions on to other DNS servers: the recursors of a server or an agent, and the servers' DNS ports.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use spine_dns::{
    Transport, Unresolved,
    limits::{DNS_NEXT_RECURSOR_AFTER, DNS_RECURSION_TIME_MAX, DNS_TARGET_TIME_MAX},
};
use spine_net::{Net, OpenFiles};
use spine_replica::world::rng::Rng;
use tokio::{
    net::UdpSocket,
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::tcp::{read_message, write_message};
use crate::config::HostPort;

/// Length of a message's header.
const HEADER_BYTES: usize = 12;
/// Response codes of a server that says nothing about the name.
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// Client of some DNS servers. Each question begins with the first, which may know names that the others lack.
pub struct DnsForwarder {
    servers: Vec<HostPort>,
    net: Arc<dyn Net>,
    rng: Arc<dyn Rng>,
}

impl DnsForwarder {
    /// Creates a client. It connects to nothing yet.
    pub fn new(servers: Vec<HostPort>, net: Arc<dyn Net>, rng: Arc<dyn Rng>) -> Self {
        Self { servers, net, rng }
    }

    /// Completes an answer with the addresses that these servers know. Each question needs one of the `permits`.
    pub async fn complete(
        &self,
        unresolved: Unresolved,
        transport: Transport,
        permits: &Semaphore,
    ) -> Vec<u8> {
        let mut asking = Vec::new();
        for question in unresolved.questions() {
            asking.push(async {
                let _permit = permits.try_acquire().ok()?;
                let answer = self.ask(question, transport);
                if unresolved.is_additional() {
                    timeout(DNS_TARGET_TIME_MAX, answer).await.ok()?
                } else {
                    answer.await
                }
            });
        }
        let resolved = join_all(asking).await;
        unresolved.answer_all(resolved.iter().map(Option::as_deref))
    }

    /// Passes a question on, and returns the first answer that is neither `SERVFAIL` nor `REFUSED`, or else the last
    /// of these. `None` if no server answers in time.
    pub async fn ask(&self, question: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (id, rest) = question.split_first_chunk::<2>()?;
        // With an id and a port that nobody can guess, nobody else can answer in the server's name.
        let question = &[&self.rng.bits().to_be_bytes()[..2], rest].concat();
        let mut unasked = self.servers.iter().peekable();
        let ask_one = |server| async move { (server, self.ask_one(server, question, transport).await) };
        let mut open = FuturesUnordered::new();
        let mut failure = None;
        let asking = async {
            loop {
                open.extend(unasked.next().map(ask_one));
                // The earlier servers may still answer, as a slow recursion does.
                let (server, answer) = tokio::select! {
                    ended = open.next() => ended?,
                    () = sleep(DNS_NEXT_RECURSOR_AFTER), if unasked.peek().is_some() => continue,
                };
                match answer {
                    Ok(answer) if matches!(answer[3] & 0x0f, SERVFAIL | REFUSED) => failure = Some(answer),
                    Ok(answer) => return Some(answer),
                    Err(error) => tracing::warn!(%server, %error, "a DNS server can't be asked"),
                }
            }
        };
        let answer = timeout(DNS_RECURSION_TIME_MAX, asking).await;
        let answer =
            answer.inspect_err(|_| tracing::warn!("no DNS server has answered a forwarded question"));
        let mut answer = answer.ok().flatten().or(failure)?;
        answer[..2].copy_from_slice(id);
        Some(answer)
    }

    async fn ask_one(&self, server: &HostPort, question: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
        let addresses = self.net.resolve(&server.host, server.port).await?;
        let address = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        OpenFiles::of_process().check_room_for_client()?;
        match transport {
            Transport::Udp => ask_in_datagram(address, question).await,
            Transport::Tcp => self.ask_on_connection(address, question).await,
        }
    }

    async fn ask_on_connection(&self, server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = self.net.connect(server).await?;
        write_message(&mut *stream, question).await?;
        let answer = read_message(&mut *stream).await?;
        if answers(&answer, question) {
            Ok(answer)
        } else {
            Err(io::Error::new(io::ErrorKind::InvalidData, "its message answers another question"))
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "World's network has no datagrams, and a simulated server no DNS"
)]
async fn ask_in_datagram(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind::<SocketAddr>(any).await?;
    // Only its messages arrive then.
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if answers(&buffer[..length], question) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

/// True if a message is the answer to a question: it has the same id, and repeats the question if it has one.
fn answers(message: &[u8], question: &[u8]) -> bool {
    let (Some(header), Some(asked)) = (message.get(..HEADER_BYTES), question.get(..HEADER_BYTES)) else {
        return false;
    };
    let is_response = header[2] & 0x80 != 0;
    // Servers refuse some questions without repeating them.
    let repeats = header[4..6] == [0, 0] || {
        let end = question_end(question);
        message
            .get(HEADER_BYTES..end)
            .is_some_and(|repeated| repeated.eq_ignore_ascii_case(&question[HEADER_BYTES..end]))
    };
    header[..2] == asked[..2] && is_response && repeats
}

/// End of the question in a message: a name, a type and a class.
fn question_end(message: &[u8]) -> usize {
    let mut at = HEADER_BYTES;
    while let Some(length) = message.get(at).filter(|length| **length != 0) {
        at += usize::from(*length) + 1;
    }
    (at + 5).min(message.len())
}
