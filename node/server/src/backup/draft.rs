//! A file that appears under its name only once it is complete. Only its owner may read it, because it
//! contains the whole registry.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// Suffix of an unfinished file's name.
pub(crate) const UNFINISHED: &str = ".part";

/// An unfinished file beside its target. It is removed when this is dropped.
pub struct Draft {
    /// The temporary file, open for writing.
    pub file: File,
    path: PathBuf,
}

impl Draft {
    /// Creates an unfinished file beside `target`.
    pub fn new(target: &Path) -> io::Result<Self> {
        let mut name = OsString::from(target.file_name().ok_or(io::ErrorKind::InvalidInput)?);
        name.push(UNFINISHED);
        let path = target.with_file_name(name);
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        Ok(Self { file, path })
    }

    /// Flushes the file and renames it to `target`. Both are durable afterwards.
    pub fn rename(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, target)?;
        let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // This fails after a successful rename, and that is fine.
        let _ = fs::remove_file(&self.path);
    }
}
