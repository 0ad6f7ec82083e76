//! Spool of a restore, in the data directory. The system's directory for temporary files may be memory.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_registry::spool::{NewSpoolFile, SpoolFile};
use spine_storage::files::{File, Files, Open};

use crate::limits::SPOOL_FREE_BYTES_MIN;

/// Name that the file has for a moment.
const NAME: &str = "restore.tmp";

/// Makes the spool files of a data directory.
pub(crate) fn in_directory(files: Arc<dyn Files>, directory: PathBuf) -> NewSpoolFile {
    Box::new(move || {
        Box::new(DiskSpool { files: files.clone(), directory: directory.clone(), file: None, bytes: 0 })
    })
}

struct DiskSpool {
    files: Arc<dyn Files>,
    directory: PathBuf,
    /// It is created with the first bytes.
    file: Option<Arc<dyn File>>,
    bytes: u64,
}

impl SpoolFile for DiskSpool {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let length = bytes.len() as u64;
        // A simulated disk doesn't tell its space.
        if let Ok(disk) = rustix::fs::statvfs(&self.directory) {
            check_space(
                disk.f_frsize.saturating_mul(disk.f_bavail).saturating_sub(length),
                self.bytes + length,
            )?;
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create(&*self.files, &self.directory.join(NAME))?),
        };
        file.write_at(bytes, self.bytes)?;
        self.bytes += length;
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.as_ref().map_or(Ok(0), |file| file.read_at(buffer, offset))
    }
}

fn create(files: &dyn Files, path: &Path) -> io::Result<Arc<dyn File>> {
    // A crash may have left the name.
    let _ = files.remove(path);
    let file = files.open(path, Open::New)?;
    files.remove(path)?;
    Ok(file)
}

/// The restore writes the rows twice more while the spool exists: into the log, and into a checkpoint.
fn check_space(free: u64, spooled: u64) -> io::Result<()> {
    if free >= 2 * spooled + SPOOL_FREE_BYTES_MIN {
        return Ok(());
    }
    let text = format!(
        "a restore needs free space for three times the saved data and {} MiB, and the disk has {} MiB",
        SPOOL_FREE_BYTES_MIN >> 20,
        (free + spooled) >> 20
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits;

    #[test]
    fn a_spool_leaves_room_for_the_log_and_a_checkpoint() {
        let free = limits::SPOOL_FREE_BYTES_MIN + 2_000;
        assert!(check_space(free, 1_000).is_ok());
        assert_eq!(check_space(free, 1_001).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
