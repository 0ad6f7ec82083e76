//! Snapshots: the state as a sequence of chunks.
//!
//! A snapshot is a stream of rows, each with its length before it. The stream is cut into chunks of at most
//! [`CHUNK_BYTES`], regardless of where rows end. The transport must keep the order of the chunks and protect
//! each with a checksum. The digest in the header verifies the whole state.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError},
    id::{Index, Revision},
    limits,
    rules::RULES_KNOWN,
    state::{HeaderBuilder, State},
    time::Time,
};

/// Format of the snapshots that this release writes.
pub(crate) const SNAPSHOT_FORMAT: u16 = 1;
/// Greatest size of a chunk, in bytes.
pub const CHUNK_BYTES: usize = 64 << 10;

/// Header of a snapshot: describes the state and holds its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Format of the rows.
    pub format: u16,
    /// Feature level in force.
    pub rules: u32,
    /// Index of the last applied request.
    pub index: Index,
    /// Revision of the key/value store.
    pub revision: Revision,
    /// Cluster time.
    pub time: Time,
    /// Digest of the state.
    pub digest: u128,
}

impl Header {
    /// Creates the header of a state's snapshot.
    pub fn of(state: &State) -> Self {
        Self {
            format: SNAPSHOT_FORMAT,
            rules: state.rules(),
            index: state.index(),
            revision: state.revision(),
            time: state.time(),
            digest: state.digest(),
        }
    }

    /// Rejects a snapshot of a newer release.
    ///
    /// # Errors
    /// [`RestoreError::Newer`].
    pub fn check_known(&self) -> Result<(), RestoreError> {
        if self.format > SNAPSHOT_FORMAT || self.rules > RULES_KNOWN {
            return Err(RestoreError::Newer { format: self.format, rules: self.rules });
        }
        Ok(())
    }

    /// Encodes the header.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_row(self)
    }

    /// Decodes a header.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_row(bytes)
    }
}

/// Reason why chunks are not a valid snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The snapshot was written by a newer release.
    #[error(
        "snapshot format {format} with rules {rules} is newer than format {SNAPSHOT_FORMAT} with rules {RULES_KNOWN}, the newest that this release reads"
    )]
    Newer {
        /// Format of the snapshot.
        format: u16,
        /// Feature level of the snapshot.
        rules: u32,
    },
    /// A row can't be decoded.
    #[error(transparent)]
    Row(#[from] DecodeError),
    /// A row is longer than any valid row.
    #[error("a row of {0} bytes")]
    RowTooLong(u64),
    /// The stream ends within a row.
    #[error("the snapshot ends within a row")]
    Truncated,
    /// The rows don't have the digest of the header.
    #[error("the digest of the rows differs from the header's")]
    DigestDiffers,
}

/// Encodes a state as chunks.
pub fn chunks(state: &State) -> impl Iterator<Item = Vec<u8>> + '_ {
    let mut rows = state.rows();
    let mut buffer = Vec::new();
    std::iter::from_fn(move || {
        while buffer.len() < CHUNK_BYTES {
            let Some(row) = rows.next() else { break };
            let length = u32::try_from(row.len()).expect("rows are bounded far below 4 GiB");
            buffer.extend_from_slice(&length.to_le_bytes());
            buffer.extend_from_slice(&row);
        }
        if buffer.is_empty() {
            return None;
        }
        let rest = buffer.split_off(buffer.len().min(CHUNK_BYTES));
        Some(std::mem::replace(&mut buffer, rest))
    })
}

/// Splits chunks into rows.
#[derive(Default)]
struct RowReader {
    /// Beginning of a row whose end is in a later chunk.
    partial: Vec<u8>,
}

impl RowReader {
    /// Calls `take` for each row that ends in this chunk.
    fn push(
        &mut self,
        chunk: &[u8],
        mut take: impl FnMut(&[u8]) -> Result<(), DecodeError>,
    ) -> Result<(), RestoreError> {
        self.partial.extend_from_slice(chunk);
        let mut rest = &self.partial[..];
        while let Some((length, body)) = rest.split_first_chunk() {
            let length = u32::from_le_bytes(*length);
            if u64::from(length) > 2 * limits::ENTRY_BYTES_MAX as u64 {
                return Err(RestoreError::RowTooLong(length.into()));
            }
            let Some((row, after)) = body.split_at_checked(length as usize) else {
                break;
            };
            take(row)?;
            rest = after;
        }
        let read = self.partial.len() - rest.len();
        self.partial.drain(..read);
        Ok(())
    }

