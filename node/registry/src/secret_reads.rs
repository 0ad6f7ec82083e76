//! Reads of secrets on their way to the audit trail.
//!
//! A read never waits for its record, and never fails for it. It is noted here, and a task of the server proposes it
//! until the cluster has taken it, also after an outage. Notes are lost if the server stops before that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use spine_core::{
    Command, Dialect,
    audit::{AuditUpdate, ReadId, SecretRead},
};
use tokio::sync::Notify;

use crate::{Context, Error, Registry, limits::UNRECORDED_READS_MAX};

/// Reads that are proposed together.
const PROPOSED_TOGETHER: usize = 64;
/// Pause after the cluster has failed to take a read.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Reads at this server that have no record yet.
#[derive(Debug, Default)]
pub(crate) struct UnrecordedReads {
    reads: Mutex<BTreeMap<ReadId, SecretRead>>,
    added: Notify,
}

impl UnrecordedReads {
    /// Notes a read. Beyond the bound it is left to the next read by the same credential.
    pub(crate) fn add(&self, read: SecretRead) {
        let mut reads = self.reads.lock();
        if reads.len() < UNRECORDED_READS_MAX {
            reads.entry(read.id()).or_insert(read);
            self.added.notify_one();
        }
    }
}

/// Proposes the records of this server's reads, for ever.
pub async fn record(registry: Arc<dyn Registry>) {
    let UnrecordedReads { reads, added } = &registry.hub().unrecorded_reads;
    loop {
        let next: Vec<_> = reads.lock().values().take(PROPOSED_TOGETHER).cloned().collect();
        if next.is_empty() {
            added.notified().await;
            continue;
        }
        let cx = Context::new(Dialect::Internal);
        let proposals = next
            .iter()
            .map(|read| registry.propose(&cx, Command::Audit(AuditUpdate::Read(read.clone()).into())));
        let mut is_pending = false;
        for (read, result) in next.iter().zip(join_all(proposals).await) {
            match result {
                Ok(_) | Err(Error::Refused(_)) => drop(reads.lock().remove(&read.id())),
                Err(_) => is_pending = true,
            }
        }
        if is_pending {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use spine_core::{Dialect, Index, WallTime, access::RequestAuthor, audit::SecretRead};

    use super::UnrecordedReads;
    use crate::limits;

    fn read(version: usize) -> SecretRead {
        SecretRead {
            name: "db".into(),
            version: version as u64,
            written: Index(1),
            reader: RequestAuthor::new(Dialect::Consul, None),
            wall: WallTime::default(),
        }
    }

    #[test]
    fn a_read_beyond_the_bound_is_noted_when_it_is_repeated_later() {
        let (unrecorded, beyond) = (UnrecordedReads::default(), read(limits::UNRECORDED_READS_MAX));
        (0..=limits::UNRECORDED_READS_MAX).for_each(|version| unrecorded.add(read(version)));
        assert_eq!(unrecorded.reads.lock().len(), limits::UNRECORDED_READS_MAX);
        assert!(!unrecorded.reads.lock().contains_key(&beyond.id()));

        unrecorded.reads.lock().pop_first();
        unrecorded.add(beyond.clone());
        assert!(unrecorded.reads.lock().contains_key(&beyond.id()));
    }
}
