//! The backups of one cluster in one storage: when one is written, when it counts, and which are removed.
//!
//! A backup counts once it was read back. It is removed only if its content was seen to be wrong, or if
//! enough newer ones exist of which the newest counts.

use std::io;

use super::{
    file::{FileError, Next, Reader, Totals},
    names::{BackupName, Retention, of_cluster, to_remove, unfinished},
    store::BackupStore,
};

/// Knowledge of a server about the backups of its cluster.
#[derive(Default)]
pub(super) struct Series {
    /// Newest backup that counts. `None` until the backups were listed.
    pub(super) newest: Option<BackupName>,
    /// Backup that was written after it, and couldn't be read back yet.
    unverified: Option<Written>,
}

/// Backup as it was written.
pub(super) struct Written {
    pub(super) name: BackupName,
    pub(super) totals: Totals,
}

/// Settings for one attempt.
pub(super) struct Plan<'a> {
    /// Id of the cluster.
    pub(super) cluster: &'a str,
    pub(super) keep: Retention,
    /// True for a backup after which the next one is due.
    pub(super) is_old: &'a dyn Fn(&BackupName) -> bool,
}

impl Series {
    /// True if [`Self::advance`] has something to do.
    pub(super) fn has_work(&self, plan: &Plan<'_>) -> bool {
        self.unverified.is_some() || self.newest.as_ref().is_none_or(plan.is_old)
    }

    /// Calls `write` if a backup is due, reads the last written one back, and removes the oldest.
    pub(super) fn advance(
        &mut self,
        store: &dyn BackupStore,
        plan: &Plan<'_>,
        write: impl FnOnce() -> io::Result<Written>,
    ) -> io::Result<()> {
        let files = store.files()?;
        let files = || files.iter().map(String::as_str);
        let names = of_cluster(files(), plan.cluster);
        if self.unverified.is_none() {
            // Another leader may have written one in the meantime.
            self.newest = names.last().cloned();
        }
        let last = self.unverified.as_ref().map(|written| &written.name).or(self.newest.as_ref());
        if last.is_none_or(plan.is_old) {
            for file in unfinished(files(), plan.cluster) {
                store.remove(file)?;
            }
            self.unverified = Some(write()?);
        }
        if let Some(verified) = self.verify(store)? {
            for old in to_remove(&names, &verified, plan.keep) {
                store.remove(&old.to_string())?;
            }
        }
        Ok(())
    }

    /// Reads back the backup that waits for it, if there is one, and returns its name.
    fn verify(&mut self, store: &dyn BackupStore) -> io::Result<Option<BackupName>> {
        let Some(Written { name, totals }) = &self.unverified else {
            return Ok(None);
        };
        let file = name.to_string();
        let wrong = match read_back(store, &file) {
            Ok(read) if read == *totals => {
                tracing::info!(file, bytes = read.file_bytes, "a backup was written and read back");
                self.newest = self.unverified.take().map(|written| written.name);
                return Ok(self.newest.clone());
            }
            Err(FileError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
                self.unverified = None;
                return Err(io::Error::other(format!("{file} was written and is gone: {error}")));
            }
            Err(FileError::Io(error)) => {
                let text = format!("{file} was written and is kept, but can't be read back: {error}");
                return Err(io::Error::other(text));
            }
            Ok(_) => "its content differs".to_owned(),
            Err(error) => error.to_string(),
        };
        // Otherwise it would count as the newest backup.
        store.remove(&file)?;
        self.unverified = None;
        Err(io::Error::other(format!("{file} was read back wrong and is removed: {wrong}")))
    }
}

