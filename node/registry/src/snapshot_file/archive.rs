//! A snapshot file within the archive that `consul snapshot save` verifies.
//!
//! ```text
//! gzip of a tar file
//!   meta.json    Raft's description of a snapshot, and the field "Spine" with the release
//!   state.bin    a header, then records: a type, and a part of the snapshot file
//!   SHA256SUMS   checksums of both
//! ```
//!
//! Header and parts are in `MessagePack`, because `consul snapshot inspect` decodes them since Consul 1.9.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, Read, Write},
};

use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use prost::Message;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use spine_core::{Index, WallTime};

use super::{ETCD_BEGINNING, FRAME_HEADER_BYTES, FileError, Head, MAGIC, Scanned, SnapshotReadError, Writer};
use crate::limits::ARCHIVE_EXTRA_BYTES_MAX;

/// First bytes of a file that is compressed with gzip.
pub(super) const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
/// Field of `meta.json` that Consul's own snapshots lack.
const RELEASE_FIELD: &str = "Spine";
/// Version of Raft's snapshots that no Consul knows. So Consul refuses to restore the archive before it
/// touches its state. With a known version, its leader would crash at the first record.
const FOREIGN_VERSION: u32 = 1_000;

/// Beginning of `state.bin`: a map with one key. The index follows, in 8 bytes.
const STATE_HEADER: &[u8] = b"\x81\xa9LastIndex\xcf";
const STATE_HEADER_BYTES: usize = STATE_HEADER.len() + 8;
/// Beginning of a record: a type that Consul doesn't use, and the mark of a binary value. Its length follows,
/// in 4 bytes.
const RECORD_MARK: [u8; 2] = [0x7f, 0xc6];
const RECORD_HEADER_BYTES: usize = RECORD_MARK.len() + 4;

const TAR_BLOCK_BYTES: u64 = 512;

/// Description of a snapshot for Consul's tools.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveMeta {
    /// Index of the state.
    pub index: Index,
    /// Raft term of the server that sends it.
    pub term: u64,
    /// Time of the snapshot.
    pub wall: WallTime,
    /// Number of the state's chunks. An archive names the size of a file before its content.
    pub chunks: u64,
    /// Size of all chunks in bytes.
    pub state_bytes: u64,
}

impl ArchiveMeta {
    /// Size of `state.bin`, which has a record for each frame.
    fn size(&self, head: &Head) -> u64 {
        const END_BYTES: usize = 8 + 8 + 32;
        let fixed = STATE_HEADER_BYTES + MAGIC.len() + 4 + head.encoded_len() + END_BYTES;
        let frames = self.chunks + 2;
        fixed as u64 + frames * (RECORD_HEADER_BYTES + FRAME_HEADER_BYTES) as u64 + self.state_bytes
    }
}

/// Writes a snapshot file within an archive, piece by piece.
pub struct ArchiveWriter {
    file: Writer<Vec<u8>>,
    tar: TarWriter,
    meta_sum: String,
}

impl ArchiveWriter {
    /// Writes the beginning of an archive.
    ///
    /// # Errors
    /// `head` is too long.
    pub fn new(head: &Head, meta: &ArchiveMeta) -> io::Result<Self> {
        let size = meta.size(head);
        let description = json!({
            "Version": FOREIGN_VERSION,
            "ID": format!("{}-{}-{}", meta.term, meta.index, meta.wall.0),
            "Index": meta.index.0,
            "Term": meta.term,
            "Size": size,
            RELEASE_FIELD: head.release,
        });
        let mut tar = TarWriter::new(meta.wall);
        let meta_sum = tar.whole(META, description.to_string().as_bytes())?;
        tar.begin(STATE, size)?;
        tar.put(STATE_HEADER)?;
        tar.put(&meta.index.0.to_be_bytes())?;
        let mut file = Writer::new(Vec::new(), head)?;
        tar.record(&file.take())?;
        Ok(Self { file, tar, meta_sum })
    }

    /// Appends a chunk, and returns the bytes of the archive since the last call.
    ///
    /// # Errors
    /// The chunk is too long.
    pub fn chunk(&mut self, chunk: &[u8]) -> io::Result<Vec<u8>> {
        self.file.chunk(chunk)?;
        self.tar.record(&self.file.take())?;
        self.tar.gzip.flush()?;
        Ok(std::mem::take(self.tar.gzip.get_mut()))
    }

