//! Replacement of a lost root authority, requested on the machines of the servers.
//!
//! ```text
//!  operator ──► file in the data directory ──► RootKeyRequest ──► polls of other servers
//!                         ▲                          │
//!                         │                          ▼
//!                 removed when in force ◄── leader: most voters request the same key
//! ```
//!
//! Only the servers' user can write into the directory. Whoever has this access on most machines controls the
//! cluster anyway, so nothing else is asked for. The file survives restarts.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::Arc,
    time::Duration,
};

use spine_core::{Index, State};
use spine_storage::{atomic_file::AtomicFile, files::Files};

use super::PeerStatus;
use crate::{raft::Consensus, world::RaftHome};

const FILE: &str = "new-root-key";
/// Interval between two looks into the directory.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Request of a server's operator to replace the key of the root authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RootKeyRequest {
    /// New public key, Ed25519.
    pub key: [u8; 32],
    /// Index of the last change of the root authority that the key replaces; 0 if there is none. So a request
    /// that was reported before another replacement doesn't undo it.
    pub replaces: Index,
}

/// File with the requested key in a server's data directory.
#[derive(Clone, Debug)]
pub struct RootKeyFile {
    file: AtomicFile,
    home: RaftHome,
}

impl RootKeyFile {
    /// File in this data directory.
    pub fn new(files: Arc<dyn Files>, directory: &Path, home: RaftHome) -> Self {
        Self { file: AtomicFile::new(files, directory, FILE), home }
    }

    /// Requests a key, in place of one that was requested before. Durable on return.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn write(&self, key: [u8; 32]) -> io::Result<()> {
        self.file.write(&key)
    }

    /// Withdraws the request. Does nothing if there is none.
    ///
    /// # Errors
    /// The file can't be removed.
    pub fn remove(&self) -> io::Result<()> {
        self.file.remove()
    }

    /// Reads the requested key. `None` if there is no request.
    ///
    /// # Errors
    /// The file is damaged, or another user has written it.
    pub fn read(&self) -> io::Result<Option<[u8; 32]>> {
        let Some(content) = self.file.read()? else {
            return Ok(None);
        };
        let owner = fs::metadata(self.file.path())?.uid();
        let user = rustix::process::geteuid().as_raw();
        if owner != user && owner != 0 {
            let text = format!(
                "{} belongs to user {owner}, but only user {user}, as whom this server runs, can request a new root key",
                self.file.path().display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        match (*content).try_into() {
            Ok(key) => Ok(Some(key)),
            Err(_) => Err(self.file.damaged()),
        }
    }
}

/// Request on which most voters agree.
pub(crate) fn agreed(
    requests: &BTreeMap<u64, RootKeyRequest>,
    voters: &BTreeSet<u64>,
) -> Option<RootKeyRequest> {
    let mut votes: BTreeMap<RootKeyRequest, usize> = BTreeMap::new();
    for (_, request) in requests.iter().filter(|(id, _)| voters.contains(id)) {
        *votes.entry(*request).or_default() += 1;
    }
    let mut agreed = votes.into_iter().filter(|(_, count)| 2 * count > voters.len());
    agreed.next().map(|(request, _)| request)
}

/// Reports the key that is requested in the data directory, until it is in force. Then removes the file.
pub(super) async fn run(consensus: Arc<Consensus>, condition: Arc<PeerStatus>) {
    let Some(file) = condition.root_key_file.get().cloned() else {
        return;
    };
    let mut looks = consensus.every(LOOK_EVERY);
    let mut failed = false;
    loop {
        looks.tick().await;
        let state = consensus.applied().borrow().state.clone();
        let reading = file.clone();
        let home = file.home;
        let looked = home.blocking(move || look(&reading, &state)).await.flatten();
        if let Err(error) = &looked
            && !failed
        {
            tracing::error!(%error, "the request for a new root key can't be read");
        }
        failed = looked.is_err();
        let request = looked.unwrap_or_default();
        let before = std::mem::replace(&mut *condition.root_key_request.lock(), request);
        if let Some(request) = request
            && before.is_none_or(|before| before.key != request.key)
        {
            tracing::warn!(
                key = shown(request.key),
                "a new key of the root authority is requested here: it replaces the old one once most servers have the same \
                 request"
            );
        }
    }
}

/// Request in the directory, unless it is fulfilled.
fn look(file: &RootKeyFile, state: &State) -> io::Result<Option<RootKeyRequest>> {
    let Some(key) = file.read()? else {
        return Ok(None);
    };
    let root = state.governance().root_authority();
    if root.is_some_and(|root| root.content.key == key[..]) {
        file.remove()?;
        tracing::warn!(
            key = shown(key),
            "the root authority has the requested key. No grant of its old key is accepted any more"
        );
        return Ok(None);
    }
    let mut authorities = state.governance().authorities().iter();
    if let Some((name, _)) = authorities.find(|(_, row)| row.content.key == key[..]) {
        let text = format!("authority {name:?} has the requested key: request another one");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(Some(RootKeyRequest { key, replaces: root.map_or(Index(0), |root| root.modify_index) }))
}

/// Beginning of a key, as `spine authority list` shows it.
fn shown([a, b, c, d, ..]: [u8; 32]) -> String {
    format!("{:08x}", u32::from_be_bytes([a, b, c, d]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn request(key: u8, replaces: u64) -> RootKeyRequest {
        RootKeyRequest { key: [key; 32], replaces: Index(replaces) }
    }

    #[test]
    fn most_voters_must_request_the_same_key() {
        let (one, other, old) = (request(1, 5), request(2, 5), request(1, 4));
        let three = BTreeSet::from([1, 2, 3]);
        let cases = [
            ("nobody", vec![], &three, None),
            ("one of three", vec![(1, one)], &three, None),
            ("two of three", vec![(1, one), (3, one)], &three, Some(one)),
            ("two keys", vec![(1, one), (2, other)], &three, None),
            ("two keys, and a majority for one", vec![(1, one), (2, other), (3, one)], &three, Some(one)),
            ("an outdated report", vec![(1, one), (2, old)], &three, None),
            ("a server that doesn't vote", vec![(1, one), (4, one)], &three, None),
            ("two of four", vec![(1, one), (2, one)], &BTreeSet::from([1, 2, 3, 4]), None),
        ];
        for (case, requests, voters, expected) in cases {
            assert_eq!(agreed(&requests.into_iter().collect(), voters), expected, "{case}");
        }
    }
}
