//! Everything that passes between the machines, and the parts of it that aren't TLS.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{Ipv4Addr, SocketAddrV4},
};

use memchr::memmem;

const TCP: u8 = 6;
const SYN: u8 = 0x02;
/// Types of TLS records.
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=23;
const HANDSHAKE: u8 = 22;

/// Record of IPv4 packets.
#[derive(Default)]
pub(crate) struct Capture {
    streams: Vec<Stream>,
    /// Position of the newest stream between two ports.
    newest: HashMap<(SocketAddrV4, SocketAddrV4), usize>,
    /// Descriptions of the packets of other protocols.
    others: BTreeSet<String>,
}

/// One direction of a TCP connection.
struct Stream {
    from: SocketAddrV4,
    to: SocketAddrV4,
    /// Sequence number of its first byte.
    first: u32,
    /// Payloads by their offsets.
    segments: BTreeMap<usize, Vec<u8>>,
}

impl Capture {
    pub(crate) fn record(&mut self, packet: &[u8]) {
        let address = |at: usize| Ipv4Addr::from(<[u8; 4]>::try_from(&packet[at..at + 4]).unwrap());
        let (from, to, protocol) = (address(12), address(16), packet[9]);
        if protocol != TCP {
            self.others.insert(format!("{from} to {to}: protocol {protocol}"));
            return;
        }
        let segment = &packet[usize::from(packet[0] & 0x0f) * 4..];
        let port = |at: usize| u16::from_be_bytes([segment[at], segment[at + 1]]);
        let (from, to) = (SocketAddrV4::new(from, port(0)), SocketAddrV4::new(to, port(2)));
        let number = u32::from_be_bytes(segment[4..8].try_into().unwrap());
        let payload = &segment[usize::from(segment[12] >> 4) * 4..];
        if segment[13] & SYN != 0 {
            self.newest.insert((from, to), self.streams.len());
            self.streams.push(Stream { from, to, first: number.wrapping_add(1), segments: BTreeMap::new() });
        } else if !payload.is_empty() {
            let stream = &mut self.streams[self.newest[&(from, to)]];
            let known = stream.segments.entry(number.wrapping_sub(stream.first) as usize).or_default();
            if payload.len() > known.len() {
                *known = payload.to_vec();
            }
        }
    }

    /// Descriptions of all traffic that isn't TLS from its first byte to its last.
    pub(crate) fn plain_text(&self) -> Vec<String> {
        let streams = self.streams.iter().filter(|stream| !is_tls(&stream.bytes())).map(|stream| {
            let beginning: Vec<_> = stream.bytes().into_iter().take(60).collect();
            format!("{} to {}: {}", stream.from, stream.to, beginning.escape_ascii())
        });
        streams.chain(self.others.iter().cloned()).collect()
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        self.streams.iter().any(|stream| memmem::find(&stream.bytes(), text.as_bytes()).is_some())
    }

    /// Ports to which a machine has sent data.
    pub(crate) fn ports_used_by(&self, machine: Ipv4Addr) -> BTreeSet<u16> {
        let sent = self.streams.iter().filter(|it| *it.from.ip() == machine && !it.segments.is_empty());
        sent.map(|stream| stream.to.port()).collect()
    }

    /// Number of bytes in all connections.
    pub(crate) fn bytes(&self) -> usize {
        self.streams.iter().map(|stream| stream.bytes().len()).sum()
    }
}

impl Stream {
    /// Its content, up to the first segment that is missing.
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (offset, payload) in &self.segments {
            let Some(repeated) = bytes.len().checked_sub(*offset) else { break };
            bytes.extend(payload.iter().skip(repeated));
        }
        bytes
    }
}

/// True for a handshake and further TLS records, of which the last may be cut.
fn is_tls(mut bytes: &[u8]) -> bool {
    if bytes.first().is_some_and(|kind| *kind != HANDSHAKE) {
        return false;
    }
    while let Some(([kind, major, _, high, low], rest)) = bytes.split_first_chunk() {
        if !RECORD_TYPES.contains(kind) || *major != 3 {
            return false;
        }
        bytes = rest.get(usize::from(u16::from_be_bytes([*high, *low]))..).unwrap_or_default();
    }
    true
}

#[test]
fn text_is_noticed_also_behind_a_handshake() {
    let handshake = [HANDSHAKE, 3, 1, 0, 2, b'h', b'i'];
    assert!(is_tls(&[&handshake[..], &[23, 3, 3, 1, 0, 7]].concat()));
    assert!(!is_tls(&[&handshake[..], b"GET / HTTP/1.1"].concat()));
    assert!(!is_tls(b"GET"));
}
