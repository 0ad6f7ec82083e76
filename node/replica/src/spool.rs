//! Temporary files in the data directory, for a restore and for a snapshot from the leader. The system's
//! directory for temporary files may be memory.
//!
//! A file loses its name as soon as it is created. So the system frees it however its use or the process ends,
//! and the data directory has nothing new that a start must understand.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_registry::spool::{NewSpoolFile, SpoolFile};
use spine_storage::files::{File, Files, Open};

use crate::limits;

/// File without a name, which leaves room for the log on its disk. Calls block on the disk.
#[derive(Debug)]
pub(crate) struct NamelessFile {
    file: Arc<dyn File>,
    directory: PathBuf,
    purpose: SpoolPurpose,
    bytes: u64,
    unflushed_bytes: u64,
}

impl NamelessFile {
    /// Creates an empty file.
    pub(crate) fn create(files: &dyn Files, directory: &Path, purpose: SpoolPurpose) -> io::Result<Self> {
        let path = directory.join(purpose.file_name());
        let file = match files.open(&path, Open::New) {
            // A crash has left it, empty.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => files.open(&path, Open::Existing),
            opened => opened,
        }?;
        files.remove(&path)?;
        files.sync_dir(directory)?;
        Ok(Self { file, directory: directory.to_owned(), purpose, bytes: 0, unflushed_bytes: 0 })
    }

    /// Length of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl SpoolFile for NamelessFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len() as u64;
        // A simulated disk doesn't tell its space.
        if let Ok(disk) = rustix::fs::statvfs(&self.directory) {
            let free = disk.f_frsize.saturating_mul(disk.f_bavail);
            self.purpose.check_space(free.saturating_sub(length), self.bytes + length)?;
        }
        self.file.write_at(bytes, self.bytes)?;
        self.bytes += length;
        self.unflushed_bytes += length;
        if self.unflushed_bytes >= limits::SPOOL_UNFLUSHED_BYTES_MAX {
            self.file.sync_data()?;
            self.unflushed_bytes = 0;
        }
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }
}

/// Use of a [`NamelessFile`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpoolPurpose {
    /// Rows that are written twice more while the file exists: into the log, and into a checkpoint.
    Restore,
    /// Snapshot from the leader, which is written once more: into a checkpoint.
    CatchUp,
}

impl SpoolPurpose {
    /// Name that the file has for a moment.
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::Restore => "restore.tmp",
            Self::CatchUp => "snapshot.tmp",
        }
    }

    /// Checks that `free` bytes suffice for the further copies of `spooled` bytes, and for the log.
    fn check_space(self, free: u64, spooled: u64) -> io::Result<()> {
        let (copies, need) = match self {
            Self::Restore => (2, "a restore needs free space for three times the saved data"),
            Self::CatchUp => (1, "catching up needs free space for twice the state"),
        };
        if free >= copies * spooled + limits::SPOOL_FREE_BYTES_MIN {
            return Ok(());
        }
        let (kept_mib, disk_mib) = (limits::SPOOL_FREE_BYTES_MIN >> 20, (free + spooled) >> 20);
        let text = format!("{need} and {kept_mib} MiB, and the disk has {disk_mib} MiB");
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }
}

/// Makes the spool files for the restores of a data directory.
pub(crate) fn in_directory(files: Arc<dyn Files>, directory: PathBuf) -> NewSpoolFile {
    Box::new(move || {
        Box::new(RestoreSpool { files: files.clone(), directory: directory.clone(), file: None })
    })
}

struct RestoreSpool {
    files: Arc<dyn Files>,
    directory: PathBuf,
    /// It is created with the first bytes, because [`NewSpoolFile`] must not block.
    file: Option<NamelessFile>,
}

impl SpoolFile for RestoreSpool {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file.is_none() && !bytes.is_empty() {
            self.file = Some(NamelessFile::create(&*self.files, &self.directory, SpoolPurpose::Restore)?);
        }
        self.file.as_mut().map_or(Ok(()), |file| file.append(bytes))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.as_ref().map_or(Ok(0), |file| file.read_at(buffer, offset))
    }
}

#[cfg(test)]
mod tests {
    use spine_storage::files::OsFiles;

    use super::*;

    #[test]
    fn a_spool_leaves_room_for_the_log_and_a_checkpoint() {
        let free = limits::SPOOL_FREE_BYTES_MIN + 2_000;
        for (purpose, fitting) in [(SpoolPurpose::Restore, 1_000), (SpoolPurpose::CatchUp, 2_000)] {
            assert!(purpose.check_space(free, fitting).is_ok());
            let refused = purpose.check_space(free, fitting + 1).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        }
    }

    #[test]
    fn a_spool_is_flushed_while_it_grows() {
        let place = tempfile::tempdir().unwrap();
        let mut file = NamelessFile::create(&OsFiles, place.path(), SpoolPurpose::Restore).unwrap();
        while file.bytes() <= limits::SPOOL_UNFLUSHED_BYTES_MAX {
            file.append(&[7; 4_096]).unwrap();
        }
        assert_eq!(file.unflushed_bytes, 4_096);
    }
}
