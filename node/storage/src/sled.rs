//! Checkpoints in sled: one database directory for each generation.
//!
//! sled's own `flush` writes the data and asks the kernel to begin writing it back. It makes neither the
//! file's length nor its blocks durable. After power cuts, acknowledged data was lost, or the database didn't
//! open. So a generation is written, flushed and closed, and then all its files and directories are flushed
//! here.
//!
//! sled also writes to a database when it opens it. So it never opens a generation again: `reader` reads its
//! file, both for verification and at a start. A crash thus never interrupts a write to a current generation.
//!
//! Content of the directory:
//!
//! - `N/`: generation `N`.
//! - `current`: the current generations, each with its log index.
//! - `read-N/`: copy that a release up to 0.4.0 has left. It is removed.

#![expect(
    clippy::disallowed_methods,
    reason = "sled works on the real disk alone; the simulator has memory.rs"
)]

pub(super) mod db;
mod reader;

use std::{
    collections::{BTreeSet, VecDeque},
    fmt::{self, Write as _},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use spine_file::limits::SMALL_FILE_BYTES_MAX;

use self::{
    db::{sync, sync_tree},
    reader::{Row, RowReader},
};
use super::checkpoint::{
    CheckpointError, Chunk, Engine, Generation, Header, KeptGeneration, LoadedGeneration, Verifier,
    check_chunk, check_header, newest_good,
};

/// Bytes between two flushes while a generation is written. The rate is limited in the same steps. A flush of
/// the log at the same time waits for no more than this.
const FLUSH_BYTES: u64 = 512 * 1024;

/// Bytes by which the file of an old generation is shortened at a time. A file system that frees a large file
/// at once holds up the flushes of the log.
const FREED_BYTES: u64 = 8 * 1024 * 1024;

/// Pause after each of these steps.
const FREED_PAUSE: Duration = Duration::from_millis(2);

/// Limit of sled's cache in bytes. Nothing is read, so it is as small as can be: each of sled's 256 shards
/// keeps its last leaves anyway.
const CACHE_BYTES: u64 = 256;

/// Number of keys that are inserted ahead of their values. sled splits a leaf at 17 keys, and then writes
/// both halves again. A value that is stored after the last split of its leaf is written once instead of
/// three times.
const KEYS_AHEAD: usize = 32;

const HEADER_KEY: &[u8] = &[0];
const CHUNK_PREFIX: u8 = 1;
const CURRENT: &str = "current";
const CURRENT_FORMAT: &str = "spine checkpoint 1";

/// Options of a [`SledEngine`].
#[derive(Clone)]
pub struct SledOptions {
    /// Maximum bytes of state written per second. Default: 256 MiB, so that flushes of the log aren't held
    /// up.
    pub bytes_per_second: u64,
    /// Function that sleeps. Called to limit the rate.
    pub pause: Arc<dyn Fn(Duration) + Send + Sync>,
}

impl Default for SledOptions {
    fn default() -> Self {
        Self { bytes_per_second: 256 * 1024 * 1024, pause: Arc::new(thread::sleep) }
    }
}

impl fmt::Debug for SledOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledOptions")
            .field("bytes_per_second", &self.bytes_per_second)
            .finish_non_exhaustive()
    }
}

/// Checkpoints in sled. See the module's documentation.
#[derive(Debug)]
pub struct SledEngine {
    dir: PathBuf,
    options: SledOptions,
    /// Generations that were found damaged since the start. The lock also allows only one caller at a time.
    bad: Mutex<BTreeSet<Generation>>,
}

impl SledEngine {
    /// Opens the checkpoints in `dir`, and creates the directory if necessary. Removes what a crash left
    /// unfinished.
    pub fn open(dir: PathBuf, options: SledOptions) -> Result<Self, CheckpointError> {
        make_dir(&dir).map_err(CheckpointError::io("make the checkpoint directory"))?;
        let engine = Self { dir, options, bad: Mutex::new(BTreeSet::new()) };
        engine.remove_unfinished()?;
        Ok(engine)
    }