    /// Returns the rest of the archive.
    ///
    /// # Errors
    /// The chunks are not those that were announced.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        let Self { file, mut tar, meta_sum } = self;
        tar.record(&file.finish()?.1)?;
        let state_sum = tar.end()?;
        tar.whole(SUMS, format!("{meta_sum}  {META}\n{state_sum}  {STATE}\n").as_bytes())?;
        tar.zeros(2 * TAR_BLOCK_BYTES)?;
        tar.gzip.finish()
    }
}

/// Writes files into a compressed tar file. The crate's builder needs each file at once.
struct TarWriter {
    gzip: GzEncoder<Vec<u8>>,
    wall: WallTime,
    /// Announced size of the current file.
    size: u64,
    written: u64,
    sha256: Sha256,
}

impl TarWriter {
    fn new(wall: WallTime) -> Self {
        let gzip = GzEncoder::new(Vec::new(), Compression::fast());
        Self { gzip, wall, size: 0, written: 0, sha256: Sha256::new() }
    }

    /// Writes a whole file, and returns its checksum.
    fn whole(&mut self, name: &str, content: &[u8]) -> io::Result<String> {
        self.begin(name, content.len() as u64)?;
        self.put(content)?;
        self.end()
    }

    fn begin(&mut self, name: &str, size: u64) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_mtime(self.wall.0 / 1_000);
        header.set_size(size);
        header.set_cksum();
        (self.size, self.written) = (size, 0);
        self.gzip.write_all(header.as_bytes())
    }

    fn record(&mut self, part: &[u8]) -> io::Result<()> {
        self.put(&RECORD_MARK)?;
        self.put(&u32::try_from(part.len()).expect("a frame is bounded").to_be_bytes())?;
        self.put(part)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        self.sha256.update(bytes);
        self.gzip.write_all(bytes)
    }

    /// Ends the current file, and returns its checksum.
    fn end(&mut self) -> io::Result<String> {
        let Self { size, written, .. } = *self;
        if written != size {
            return Err(io::Error::other(format!("a file has {written} bytes, and {size} were announced")));
        }
        self.zeros(size.next_multiple_of(TAR_BLOCK_BYTES) - size)?;
        Ok(hex::encode(self.sha256.finalize_reset()))
    }

    fn zeros(&mut self, bytes: u64) -> io::Result<()> {
        io::copy(&mut io::repeat(0).take(bytes), &mut self.gzip).map(drop)
    }
}

/// Reads an archive whose `state.bin` has at most `bytes_max`. Offsets, sizes and progress count the bytes of
/// the archive. `read_file` reads the snapshot file in it.
pub(super) fn read<T>(
    input: impl Read,
    bytes_max: u64,
    progress: &mut dyn FnMut(u64),
    read_file: impl FnOnce(&mut dyn Read, &mut dyn FnMut(u64)) -> Result<Scanned<T>, SnapshotReadError>,
) -> Result<Scanned<T>, SnapshotReadError> {
    let position = Position::default();
    let input = BufReader::new(Counted { input, position: &position });
    let unpacked = unpack(input, bytes_max, &mut |_| progress(position.offset.get()), read_file);
    let offset = position.offset.get();
    match unpacked {
        Ok(mut loaded) => {
            loaded.totals.file_bytes = offset;
            Ok(loaded)
        }
        Err(SnapshotReadError::File(error)) => Err(match error {
            FileError::Io(_) if position.has_failed.get() => error,
            FileError::Io(_) | FileError::CutOff(_) if position.is_at_end.get() => FileError::CutOff(offset),
            FileError::Io(_) => FileError::Damaged { offset, what: "its archive can't be unpacked" },
            FileError::CutOff(_) => FileError::Damaged { offset, what: "its archive lacks a part" },
            FileError::Damaged { what, .. } => FileError::Damaged { offset, what },
            other => other,
        }
        .into()),
        Err(error) => Err(error),
    }
}

