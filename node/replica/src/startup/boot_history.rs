//! Starts of a server on its data directory: the boot number, which counts them, and a random value for each.
//!
//! The peers remember the last start of each server, and so detect one that runs on an old copy of its disk.
//! The number alone doesn't reveal such a copy for long: after enough starts, the copy's number exceeds the
//! one that the peers remember. So a peer remembers, for example, start 7 with its random value. A directory
//! that doesn't know *that* start 7 isn't the one that the peer was in contact with.
//!
//! The file `boot` contains the number, the file `starts` the random values. `starts` also says since when
//! the directory has been used only by releases that support the same feature level as the current one. Each
//! start writes the file anew, and an older release drops the fields that it doesn't know. So that time
//! begins anew after a downgrade.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use prost::Message;
use spine_core::{RULES_KNOWN, Time};
use spine_storage::{
    atomic_file::{self, AtomicFile},
    files::{Files, Open},
};

use crate::world::rng::Rng;

const HISTORY_FILE: &str = "starts";
/// Maximum number of starts that are stored. If a peer remembers an older one, it counts as known.
const STARTS_MAX: usize = 1_024;

/// Start of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Boot {
    /// Number of starts with this data, this one included.
    pub number: u64,
    /// Random value that distinguishes two starts with the same number.
    pub nonce: u64,
}

/// Starts that a directory knows, the current one last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootHistory {
    current: Boot,
    /// Random values by number of the start.
    nonces: BTreeMap<u64, u64>,
    release_since: Option<Time>,
}

impl BootHistory {
    /// Records a new start in `directory`. Durable on return.
    pub fn record_start(files: &Arc<dyn Files>, directory: &Path, rng: &dyn Rng) -> io::Result<Self> {
        let mut number = raise_boot_number(&**files, directory)?;
        let file = AtomicFile::new(files.clone(), directory, HISTORY_FILE);
        let HistoryMessage { mut nonces, release } = read_history(&file)?;
        // If `boot` was lost, continue after the last stored start. The peers know these starts, so they
        // wouldn't take this directory for an old copy, but they would refuse its requests as those of an
        // earlier start.
        if let Some(last) = nonces.keys().next_back().filter(|last| **last >= number) {
            number = last + 1;
            atomic_file::replace(&**files, directory, BOOT_FILE, &boot_bytes(number))?;
        }
        let nonce = rng.bits();
        nonces.insert(number, nonce);
        while nonces.len() > STARTS_MAX {
            nonces.pop_first();
        }
        let release = release.filter(|release| release.rules == RULES_KNOWN);
        let history = Self {
            current: Boot { number, nonce },
            nonces,
            release_since: release.map(|release| Time(release.since_ms)),
        };
        history.write(&file)?;
        Ok(history)
    }

    /// Cluster time since which only releases that support the same feature level as this one have used this
    /// directory. `None` if it isn't stored.
    pub(crate) fn release_since(&self) -> Option<Time> {
        self.release_since
    }

    /// Stores that this release has been running in `directory` since the cluster time `since`. `self` must
    /// be the history of that directory. Durable on return.
    ///
    /// # Errors
    /// Errors of the disk.
    pub(crate) fn record_release(
        &mut self,
        files: &Arc<dyn Files>,
        directory: &Path,
        since: Time,
    ) -> io::Result<()> {
        self.release_since = Some(since);
        self.write(&AtomicFile::new(files.clone(), directory, HISTORY_FILE))
    }

    fn write(&self, file: &AtomicFile) -> io::Result<()> {
        let release =
            self.release_since.map(|since| ReleaseMessage { rules: RULES_KNOWN, since_ms: since.0 });
        let message = HistoryMessage { nonces: self.nonces.clone(), release };
        file.write(&message.encode_to_vec())
    }

    /// Creates a history of these starts, the current one last.
    #[cfg(test)]
    pub(super) fn of(boots: impl IntoIterator<Item = Boot>) -> Self {
        let boots: Vec<Boot> = boots.into_iter().collect();
        Self {
            current: *boots.last().unwrap(),
            nonces: boots.iter().map(|boot| (boot.number, boot.nonce)).collect(),
            release_since: None,
        }
    }

