//! Spine's side, through its native API. This file has the mirror's record.

mod catalog;
mod identity;
mod keys;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use spine_client::{
    Client,
    proto::{self as v1, mirror_safeguard::Subject as WireSubject, update_mirror_request::Update},
};
use spine_core::mirror::{Cutover, Ownership, Safeguard, Safeguards, Side, Subject};
use tokio::time::Instant;

pub use self::keys::is_held;
use crate::{
    Error, Result,
    record::{Record, RecordStore},
};

/// Client of Spine.
pub(crate) struct Spine {
    pub(crate) client: Client,
    /// Lease with which this process holds the mirror's lock. Empty for the operator's commands.
    lease: Bytes,
    /// True if the old registry is etcd. Only through etcd's API can clients write large values.
    pub(crate) has_etcds_clients: bool,
    /// Greatest cluster time that was read, in milliseconds, and the moment of that read.
    clock: Mutex<(u64, Instant)>,
}

impl Spine {
    pub(crate) fn new(client: Client, lease: Bytes) -> Self {
        Self { client, lease, has_etcds_clients: false, clock: Mutex::new((0, Instant::now())) }
    }

    pub(crate) fn without_lock(client: Client) -> Self {
        Self::new(client, Bytes::new())
    }

    pub(crate) async fn update(&self, update: Update) -> Result<()> {
        let request = v1::UpdateMirrorRequest { lease: self.lease.clone(), update: Some(update) };
        Ok(self.client.admin.update_mirror(request).await?)
    }

    /// Reads the record, which must exist.
    pub(crate) async fn status(&self) -> Result<v1::MirrorStatus> {
        let missing =
            || Error::Conflict("no registry is mirrored: start `spine mirror consul|etcd URL` first".into());
        let status = self.client.admin.mirror().await?.ok_or_else(missing)?;
        if status.time_ms > self.now() {
            *self.clock.lock() = (status.time_ms, Instant::now());
        }
        Ok(status)
    }

    pub(crate) async fn begin_cutover(&self, cutover: &Cutover, force: bool) -> Result<()> {
        let request = if force { Update::ForceCutover } else { Update::BeginCutover };
        self.update(request(encode(cutover))).await
    }
}

#[async_trait]
impl RecordStore for Spine {
    async fn record(&self) -> Result<Record> {
        Ok(record(&self.status().await?))
    }

    async fn remember(&self, subject: &Subject, safeguard: &Safeguard) -> Result<()> {
        let wire = v1::MirrorSafeguard {
            subject: Some(match subject {
                Subject::Cluster => WireSubject::Cluster(v1::MirrorWhole {}),
                Subject::Catalog => WireSubject::Catalog(v1::MirrorWhole {}),
                Subject::Keys(prefix) => WireSubject::Keys(prefix.clone()),
            }),
            memory: safeguard.memory.clone(),
            plan: safeguard.plan.as_deref().unwrap_or_default().to_owned(),
            summary: safeguard.summary.to_string(),
            confirmed: false,
        };
        self.update(Update::Remember(wire)).await
    }

    fn now(&self) -> u64 {
        let (time, read) = *self.clock.lock();
        time.saturating_add(u64::try_from(read.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

pub(crate) fn record(status: &v1::MirrorStatus) -> Record {
    let mut safeguards = Safeguards { is_cutover_forced: status.cutover_forced, ..Safeguards::default() };
    for wire in &status.safeguards {
        let subject = match &wire.subject {
            Some(WireSubject::Cluster(_)) => Subject::Cluster,
            Some(WireSubject::Catalog(_)) => Subject::Catalog,
            Some(WireSubject::Keys(prefix)) => Subject::Keys(prefix.clone()),
            None => continue,
        };
        safeguards.confirmed.extend(wire.confirmed.then(|| subject.clone()));
        let safeguard = Safeguard {
            memory: wire.memory.clone(),
            plan: (!wire.plan.is_empty()).then(|| wire.plan.as_str().into()),
            summary: wire.summary.as_str().into(),
        };
        safeguards.by_subject.insert(subject, safeguard);
    }
    Record { ownership: ownership(status), safeguards }
}

pub(crate) fn ownership(status: &v1::MirrorStatus) -> Ownership {
    let decode =
        |wire: &v1::PrefixOwner| (wire.prefix.clone(), if wire.spine { Side::Spine } else { Side::Old });
    Ownership {
        owners: status.owners.iter().map(decode).collect(),
        cutover: status.cutover.as_ref().map(decode).map(|(prefix, to)| Cutover { prefix, to }),
    }
}

fn encode(cutover: &Cutover) -> v1::PrefixOwner {
    v1::PrefixOwner { prefix: cutover.prefix.clone(), spine: cutover.to == Side::Spine }
}