    fn generation_dir(&self, generation: Generation) -> PathBuf {
        self.dir.join(format!("{:016x}", generation.0))
    }

    /// Returns the current generations. `None` if `current` can't be read, empty if there was never one.
    fn kept(&self) -> Result<Option<Vec<KeptGeneration>>, CheckpointError> {
        match spine_file::read(self.dir.join(CURRENT), SMALL_FILE_BYTES_MAX) {
            Ok(text) => Ok(decode_current(&text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(Vec::new())),
            Err(error) => Err(CheckpointError::io("read the name of the current checkpoint")(error)),
        }
    }

    /// Returns all generations that have a directory, even unfinished ones, from new to old.
    fn on_disk(&self) -> Result<Vec<Generation>, CheckpointError> {
        let mut found = Vec::new();
        for name in self.subdirectories()? {
            if name.len() == 16
                && let Ok(number) = u64::from_str_radix(&name, 16)
            {
                found.push(Generation(number));
            }
        }
        found.sort_unstable_by(|a, b| b.cmp(a));
        Ok(found)
    }

    fn subdirectories(&self) -> Result<Vec<String>, CheckpointError> {
        let list = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir()
                    && let Ok(name) = entry.file_name().into_string()
                {
                    names.push(name);
                }
            }
            Ok(names)
        };
        list().map_err(CheckpointError::io("list the checkpoint directory"))
    }

    /// Removes copies, and generations that never became current.
    fn remove_unfinished(&self) -> Result<(), CheckpointError> {
        for name in self.subdirectories()? {
            if name.starts_with("read-") {
                Self::remove(&self.dir.join(name))?;
            }
        }
        // If `current` can't be read, each generation may be the one that is needed.
        let Some(kept) = self.kept()? else { return Ok(()) };
        for generation in self.on_disk()? {
            if !kept.iter().any(|kept| kept.generation == generation) {
                Self::remove(&self.generation_dir(generation))?;
            }
        }
        Ok(())
    }

    fn remove(dir: &Path) -> Result<(), CheckpointError> {
        fs::remove_dir_all(dir).map_err(CheckpointError::io("remove an old checkpoint"))
    }

    /// Frees the blocks of a generation that isn't current any more, in small steps.
    fn shrink(&self, generation: Generation) -> io::Result<()> {
        let file = db::data_file(&self.generation_dir(generation))?;
        let mut bytes = file.metadata()?.len();
        while bytes > FREED_BYTES {
            bytes -= FREED_BYTES;
            file.set_len(bytes)?;
            (self.options.pause)(FREED_PAUSE);
        }
        Ok(())
    }

    /// Writes the database of a generation and makes it durable.
    fn fill(
        &self,
        dir: &Path,
        header: &Header,
        chunks: &mut dyn Iterator<Item = Chunk>,
    ) -> Result<(), CheckpointError> {
        let db = db::open(dir, CACHE_BYTES).map_err(CheckpointError::io("open sled"))?;
        let file = fs::File::open(dir.join("db")).map_err(CheckpointError::io("open sled's file"))?;
        let mut rate_limit = RateLimit { options: &self.options, unflushed: 0 };
        let mut totals = ChunkTotals::default();
        let mut previous = None;
        let mut insert = |(key, value): (Vec<u8>, Vec<u8>)| {
            rate_limit.unflushed += (key.len() + value.len()) as u64;
            db.insert(key, value).map_err(CheckpointError::io("write to sled"))?;
            rate_limit.keep(&db, &file)
        };
        let mut unwritten = VecDeque::new();
        for chunk in chunks {
            check_chunk(&chunk, previous.as_ref())?;
            totals.add(&chunk);
            let (key, value) = encode_chunk(&chunk);
            insert((key.clone(), Vec::new()))?;
            unwritten.push_back((key, value));
            let ready = unwritten.len().saturating_sub(KEYS_AHEAD);
            unwritten.drain(..ready).try_for_each(&mut insert)?;
            previous = Some(chunk.key);
        }
        unwritten.into_iter().try_for_each(insert)?;
        db.insert(HEADER_KEY, encode_header(header, totals)).map_err(CheckpointError::io("write to sled"))?;
        db.flush().map_err(CheckpointError::io("flush sled"))?;
        drop(db);
        db::finish_closing(&file, &*self.options.pause).map_err(CheckpointError::io("close sled"))?;
        db::collect_garbage();
        check_no_blobs(dir)?;
        sync_tree(dir).map_err(CheckpointError::io("flush a checkpoint"))?;
        sync(&self.dir).map_err(CheckpointError::io("flush the checkpoint directory"))
    }

    /// Reads a generation through `verify`.
    fn load(&self, generation: Generation, verify: &mut Verifier<'_>) -> Result<Header, CheckpointError> {
        let damaged = |what: &dyn fmt::Display| CheckpointError::damaged(generation, what.to_string());
        let mut rows = RowReader::open(&self.generation_dir(generation)).map_err(|error| damaged(&error))?;
        let first = rows.next_row().map_err(|error| damaged(&error))?;
        let header = first.filter(|(key, _)| key == HEADER_KEY).and_then(|(_, row)| decode_header(&row));
        let (header, expected) = header.ok_or_else(|| damaged(&"its file is cut or corrupt"))?;
        let mut reader =
            ChunkReader { rows, generation, expected, found: ChunkTotals::default(), ended: false };
        verify(&header, &mut reader).map_err(|reason| damaged(&reason))?;
        // The verifier may have stopped early. The remaining chunks must be valid as well.
        for chunk in reader {
            chunk?;
        }
        Ok(header)
    }

    /// Makes `kept` the current generations, ordered from new to old.
    fn switch(&self, kept: &[KeptGeneration]) -> Result<(), CheckpointError> {
        let write = || -> io::Result<()> {
            let unfinished = self.dir.join("current.tmp");
            fs::write(&unfinished, encode_current(kept))?;
            sync(&unfinished)?;
            fs::rename(&unfinished, self.dir.join(CURRENT))?;
            sync(&self.dir)
        };
        write().map_err(CheckpointError::io("name the current checkpoint"))
    }
}