    /// Returns the current start.
    pub fn current(&self) -> Boot {
        self.current
    }

    /// Returns true if this directory knows the start that a peer remembers. A start before the oldest stored
    /// one counts as known.
    pub fn contains(&self, boot: Boot) -> bool {
        let first = self.nonces.first_key_value().map(|(number, _)| *number);
        first.is_some_and(|first| boot.number < first) || self.nonces.get(&boot.number) == Some(&boot.nonce)
    }
}

/// Number of the last start in `directory`, also if the file `boot` was lost. 0 before the first start.
pub(crate) fn last_start(files: &Arc<dyn Files>, directory: &Path) -> io::Result<u64> {
    let history = read_history(&AtomicFile::new(files.clone(), directory, HISTORY_FILE))?;
    let stored = history.nonces.keys().next_back().copied().unwrap_or(0);
    Ok(boot_number(&**files, directory)?.max(stored))
}

fn read_history(file: &AtomicFile) -> io::Result<HistoryMessage> {
    match file.read()? {
        None => Ok(HistoryMessage::default()),
        Some(bytes) => HistoryMessage::decode(bytes).map_err(|_| file.damaged()),
    }
}

#[derive(Clone, PartialEq, Message)]
struct HistoryMessage {
    #[prost(btree_map = "uint64, fixed64", tag = "1")]
    nonces: BTreeMap<u64, u64>,
    /// Unknown to releases before 0.4.0.
    #[prost(message, optional, tag = "2")]
    release: Option<ReleaseMessage>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct ReleaseMessage {
    /// Newest feature level that the release supports.
    #[prost(uint32, tag = "1")]
    rules: u32,
    /// Cluster time since which only releases with this feature level have run.
    #[prost(uint64, tag = "2")]
    since_ms: u64,
}

const BOOT_FILE: &str = "boot";
const BOOT_MAGIC: &[u8; 8] = b"spineBT1";
const BOOT_BYTES: usize = 20;

/// Increments the boot number in `directory` and returns it. Durable on return. The first one is 1.
///
/// A missing file counts as 0, because a crash during the first start leaves none. If the file was lost
/// later, the number falls, and [`BootHistory::record_start`] raises it again.
pub(crate) fn raise_boot_number(files: &dyn Files, directory: &Path) -> io::Result<u64> {
    let number = boot_number(files, directory)? + 1;
    atomic_file::replace(files, directory, BOOT_FILE, &boot_bytes(number))?;
    Ok(number)
}

/// Reads the boot number of the last start in `directory`. 0 before the first start.
pub fn boot_number(files: &dyn Files, directory: &Path) -> io::Result<u64> {
    let names = files.list(directory)?;
    if names.iter().any(|name| name == BOOT_FILE) { read_boot(files, directory) } else { Ok(0) }
}

fn read_boot(files: &dyn Files, directory: &Path) -> io::Result<u64> {
    let path = directory.join(BOOT_FILE);
    let mut bytes = [0; BOOT_BYTES];
    let length = files.open(&path, Open::Existing)?.read_at(&mut bytes, 0)?;
    let number = u64::from_le_bytes(bytes[8..16].try_into().expect("eight bytes"));
    if length == BOOT_BYTES && bytes == boot_bytes(number) {
        return Ok(number);
    }
    let text = format!("{} is damaged; remove it, and start this server again", path.display());
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn boot_bytes(number: u64) -> [u8; BOOT_BYTES] {
    let mut bytes = [0; BOOT_BYTES];
    bytes[..8].copy_from_slice(BOOT_MAGIC);
    bytes[8..16].copy_from_slice(&number.to_le_bytes());
    let checksum = crc32c::crc32c(&bytes[..16]);
    bytes[16..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use spine_storage::files::OsFiles;

    use super::*;
    use crate::world::rng::OsRng;

    fn start(directory: &Path) -> BootHistory {
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        BootHistory::record_start(&files, directory, &OsRng).unwrap()
    }

    #[test]
    fn a_directory_knows_its_own_starts_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let first = start(directory.path()).current();
        let history = start(directory.path());
        let second = history.current();
        assert_eq!((first.number, second.number), (1, 2));
        assert!(history.contains(first) && history.contains(second));
        let elsewhere = Boot { nonce: !second.nonce, ..second };
        assert!(!history.contains(elsewhere));
        assert!(!history.contains(Boot { number: 3, nonce: 0 }));
    }

    #[test]
    fn an_old_copy_is_detected_even_after_many_starts() {
        let (own, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        start(own.path());
        for file in [BOOT_FILE, HISTORY_FILE] {
            std::fs::copy(own.path().join(file), copy.path().join(file)).unwrap();
        }
        let remembered = start(own.path()).current();
        for _ in 0..5 {
            assert!(!start(copy.path()).contains(remembered));
        }
        assert!(start(own.path()).contains(remembered));
    }

    #[test]
    fn the_number_goes_on_rising_after_its_file_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let first = start(directory.path()).current();
        std::fs::remove_file(directory.path().join(BOOT_FILE)).unwrap();
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        assert_eq!(last_start(&files, directory.path()).unwrap(), 1);
        let history = start(directory.path());
        assert_eq!(history.current().number, 2);
        assert!(history.contains(first));
        assert_eq!(boot_number(&OsFiles, directory.path()).unwrap(), 2);
    }

    #[test]
    fn starts_older_than_the_stored_ones_count_as_known() {
        let nonces = (5..9).map(|number| (number, number)).collect();
        let history = BootHistory { current: Boot { number: 8, nonce: 8 }, nonces, release_since: None };
        assert!(history.contains(Boot { number: 4, nonce: 99 }));
        assert!(!history.contains(Boot { number: 5, nonce: 99 }));
    }

    /// File as an older release writes it at its start, which knows only the starts.
    #[derive(Clone, PartialEq, Message)]
    struct OlderMessage {
        #[prost(btree_map = "uint64, fixed64", tag = "1")]
        nonces: BTreeMap<u64, u64>,
    }

    #[test]
    fn the_time_of_a_release_is_kept_until_another_release_runs() {
        let directory = tempfile::tempdir().unwrap();
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        let mut first = start(directory.path());
        assert_eq!(first.release_since(), None);
        first.record_release(&files, directory.path(), Time(7)).unwrap();
        let again = start(directory.path());
        assert_eq!(again.release_since(), Some(Time(7)));
        assert!(again.contains(first.current()));

        let file = AtomicFile::new(files.clone(), directory.path(), HISTORY_FILE);
        let older = OlderMessage::decode(file.read().unwrap().unwrap()).unwrap();
        file.write(&older.encode_to_vec()).unwrap();
        let mut back = start(directory.path());
        assert_eq!(back.release_since(), None);
        assert!(back.contains(first.current()));

        // A newer release stores its own feature level.
        back.record_release(&files, directory.path(), Time(9)).unwrap();
        let mut newer = HistoryMessage::decode(file.read().unwrap().unwrap()).unwrap();
        newer.release.as_mut().unwrap().rules += 1;
        file.write(&newer.encode_to_vec()).unwrap();
        assert_eq!(start(directory.path()).release_since(), None);
    }

    #[test]
    fn the_boot_number_rises_and_damage_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(raise_boot_number(&OsFiles, directory.path()).unwrap(), 1);
        // A crash before the rename leaves a temporary file.
        OsFiles.open(&directory.path().join("boot.new"), Open::New).unwrap();
        assert_eq!(raise_boot_number(&OsFiles, directory.path()).unwrap(), 2);
        let file = OsFiles.open(&directory.path().join(BOOT_FILE), Open::Existing).unwrap();
        file.write_at(&[7], 9).unwrap();
        let error = raise_boot_number(&OsFiles, directory.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
