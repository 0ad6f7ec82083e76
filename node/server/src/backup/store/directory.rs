//! Backups in a directory.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

use super::BackupStore;
use crate::backup::draft::Draft;

/// Bytes after which a file is flushed. One large flush would delay those of the log on the same disk.
const UNFLUSHED_BYTES_MAX: usize = 4 << 20;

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
        let mut out = BufWriter::new(FlushedInSteps { file: &draft.file, unflushed_bytes: 0 });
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

/// A file that is flushed while it is written.
struct FlushedInSteps<'a> {
    file: &'a File,
    unflushed_bytes: usize,
}

impl Write for FlushedInSteps<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unflushed_bytes >= UNFLUSHED_BYTES_MAX {
            self.file.sync_data()?;
            self.unflushed_bytes = 0;
        }
        let written = self.file.write(bytes)?;
        self.unflushed_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
