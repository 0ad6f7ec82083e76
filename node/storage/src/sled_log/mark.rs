//! Small file beside sled's files: the last group that was flushed, and whether the log was closed cleanly.
//!
//! sled silently cuts a torn tail, and it would cut durable data as silently. So the number of each group is
//! stored here once the group is flushed. If sled recovers fewer groups than that, the log is damaged. This
//! file itself is only flushed when the log is idle, and at the end. After a power cut it may have an older
//! number, which is still a correct lower bound.

#![expect(clippy::disallowed_methods, reason = "it lies beside sled, on the real disk")]

use std::{fs, io, os::unix::fs::FileExt, path::Path};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

use crate::sled::db;

/// Name of the file.
pub const NAME: &str = "mark";
const MAGIC: &[u8; 8] = b"SPINESLM";
const BYTES: usize = 24;

/// Access to the file.
#[derive(Debug)]
pub(super) struct MarkFile(fs::File);

/// Content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MarkContent {
    /// Number of the last group that was flushed, or of an earlier one.
    pub(super) sequence: u64,
    /// True if the log was closed cleanly, with everything flushed.
    pub(super) closed: bool,
}

impl MarkContent {
    /// Encodes the content. It is shorter than a sector, so it is written as a whole or not at all.
    fn encode(self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16] = u8::from(self.closed);
        let checksum = crc32c::crc32c(&bytes[..20]);
        bytes[20..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let sequence = u64::from_le_bytes(bytes.get(8..16)?.try_into().ok()?);
        let noted = Self { sequence, closed: *bytes.get(16)? == 1 };
        (noted.encode() == bytes).then_some(noted)
    }
}

/// Returns true if the file exists in `dir`. It is the last file that the creation of a log makes.
pub(super) fn exists(dir: &Path) -> io::Result<bool> {
    fs::exists(dir.join(NAME))
}

impl MarkFile {
    /// Creates the file. Durable on return.
    pub(super) fn create(dir: &Path, noted: MarkContent) -> io::Result<Self> {
        let draft = dir.join("mark.new");
        fs::write(&draft, noted.encode())?;
        db::sync(&draft)?;
        fs::rename(&draft, dir.join(NAME))?;
        db::sync(dir)?;
        Ok(Self::open(dir)?.0)
    }

    /// Opens the existing file and reads its content. The content is `None` if it is invalid.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Option<MarkContent>)> {
        let path = dir.join(NAME);
        let noted = MarkContent::decode(&spine_file::read(&path, SMALL_FILE_BYTES_MAX)?);
        let file = fs::File::options().write(true).open(&path)?;
        Ok((Self(file), noted))
    }

    /// Writes the content without a flush.
    pub(super) fn note(&self, noted: MarkContent) -> io::Result<()> {
        self.0.write_all_at(&noted.encode(), 0)
    }

    /// Flushes the content.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