fn read_back(store: &dyn BackupStore, file: &str) -> Result<Totals, FileError> {
    let mut reader = Reader::new(store.read(file)?)?;
    loop {
        if let Next::End(totals) = reader.read_on()? {
            return Ok(totals);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::{Cell, RefCell},
        collections::BTreeMap,
        io::{Cursor, Read, Write},
        time::Duration,
    };

    use super::*;
    use crate::backup::file::{Head, Writer};

    #[derive(Clone, Copy, Default)]
    enum Reads {
        #[default]
        Right,
        Refused,
        BrokenOff,
        Damaged,
    }

    #[derive(Default)]
    struct Memory {
        files: RefCell<BTreeMap<String, Vec<u8>>>,
        reads: Cell<Reads>,
    }

    struct Broken;

    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }

    impl BackupStore for Memory {
        fn files(&self) -> io::Result<Vec<String>> {
            Ok(self.files.borrow().keys().cloned().collect())
        }

        fn write(
            &self,
            name: &str,
            fill: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
        ) -> io::Result<()> {
            fill(self.files.borrow_mut().entry(name.to_owned()).or_default())
        }

        fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
            let mut file = self.files.borrow().get(name).ok_or(io::ErrorKind::NotFound)?.clone();
            match self.reads.get() {
                Reads::Right => {}
                Reads::Refused => return Err(io::ErrorKind::PermissionDenied.into()),
                Reads::BrokenOff => return Ok(Box::new(Cursor::new(file).take(30).chain(Broken))),
                Reads::Damaged => file[30] ^= 1,
            }
            Ok(Box::new(Cursor::new(file)))
        }

        fn remove(&self, name: &str) -> io::Result<()> {
            self.files.borrow_mut().remove(name);
            Ok(())
        }
    }

    impl Memory {
        fn indexes(&self) -> Vec<u64> {
            let files = self.files().unwrap();
            of_cluster(files.iter().map(String::as_str), "a1").iter().map(|name| name.index).collect()
        }
    }

    /// One attempt at the minute `now`, which is also the index. A backup is due every hour; one is kept.
    fn attempt(series: &mut Series, store: &Memory, now: u64, reads: Reads) -> Result<(), String> {
        store.reads.set(reads);
        let keep = Retention { newest: 1, days: 0 };
        let plan = Plan { cluster: "a1", keep, is_old: &|name| now - name.index >= 60 };
        let write = || {
            let name = BackupName::new("a1", now, Duration::from_mins(now));
            let (totals, file) = Writer::new(Vec::new(), &Head::default())?.finish()?;
            store.write(&name.to_string(), &mut |out| out.write_all(&file))?;
            Ok(Written { name, totals })
        };
        assert!(series.has_work(&plan));
        series.advance(store, &plan, write).map_err(|error| error.to_string())
    }

    #[test]
    fn a_backup_that_can_not_be_read_is_kept_and_read_again() {
        let (mut series, store) = (Series::default(), Memory::default());
        attempt(&mut series, &store, 0, Reads::Right).unwrap();
        for (now, reads) in [(60, Reads::Refused), (61, Reads::BrokenOff), (120, Reads::Refused)] {
            let error = attempt(&mut series, &store, now, reads).unwrap_err();
            assert!(error.contains("is kept"), "{error}");
            assert_eq!(series.newest.as_ref().unwrap().index, 0);
        }
        assert_eq!(store.indexes(), [0, 60, 120]);
        attempt(&mut series, &store, 121, Reads::Right).unwrap();
        assert_eq!((store.indexes(), series.newest.unwrap().index), (vec![120], 120));
    }

    #[test]
    fn a_backup_that_is_wrong_or_gone_is_written_again() {
        let (mut series, store) = (Series::default(), Memory::default());
        let error = attempt(&mut series, &store, 0, Reads::Damaged).unwrap_err();
        assert!(error.contains("is removed") && store.indexes().is_empty(), "{error}");
        attempt(&mut series, &store, 1, Reads::Refused).unwrap_err();
        store.files.borrow_mut().clear();
        assert!(attempt(&mut series, &store, 2, Reads::Right).unwrap_err().contains("is gone"));
        attempt(&mut series, &store, 3, Reads::Right).unwrap();
        assert_eq!(store.indexes(), [3]);
    }
}