impl Engine for SledEngine {
    fn write(
        &self,
        header: &Header,
        chunks: &mut dyn Iterator<Item = Chunk>,
        verify: &mut Verifier<'_>,
    ) -> Result<Generation, CheckpointError> {
        let bad = self.bad.lock();
        check_header(header)?;
        self.remove_unfinished()?;
        let newest = self.on_disk()?.first().copied();
        let kept = self.kept()?.unwrap_or_default();
        let generation = Generation(newest.map_or(0, |newest| newest.0 + 1));
        let dir = self.generation_dir(generation);
        if let Err(error) = self.fill(&dir, header, chunks).and_then(|()| self.load(generation, verify)) {
            // This generation isn't a current one. If it can't be removed now, the next open removes it.
            let _ = Self::remove(&dir);
            return Err(error);
        }
        let before = kept.iter().find(|kept| !bad.contains(&kept.generation)).copied();
        let current: Vec<KeptGeneration> =
            [KeptGeneration { generation, log_index: header.log_index }].into_iter().chain(before).collect();
        self.switch(&current)?;
        for old in kept.iter().filter(|old| !current.contains(old)) {
            // Whatever remains is removed at once.
            let _ = self.shrink(old.generation);
        }
        self.remove_unfinished()?;
        Ok(generation)
    }

