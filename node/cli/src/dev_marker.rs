//! Markers of a user's running development servers. While there is one, a command that names no cluster may be meant for
//! it, and so doesn't write through the current context.
//!
//! Each `spine dev` has a file in `dev/` beside the user's contexts, with its gRPC addresses. It holds a lock on that file,
//! which the system releases however the process ends. A file gets its final name only when it is locked and complete,
//! and no name is used twice. So one without a lock can always be removed.

#![expect(clippy::disallowed_methods, reason = "these are the user's files, not the node's")]

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use spine_client::{Client, Context};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use spine_server::config::HostPort;

/// Extension of a complete marker.
const EXTENSION: &str = "addr";

/// Marker of the development server or cluster of this process. Dropping it removes the file.
#[derive(Debug)]
pub struct DevMarker {
    path: PathBuf,
    _locked: File,
}

impl DevMarker {
    /// Marks a development server with these gRPC addresses as running, and removes the markers of killed ones.
    ///
    /// # Errors
    /// The directory of the user's contexts can't be written.
    pub fn create(addresses: &[String]) -> io::Result<Self> {
        let directory = directory().map_err(io::Error::other)?;
        DirBuilder::new().mode(0o700).recursive(true).create(&directory)?;
        for stale in markers(&directory).filter(|path| !is_locked(path)) {
            // Another server that starts may be faster.
            let _ = fs::remove_file(stale);
        }
        let mut draft = tempfile::Builder::new().prefix("").rand_bytes(16).tempfile_in(&directory)?;
        draft.as_file().lock()?;
        draft.write_all(addresses.join(",").as_bytes())?;
        let path = draft.path().with_extension(EXTENSION);
        Ok(Self { _locked: draft.persist(&path)?, path })
    }
}

impl Drop for DevMarker {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Error for a write through the current context. `None` if no development server runs, or if the context leads to one.
pub(crate) fn write_refusal(current: &Context) -> Option<String> {
    let directory = directory().ok()?;
    let running = markers(&directory).filter(|path| is_locked(path));
    let running: Vec<_> =
        running.filter_map(|path| spine_file::read_text(&path, SMALL_FILE_BYTES_MAX).ok()).collect();
    let addresses = running.iter().max()?;
    if running.iter().any(|listeners| leads_to(current.addresses(), listeners)) {
        return None;
    }
    let name = current.name();
    let option = if addresses.is_empty() { String::new() } else { format!(" --addr {addresses}") };
    Some(format!(
        "`spine dev` is running, but this would write to the current context {name}; add `--context none{option}` for the \
         development server, or `--context {name}`"
    ))
}

/// Returns true if each of the addresses is one of the listeners. Both are lists with commas.
fn leads_to(addresses: &str, listeners: &str) -> bool {
    let reaches = |address: &HostPort, listener: &HostPort| {
        let is_vague =
            address.host == "localhost" || ["localhost", "0.0.0.0", "::"].contains(&&*listener.host);
        address.port == listener.port && (address.host == listener.host || is_vague && address.is_loopback())
    };
    let listeners: Vec<HostPort> =
        listeners.split(',').filter_map(|listener| listener.parse().ok()).collect();
    let is_listener = |address: &String| {
        address
            .parse::<HostPort>()
            .is_ok_and(|address| listeners.iter().any(|listener| reaches(&address, listener)))
    };
    // The client completes the addresses, and connects to none.
    Client::connect(addresses).is_ok_and(|client| client.servers().iter().all(is_listener))
}

fn directory() -> Result<PathBuf, spine_client::Error> {
    Ok(Context::directory()?.join("dev"))
}

fn markers(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION))
}

/// The probe takes a shared lock, so that two commands don't take each other for a server.
fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
