//! Accepts gRPC clients whose `:authority` isn't one host with a port.
//!
//! gRPC's own targets for several servers (`ipv4:a:1,b:2`) put the whole list there, etcdctl 3.4 a URL, and
//! clientv3 3.5.0 its endpoints. The library of HTTP/2 would reset each such call. No method needs the header, so
//! an invalid value is overwritten before the library reads it.
//!
//! Later calls refer to the entry that the header makes in the table of HPACK (RFC 7541), until newer entries
//! displace it. So every call is looked at. The new value is never longer than the old one, so the server's table
//! keeps every entry that the client's has, at the same position.

use std::{
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use http::uri::Authority;
use spine_replica::world::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEAD_BYTES: usize = 9;
/// Largest payload of a frame. The library ends the connection after a larger one.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Type of a frame with headers, and the flags that put further fields before them.
pub(super) const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// Number of a call's first fields that are searched: two sizes of the table, and the four pseudo-headers.
const SEARCHED_FIELDS: usize = 6;
/// Positions of names in the static table.
const AUTHORITY: usize = 1;
const USER_AGENT: u8 = 58;
/// Flag of a string in Huffman's code.
const HUFFMAN: u8 = 0x80;

/// Connection in whose calls an invalid `:authority` is replaced. Other protocols than HTTP/2 pass unchanged.
pub struct AnyAuthority {
    stream: Box<dyn Stream>,
    frames: Frames,
    /// Received bytes that the reader hasn't got yet: at most an incomplete frame and one read.
    held: Vec<u8>,
    /// Number of the first held bytes that are ready for the reader.
    checked: usize,
}

impl AnyAuthority {
    /// Wraps a connection of which nothing was read yet.
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, frames: Frames::Preface(PREFACE), held: Vec::new(), checked: 0 }
    }
}

