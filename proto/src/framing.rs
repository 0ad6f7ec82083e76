//! The form of a gRPC call on HTTP/2, for code that bypasses the gRPC library and its buffers.
//!
//! ```text
//!  headers ─► message ─► message ─► … ─► trailers with the status (responses only)
//!
//!  message:  flag for compression (1 byte) │ length (4 bytes, big-endian) │ protobuf
//! ```
//!
//! Limits, and the statuses for breaking them, belong to the callers: each API has its own.

#[cfg(feature = "server")]
mod response;

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tonic::{Status, codegen::http::HeaderMap};

#[cfg(feature = "server")]
pub use self::response::{ResponseBody, response};

/// Header with the time that a client waits for a call.
pub const TIMEOUT: &str = "grpc-timeout";

/// Size of an encoded [`Prefix`].
pub const PREFIX_BYTES: usize = 5;

/// Flag and length before a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// True for any flag but 0.
    pub is_compressed: bool,
    /// Length of the message, without the prefix.
    pub length: usize,
}

impl Prefix {
    /// Reads the prefix at the beginning of some bytes. `None` if it isn't complete.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let [flag, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
        Some(Self { is_compressed: flag != 0, length: u32::from_be_bytes(length) as usize })
    }

    /// Encodes the prefix of a message that isn't compressed.
    pub fn encode(length: u32) -> [u8; PREFIX_BYTES] {
        let [a, b, c, d] = length.to_be_bytes();
        [0, a, b, c, d]
    }

    /// Removes the message from a buffer that begins with this prefix, without a copy. `None` if it isn't complete.
    pub fn take_message(self, buffer: &mut BytesMut) -> Option<Bytes> {
        (buffer.len() - PREFIX_BYTES >= self.length).then(|| {
            buffer.advance(PREFIX_BYTES);
            buffer.split_to(self.length).freeze()
        })
    }
}

/// The message in these bytes, if they are exactly one that is neither compressed nor longer than `bytes_max`.
pub fn only_message(bytes: &[u8], bytes_max: usize) -> Option<&[u8]> {
    let Prefix { is_compressed, length } = Prefix::read(bytes)?;
    let message = &bytes[PREFIX_BYTES..];
    (!is_compressed && length == message.len() && length <= bytes_max).then_some(message)
}

/// A message with its prefix, in one allocation. `encode` must append exactly `length` bytes.
pub fn framed(length: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Bytes, Status> {
    let too_long = |_| Status::resource_exhausted("the response has over 4 GiB");
    let prefix = Prefix::encode(length.try_into().map_err(too_long)?);
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend_from_slice(&prefix);
    encode(&mut bytes);
    Ok(bytes.into())
}

/// Trailers that end a response with this status.
pub fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("its text is percent-encoded");
    trailers
}

/// Reads the [`TIMEOUT`] of a request: up to eight digits and a unit. `None` if it is missing or invalid.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(TIMEOUT)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 = (digits.len() <= 8).then(|| digits.parse().ok())??;
    match unit {
        "H" => Some(Duration::from_hours(count)),
        "M" => Some(Duration::from_mins(count)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_taken_once_it_is_complete() {
        let message = framed(2, |bytes| bytes.extend(b"ab")).unwrap();
        assert_eq!(&message[..], b"\0\0\0\0\x02ab");
        assert_eq!(Prefix::read(&message[..4]), None);
        let mut buffer = BytesMut::from(&message[..6]);
        let prefix = Prefix::read(&buffer).unwrap();
        assert_eq!(prefix.take_message(&mut buffer), None);
        buffer.extend_from_slice(b"b\0");
        assert_eq!(prefix.take_message(&mut buffer).unwrap(), "ab");
        assert_eq!(&buffer[..], b"\0");
    }

    #[test]
    fn the_only_message_is_whole_plain_and_within_the_limit() {
        assert_eq!(only_message(b"\0\0\0\0\x02ab", 2), Some(&b"ab"[..]));
        assert_eq!(only_message(b"\0\0\0\0\x02ab", 1), None);
        for other in [&b"\0\0\0\0\x02a"[..], b"\0\0\0\0\x02abc", b"\x01\0\0\0\x02ab", b"\0\0"] {
            assert_eq!(only_message(other, 9), None, "{other:?}");
        }
    }
}
