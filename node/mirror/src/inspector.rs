//! Checks on which the copiers rely before they write: the old registry is the known cluster, and the
//! credentials of both sides read all mirrored keys.
//!
//! No registry tells a client that its rights have changed, so the checks are repeated. The copiers share
//! them.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use spine_core::{Key, mirror::Subject};
use tokio::sync::Mutex;

use crate::{
    Result,
    identity::KnownCluster,
    keys::{OldKeyStore, SpineKeyStore},
    record::{Record, Slot},
};

/// Interval at which a copier asks for the checks while it has nothing to write.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Greatest age of a recent check, in milliseconds.
const RECENT_MS: u64 = 1_000;

/// Age that a check may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    /// Enough for additions.
    Recent,
    /// Begun after the call, and so after the answers that the caller has. Deletions need it.
    Fresh,
}

/// Runs the checks for all copiers.
pub(crate) struct Inspector<'a> {
    old: &'a dyn OldKeyStore,
    spine: &'a dyn SpineKeyStore,
    roots: Vec<Key>,
    /// Name of a cluster that may replace the known one.
    accepted: Option<&'a str>,
    /// Number of checks that have begun.
    begun: AtomicU64,
    findings: Mutex<Findings<'a>>,
}

struct Findings<'a> {
    cluster: KnownCluster,
    slot: Slot<'a>,
    /// Last check of the identity, and of the keys. `None` if it has failed.
    of_identity: Option<Check>,
    of_keys: Option<Check>,
}

#[derive(Clone, Copy)]
struct Check {
    number: u64,
    time: u64,
}

impl<'a> Inspector<'a> {
    pub(crate) fn new(
        old: &'a dyn OldKeyStore,
        spine: &'a dyn SpineKeyStore,
        record: &Record,
        accepted: Option<&'a str>,
    ) -> Self {
        Self {
            old,
            spine,
            roots: record.ownership.roots(),
            accepted,
            begun: AtomicU64::new(0),
            findings: Mutex::new(Findings {
                cluster: record.memory(&Subject::Cluster).unwrap_or_default(),
                slot: Slot::new(spine, Subject::Cluster),
                of_identity: None,
                of_keys: None,
            }),
        }
    }

    /// Checks that the old registry is the known cluster.
    pub(crate) async fn check_identity(&self, age: Age) -> Result<()> {
        let before = self.begun.load(Ordering::Relaxed);
        let mut findings = self.findings.lock().await;
        if !self.suffices(findings.of_identity, age, before) {
            let check = self.begin();
            self.identify(&mut findings).await?;
            findings.save().await?;
            findings.of_identity = Some(check);
        }
        Ok(())
    }

    /// Checks the identity and the rights to the keys. Returns the [epoch](KnownCluster::epoch).
    pub(crate) async fn check_keys(&self, age: Age) -> Result<u64> {
        let before = self.begun.load(Ordering::Relaxed);
        let mut findings = self.findings.lock().await;
        if let Some(root) = self.roots.first()
            && !self.suffices(findings.of_keys, age, before)
        {
            let check = self.begin();
            let ((), (), ()) = tokio::try_join!(
                self.identify(&mut findings),
                self.old.check_reads(&self.roots),
                self.spine.check_reads(&self.roots)
            )?;
            if findings.cluster.reach(self.old.position(root).await?) {
                tracing::warn!(
                    "the old registry has gone back to an older state; copies of keys that it lacks are held"
                );
            }
            findings.save().await?;
            findings.of_identity = Some(check);
            findings.of_keys = Some(check);
        }
        Ok(findings.cluster.epoch)
    }

    /// Makes the next check store its findings again if the record lacks them.
    pub(crate) async fn compare_with(&self, record: &Record) {
        self.findings.lock().await.slot.compare_with(record);
    }

    async fn identify(&self, findings: &mut Findings<'_>) -> Result<()> {
        findings.of_identity = None;
        findings.of_keys = None;
        findings.cluster.meet(self.old.identity().await?, self.accepted)
    }

    fn begin(&self) -> Check {
        Check { number: self.begun.fetch_add(1, Ordering::Relaxed), time: self.spine.now() }
    }

    fn suffices(&self, last: Option<Check>, age: Age, begun_before: u64) -> bool {
        last.is_some_and(|last| {
            last.number >= begun_before || (age == Age::Recent && self.spine.now() < last.time + RECENT_MS)
        })
    }
}

impl Findings<'_> {
    async fn save(&mut self) -> Result<()> {
        self.slot.save(&self.cluster, None, self.cluster.identity.name()).await
    }
}
