//! Temporary file for the rows of a snapshot that is restored. A server has one at a time, for all its APIs.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::registry::Error;

/// File without a name, which is gone when it is dropped or the process ends. Its calls may block.
pub trait SpoolFile: Send {
    /// Adds bytes at the end. It fails before it leaves too little space for the log.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Fills `buffer` from `offset` on, and returns the number of bytes. They are fewer only at the end.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
}

/// Makes an empty file. It must not block.
pub type NewSpoolFile = Box<dyn Fn() -> Box<dyn SpoolFile> + Send + Sync>;

/// Source of a server's spool.
pub struct Spools {
    new_file: OnceLock<NewSpoolFile>,
    permit: Arc<Semaphore>,
}

impl Default for Spools {
    fn default() -> Self {
        Self { new_file: OnceLock::new(), permit: Arc::new(Semaphore::new(1)) }
    }
}

impl Spools {
    /// Sets where the files are. A registry without a disk keeps them in memory. Only the first call counts.
    pub fn keep_in(&self, new_file: NewSpoolFile) {
        let _ = self.new_file.set(new_file);
    }

    /// Takes the spool.
    ///
    /// # Errors
    /// [`Error::Overloaded`] while another restore has it.
    pub fn take(&self) -> Result<Spool, Error> {
        let overloaded = |_| Error::Overloaded { what: "restores in progress".into(), limit: 1 };
        let permit = self.permit.clone().try_acquire_owned().map_err(overloaded)?;
        let file: Box<dyn SpoolFile> = match self.new_file.get() {
            Some(new_file) => new_file(),
            None => Box::new(Vec::new()),
        };
        Ok(Spool { file, _permit: permit })
    }
}

/// The file of the restore in progress.
pub struct Spool {
    file: Box<dyn SpoolFile>,
    _permit: OwnedSemaphorePermit,
}

impl Spool {
    /// Adds bytes at the end.
    ///
    /// # Errors
    /// [`Error::Unsafe`] if the disk is too full, or fails.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.file.append(bytes).map_err(|error| {
            let text = format!(
                "nothing was restored, because this server can't keep the snapshot in its data directory: {error}; \
                 make room on its disk, or send the file to another server"
            );
            Error::Unsafe(text.into())
        })
    }

    /// Reads like [`SpoolFile::read_at`].
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }
}

impl SpoolFile for Vec<u8> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut rest = usize::try_from(offset).ok().and_then(|at| self.get(at..)).unwrap_or_default();
        io::Read::read(&mut rest, buffer)
    }
}
