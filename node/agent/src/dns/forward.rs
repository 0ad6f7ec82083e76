//! DNS servers that the agent asks directly: its recursors, and the DNS ports of Spine's servers.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use spine_net::{Net, OpenFiles};
use spine_server::config::HostPort;
use tokio::{
    net::UdpSocket,
    time::{sleep, timeout},
};

use super::{
    Transport,
    message::{self, HEADER_BYTES, MESSAGE_BYTES_MAX, REFUSED, SERVFAIL, read_message, write_message},
};

/// Time after which the next server is asked, too. The earlier ones may still answer, as a slow recursion
/// does.
const NEXT_AFTER: Duration = Duration::from_millis(300);
/// Time for a response. Resolvers ask again after 5 s.
const LOOKUP_TIME: Duration = Duration::from_millis(4_500);

/// Servers that give the same answers.
pub(super) struct Forwarders {
    net: Arc<dyn Net>,
    servers: Vec<HostPort>,
    /// Server that answered last. It is asked first.
    preferred: AtomicUsize,
}

impl Forwarders {
    pub(super) fn new(net: Arc<dyn Net>, servers: Vec<HostPort>) -> Self {
        Self { net, servers, preferred: 0.into() }
    }

    /// First response that is about the question, and not about the state of its server. Otherwise the last
    /// refusal, if there is one.
    pub(super) async fn ask(&self, transport: Transport, question: &[u8]) -> Option<Vec<u8>> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut unasked = (0..self.servers.len()).map(|at| (first + at) % self.servers.len()).peekable();
        let mut open = FuturesUnordered::new();
        let mut refusal = None;
        let asking = async {
            loop {
                open.extend(
                    unasked.next().map(|at| async move { (at, self.ask_one(at, transport, question).await) }),
                );
                let (at, response) = tokio::select! {
                    ended = open.next() => ended?,
                    () = sleep(NEXT_AFTER), if unasked.peek().is_some() => continue,
                };
                match response {
                    Ok(response) if matches!(message::code(&response), SERVFAIL | REFUSED) => {
                        refusal = Some(response);
                    }
                    Ok(response) => {
                        self.preferred.store(at, Ordering::Relaxed);
                        return Some(response);
                    }
                    Err(error) => {
                        tracing::debug!(server = %self.servers[at], %error, "a DNS question failed");
                    }
                }
            }
        };
        let response = timeout(LOOKUP_TIME, asking).await.ok().flatten();
        response.or(refusal)
    }

    async fn ask_one(&self, at: usize, transport: Transport, question: &[u8]) -> io::Result<Vec<u8>> {
        let server = &self.servers[at];
        let addresses = self.net.resolve(&server.host, server.port).await?;
        let address = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        OpenFiles::of_process().check_room_for_client()?;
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