    fn newest_verified(
        &self,
        verify: &mut Verifier<'_>,
    ) -> Result<Option<LoadedGeneration>, CheckpointError> {
        let mut bad = self.bad.lock();
        let candidates: Vec<Generation> = match self.kept()? {
            Some(kept) => kept.iter().map(|kept| kept.generation).collect(),
            None => self.on_disk()?,
        };
        if candidates.is_empty() {
            return Ok(None);
        }
        newest_good(&candidates, &mut bad, |generation| self.load(generation, verify)).map(Some)
    }

    fn log_index_kept(&self) -> Result<Option<u64>, CheckpointError> {
        let bad = self.bad.lock();
        match self.kept()? {
            Some(kept) => {
                let good = kept.iter().filter(|kept| !bad.contains(&kept.generation));
                Ok(good.map(|kept| kept.log_index).min())
            }
            // The log indexes are unknown until the next checkpoint, so the whole log must be kept.
            None => Ok(Some(0)),
        }
    }
}

/// Limits the write rate and sled's unflushed bytes.
struct RateLimit<'a> {
    options: &'a SledOptions,
    unflushed: u64,
}

impl RateLimit<'_> {
    fn keep(&mut self, db: &sled::Db, file: &fs::File) -> Result<(), CheckpointError> {
        if self.unflushed < FLUSH_BYTES {
            return Ok(());
        }
        db.flush().map_err(CheckpointError::io("flush sled"))?;
        file.sync_data().map_err(CheckpointError::io("flush a checkpoint"))?;
        let nanos =
            u128::from(self.unflushed) * 1_000_000_000 / u128::from(self.options.bytes_per_second.max(1));
        (self.options.pause)(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)));
        self.unflushed = 0;
        Ok(())
    }
}

/// Number and total length of all chunks. A missing chunk is detected by these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ChunkTotals {
    chunks: u64,
    bytes: u64,
}

impl ChunkTotals {
    fn add(&mut self, chunk: &Chunk) {
        self.chunks += 1;
        self.bytes += (chunk.key.len() + chunk.value.len()) as u64;
    }
}

/// Iterator over the chunks of a database. Checks each of them.
struct ChunkReader {
    rows: RowReader,
    generation: Generation,
    expected: ChunkTotals,
    found: ChunkTotals,
    ended: bool,
}

impl ChunkReader {
    fn read(&mut self) -> Result<Option<Chunk>, CheckpointError> {
        let damaged = |what: String| CheckpointError::damaged(self.generation, what);
        match self.rows.next_row().map_err(|error| damaged(error.to_string()))? {
            Some(row) => {
                let chunk = decode_chunk(row)
                    .ok_or_else(|| damaged(format!("chunk {} can't be read", self.found.chunks)))?;
                self.found.add(&chunk);
                Ok(Some(chunk))
            }
            None if self.found == self.expected => Ok(None),
            None => Err(damaged(format!("it has {:?} and should have {:?}", self.found, self.expected))),
        }
    }
}

impl Iterator for ChunkReader {
    type Item = Result<Chunk, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let item = self.read().transpose();
        self.ended = !matches!(item, Some(Ok(_)));
        item
    }
}

/// Encodes a chunk as a row. The key is a prefix and the chunk's key. The value is a CRC-32C over key and
/// value, followed by the value.
fn encode_chunk(chunk: &Chunk) -> (Vec<u8>, Vec<u8>) {
    let mut key = Vec::with_capacity(1 + chunk.key.len());
    key.put_u8(CHUNK_PREFIX);
    key.put_slice(&chunk.key);
    let mut value = Vec::with_capacity(4 + chunk.value.len());
    value.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&key), &chunk.value));
    value.put_slice(&chunk.value);
    (key, value)
}

fn decode_chunk((key, mut value): Row) -> Option<Chunk> {
    let checksum = value.try_get_u32_le().ok()?;
    let whole = checksum == crc32c::crc32c_append(crc32c::crc32c(&key), &value);
    (whole && key.first() == Some(&CHUNK_PREFIX)).then(|| Chunk { key: Bytes::from(key).slice(1..), value })
}

