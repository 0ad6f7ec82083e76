//! Spine's side, through its native API. This file has the mirror's record.

mod catalog;
mod keys;

use bytes::Bytes;
use spine_client::{
    Client,
    proto::{self as v1, update_mirror_request::Update},
};
use spine_core::mirror::{Cutover, Ownership, Side};

use crate::{Error, Result, condition};

/// Client of Spine.
pub(crate) struct Spine {
    pub(crate) client: Client,
    /// Lease with which this process holds the mirror's lock. Empty for the operator's commands.
    pub(crate) lease: Bytes,
}

impl Spine {
    pub(crate) fn without_lock(client: Client) -> Self {
        Self {
            client,
            lease: Bytes::new(),
        }
    }

    pub(crate) async fn update(&self, update: Update) -> Result<()> {
        let request = v1::UpdateMirrorRequest {
            lease: self.lease.clone(),
            update: Some(update),
        };
        Ok(self.client.admin.update_mirror(request).await?)
    }

    /// Reads the record, which must exist.
    pub(crate) async fn status(&self) -> Result<v1::MirrorStatus> {
        let missing =
            || Error::Conflict("no registry is mirrored: start `spine mirror consul|etcd URL` first".into());
        self.client.admin.mirror().await?.ok_or_else(missing)
    }

    pub(crate) async fn ownership(&self) -> Result<Ownership> {
        Ok(ownership(&self.status().await?))
    }

    pub(crate) async fn begin_cutover(&self, cutover: &Cutover) -> Result<()> {
        self.update(Update::BeginCutover(encode(cutover))).await
    }

    pub(crate) async fn finish_cutover(
        &self,
        cutover: &Cutover,
        equal: bool,
        notes: Vec<String>,
    ) -> Result<()> {
        let result = v1::CutoverResult {
            cutover: Some(encode(cutover)),
            equal,
            notes: condition::bounded(notes),
        };
        self.update(Update::FinishCutover(result)).await
    }
}

pub(crate) fn ownership(status: &v1::MirrorStatus) -> Ownership {
    let decode = |wire: &v1::PrefixOwner| {
        (
            wire.prefix.clone(),
            if wire.spine { Side::Spine } else { Side::Old },
        )
    };
    Ownership {
        owners: status.owners.iter().map(decode).collect(),
        cutover: status
            .cutover
            .as_ref()
            .map(decode)
            .map(|(prefix, to)| Cutover { prefix, to }),
    }
}

fn encode(cutover: &Cutover) -> v1::PrefixOwner {
    v1::PrefixOwner {
        prefix: cutover.prefix.clone(),
        spine: cutover.to == Side::Spine,
    }
}
