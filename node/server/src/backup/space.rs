//! Space for backups on the disk of the data. A server stops when that disk is full, so the data come first.

use std::{fs, io, path::Path};

use super::{names::expendable, store::BackupStore};
use crate::{config::LOCAL_BACKUPS, machine::Disk};

/// Free space for the log.
const LOG_BYTES: u64 = 512 << 20;
/// Free space in copies of the state: two checkpoints are kept while a third is written.
const STATE_COPIES: u64 = 3;
/// Free space that a server needs to start again after its disk was full.
const START_BYTES: u64 = 256 << 20;

/// Free space that backups leave on the disk of the data.
#[derive(Clone, Copy)]
pub(super) struct Reserve<'a> {
    data_dir: &'a Path,
    bytes: u64,
}

impl<'a> Reserve<'a> {
    pub(super) fn new(data_dir: &'a Path, state_bytes: u64) -> Self {
        Self { data_dir, bytes: state_bytes.saturating_mul(STATE_COPIES).saturating_add(LOG_BYTES) }
    }

    /// Fails with [`io::ErrorKind::StorageFull`] unless `more` bytes fit beside the reserve.
    pub(super) fn check(self, more: u64) -> io::Result<()> {
        let free = Disk::of(self.data_dir)?.available_bytes;
        let needed = self.bytes.saturating_add(more);
        if free >= needed {
            return Ok(());
        }
        let text = format!(
            "the disk of the data has {} MiB free, and a backup needs {} MiB with the reserve for the data; free \
             some space, or give --backup-to another destination",
            free >> 20,
            needed.div_ceil(1 << 20)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// True if `more` bytes are known not to fit beside the reserve.
    pub(super) fn is_short_of(self, more: u64) -> bool {
        self.check(more).is_err_and(|error| error.kind() == io::ErrorKind::StorageFull)
    }

    /// Removes the oldest local backups so that `more` bytes fit beside the reserve. The newest one stays.
    pub(super) fn make_room(self, store: &dyn BackupStore, more: u64) -> io::Result<()> {
        let free = Disk::of(self.data_dir)?.available_bytes;
        let oldest_first = expendable(store.files()?.iter().map(String::as_str));
        let folder = self.data_dir.join(LOCAL_BACKUPS);
        let sizes = oldest_first.iter().map(|name| Ok(fs::metadata(folder.join(name.to_string()))?.len()));
        let sizes = sizes.collect::<io::Result<Vec<_>>>()?;
        for name in &oldest_first[..count_to_remove(&sizes, free, self.bytes.saturating_add(more))] {
            store.remove(&name.to_string())?;
            tracing::warn!(file = %name, "a backup was removed, because the disk of the data is short of space");
        }
        Ok(())
    }
}

/// Number of the first files that must go for `wanted` bytes to be free. If all of them aren't enough for that, they
/// go only to keep the server running. 0 if they can't do that either: they would be lost for nothing.
fn count_to_remove(sizes: &[u64], free: u64, wanted: u64) -> usize {
    let count_for = |goal| (0..=sizes.len()).find(|&count| free + sizes[..count].iter().sum::<u64>() >= goal);
    count_for(wanted).or_else(|| count_for(START_BYTES)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::{fs::File, sync::Arc, time::Duration};

    use super::*;
    use crate::{
        backup::{names::BackupName, store},
        config::BackupTo,
    };

    #[test]
    fn backups_that_cannot_restore_the_reserve_still_keep_the_server_running() {
        let count = |free_mib: u64, files| count_to_remove(&vec![50 << 20; files], free_mib << 20, 662 << 20);
        assert_eq!(count(600, 9), 2);
        assert_eq!(count(100, 9), 4);
        assert_eq!(count(300, 5), 0);
        assert_eq!(count(100, 2), 0);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the reserve is measured on a real disk")]
    fn backups_give_way_only_where_that_ends_a_shortage_and_the_newest_stays() {
        // The files are holes, and far larger than what others write to the disk meanwhile.
        const SIZE: u64 = 1 << 40;
        let place = tempfile::tempdir().unwrap();
        let folder = place.path().join(LOCAL_BACKUPS);
        fs::create_dir(&folder).unwrap();
        let names = [1, 2, 3].map(|index| BackupName::new("a1", index, Duration::ZERO).to_string());
        for name in &names {
            File::create(folder.join(name)).unwrap().set_len(SIZE).unwrap();
        }
        let runtime = Arc::new(tokio::runtime::Builder::new_current_thread().build().unwrap());
        let store = store::open(&BackupTo::Directory(folder), &runtime).unwrap();
        let free = Disk::of(place.path()).unwrap().available_bytes;

        for (bytes, kept) in [(0, 3), (free + 5 * SIZE / 2, 3), (free + SIZE / 2, 2), (free + SIZE / 2, 1)] {
            Reserve { data_dir: place.path(), bytes }.make_room(&*store, 0).unwrap();
            assert_eq!(store.files().unwrap().len(), kept);
        }
        let short = Reserve { data_dir: place.path(), bytes: free + SIZE / 2 };
        short.make_room(&*store, 0).unwrap();
        assert_eq!(store.files().unwrap(), names[2..]);
        assert_eq!(short.check(0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
