//! Reader of the snapshot files that etcd itself writes. No input causes a panic.
//!
//! ```text
//! a database of bbolt     pages, read by bolt.rs; rows.rs decodes the rows of its buckets
//! SHA-256 of the pages    32 bytes; a copy of member/snap/db doesn't have them
//! ```
//!
//! The file is read twice: in order for its hash, and then page by page. Each row goes to an
//! [`EtcdImport`](spine_core::state::etcd_import::EtcdImport) at once.

mod bolt;
mod rows;

use std::io::{self, Read, Seek, SeekFrom};

use ring::digest::{Context, SHA256};
use spine_core::state::etcd_import::{Imported, ImportedHistory};

use self::bolt::Database;

/// Size of the hash at the end of a file, in bytes.
const HASH_BYTES: usize = 32;
/// Bytes that are hashed between two reports of the progress.
const HASHED_AT_ONCE: usize = 256 << 10;

/// Choices for reading a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Treatment of the old versions of keys.
    pub history: ImportedHistory,
    /// True if a file without a hash is accepted. A wrong hash is never accepted.
    pub allows_missing_hash: bool,
}

/// Stage in the reading of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// The hash is computed.
    Verifying,
    /// The rows are read.
    Reading,
}

/// A snapshot file of etcd that was read completely.
#[derive(Debug)]
pub struct EtcdSnapshot {
    /// Version of the cluster that wrote it, such as `3.5.0`. A cluster that has just begun has none.
    pub version: Option<String>,
    /// Size of the file, in bytes.
    pub file_bytes: u64,
    /// Hash at the end of the file. It is verified.
    pub sha256: Option<[u8; HASH_BYTES]>,
    /// Content of the file.
    pub content: Imported,
}

/// Reason why a file can't be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EtcdFileError {
    /// The operating system can't read the file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is a database of bbolt without etcd's buckets.
    #[error("this is a database of bbolt, but not one of etcd")]
    Foreign,
    /// The file is shorter than its first pages say.
    #[error("the file is cut off after {0} bytes: it was not saved to its end, or not copied whole")]
    CutOff(u64),
    /// The file has no hash, and [`ReadOptions::allows_missing_hash`] is false.
    #[error(
        "the file has no hash at its end, so damage would go unnoticed: use a file of `etcdctl snapshot save`, or \
         give --without-hash if this is a copy of member/snap/db from a stopped etcd"
    )]
    NoHash,
    /// The hash at the end isn't that of the file.
    #[error("the file is damaged: the hash at its end doesn't match its content")]
    WrongHash,
    /// A page or a row is malformed.
    #[error("the file is damaged at page {page}: {what}")]
    Damaged {
        /// Number of the page.
        page: u64,
        /// Description of the damage.
        what: &'static str,
    },
    /// The file may have content that this release doesn't know.
    #[error("the file is from etcd {0}, and this release reads those up to 3.7: use a newer release")]
    Newer(String),
}

/// Reads a file. Calls `progress` with the present step, and the bytes done in it.
pub fn read(
    mut input: impl Read + Seek,
    options: ReadOptions,
    progress: &dyn Fn(ReadStep, u64),
) -> Result<EtcdSnapshot, EtcdFileError> {
    let file_bytes = input.seek(SeekFrom::End(0))?;
    let meta = bolt::newest_meta(&mut input, file_bytes)?;
    // A database is a whole number of pages. That of a running etcd has unused ones at its end.
    let sha256 = match file_bytes % meta.page_bytes {
        0 if options.allows_missing_hash => None,
        0 => return Err(EtcdFileError::NoHash),
        rest if rest == HASH_BYTES as u64 => Some(verified_hash(&mut input, file_bytes - rest, progress)?),
        rest if rest < HASH_BYTES as u64 => return Err(EtcdFileError::CutOff(file_bytes)),
        _ => {
            let page = file_bytes / meta.page_bytes;
            return Err(EtcdFileError::Damaged { page, what: "there is data after the last page" });
        }
    };
    let reading = |bytes| progress(ReadStep::Reading, bytes);
    let mut database = Database::open(&mut input, meta, &reading)?;
    let version = rows::version(&mut database)?;
    let content = rows::import(&mut database, options.history)?;
    Ok(EtcdSnapshot { version, file_bytes, sha256, content })
}

/// Compares the hash of the first `bytes` with the one that follows them.
fn verified_hash(
    input: &mut (impl Read + Seek),
    bytes: u64,
    progress: &dyn Fn(ReadStep, u64),
) -> Result<[u8; HASH_BYTES], EtcdFileError> {
    input.rewind()?;
    let mut computed = Context::new(&SHA256);
    let mut buffer = vec![0; HASHED_AT_ONCE];
    for done in (0..bytes).step_by(HASHED_AT_ONCE) {
        let length = usize::try_from(bytes - done).map_or(HASHED_AT_ONCE, |left| left.min(HASHED_AT_ONCE));
        input.read_exact(&mut buffer[..length])?;
        computed.update(&buffer[..length]);
        progress(ReadStep::Verifying, done + length as u64);
    }
    let mut stored = [0; HASH_BYTES];
    input.read_exact(&mut stored)?;
    if computed.finish().as_ref() == stored { Ok(stored) } else { Err(EtcdFileError::WrongHash) }
}
