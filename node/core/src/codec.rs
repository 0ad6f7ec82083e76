//! Encoding of entries and rows.
//!
//! An encoded entry begins with a format number. Enum variants are only appended. No other file of this crate
//! uses bincode, and golden files hold the bytes that it produces, so it can be replaced by another encoder
//! if necessary.

mod formats;

use bincode::Options;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::formats::{EncodedEntry, Entry1, Entry2};
use crate::{command::Entry, limits};

/// Newest format of entries that this release reads and writes.
pub(crate) const ENTRY_FORMAT: u16 = 2;
/// Format of entries before feature level 4. Requests that servers forward to the leader always have it.
pub const REQUEST_FORMAT: u16 = 1;

/// Reason why bytes can't be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes were written by a newer release.
    #[error("format {found} is newer than {known}, the newest that this release reads: upgrade this node")]
    Newer {
        /// Format of the bytes.
        found: u16,
        /// Newest format that this release reads.
        known: u16,
    },
    /// The bytes are malformed.
    #[error("malformed: {0}")]
    Malformed(String),
}

fn options() -> impl Options {
    // The limit keeps a damaged length from allocating more memory than any valid entry or row needs.
    bincode::DefaultOptions::new()
        .with_varint_encoding()
        .with_limit(2 * limits::ENTRY_BYTES_MAX as u64)
        .reject_trailing_bytes()
}

/// Encodes an entry.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    let mut bytes = ENTRY_FORMAT.to_le_bytes().to_vec();
    let encoded = options().serialize_into(&mut bytes, &EncodedEntry::format_2(entry));
    encoded.expect("an entry within its bounds can be encoded");
    bytes
}

/// Decodes an entry.
///
/// # Errors
/// The format is newer, or the bytes are malformed.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    let Some((format, body)) = bytes.split_first_chunk() else {
        return Err(DecodeError::Malformed("shorter than its format number".into()));
    };
    match u16::from_le_bytes(*format) {
        REQUEST_FORMAT => Ok(decode_row::<Entry1>(body)?.into()),
        ENTRY_FORMAT => decode_row::<Entry2>(body)?.try_into(),
        0 => Err(DecodeError::Malformed("format 0 does not exist".into())),
        found => Err(DecodeError::Newer { found, known: ENTRY_FORMAT }),
    }
}

/// Encodes a row, or any other part of the state.
pub fn encode_row<T: Serialize>(row: &T) -> Vec<u8> {
    options().serialize(row).expect("a row within its bounds can be encoded")
}

/// Encodes a row as [`encode_row`] does, without measuring it first. The result has unused capacity, and
/// isn't meant to be kept.
pub(crate) fn encode_transient<T: Serialize>(row: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512);
    let encoded = options().with_no_limit().serialize_into(&mut bytes, row);
    encoded.expect("a vector grows");
    bytes
}

/// Decodes a row.
///
/// # Errors
/// The bytes are malformed.
pub fn decode_row<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_borrowed(bytes)
}

/// Decodes a row that may borrow from its bytes.
pub(crate) fn decode_borrowed<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    options().deserialize(bytes).map_err(|error| DecodeError::Malformed(error.to_string()))
}

/// Decodes only the key at the beginning of a row.
pub(crate) fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let key = options().allow_trailing_bytes().deserialize(bytes);
    key.map_err(|error| DecodeError::Malformed(error.to_string()))
}

/// Size of the bytes that [`encode_row`] returns.
pub fn encoded_len<T: Serialize>(row: &T) -> u64 {
    options().serialized_size(row).unwrap_or(u64::MAX)
}

/// Hash that recognizes a repeated registration or report.
pub fn content_hash<T: Serialize>(content: &T) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&encode_transient(content))
}