impl AsyncRead for AnyAuthority {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, frames, held, checked } = self.get_mut();
        let before = buf.filled().len();
        while *checked == 0 {
            ready!(Pin::new(&mut *stream).poll_read(cx, buf))?;
            let received = &mut buf.filled_mut()[before..];
            if received.is_empty() {
                return Poll::Ready(Ok(()));
            }
            if held.is_empty() {
                // Nearly always the frames are complete, and nothing is copied.
                let passed = frames.check(received);
                held.extend_from_slice(&received[passed..]);
                buf.set_filled(before + passed);
                if passed > 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                held.extend_from_slice(received);
                buf.set_filled(before);
                *checked = frames.check(held);
            }
        }
        let passed = buf.remaining().min(*checked);
        buf.put_slice(&held[..passed]);
        // An idle connection keeps no buffer.
        *held = held.split_off(passed);
        *checked -= passed;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AnyAuthority {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Position in the bytes of a connection.
enum Frames {
    /// This rest of the preface follows.
    Preface(&'static [u8]),
    /// The next frame begins after this many bytes.
    After(usize),
    /// The client speaks another protocol.
    Other,
}

impl Frames {
    /// Repairs the next bytes, and returns how many are done. The others begin a frame, and must be passed again.
    fn check(&mut self, bytes: &mut [u8]) -> usize {
        let mut done = 0;
        while done < bytes.len() {
            let rest = &mut bytes[done..];
            match self {
                Self::Other => return bytes.len(),
                Self::Preface([]) => *self = Self::After(0),
                Self::Preface([next, later @ ..]) => {
                    *self = if rest[0] == *next { Self::Preface(later) } else { Self::Other };
                    done += 1;
                }
                Self::After(0) => {
                    let Some((&mut [a, b, c, kind, flags, ..], payload)) =
                        rest.split_first_chunk_mut::<FRAME_HEAD_BYTES>()
                    else {
                        break;
                    };
                    let length = u32::from_be_bytes([0, a, b, c]) as usize;
                    if kind == HEADERS && length <= PAYLOAD_BYTES_MAX {
                        let Some(payload) = payload.get_mut(..length) else { break };
                        let first = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
                        repair(payload.get_mut(first..).unwrap_or_default());
                    }
                    *self = Self::After(FRAME_HEAD_BYTES + length);
                }
                Self::After(skipped) => {
                    let passed = rest.len().min(*skipped);
                    *skipped -= passed;
                    done += passed;
                }
            }
        }
        done
    }
}

/// Overwrites an invalid `:authority` in a block of headers.
fn repair(block: &mut [u8]) {
    let Some((field, value)) = find_authority(block) else { return };
    let mut buffer = Vec::new();
    let text = value.decode(block, &mut buffer);
    if text.is_some_and(|text| Authority::try_from(text).is_ok()) {
        return;
    }
    if text.is_some_and(|text| !text.is_empty() && text.len() >= value.bytes.len()) {
        block[value.head] &= !HUFFMAN;
        block[value.bytes].fill(b'x');
    } else if block[field] == 0x41 {
        // No valid value fits. This name has ten letters, too, and is allowed after the last pseudo-header, which
        // is where gRPC for Go sends this one.
        block[field] = 0x40 | USER_AGENT;
    }
}

/// Position and value of the field that spells out the `:authority`.
fn find_authority(block: &[u8]) -> Option<(usize, Literal)> {
    let mut fields = Fields { block, at: 0 };
    for _ in 0..SEARCHED_FIELDS {
        let field = fields.at;
        let (prefix_bits, has_value) = match block.get(field)? {
            // An entry of a table, a new entry, the size of the table, and a field without an entry.
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let name = fields.integer(prefix_bits)?;
        if has_value {
            let is_authority = match name {
                0 => fields.literal()?.decode(block, &mut Vec::new()) == Some(b":authority"),
                name => name == AUTHORITY,
            };
            let value = fields.literal()?;
            if is_authority {
                return Some((field, value));
            }
        }
    }
    None
}

/// Reader of a block of headers.
struct Fields<'a> {
    block: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    fn byte(&mut self) -> Option<usize> {
        self.at += 1;
        self.block.get(self.at - 1).copied().map(usize::from)
    }

    /// Reads a number that begins in the lowest bits of a byte (RFC 7541, section 5.1).
    fn integer(&mut self, prefix_bits: u8) -> Option<usize> {
        let mask = (1 << prefix_bits) - 1;
        let mut number = self.byte()? & mask;
        if number < mask {
            return Some(number);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            number += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn literal(&mut self) -> Option<Literal> {
        let head = self.at;
        let length = self.integer(7)?;
        let bytes = self.at..self.at + length;
        self.at = bytes.end;
        (self.at <= self.block.len()).then_some(Literal { head, bytes })
    }
}

/// String in a block of headers.
struct Literal {
    /// Position of its flag and length.
    head: usize,
    bytes: Range<usize>,
}

/// Printable characters by the length of their codes, from 1 bit on (RFC 7541, appendix B). The code is
/// canonical, so their order determines it. The library doesn't export its decoder.
const CODES: [&[u8]; 15] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
    b"^}",
    b"<`{",
];

impl Literal {
    /// Text of the string. `None` if it has a character with a longer code, which no host has.
    fn decode<'a>(&self, block: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let bytes = &block[self.bytes.clone()];
        if block[self.head] & HUFFMAN == 0 {
            return Some(bytes);
        }
        // Bits read of the present code, and its rank among the codes of that length.
        let (mut length, mut rank) = (0, 0);
        for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| (byte >> shift) & 1)) {
            let characters = CODES.get(length)?;
            rank = 2 * rank + usize::from(bit);
            (length, rank) = match characters.get(rank) {
                Some(character) => {
                    buffer.push(*character);
                    (0, 0)
                }
                None => (length + 1, rank - characters.len()),
            };
        }
        Some(buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// `www.example.com` in Huffman's code (RFC 7541, appendix C.4.1).
    const HOST: &[u8] = b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len().try_into().unwrap(), kind, flags, 0, 0, 0, 1], payload].concat()
    }

    async fn filtered(sent: &[u8], piece: usize) -> Vec<u8> {
        let (near, mut far) = tokio::io::duplex(piece);
        let (mut filter, mut received) = (AnyAuthority::new(Box::new(near)), Vec::new());
        let writing = async move { far.write_all(sent).await };
        tokio::try_join!(writing, filter.read_to_end(&mut received)).unwrap();
        received
    }

    #[tokio::test]
    async fn only_invalid_values_change_however_the_bytes_arrive() {
        let blocks: [(u8, &[u8], &[u8]); 7] = [
            (
                0,
                b"\x40\x05:path\x02/A\x40\x0a:authority\x07a:1,b:2\x83",
                b"\x40\x05:path\x02/A\x40\x0a:authority\x07xxxxxxx\x83",
            ),
            // `a/a` in Huffman's code.
            (0, b"\x83\x86\x45\x02/A\x41\x82\x1b\x03", b"\x83\x86\x45\x02/A\x41\x02xx"),
            (0, b"\x83\x86\x84\x41\x00", b"\x83\x86\x84\x7a\x00"),
            (PADDED | PRIORITY, b"\x01AAAAA\x20\x01\x04a%2C\0", b"\x01AAAAA\x20\x01\x04xxxx\0"),
            (0, HOST, HOST),
            (0, b"\x41\x07[::1]:1", b"\x41\x07[::1]:1"),
            (PRIORITY, b"\x41", b"\x41"),
        ];
        let (mut sent, mut expected) = (PREFACE.to_vec(), PREFACE.to_vec());
        for (flags, before, after) in blocks {
            sent.extend([frame(0, 0, before), frame(HEADERS, flags, before)].concat());
            expected.extend([frame(0, 0, before), frame(HEADERS, flags, after)].concat());
        }
        let other = [b"POST / HTTP/1.1\r\n", &sent[..]].concat();
        for piece in 1..sent.len() {
            assert_eq!(filtered(&sent, piece).await, expected);
            assert_eq!(filtered(&other, piece).await, other);
        }
    }

    #[test]
    fn the_code_is_that_of_the_standard_and_damaged_blocks_do_no_harm() {
        let (_, value) = find_authority(HOST).unwrap();
        assert_eq!(value.decode(HOST, &mut Vec::new()).unwrap(), b"www.example.com");
        for (at, byte) in (0..HOST.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut block = HOST.to_vec();
            block[at] = byte;
            repair(&mut block);
            repair(&mut block[..=at]);
        }
    }
}
