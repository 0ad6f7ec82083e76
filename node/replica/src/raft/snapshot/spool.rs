//! Keeps the chunks of a snapshot on the disk until all have arrived.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Weak},
};

use spine_core::snapshot::CHUNK_BYTES;
use spine_registry::spool::SpoolFile;
use spine_storage::{files::Files, lock::DirLock};

use crate::spool::{NamelessFile, SpoolPurpose};

/// Data directory in which snapshots are received.
#[derive(Clone, Debug)]
pub struct SpoolDirectory {
    /// File system.
    pub files: Arc<dyn Files>,
    /// Path of the directory.
    pub path: PathBuf,
    /// Lock of the directory. It is weak, because handles of Raft outlive their node.
    pub lock: Weak<dyn DirLock>,
}

impl SpoolDirectory {
    /// Creates an empty spool. Blocks on the disk.
    pub(super) fn create(&self) -> io::Result<Spool> {
        let _lock = self.lock.upgrade().ok_or_else(|| io::Error::other("this server is stopping"))?;
        let file = NamelessFile::create(&*self.files, &self.path, SpoolPurpose::CatchUp)?;
        Ok(Spool { file, checksum: 0 })
    }
}

/// Beginning of a snapshot's stream, in a file. Calls block on the disk.
#[derive(Debug)]
pub(in crate::raft) struct Spool {
    file: NamelessFile,
    /// CRC-32C of all bytes. The digest of a state leaves out some of its rows.
    checksum: u32,
}

impl Spool {
    /// Length of the stream so far.
    pub(super) fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Adds a chunk.
    pub(super) fn append(mut self, chunk: &[u8]) -> io::Result<Self> {
        self.file.append(chunk)?;
        self.checksum = crc32c::crc32c_append(self.checksum, chunk);
        Ok(self)
    }

    /// Reads the stream as chunks. If it isn't what was appended, the last item is an error.
    pub(in crate::raft) fn chunks(self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        let mut checksum = 0;
        (0..self.bytes()).step_by(CHUNK_BYTES).map(move |offset| {
            let left = usize::try_from(self.bytes() - offset).unwrap_or(usize::MAX);
            let mut chunk = vec![0; left.min(CHUNK_BYTES)];
            let read = self.file.read_at(&mut chunk, offset)?;
            checksum = crc32c::crc32c_append(checksum, &chunk);
            if read < chunk.len() || (left <= CHUNK_BYTES && checksum != self.checksum) {
                return Err(io::Error::other("the disk has changed the received snapshot"));
            }
            Ok(chunk)
        })
    }
}

#[cfg(test)]
mod tests {
    use spine_storage::{
        files::{Open, OsFiles},
        lock::{DirLocks, OsDirLocks},
    };

    use super::*;

    #[test]
    fn a_spool_has_no_name_and_notices_damage() {
        let place = tempfile::tempdir().unwrap();
        let lock: Arc<dyn DirLock> = OsDirLocks.lock(place.path()).unwrap().into();
        let names = OsFiles.names(place.path()).unwrap();
        OsFiles.open(&place.path().join(SpoolPurpose::CatchUp.file_name()), Open::New).unwrap();
        let directory = SpoolDirectory {
            files: Arc::new(OsFiles),
            path: place.path().into(),
            lock: Arc::downgrade(&lock),
        };
        let stream: Vec<u8> = (0..=250).cycle().take(2 * CHUNK_BYTES + 7).collect();
        let filled = || stream.chunks(1_000).try_fold(directory.create().unwrap(), Spool::append).unwrap();
        let read = |spool: Spool| spool.chunks().collect::<io::Result<Vec<_>>>();

        let (whole, mut damaged) = (filled(), filled());
        assert_eq!(OsFiles.names(place.path()).unwrap(), names);
        damaged.checksum ^= 1;
        assert_eq!(read(whole).unwrap().concat(), stream);
        assert!(read(damaged).is_err());
    }
}