    /// Checks that the last chunk ended with a complete row.
    fn finish(&self) -> Result<(), RestoreError> {
        if self.partial.is_empty() { Ok(()) } else { Err(RestoreError::Truncated) }
    }
}

/// Builds a state from the chunks of a snapshot.
pub struct Restore {
    header: Header,
    state: State,
    rows: RowReader,
}

impl Restore {
    /// Starts with the header.
    ///
    /// # Errors
    /// [`RestoreError::Newer`].
    pub fn new(header: Header) -> Result<Self, RestoreError> {
        header.check_known()?;
        Ok(Self { header, state: State::new(), rows: RowReader::default() })
    }

    /// Adds the next chunk.
    ///
    /// # Errors
    /// A row can't be decoded.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.rows.push(chunk, |row| self.state.load(row))
    }

    /// Returns the state after the last chunk.
    ///
    /// # Errors
    /// [`RestoreError::Truncated`], [`RestoreError::DigestDiffers`].
    pub fn finish(mut self) -> Result<State, RestoreError> {
        self.rows.finish()?;
        self.state.finish_loading();
        if Header::of(&self.state) != self.header {
            return Err(RestoreError::DigestDiffers);
        }
        Ok(self.state)
    }
}

/// Verifies the chunks of a snapshot against its header, without building the state.
pub struct Proof {
    header: Header,
    computed: HeaderBuilder,
    rows: RowReader,
}

impl Proof {
    /// Starts with the header.
    ///
    /// # Errors
    /// [`RestoreError::Newer`].
    pub fn new(header: Header) -> Result<Self, RestoreError> {
        header.check_known()?;
        Ok(Self { header, computed: HeaderBuilder::default(), rows: RowReader::default() })
    }

    /// Adds the next chunk.
    ///
    /// # Errors
    /// A row can't be decoded.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.rows.push(chunk, |row| self.computed.add(row))
    }

    /// Adds the next chunk, and decodes each row. It is slower than [`push`](Self::push), which only hashes most
    /// rows, and is meant for rows that another process has encoded.
    ///
    /// # Errors
    /// A row can't be decoded.
    pub fn push_decoding(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.push_rows(chunk, |row| State::decode_into(None, row))
    }

    /// Adds the next chunk, and calls `take` for each row that ends in it.
    ///
    /// # Errors
    /// A row can't be decoded, or `take` refuses it.
    pub fn push_rows(
        &mut self,
        chunk: &[u8],
        mut take: impl FnMut(&[u8]) -> Result<(), DecodeError>,
    ) -> Result<(), RestoreError> {
        self.rows.push(chunk, |row| self.computed.add(row).and_then(|()| take(row)))
    }

    /// Header that matches the rows so far, for tests that change rows. `None` if no state has these rows.
    pub fn computed_header(&self) -> Option<Header> {
        self.computed.header()
    }

    /// Verifies the digest after the last chunk.
    ///
    /// # Errors
    /// [`RestoreError::Truncated`], [`RestoreError::DigestDiffers`].
    pub fn finish(self) -> Result<(), RestoreError> {
        self.rows.finish()?;
        if self.computed.header() == Some(self.header) { Ok(()) } else { Err(RestoreError::DigestDiffers) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_decoding_proof_finds_a_row_that_cannot_be_loaded() {
        let state = State::new();
        let proof = || Proof::new(Header::of(&state)).unwrap();
        let mut stream: Vec<u8> = chunks(&state).flatten().collect();
        assert_eq!(proof().push_decoding(&stream), Ok(()));
        // A row of table 16, the events, without key and value. No digest includes that table.
        stream.extend([1, 0, 0, 0, 16]);
        assert_eq!(proof().push(&stream), Ok(()));
        assert!(matches!(proof().push_decoding(&stream), Err(RestoreError::Row(_))));
    }
}
