//! Client of DNS.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::UdpSocket;

use crate::net::Host;

/// Asks for the A records of a service over UDP, and returns their addresses.
pub(crate) async fn resolve(server: SocketAddr, service: &str) -> Result<Vec<Ipv4Addr>, String> {
    // One question, and one additional record.
    let mut question = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    for label in [service, "service", "consul", ""] {
        question.push(u8::try_from(label.len()).expect("the labels are short"));
        question.extend(label.bytes());
    }
    question.extend([0, 1, 0, 1]);
    let records_start = question.len();
    // EDNS with 4,096 bytes. Without it an answer has only three instances.
    question.extend([0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0]);
    let mut answer = vec![0; 4096];
    let exchange = async {
        let socket = UdpSocket::bind((Host::Clients.address(), 0)).await?;
        socket.connect(server).await?;
        socket.send(&question).await?;
        socket.recv(&mut answer).await
    };
    let length = exchange.await.map_err(|error| error.to_string())?;
    let addresses = addresses(&answer[..length], records_start);
    let header = &answer[..length.min(12)];
    addresses.ok_or_else(|| format!("DNS header {header:?}"))
}

/// Returns the addresses in a whole DNS answer; `None` for every error but `NXDOMAIN`.
fn addresses(answer: &[u8], mut at: usize) -> Option<Vec<Ipv4Addr>> {
    let &[_, _, flags, code, _, _, high, low] = answer.first_chunk()?;
    let is_truncated = flags & 2 != 0;
    if is_truncated || !matches!(code & 15, 0 | 3) {
        return None;
    }
    let mut addresses = Vec::new();
    for _ in 0..u16::from_be_bytes([high, low]) {
        // A name is labels up to an empty one or a pointer. Type, class, TTL and length follow in 10 bytes.
        while matches!(answer.get(at)?, 1..64) {
            at += 1 + usize::from(answer[at]);
        }
        at += if answer[at] == 0 { 11 } else { 12 };
        addresses.push(Ipv4Addr::from(*answer.get(at..)?.first_chunk::<4>()?));
        at += 4;
    }
    Some(addresses)
}
