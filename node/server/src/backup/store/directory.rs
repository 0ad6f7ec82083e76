//! Backups in a directory. All servers need access to the same one, so that a new leader finds the existing
//! backups.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use super::BackupStore;
use crate::backup::draft::Draft;

/// A directory of backups.
pub(super) struct Directory(PathBuf);

impl Directory {
    /// Opens the directory. Creates it if it doesn't exist.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        Ok(Self(path.to_owned()))
    }
}

/// True if a directory is on the file system of another one, or would be created there.
pub(super) fn is_on_file_system_of(directory: &Path, other: &Path) -> bool {
    let device = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors().find_map(|path| fs::metadata(path).ok()).map(|found| found.dev())
    };
    device(directory).is_some_and(|own| Some(own) == device(other))
}

impl BackupStore for Directory {
    fn files(&self) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        fs::read_dir(&self.0)?.map(name).collect()
    }

    fn write(&self, name: &str, fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let target = self.0.join(name);
        let draft = Draft::new(&target)?;
        let mut out = BufWriter::new(&draft.file);
        fill(&mut out)?;
        out.flush()?;
        drop(out);
        draft.rename(&target)
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(BufReader::new(File::open(self.0.join(name))?)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}