fn unpack<T>(
    input: impl BufRead,
    bytes_max: u64,
    progress: &mut dyn FnMut(u64),
    read_file: impl FnOnce(&mut dyn Read, &mut dyn FnMut(u64)) -> Result<Scanned<T>, SnapshotReadError>,
) -> Result<Scanned<T>, SnapshotReadError> {
    let mut gzip = GzDecoder::new(input);
    let mut beginning = Vec::new();
    gzip.by_ref().take(ETCD_BEGINNING.len() as u64).read_to_end(&mut beginning).map_err(FileError::Io)?;
    if beginning.starts_with(MAGIC) || beginning == ETCD_BEGINNING {
        return Err(FileError::Compressed.into());
    }
    if !beginning.starts_with(META.as_bytes()) {
        return Err(FileError::Foreign.into());
    }
    let mut tar = tar::Archive::new((&beginning[..]).chain(&mut gzip));
    // Otherwise the crate reads long names into memory, whatever their length.
    let mut files = tar.entries().map_err(FileError::Io)?.raw(true);

    let meta = extra(next_file(&mut files, META)?)?;
    let fields: Value = serde_json::from_slice(&meta).map_err(|_| damaged("meta.json is no JSON"))?;
    if fields.get(RELEASE_FIELD).is_none() {
        return Err(FileError::OfConsul.into());
    }

    let state = next_file(&mut files, STATE)?;
    if state.size() > bytes_max {
        return Err(FileError::TooLarge { bytes: state.size(), limit: bytes_max }.into());
    }
    let mut records = Records { input: state, sha256: Sha256::new(), left: 0 };
    records.exactly::<STATE_HEADER_BYTES>().map_err(FileError::Io)?;
    let loaded = read_file(&mut records, progress)?;
    let sums = [(Sha256::digest(&meta), META), (records.sha256.finalize(), STATE)];

    let listed = extra(next_file(&mut files, SUMS)?)?;
    let listed = String::from_utf8_lossy(&listed);
    let lines = sums.map(|(sum, name)| format!("{}  {name}", hex::encode(sum)));
    if !lines.iter().all(|line| str::lines(&listed).any(|listed| listed == line)) {
        return Err(damaged("a checksum in SHA256SUMS is wrong").into());
    }

    // gzip verifies its own checksum at the end.
    let is_padding = extra(&mut gzip)?.iter().all(|byte| *byte == 0);
    if !is_padding || !gzip.get_mut().fill_buf().map_err(FileError::Io)?.is_empty() {
        return Err(damaged("there is data after its end").into());
    }
    Ok(loaded)
}

fn next_file<'a, R: Read>(
    files: &mut tar::Entries<'a, R>,
    name: &str,
) -> Result<tar::Entry<'a, R>, FileError> {
    let file = files.next().ok_or(FileError::CutOff(0))??;
    if *file.path_bytes() != *name.as_bytes() {
        return Err(damaged("its archive has other files than meta.json, state.bin and SHA256SUMS"));
    }
    Ok(file)
}

/// Reads a part of the archive that isn't the state.
fn extra(part: impl Read) -> Result<Vec<u8>, FileError> {
    let mut content = Vec::new();
    part.take(ARCHIVE_EXTRA_BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
    if content.len() > ARCHIVE_EXTRA_BYTES_MAX {
        return Err(damaged("a part of its archive is longer than any can be"));
    }
    Ok(content)
}

/// Damage, for which [`read`] knows the offset.
fn damaged(what: &'static str) -> FileError {
    FileError::Damaged { offset: 0, what }
}

/// The snapshot file in the records of `state.bin`.
struct Records<R> {
    input: R,
    /// Checksum of everything that was read from `input`.
    sha256: Sha256,
    /// Unread bytes of the current record.
    left: usize,
}

impl<R: Read> Records<R> {
    fn exactly<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes)?;
        self.sha256.update(bytes);
        Ok(bytes)
    }
}

impl<R: Read> Read for Records<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.left == 0 {
            let mut kind = [0];
            if self.input.read(&mut kind)? == 0 {
                return Ok(0);
            }
            self.sha256.update(kind);
            let [mark, length @ ..] = self.exactly::<{ RECORD_HEADER_BYTES - 1 }>()?;
            if [kind[0], mark] != RECORD_MARK {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.left = u32::from_be_bytes(length) as usize;
        }
        let length = buffer.len().min(self.left);
        let read = self.input.read(&mut buffer[..length])?;
        self.sha256.update(&buffer[..read]);
        self.left -= read;
        Ok(read)
    }
}

/// State of the input. It tells a failed read and a missing end from damage, which the decoders report alike.
#[derive(Default)]
struct Position {
    offset: Cell<u64>,
    is_at_end: Cell<bool>,
    has_failed: Cell<bool>,
}

/// Input that keeps its [`Position`].
struct Counted<'a, R> {
    input: R,
    position: &'a Position,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer);
        self.position.has_failed.set(read.is_err());
        let read = read?;
        self.position.offset.update(|offset| offset + read as u64);
        self.position.is_at_end.set(read == 0);
        Ok(read)
    }
}
