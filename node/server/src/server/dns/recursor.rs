//! Recursors: DNS servers that know all other names.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use spine_dns::{
    Transport,
    limits::{DNS_RECURSION_TIME_MAX, DNS_RECURSIONS_MAX},
};
use spine_net::OpenFiles;
use spine_replica::{
    World,
    world::{net::Net, rng::Rng},
};
use tokio::{net::UdpSocket, sync::Semaphore, time::timeout};

use super::tcp;

/// Length of a message's header.
const HEADER_BYTES: usize = 12;
/// Response codes of a recursor that says nothing about the name.
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// Recursors, in the order in which they are asked.
pub(super) struct Recursors {
    addresses: Vec<SocketAddr>,
    net: Arc<dyn Net>,
    rng: Arc<dyn Rng>,
    open: Semaphore,
}

impl Recursors {
    pub(super) fn new(addresses: &[SocketAddr], world: &World) -> Self {
        Self {
            addresses: addresses.into(),
            net: world.net.clone(),
            rng: world.rng.clone(),
            open: Semaphore::new(DNS_RECURSIONS_MAX),
        }
    }

    /// Passes a question on, and returns the first answer that is neither `SERVFAIL` nor `REFUSED`, or else
    /// the last of these. `None` if no recursor answers, or if too many questions are open.
    pub(super) async fn ask(&self, question: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let _open = self.open.try_acquire().ok()?;
        let (id, rest) = question.split_first_chunk::<2>()?;
        // With an id and a port that nobody can guess, nobody else can answer in the recursor's name.
        let own_id = self.rng.bits().to_be_bytes();
        let question = [&own_id[..2], rest].concat();
        let mut failure = None;
        for recursor in &self.addresses {
            let answer = async {
                OpenFiles::of_process().check_room_for_client()?;
                match transport {
                    Transport::Udp => ask_in_datagram(*recursor, &question).await,
                    Transport::Tcp => self.ask_on_connection(*recursor, &question).await,
                }
            };
            match timeout(DNS_RECURSION_TIME_MAX, answer).await {
                Ok(Ok(mut answer)) => {
                    answer[..2].copy_from_slice(id);
                    if !matches!(answer[3] & 0x0f, SERVFAIL | REFUSED) {
                        return Some(answer);
                    }
                    failure = Some(answer);
                }
                Ok(Err(error)) => tracing::warn!(%recursor, %error, "a recursor can't be asked"),
                Err(_) => tracing::warn!(%recursor, "a recursor doesn't answer"),
            }
        }
        failure
    }

    async fn ask_on_connection(&self, recursor: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = self.net.connect(recursor).await?;
        tcp::send(&mut *stream, question).await?;
        let answer = tcp::receive(&mut *stream).await?;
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
async fn ask_in_datagram(recursor: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let any = match recursor {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind::<SocketAddr>(any).await?;
    // Only its messages arrive then.
    socket.connect(recursor).await?;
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

/// End of the question in a message that `spine_dns` has decoded: a name, a type and a class.
fn question_end(message: &[u8]) -> usize {
    let mut at = HEADER_BYTES;
    while let Some(length) = message.get(at).filter(|length| **length != 0) {
        at += usize::from(*length) + 1;
    }
    (at + 5).min(message.len())
}
