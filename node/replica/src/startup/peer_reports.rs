//! Last durability report of each other server. These reports reveal a server that runs on
//! [an old copy of its disk](super::old_disk).

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use prost::Message;
use spine_proto::internal::v1 as proto;
use spine_storage::{atomic_file::AtomicFile, files::Files, lock::DirLock};

use super::{
    boot_history::Boot,
    old_disk::DurabilityReport,
    wire::{message_report, report_message},
};

const FILE: &str = "peers";

/// Greatest values that the other servers have reported, by node id. Kept in the file `peers`.
#[derive(Debug)]
pub struct PeerReports {
    file: AtomicFile,
    reports: Mutex<BTreeMap<u64, DurabilityReport>>,
    /// Held while the file is written, so that an old version never replaces a newer one.
    writing: Mutex<()>,
    /// Lock of the data directory, if there is one. Held only while the file is written, because this value
    /// may outlive the node.
    lock: Option<Weak<dyn DirLock>>,
}

impl PeerReports {
    /// Reads the file in `directory`.
    pub fn open(files: Arc<dyn Files>, directory: &Path) -> io::Result<Self> {
        let file = AtomicFile::new(files, directory, FILE);
        let reports = match file.read()? {
            None => BTreeMap::new(),
            Some(bytes) => decode(&bytes).ok_or_else(|| file.damaged())?,
        };
        Ok(Self { file, reports: Mutex::new(reports), writing: Mutex::default(), lock: None })
    }

    /// Returns the same data, bound to the lock of the data directory. Once nothing else holds the lock,
    /// writes fail.
    #[must_use]
    pub(crate) fn with_lock(self, lock: &Arc<dyn DirLock>) -> Self {
        Self { lock: Some(Arc::downgrade(lock)), ..self }
    }

    fn hold_lock(&self) -> io::Result<Option<Arc<dyn DirLock>>> {
        let Some(lock) = &self.lock else { return Ok(None) };
        let held = lock.upgrade().map(Some);
        held.ok_or_else(|| io::Error::other("this node has ended"))
    }

    /// Returns the report of a node.
    pub fn get(&self, node: u64) -> Option<DurabilityReport> {
        self.reports.lock().get(&node).copied()
    }

    /// Forgets nodes that aren't members any more. The file is updated with the next change.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.reports.lock().retain(|node, _| is_member(*node));
    }

    /// Stores the report of a node, and returns the one that was known before. Durable on return. Blocks on
    /// the disk.
    ///
    /// A new start is only accepted from a node that proves with `known_boot` that it knows the start
    /// remembered here. Otherwise the report of an old disk copy would replace the remembered one, and the
    /// copy would be accepted at its next start.
    pub fn record(
        &self,
        node: u64,
        report: DurabilityReport,
        known_boot: Option<Boot>,
    ) -> io::Result<Option<DurabilityReport>> {
        let _writing = self.writing.lock();
        let mut reports = self.reports.lock().clone();
        let before = reports.get(&node).copied();
        let now = match before {
            Some(before) if report.boot != before.boot && !succeeds(report.boot, before.boot, known_boot) => {
                return Ok(Some(before));
            }
            Some(before) => report.merge(before),
            None => report,
        };
        if before != Some(now) {
            reports.insert(node, now);
            let _held = self.hold_lock()?;
            self.file.write(&encode(&reports))?;
            *self.reports.lock() = reports;
        }
        Ok(before)
    }
}

/// Returns true if `boot` is a later start than `remembered`, of a server that has proved to know that one.
fn succeeds(boot: Boot, remembered: Boot, known_boot: Option<Boot>) -> bool {
    known_boot == Some(remembered) && boot.number > remembered.number
}

#[derive(Clone, PartialEq, Message)]
struct PeerReportsMessage {
    #[prost(btree_map = "uint64, message", tag = "1")]
    reports: BTreeMap<u64, proto::Durable>,
}

fn encode(reports: &BTreeMap<u64, DurabilityReport>) -> Vec<u8> {
    let reports = reports.iter().map(|(node, report)| (*node, report_message(report)));
    PeerReportsMessage { reports: reports.collect() }.encode_to_vec()
}

fn decode(bytes: &[u8]) -> Option<BTreeMap<u64, DurabilityReport>> {
    let message = PeerReportsMessage::decode(bytes).ok()?;
    let reports = message.reports.into_iter();
    reports.map(|(node, report)| Some((node, message_report(report).ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use spine_storage::{
        files::OsFiles,
        lock::{DirLocks, OsDirLocks},
    };

    use super::*;
    use crate::startup::old_disk::tests::report;

    #[test]
    fn the_greatest_reports_are_remembered_and_a_new_start_needs_proof() {
        let directory = tempfile::tempdir().unwrap();
        let open = || PeerReports::open(Arc::new(OsFiles), directory.path()).unwrap();
        let reports = open();
        assert_eq!(reports.record(7, report(2, 3, 10), None).unwrap(), None);
        // A later start must prove that it knows the earlier one.
        let reports = open();
        for known_boot in [None, Some(report(1, 0, 0).boot)] {
            assert_eq!(reports.record(7, report(3, 9, 99), known_boot).unwrap(), Some(report(2, 3, 10)));
        }
        assert_eq!(open().get(7), Some(report(2, 3, 10)));
        // A report with less data doesn't lower the remembered state.
        let known_boot = Some(report(2, 0, 0).boot);
        assert_eq!(reports.record(7, report(3, 2, 5), known_boot).unwrap(), Some(report(2, 3, 10)));
        let merged = DurabilityReport { boot: report(3, 0, 0).boot, ..report(2, 3, 10) };
        assert_eq!(open().get(7), Some(merged));
        let mut twin = report(3, 9, 99);
        twin.boot.nonce = 77;
        for older in [report(2, 9, 99), twin] {
            assert_eq!(reports.record(7, older, Some(merged.boot)).unwrap(), Some(merged));
        }
        assert_eq!(open().get(7), Some(merged));
        // Further reports of the same start need no proof.
        reports.record(7, report(3, 4, 11), None).unwrap();
        assert_eq!(open().get(7), Some(report(3, 4, 11)));
    }

    #[test]
    fn nothing_is_written_after_the_directory_lock_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let lock: Arc<dyn DirLock> = OsDirLocks.lock(directory.path()).unwrap().into();
        let open = || PeerReports::open(Arc::new(OsFiles), directory.path()).unwrap();
        let reports = open().with_lock(&lock);
        reports.record(7, report(2, 3, 10), None).unwrap();
        drop(lock);
        reports.record(7, report(2, 3, 11), None).unwrap_err();
        assert_eq!(open().get(7), Some(report(2, 3, 10)));
    }
}
