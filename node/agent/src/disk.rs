//! Files in the agent's data directory. Each is JSON that only the agent's user may read, and is replaced
//! whole, so a crash leaves either the old or the new content.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use serde::de::DeserializeOwned;
use spine_file::limits::SAVED_FILE_BYTES_MAX;
use spine_identity::PrivateDraft;

/// Creates the directory, and keeps other agents out of it until the result is dropped.
#[expect(clippy::disallowed_methods, reason = "agents aren't simulated")]
pub(super) fn lock(directory: &Path) -> io::Result<DirectoryLock> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let handle = fs::File::open(directory)?;
    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(io::Error::other("another agent uses this directory")),
        // Some network file systems have no locks.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(DirectoryLock(handle)),
    }
}

#[derive(Debug)]
pub(super) struct DirectoryLock(fs::File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing isn't enough: a script that is just being started has a copy of the handle.
        let _ = self.0.unlock();
    }
}

/// Replaces a file, and returns once that is durable.
pub(super) async fn replace(path: PathBuf, content: Vec<u8>) -> io::Result<()> {
    tokio::task::spawn_blocking(move || replace_now(&path, &content)).await?
}

/// The same on this thread.
pub(super) fn replace_now(path: &Path, content: &[u8]) -> io::Result<()> {
    PrivateDraft::open(path)?.commit(content)
}

/// Deletes a file, if it exists, and returns once that is durable.
#[expect(clippy::disallowed_methods, reason = "agents aren't simulated")]
pub(super) async fn remove(path: PathBuf) -> io::Result<()> {
    let remove = move || match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => fs::File::open(path.parent().unwrap_or(&path))?.sync_all(),
    };
    tokio::task::spawn_blocking(remove).await?
}

/// Reads a file. `None` if there is none. The error quotes nothing, because the file may hold tokens.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let content = match spine_file::read(path, SAVED_FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        content => content?,
    };
    serde_json::from_slice(&content).map(Some).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("it is damaged at byte {}", error.column()))
    })
}

/// Reads a file that the agent can do without.
pub(super) fn read_or_default<T: DeserializeOwned + Default>(path: &Path) -> T {
    let ignored = |error: &io::Error| tracing::warn!(file = %path.display(), %error, "a file is ignored");
    read(path).inspect_err(ignored).ok().flatten().unwrap_or_default()
}

/// Renames a file that can't be read, so that an operator can still look at it.
#[expect(clippy::disallowed_methods, reason = "agents aren't simulated")]
pub(super) fn set_aside(path: &Path) -> io::Result<()> {
    fs::rename(path, path.with_extension("damaged"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_one_agent_uses_a_directory() {
        let place = tempfile::tempdir().unwrap();
        let directory = place.path().join("new/directory");
        let _first = lock(&directory).unwrap();
        assert_eq!(lock(&directory).unwrap_err().to_string(), "another agent uses this directory");
    }

    #[test]
    fn a_file_is_private_and_its_errors_quote_nothing() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("a.json");
        assert_eq!(read::<u32>(&path).unwrap(), None);
        replace_now(&path, br#""4f1c9""#).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read::<String>(&path).unwrap().as_deref(), Some("4f1c9"));
        assert_eq!(read::<u32>(&path).unwrap_err().to_string(), "it is damaged at byte 7");
    }
}
