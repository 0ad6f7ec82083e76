//! Files with the keys of an authority.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

use crate::key::{MalformedKey, PublicKey, SigningKey};

/// Name of the file with the signing key.
pub const SIGNING_KEY_FILE: &str = "root.key";
/// Name of the file with the public key.
pub const PUBLIC_KEY_FILE: &str = "root.pub";

/// Error with the file of a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file can't be read.
    #[error("can't read {}: {source}", .path.display())]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// Others than the owner may read or change the signing key.
    #[error("{} has mode {mode:o}: only its owner may have access to a signing key (chmod 600)", .path.display())]
    Accessible {
        /// Path of the file.
        path: PathBuf,
        /// Mode of the file.
        mode: u32,
    },
    /// The file has no key of the expected kind.
    #[error("{} holds no {expected} in PEM form", .path.display())]
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// Expected kind of key.
        expected: &'static str,
    },
    /// The file exists already. A key is never replaced.
    #[error("{} exists: move it away to replace it, or use another directory", .path.display())]
    Exists {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file can't be written.
    #[error("can't write {}: {source}", .path.display())]
    Unwritable {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
}

impl SigningKey {
    /// Reads a signing key from its file. Only the file's owner may have access.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let (text, mode) = read(path)?;
        if mode & 0o077 != 0 {
            return Err(KeyFileError::Accessible { path: path.to_owned(), mode });
        }
        Self::from_pem(&text).map_err(|MalformedKey| KeyFileError::Malformed {
            path: path.to_owned(),
            expected: "private Ed25519 key",
        })
    }

    /// Writes the key pair into a directory: [`SIGNING_KEY_FILE`] with mode 0600, and [`PUBLIC_KEY_FILE`].
    /// The directory is created if it doesn't exist.
    pub fn write(&self, directory: &Path) -> Result<(), KeyFileError> {
        let [key, public] = [SIGNING_KEY_FILE, PUBLIC_KEY_FILE].map(|name| directory.join(name));
        if let Some(path) = [&key, &public].into_iter().find(|path| path.exists()) {
            return Err(KeyFileError::Exists { path: path.clone() });
        }
        fs::create_dir_all(directory)
            .map_err(|source| KeyFileError::Unwritable { path: directory.to_owned(), source })?;
        let valid = "a valid key has a PEM text";
        write_new(&key, &self.to_pem(), 0o600)?;
        write_new(&public, &self.private().public().to_pem().expect(valid), 0o644)
    }
}

impl PublicKey {
    /// Reads a public key from its file.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let (text, _) = read(path)?;
        Self::from_pem(&text).map_err(|MalformedKey| KeyFileError::Malformed {
            path: path.to_owned(),
            expected: "public Ed25519 key",
        })
    }
}

/// Reads a file. Returns its text and its mode.
fn read(path: &Path) -> Result<(String, u32), KeyFileError> {
    let reading = || {
        let file = spine_file::open(path, SMALL_FILE_BYTES_MAX)?.into_inner();
        let mode = file.metadata()?.permissions().mode() & 0o777;
        Ok((spine_file::read_text_from(file, SMALL_FILE_BYTES_MAX)?, mode))
    };
    reading().map_err(|source| KeyFileError::Unreadable { path: path.to_owned(), source })
}

#[expect(clippy::disallowed_methods, reason = "a file of the user's, not of the node's")]
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), KeyFileError> {
    let writing = || {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    writing().map_err(|source| KeyFileError::Unwritable { path: path.to_owned(), source })
}
