//! Storage for backups: a directory or an S3 bucket. All calls block.

use std::{
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
};

use tokio::runtime::Runtime;

use self::{bucket::Bucket, directory::Directory};
use crate::config::BackupTo;

mod bucket;
mod directory;

/// Storage for backups.
pub(super) trait BackupStore {
    /// Lists the names of all files, without those in folders.
    fn files(&self) -> io::Result<Vec<String>>;

    /// Writes a file with the content that `fill` produces. The file appears under its name once all of it is
    /// durable.
    fn write(&self, name: &str, fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>) -> io::Result<()>;

    /// Reads a file.
    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// True if the backups take space from the data.
pub(super) fn is_on_disk_of(to: &BackupTo, data_dir: &Path) -> bool {
    matches!(to, BackupTo::Directory(path) if directory::is_on_file_system_of(path, data_dir))
}

/// Logs what is probably not as the operator means it.
pub(super) fn warn_of_settings(to: &BackupTo, data_dir: &Path) {
    match to {
        BackupTo::Directory(path) => {
            if directory::is_on_file_system_of(path, data_dir) {
                tracing::warn!(
                    directory = %path.display(),
                    "backups go to the disk of this server's data: they are lost with it, and the next leader won't see \
                     them; give all servers a directory that they share, or a bucket"
                );
            }
        }
        BackupTo::Bucket { .. } => bucket::warn_of_ignored_settings(),
    }
}

/// Opens the storage. `runtime` runs its network requests.
pub(super) fn open(to: &BackupTo, runtime: &Arc<Runtime>) -> io::Result<Box<dyn BackupStore>> {
    Ok(match to {
        BackupTo::Directory(path) => Box::new(Directory::open(path)?),
        BackupTo::Bucket { bucket, prefix } => Box::new(Bucket::open(bucket, prefix, runtime.clone())?),
    })
}
