//! Format of a snapshot file. The caller does the I/O, and no input causes a panic.
//!
//! ```text
//! "SPINESNP", format        8 + 4 bytes
//! frames                    kind, length of the body, CRC-32C, body
//!   head    1, once, first: origin and summary of the state
//!   chunk   2, any number: a chunk of the state, as made by the core
//!   end     3, once, last: number of chunks, their size, and a SHA-256 of everything before this frame
//! ```
//!
//! A frame's checksum covers its kind, its number and its body. So a lost, duplicated or swapped frame is
//! detected. Nothing follows the end frame, except a [trailer for etcd's tools](Writer::finish_for_etcd). All
//! numbers are little-endian.
//!
//! Consul's API sends the file within an [archive](ArchiveWriter). [`read`] takes both forms.

mod archive;

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use sha2::{Digest, Sha256};
use spine_core::{
    State,
    codec::DecodeError,
    snapshot::{self, CHUNK_BYTES},
};

pub use self::archive::{ArchiveMeta, ArchiveWriter};
use crate::limits::ARCHIVE_STATE_BYTES_MAX;

/// Format that this release writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"SPINESNP";
/// Beginning of etcd's own files: the header of page 0, a meta page without elements.
const ETCD_BEGINNING: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0];
const FRAME_HEADER_BYTES: usize = 9;
/// Length limit of a frame's body in bytes. Only chunks come near it.
const BODY_BYTES_MAX: usize = CHUNK_BYTES;

/// Size of the blocks to which etcd's tools expect a file to be padded.
const ETCD_BLOCK_BYTES: u64 = 512;

/// Origin of the state: the body of the first frame.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Head {
    /// Summary of the state: an encoded [`spine_core::snapshot::Header`].
    #[prost(bytes = "bytes", tag = "1")]
    pub state: Bytes,
    /// Id of the cluster: a UUID.
    #[prost(string, tag = "2")]
    pub cluster: String,
    /// Name of the server that sent the state.
    #[prost(string, tag = "3")]
    pub server: String,
    /// Release of that server.
    #[prost(string, tag = "4")]
    pub release: String,
}

/// Size and checksum of a complete file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// Number of chunks.
    pub chunks: u64,
    /// Size of all chunks in bytes.
    pub state_bytes: u64,
    /// Size of the file in bytes.
    pub file_bytes: u64,
    /// SHA-256 of everything before the last frame, which contains this checksum.
    pub sha256: [u8; 32],
}

/// Error while reading or writing a snapshot file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file can't be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is no snapshot file.
    #[error("this is no snapshot file of Spine")]
    Foreign,
    /// The file is an archive with a state of Consul.
    #[error(
        "this is a snapshot of Consul, which Spine can't restore: copy the data from a running Consul with \
         `spine mirror`"
    )]
    OfConsul,
    /// The file was compressed after it was saved.
    #[error("this snapshot file was compressed with gzip: unpack it first")]
    Compressed,
    /// The file is an archive that holds too much.
    #[error("the archive unpacks to {bytes} bytes, and at most {limit} are accepted")]
    TooLarge {
        /// Size of the state in the archive, in bytes.
        bytes: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// The file begins like a snapshot of etcd, which has a reader of its own.
    #[error(
        "this is a snapshot file of etcd, which can only begin a new cluster: use `spine snapshot restore FILE --data-dir DIR`"
    )]
    Etcd,
    /// The file was written by a newer release.
    #[error("the file has format {found}, and this release reads up to {FORMAT}: use a newer release")]
    Newer {
        /// Format of the file.
        found: u32,
    },
    /// The end of the file is missing. Contains the number of bytes before it.
    #[error("the file is cut off after {0} bytes: it was not saved to its end, or not copied whole")]
    CutOff(u64),
    /// The file's content has changed since it was written.
    #[error("the file is damaged at byte {offset}: {what}")]
    Damaged {
        /// Offset in the file, in bytes.
        offset: u64,
        /// Description of the damage.
        what: &'static str,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Head = 1,
    Chunk = 2,
    End = 3,
}

fn checksum(kind: u8, number: u64, body: &[u8]) -> u32 {
    let mut header = [0; 9];
    header[0] = kind;
    header[1..].copy_from_slice(&number.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&header), body)
}

