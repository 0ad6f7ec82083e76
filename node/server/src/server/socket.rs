//! A Unix socket in the file system. Its file mode decides which users may connect.
//!
//! It isn't part of [`World`](spine_replica::World), because a simulated server has no Unix socket.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// Access for the owner and the group, as for a database's socket.
const MODE: u32 = 0o660;
/// Connections that wait to be accepted. The system may allow fewer.
const BACKLOG: u32 = 1_024;

/// Error that keeps the server from listening on a Unix socket.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SocketError {
    /// Another process listens on the socket.
    #[error("--http-socket: {} is in use by another process; stop that one, or choose another path", .path.display())]
    InUse {
        /// Path of the socket.
        path: PathBuf,
    },
    /// Something other than a socket has that path.
    #[error("--http-socket: {} exists and is not a socket; move it away, or choose another path", .path.display())]
    NotASocket {
        /// The path.
        path: PathBuf,
    },
    /// The operating system refuses.
    #[error("--http-socket: can't listen on {}: {source}", .path.display())]
    Listen {
        /// Path of the socket.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

/// A listening socket and its file. The file is removed when this is dropped.
#[derive(Debug)]
pub(super) struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
    /// Device and inode of the file. They show whether the file is still this one.
    identity: (u64, u64),
}

impl SocketFile {
    /// Listens on `path`. A socket file that a killed process left is replaced.
    pub(super) async fn bind(path: &Path) -> Result<Self, SocketError> {
        let failed = |source| SocketError::Listen { path: path.to_owned(), source };
        remove_stale(path).await?;
        let socket = UnixSocket::new_stream().map_err(failed)?;
        socket.bind(path).map_err(failed)?;
        // In this order, so that no client connects before the mode is set.
        fs::set_permissions(path, fs::Permissions::from_mode(MODE)).map_err(failed)?;
        let listener = socket.listen(BACKLOG).map_err(failed)?;
        Ok(Self {
            listener,
            path: std::path::absolute(path).map_err(failed)?,
            identity: identity(path).map_err(failed)?,
        })
    }

    /// Absolute path of the socket.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Accepts the next connection.
    pub(super) async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have replaced the socket. Its file must stay.
        let is_ours = identity(&self.path).is_ok_and(|found| found == self.identity);
        if is_ours && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, "can't remove the socket");
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let found = fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino()))
}

/// Removes a socket file on which no process listens any more.
async fn remove_stale(path: &Path) -> Result<(), SocketError> {
    let failed = |source| SocketError::Listen { path: path.to_owned(), source };
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    if !found.file_type().is_socket() {
        return Err(SocketError::NotASocket { path: path.to_owned() });
    }
    let in_use = || SocketError::InUse { path: path.to_owned() };
    match UnixStream::connect(path).await {
        Ok(_) => Err(in_use()),
        Err(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => fs::remove_file(path).map_err(failed),
            // A full queue means that a process listens.
            io::ErrorKind::WouldBlock => Err(in_use()),
            _ => Err(failed(error)),
        },
    }
}