/// Encodes the header as a row: a CRC-32C over the rest, the log index, number and bytes of the chunks, and
/// the caller's data.
fn encode_header(header: &Header, totals: ChunkTotals) -> Vec<u8> {
    let mut row = Vec::new();
    row.put_u32_le(0);
    row.put_u64_le(header.log_index);
    row.put_u64_le(totals.chunks);
    row.put_u64_le(totals.bytes);
    row.put_slice(&header.meta);
    let checksum = crc32c::crc32c(&row[4..]);
    row[..4].copy_from_slice(&checksum.to_le_bytes());
    row
}

fn decode_header(row: &[u8]) -> Option<(Header, ChunkTotals)> {
    let mut rest = row;
    let checksum = rest.try_get_u32_le().ok()?;
    if checksum != crc32c::crc32c(rest) {
        return None;
    }
    let log_index = rest.try_get_u64_le().ok()?;
    let totals = ChunkTotals { chunks: rest.try_get_u64_le().ok()?, bytes: rest.try_get_u64_le().ok()? };
    Some((Header { log_index, meta: Bytes::copy_from_slice(rest) }, totals))
}

/// Encodes the file `current`: a first line with the format, one line for each current generation from new to
/// old, and a CRC-32C over these lines.
fn encode_current(kept: &[KeptGeneration]) -> String {
    let mut text = format!("{CURRENT_FORMAT}\n");
    for KeptGeneration { generation, log_index } in kept {
        let _ = writeln!(text, "{} {log_index}", generation.0);
    }
    let checksum = crc32c::crc32c(text.as_bytes());
    text + &format!("crc {checksum:08x}\n")
}

fn decode_current(text: &[u8]) -> Option<Vec<KeptGeneration>> {
    let text = std::str::from_utf8(text).ok()?;
    let (lines, checksum) = text.strip_suffix('\n')?.rsplit_once("\ncrc ")?;
    let lines = &text[..=lines.len()];
    if u32::from_str_radix(checksum, 16).ok()? != crc32c::crc32c(lines.as_bytes()) {
        return None;
    }
    let mut lines = lines.lines();
    if lines.next()? != CURRENT_FORMAT {
        return None;
    }
    lines
        .map(|line| {
            let (generation, log_index) = line.split_once(' ')?;
            Some(KeptGeneration {
                generation: Generation(generation.parse().ok()?),
                log_index: log_index.parse().ok()?,
            })
        })
        .collect()
}

/// Checks that sled has put no values into separate files. sled never flushes these, so the checkpoint
/// wouldn't be reliable.
fn check_no_blobs(dir: &Path) -> Result<(), CheckpointError> {
    match db::blobs(dir).map_err(CheckpointError::io("look for sled's blobs"))? {
        0 => Ok(()),
        count => Err(CheckpointError::io("write to sled")(format!("{count} blobs"))),
    }
}

/// Creates a directory and its missing parents. Durable on return.
fn make_dir(dir: &Path) -> io::Result<()> {
    use crate::files::{Files, OsFiles};
    OsFiles.create_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sled_writes_each_value_once() {
        const CHUNKS: u64 = 320;
        let place = tempfile::tempdir().unwrap();
        let engine = SledEngine::open(place.path().into(), SledOptions::default()).unwrap();
        let mut chunks = (0..CHUNKS).map(|number| Chunk {
            key: number.to_be_bytes().to_vec().into(),
            value: vec![7; 64 << 10].into(),
        });
        let header = Header { log_index: 1, meta: Bytes::new() };
        let generation = engine.write(&header, &mut chunks, &mut |_, _| Ok(())).unwrap();
        let bytes = fs::metadata(engine.generation_dir(generation).join("db")).unwrap().len();
        assert!(bytes < CHUNKS * (64 << 10) * 3 / 2, "{bytes}");
    }
}
