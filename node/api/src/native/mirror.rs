//! The record of the mirror.

use std::sync::Arc;

use spine_core::{
    Command, Key, MirrorStatus, MirrorView, Outcome, WallTime,
    mirror::{Cutover, MirrorStart, MirrorUpdate, Side},
};
use spine_proto::v1::{self, mirror_server::Mirror, update_mirror_request::Update};
use tonic::{Request, Response, Status};

use super::{
    Api, consistency,
    decode::{self, Decoded},
    txn,
};
use crate::{Error, read::Read};

#[tonic::async_trait]
impl Mirror for Api {
    async fn get_mirror(
        &self,
        request: Request<v1::GetMirrorRequest>,
    ) -> Result<Response<v1::GetMirrorResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let view = self.registry.consistent_view(&cx).await?;
        let (found, header) = self.ask_view(&view, &MirrorStatus)?;
        Ok(Response::new(v1::GetMirrorResponse {
            header: Some(header),
            status: found.map(|found| encode(&found, view.wall())),
        }))
    }

    async fn update_mirror(
        &self,
        request: Request<v1::UpdateMirrorRequest>,
    ) -> Result<Response<v1::UpdateMirrorResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let command = Command::Mirror(Box::new(update(request)?));
        match self.propose(&cx, command).await? {
            (index, Outcome::MirrorUpdated | Outcome::Txn { .. }) => {
                Ok(Response::new(v1::UpdateMirrorResponse { index: index.0 }))
            }
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }
}

fn update(wire: v1::UpdateMirrorRequest) -> Decoded<MirrorUpdate> {
    let lease = decode::lease(&wire.lease);
    let texts = |notes: Vec<String>| notes.into_iter().map(Arc::from).collect();
    let cutover = |wire: v1::PrefixOwner| Cutover {
        prefix: Key::copy_from_slice(&wire.prefix),
        to: if wire.spine { Side::Spine } else { Side::Old },
    };
    Ok(match wire.update {
        None => return decode::invalid("the update is missing"),
        Some(Update::Start(start)) => MirrorUpdate::Start(MirrorStart {
            lease: lease?,
            origin: start.origin.into(),
            prefixes: start.prefixes,
            overwrite: start.overwrite,
        }),
        Some(Update::Copy(copy)) => MirrorUpdate::Copy {
            lease: lease?,
            txn: txn::decode(copy)?,
        },
        Some(Update::Report(report)) => MirrorUpdate::Report {
            lease: lease?,
            is_synced: report.synced,
            notes: texts(report.notes),
        },
        Some(Update::BeginCutover(wire)) => MirrorUpdate::BeginCutover(cutover(wire)),
        Some(Update::FinishCutover(result)) => MirrorUpdate::FinishCutover {
            lease: lease?,
            cutover: cutover(result.cutover.unwrap_or_default()),
            is_equal: result.equal,
            notes: texts(result.notes),
        },
        Some(Update::End(v1::MirrorEnd {})) => MirrorUpdate::End,
    })
}

fn encode(MirrorView { mirror, is_running }: &MirrorView, now: WallTime) -> v1::MirrorStatus {
    let texts = |notes: &[Arc<str>]| notes.iter().map(ToString::to_string).collect();
    let owner = |(prefix, side): (&Key, &Side)| v1::PrefixOwner {
        prefix: prefix.clone(),
        spine: *side == Side::Spine,
    };
    let cutover = mirror.ownership.cutover.as_ref();
    v1::MirrorStatus {
        origin: mirror.origin.to_string(),
        running: *is_running,
        age_ms: mirror.synced.map(|synced| now.0.saturating_sub(synced.0)),
        owners: mirror.ownership.owners.iter().map(owner).collect(),
        cutover: cutover.map(|cutover| owner((&cutover.prefix, &cutover.to))),
        cutover_notes: texts(&mirror.cutover_notes),
        notes: texts(&mirror.notes),
    }
}
