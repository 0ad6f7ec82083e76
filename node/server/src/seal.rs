//! Sealing keys of a server, read from the files that its configuration names.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_registry::seal::{KEY_BYTES, SealKeys, SecretKey};
use spine_replica::{
    owner_only::{self, ReadableByOthers},
    world::rng::Rng,
};

use crate::config::Config;

/// Error in the file of a sealing key.
#[derive(Debug, thiserror::Error)]
pub enum SealKeyError {
    /// The file can't be read.
    #[error("can't read the seal key {}: {source}", .path.display())]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// Other users than the owner may read the file.
    #[error("the seal key {0}")]
    Open(#[from] ReadableByOthers),
    /// The file doesn't contain a key.
    #[error("the seal key {} holds {length} bytes; it must hold exactly 32 (head -c 32 /dev/urandom)", .path.display())]
    Length {
        /// Path of the file.
        path: PathBuf,
        /// Length of the file in bytes.
        length: usize,
    },
}

/// Sealing keys of a server. If its data are temporary and no file is named, it gets a random key that ends
/// with them.
pub(crate) fn keys_of(config: &Config, rng: Arc<dyn Rng>) -> Result<SealKeys, SealKeyError> {
    if config.data_dir.is_none() && config.seal_keys.is_empty() {
        return Ok(SealKeys::temporary(move || rng.bits()));
    }
    read_keys(&config.seal_keys, rng)
}

/// Reads the sealing keys of a server, the newest first.
///
/// # Errors
/// The first file that has no key, or that others may read.
pub fn read_keys(paths: &[PathBuf], rng: Arc<dyn Rng>) -> Result<SealKeys, SealKeyError> {
    let keys = paths.iter().map(|path| read_key(path));
    Ok(SealKeys::new(keys.collect::<Result<_, _>>()?, move || rng.bits()))
}

/// Reads a key from its file. Only the file's owner may have access.
fn read_key(path: &Path) -> Result<SecretKey, SealKeyError> {
    let unreadable = |source| SealKeyError::Unreadable { path: path.to_owned(), source };
    owner_only::check(path).map_err(unreadable)??;
    let bytes = spine_file::read(path, SMALL_FILE_BYTES_MAX).map_err(unreadable)?;
    let length = bytes.len();
    let key = <[u8; KEY_BYTES]>::try_from(bytes);
    key.map(SecretKey::from).map_err(|_| SealKeyError::Length { path: path.to_owned(), length })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use spine_replica::world::rng::OsRng;

    use super::*;

    fn read(bytes: &[u8], mode: u32) -> Result<SealKeys, SealKeyError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("seal");
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        read_keys(&[path], Arc::new(OsRng))
    }

    #[test]
    fn a_seal_key_is_32_bytes_that_nobody_else_may_read() {
        assert!(read(&[7; 32], 0o600).is_ok());
        assert!(read(&[7; 32], 0o400).is_ok());
        let open = read(&[7; 32], 0o640).unwrap_err();
        assert!(open.to_string().contains("may be read by others (mode 640): chmod 600 it"), "{open}");
        assert!(matches!(read(&[7; 31], 0o600), Err(SealKeyError::Length { length: 31, .. })));
    }
}
