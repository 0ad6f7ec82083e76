//! Files that only their owner may read. Each is replaced as a whole, so a reader sees the old or the new
//! content, also after a crash.

use std::{
    fs::{DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use crate::Error;

/// Replacement of a file, with the mode 0600. Dropping it leaves the old file.
#[derive(Debug)]
pub struct PrivateDraft {
    path: PathBuf,
    draft: NamedTempFile,
}

impl PrivateDraft {
    /// Creates the draft beside `path`.
    ///
    /// # Errors
    /// The directory doesn't exist, or can't be written.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), draft: NamedTempFile::new_in(directory_of(path))? })
    }

    /// Replaces the file. Durable on return.
    ///
    /// # Errors
    /// The file can't be written or flushed.
    #[expect(clippy::disallowed_methods, reason = "World's files have no modes")]
    pub fn commit(mut self, content: &[u8]) -> io::Result<()> {
        self.draft.write_all(content)?;
        self.draft.as_file().sync_all()?;
        self.draft.persist(&self.path)?;
        match File::open(directory_of(&self.path)) {
            // A directory that its user may write but not list can't be flushed.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            directory => directory?.sync_all(),
        }
    }
}

/// Replaces a file as a whole, with the mode 0600, and creates its directory if necessary. Durable on return.
///
/// # Errors
/// The file can't be written. The old one stays.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), Error> {
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(directory_of(path))?;
        PrivateDraft::open(path)?.commit(content)
    };
    write().map_err(|source| Error::File { path: path.to_owned(), source })
}

/// Replaces a file like [`write_private`], unless it has this content already. Returns true if it did.
///
/// # Errors
/// As there.
pub fn update_private(path: &Path, content: &str) -> Result<bool, Error> {
    if spine_file::read(path, content.len() as u64).is_ok_and(|old| old == content.as_bytes()) {
        return Ok(false);
    }
    write_private(path, content.as_bytes()).map(|()| true)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