fn etcd_padding(file_bytes: u64) -> Vec<u8> {
    (file_bytes..file_bytes.next_multiple_of(ETCD_BLOCK_BYTES)).map(|_| 0).collect()
}

/// Writes a snapshot file.
pub struct Writer<W> {
    out: W,
    sha256: Sha256,
    frames: u64,
    totals: Totals,
}

impl<W: Write> Writer<W> {
    /// Writes the beginning of a file, with `head`.
    ///
    /// # Errors
    /// An error of the output.
    pub fn new(out: W, head: &Head) -> io::Result<Self> {
        let mut writer = Self {
            out,
            sha256: Sha256::new(),
            frames: 0,
            totals: Totals { chunks: 0, state_bytes: 0, file_bytes: 0, sha256: [0; 32] },
        };
        let mut beginning = MAGIC.to_vec();
        beginning.put_u32_le(FORMAT);
        writer.put(&beginning)?;
        writer.frame(Kind::Head, &head.encode_to_vec())?;
        Ok(writer)
    }

    /// Appends a chunk. It may have at most [`CHUNK_BYTES`] bytes.
    ///
    /// # Errors
    /// An error of the output.
    pub fn chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.frame(Kind::Chunk, chunk)?;
        self.totals.chunks += 1;
        self.totals.state_bytes += chunk.len() as u64;
        Ok(())
    }

    /// Writes the end frame. Returns the output, which isn't flushed.
    ///
    /// # Errors
    /// An error of the output.
    pub fn finish(mut self) -> io::Result<(Totals, W)> {
        self.end()?;
        Ok((self.totals, self.out))
    }

    /// Writes the end frame, and zeros up to a multiple of 512 bytes. Returns the output and its SHA-256,
    /// which the caller must append. etcd's tools refuse a file with another end.
    ///
    /// # Errors
    /// An error of the output.
    pub fn finish_for_etcd(mut self) -> io::Result<(W, [u8; 32])> {
        self.end()?;
        self.put(&etcd_padding(self.totals.file_bytes))?;
        Ok((self.out, self.sha256.finalize().into()))
    }

    fn end(&mut self) -> io::Result<()> {
        self.totals.sha256 = self.sha256.clone().finalize().into();
        let mut end = Vec::new();
        end.put_u64_le(self.totals.chunks);
        end.put_u64_le(self.totals.state_bytes);
        end.put_slice(&self.totals.sha256);
        self.frame(Kind::End, &end)
    }

    fn frame(&mut self, kind: Kind, body: &[u8]) -> io::Result<()> {
        if body.len() > BODY_BYTES_MAX {
            return Err(io::Error::other(format!("a part of {} bytes is too long", body.len())));
        }
        let mut header = Vec::with_capacity(FRAME_HEADER_BYTES);
        header.put_u8(kind as u8);
        header.put_u32_le(u32::try_from(body.len()).expect("bounded above"));
        header.put_u32_le(checksum(kind as u8, self.frames, body));
        self.frames += 1;
        self.put(&header)?;
        self.put(body)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sha256.update(bytes);
        self.totals.file_bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

impl Writer<Vec<u8>> {
    /// Takes the bytes that were written since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }
}

/// Reads a snapshot file that isn't within an archive.
pub struct Reader<R> {
    input: R,
    sha256: Sha256,
    frames: u64,
    offset: u64,
    head: Head,
    chunks: u64,
    state_bytes: u64,
}

/// Next part of a file.
#[derive(Debug)]
pub enum Next {
    /// A chunk.
    Chunk(Vec<u8>),
    /// The end of a complete file.
    End(Totals),
}

impl<R: Read> Reader<R> {
    /// Reads the beginning of a file.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn new(input: R) -> Result<Self, FileError> {
        let mut reader = Self {
            input,
            sha256: Sha256::new(),
            frames: 0,
            offset: 0,
            head: Head::default(),
            chunks: 0,
            state_bytes: 0,
        };
        let beginning = reader.take(MAGIC.len() + 4).map_err(|error| match error {
            FileError::CutOff(_) => FileError::Foreign,
            other => other,
        })?;
        if beginning == ETCD_BEGINNING {
            return Err(FileError::Etcd);
        }
        if &beginning[..MAGIC.len()] != MAGIC {
            return Err(FileError::Foreign);
        }
        let found = (&beginning[MAGIC.len()..]).get_u32_le();
        if found > FORMAT {
            return Err(FileError::Newer { found });
        }
        if found != FORMAT {
            return Err(reader.damaged("its format number is invalid"));
        }
        reader.sha256.update(&beginning);
        let (kind, body) = reader.frame()?;
        if kind != Kind::Head {
            return Err(reader.damaged("the head is missing"));
        }
        reader.head = Head::decode(&body[..]).map_err(|_| reader.damaged("the head can't be decoded"))?;
        Ok(reader)
    }

    /// Origin of the state: the body of the first frame.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next part. Must not be called again after the end.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn read_on(&mut self) -> Result<Next, FileError> {
        let before = self.sha256.clone();
        let (kind, body) = self.frame()?;
        match kind {
            Kind::Head => Err(self.damaged("a second head")),
            Kind::Chunk => {
                self.chunks += 1;
                self.state_bytes += body.len() as u64;
                Ok(Next::Chunk(body))
            }
            Kind::End => self.end(&body, before.finalize().into()),
        }
    }

    fn end(&mut self, body: &[u8], sha256: [u8; 32]) -> Result<Next, FileError> {
        let mut expected = Vec::new();
        expected.put_u64_le(self.chunks);
        expected.put_u64_le(self.state_bytes);
        expected.put_slice(&sha256);
        if body != expected {
            return Err(self.damaged("its end frame doesn't match the parts before it"));
        }
        let mut trailer = etcd_padding(self.offset);
        trailer.extend(self.sha256.clone().chain_update(&trailer).finalize());
        let mut rest = Vec::new();
        self.input.by_ref().take(trailer.len() as u64 + 1).read_to_end(&mut rest)?;
        if !rest.is_empty() && rest != trailer {
            return Err(self.damaged("there is data after its end"));
        }
        Ok(Next::End(Totals {
            chunks: self.chunks,
            state_bytes: self.state_bytes,
            file_bytes: self.offset + rest.len() as u64,
            sha256,
        }))
    }

    /// Reads a frame and verifies its checksum.
    fn frame(&mut self) -> Result<(Kind, Vec<u8>), FileError> {
        let begin = self.offset;
        let damaged = |what| FileError::Damaged { offset: begin, what };
        let header = self.take(FRAME_HEADER_BYTES)?;
        let mut fields = &header[..];
        let kind = match fields.get_u8() {
            1 => Kind::Head,
            2 => Kind::Chunk,
            3 => Kind::End,
            _ => return Err(damaged("the kind of a part is unknown")),
        };
        let length = fields.get_u32_le() as usize;
        if length > BODY_BYTES_MAX {
            return Err(damaged("a part is longer than any can be"));
        }
        let expected = fields.get_u32_le();
        let body = self.take(length)?;
        if checksum(kind as u8, self.frames, &body) != expected {
            return Err(damaged("the checksum of a part is wrong"));
        }
        self.frames += 1;
        self.sha256.update(&header);
        self.sha256.update(&body);
        Ok((kind, body))
    }

    fn take(&mut self, bytes: usize) -> Result<Vec<u8>, FileError> {
        let mut taken = vec![0; bytes];
        let mut there = 0;
        while there < bytes {
            match self.input.read(&mut taken[there..]) {
                Ok(0) => return Err(FileError::CutOff(self.offset + there as u64)),
                Ok(read) => there += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.offset += bytes as u64;
        Ok(taken)
    }

    fn damaged(&self, what: &'static str) -> FileError {
        FileError::Damaged { offset: self.offset, what }
    }
}

/// A snapshot file that was read completely and verified.
pub struct LoadedSnapshot {
    /// Origin of the state.
    pub head: Head,
    /// Summary of the state, with its digest.
    pub header: snapshot::Header,
    /// Size and checksum of the file.
    pub totals: Totals,
    /// The state.
    pub state: State,
}

/// Error while reading a snapshot file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotReadError {
    /// The file is damaged, incomplete, or no snapshot file.
    #[error(transparent)]
    File(#[from] FileError),
    /// The state's header can't be decoded.
    #[error("the file's head can't be read: {0}")]
    Head(#[from] DecodeError),
    /// The chunks don't form a valid state.
    #[error(transparent)]
    State(#[from] snapshot::RestoreError),
}

/// Reads a snapshot file, or an archive with one, to its end. Calls `progress` with the number of bytes read
/// so far.
///
/// # Errors
/// [`SnapshotReadError`].
pub fn read(input: impl Read, progress: &mut dyn FnMut(u64)) -> Result<LoadedSnapshot, SnapshotReadError> {
    read_within(input, ARCHIVE_STATE_BYTES_MAX, progress)
}

/// Like [`read`], but refuses an archive that unpacks to more than `bytes_max`.
///
/// # Errors
/// [`SnapshotReadError`].
pub fn read_within(
    input: impl Read,
    bytes_max: u64,
    progress: &mut dyn FnMut(u64),
) -> Result<LoadedSnapshot, SnapshotReadError> {
    let Scanned { head, header, totals, content } = scan(input, bytes_max, progress, snapshot::Restore::new)?;
    Ok(LoadedSnapshot { head, header, totals, state: content })
}

/// Receiver of the chunks of a state.
pub(crate) trait ChunkSink {
    type Content;

    fn push(&mut self, chunk: &[u8]) -> Result<(), snapshot::RestoreError>;

    /// Verifies the chunks against their header, after the last one.
    fn finish(self) -> Result<Self::Content, snapshot::RestoreError>;
}

/// File that was read to its end, with what a [`ChunkSink`] has made of it.
pub(crate) struct Scanned<T> {
    pub(crate) head: Head,
    header: snapshot::Header,
    totals: Totals,
    pub(crate) content: T,
}

/// Reads a file like [`read_within`], and passes its chunks to the sink that `begin` makes.
pub(crate) fn scan<S: ChunkSink>(
    mut input: impl Read,
    bytes_max: u64,
    progress: &mut dyn FnMut(u64),
    begin: impl FnOnce(snapshot::Header) -> Result<S, snapshot::RestoreError>,
) -> Result<Scanned<S::Content>, SnapshotReadError> {
    let mut beginning = Vec::new();
    let length = archive::GZIP_MAGIC.len() as u64;
    input.by_ref().take(length).read_to_end(&mut beginning).map_err(FileError::Io)?;
    let input = Read::chain(&beginning[..], input);
    if beginning == archive::GZIP_MAGIC {
        archive::read(input, bytes_max, progress, |file, progress| scan_plain(file, progress, begin))
    } else {
        scan_plain(input, progress, begin)
    }
}

fn scan_plain<S: ChunkSink>(
    input: impl Read,
    progress: &mut dyn FnMut(u64),
    begin: impl FnOnce(snapshot::Header) -> Result<S, snapshot::RestoreError>,
) -> Result<Scanned<S::Content>, SnapshotReadError> {
    let mut reader = Reader::new(input)?;
    let header = snapshot::Header::decode(&reader.head().state)?;
    let mut sink = begin(header)?;
    let totals = loop {
        match reader.read_on()? {
            Next::Chunk(chunk) => sink.push(&chunk)?,
            Next::End(totals) => break totals,
        }
        progress(reader.offset());
    };
    Ok(Scanned { head: reader.head().clone(), header, totals, content: sink.finish()? })
}

impl ChunkSink for snapshot::Restore {
    type Content = State;

    fn push(&mut self, chunk: &[u8]) -> Result<(), snapshot::RestoreError> {
        self.push(chunk)
    }

    fn finish(self) -> Result<State, snapshot::RestoreError> {
        let state = self.finish()?;
        state.check_references()?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head() -> Head {
        Head {
            state: Bytes::from_static(b"header"),
            cluster: "c".into(),
            server: "n1".into(),
            release: "0.1.0".into(),
        }
    }

    fn file() -> (Totals, Vec<u8>) {
        let mut writer = Writer::new(Vec::new(), &head()).unwrap();
        for (number, length) in [(1, 100), (2, 0), (3, 2000)] {
            writer.chunk(&vec![number; length]).unwrap();
        }
        writer.finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<(Vec<Vec<u8>>, Totals), FileError> {
        let mut reader = Reader::new(bytes)?;
        assert_eq!(*reader.head(), head());
        let mut chunks = Vec::new();
        loop {
            match reader.read_on()? {
                Next::Chunk(chunk) => chunks.push(chunk),
                Next::End(totals) => return Ok((chunks, totals)),
            }
        }
    }

    #[test]
    fn a_written_file_can_be_read() {
        let (written, bytes) = file();
        let (chunks, totals) = read(&bytes).unwrap();
        assert_eq!(totals, written);
        assert_eq!(totals.file_bytes, bytes.len() as u64);
        assert_eq!(chunks, [vec![1; 100], vec![], vec![3; 2000]]);
    }

    /// Queries on such a state would panic, and so would the pulse on every server of a restored cluster.
    #[test]
    fn a_row_whose_subject_is_missing_is_refused_despite_a_right_digest() {
        let deadline = "a deadline without its lease, check or heartbeat";
        for (row, problem) in [
            ("06016e0177016e0177017700000000000000010100070202", "an instance without its node"),
            ("07016e0163016e0163016300000000000000000001000000000101", "a check without its node"),
            ("0a00070101", deadline),
            ("0a01016e01630101", deadline),
            ("0a03016e01770101", deadline),
            ("2401730001", "a secret without a version"),
        ] {
            let (empty, row) = (State::new(), hex::decode(row).unwrap());
            let mut chunk: Vec<u8> = snapshot::chunks(&empty).flatten().collect();
            chunk.put_u32_le(row.len().try_into().unwrap());
            chunk.extend(row);
            let mut proof = snapshot::Proof::new(snapshot::Header::of(&empty)).unwrap();
            proof.push(&chunk).unwrap();
            let head = Head { state: proof.computed_header().unwrap().encode().into(), ..head() };
            let mut writer = Writer::new(Vec::new(), &head).unwrap();
            writer.chunk(&chunk).unwrap();
            let error = super::read(&writer.finish().unwrap().1[..], &mut |_| {}).err();
            assert_eq!(error.map(|error| error.to_string()), Some(format!("malformed: {problem}")));
        }
    }

    #[test]
    fn every_wrong_byte_is_detected() {
        let (_, bytes) = file();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            let error = read(&damaged).unwrap_err();
            let expected = match at {
                0..8 => matches!(error, FileError::Foreign),
                8..12 => matches!(error, FileError::Newer { .. }),
                // A greater length can reach past the end of the file.
                _ => matches!(error, FileError::Damaged { .. } | FileError::CutOff(_)),
            };
            assert!(expected, "byte {at}: {error}");
        }
    }

    #[test]
    fn cut_off_and_extended_files_are_detected() {
        let (_, bytes) = file();
        for length in 0..bytes.len() {
            let error = read(&bytes[..length]).unwrap_err();
            let expected = if length < 12 {
                matches!(error, FileError::Foreign)
            } else {
                matches!(error, FileError::CutOff(at) if at == length as u64)
            };
            assert!(expected, "{length} bytes: {error}");
        }
        let mut longer = bytes;
        longer.push(0);
        assert!(matches!(read(&longer), Err(FileError::Damaged { .. })));
    }

    #[test]
    fn swapped_duplicated_and_missing_parts_are_detected() {
        let mut writer = Writer::new(Vec::new(), &head()).unwrap();
        let begin = writer.totals.file_bytes;
        let begin = usize::try_from(begin).unwrap();
        writer.chunk(&[1; 50]).unwrap();
        writer.chunk(&[2; 50]).unwrap();
        let (_, bytes) = writer.finish().unwrap();
        let length = FRAME_HEADER_BYTES + 50;
        let (first, second) = (begin..begin + length, begin + length..begin + 2 * length);
        let rest = &bytes[second.end..];
        let build = |parts: &[std::ops::Range<usize>]| {
            let mut built = bytes[..begin].to_vec();
            for part in parts {
                built.extend_from_slice(&bytes[part.clone()]);
            }
            built.extend_from_slice(rest);
            built
        };
        assert!(read(&build(&[first.clone(), second.clone()])).is_ok());
        for parts in [
            vec![second.clone(), first.clone()],
            vec![first.clone(), first.clone()],
            vec![first.clone()],
            vec![second],
            vec![],
        ] {
            assert!(matches!(read(&build(&parts)), Err(FileError::Damaged { .. })), "{parts:?}");
        }
    }

    #[test]
    fn a_part_is_not_longer_than_a_chunk() {
        let mut writer = Writer::new(Vec::new(), &head()).unwrap();
        assert!(writer.chunk(&vec![0; CHUNK_BYTES]).is_ok());
        assert!(writer.chunk(&vec![0; CHUNK_BYTES + 1]).is_err());
    }
}
