//! The mirror's record and safeguards in Spine, as the copiers use them.

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use spine_core::mirror::{Ownership, Safeguard, Safeguards, Subject};
use xxhash_rust::xxh3::Xxh3;

use crate::Result;

/// Durable place of the mirror.
#[async_trait]
pub(crate) trait RecordStore: Send + Sync {
    /// Reads the record, which must exist.
    async fn record(&self) -> Result<Record>;

    /// Stores a safeguard.
    async fn remember(&self, subject: &Subject, safeguard: &Safeguard) -> Result<()>;

    /// Cluster time in milliseconds. Mirrors on different machines agree on it, whatever their clocks say.
    fn now(&self) -> u64;
}

/// Owners of the keys, and the safeguards.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) ownership: Ownership,
    pub(crate) safeguards: Safeguards,
}

impl Record {
    /// Memory of a subject. `None` if there is none that this release can read.
    pub(crate) fn memory<M: DeserializeOwned>(&self, subject: &Subject) -> Option<M> {
        serde_json::from_slice(&self.safeguards.by_subject.get(subject)?.memory).ok()
    }

    /// Id of the subject's plan, if an operator has confirmed it.
    pub(crate) fn confirmed(&self, subject: &Subject) -> Option<&str> {
        let plan = self.safeguards.by_subject.get(subject)?.plan.as_deref();
        plan.filter(|_| self.safeguards.confirmed.contains(subject))
    }
}

/// Writer of one subject's safeguard.
pub(crate) struct Slot<'a> {
    store: &'a dyn RecordStore,
    pub(crate) subject: Subject,
    wanted: Safeguard,
    is_stored: bool,
}

impl<'a> Slot<'a> {
    pub(crate) fn new(store: &'a dyn RecordStore, subject: Subject) -> Self {
        Self { store, subject, wanted: Safeguard::default(), is_stored: false }
    }

    /// Stores the safeguard, unless Spine has it already.
    pub(crate) async fn save(
        &mut self,
        memory: &(impl Serialize + Sync),
        plan: Option<&str>,
        summary: String,
    ) -> Result<()> {
        let wanted = Safeguard {
            memory: serde_json::to_vec(memory).expect("a memory is plain data").into(),
            plan: plan.map(Into::into),
            summary: summary.into(),
        };
        if let Some(plan) = plan.filter(|_| wanted.plan != self.wanted.plan) {
            tracing::warn!("held until `spine mirror confirm {plan}`: {}", wanted.summary);
        }
        if !self.is_stored || wanted != self.wanted {
            self.wanted = wanted;
            self.is_stored = false;
            self.store.remember(&self.subject, &self.wanted).await?;
            self.is_stored = true;
        }
        Ok(())
    }

    /// Makes the next save write again if the record has another safeguard. A restore of Spine brings back an
    /// older one, and the mirror keeps running if its lease is in the backup.
    pub(crate) fn compare_with(&mut self, record: &Record) {
        self.is_stored &= record.safeguards.by_subject.get(&self.subject) == Some(&self.wanted);
    }
}

/// Short name for a list of texts, which an operator can type. Every mirror gives the same list the same
/// name.
pub(crate) fn short_id<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> String {
    let mut hash = Xxh3::new();
    for part in parts {
        hash.update(&(part.as_ref().len() as u64).to_le_bytes());
        hash.update(part.as_ref());
    }
    format!("{:012x}", hash.digest() >> 16)
}
