//! The record of the mirror.

use std::sync::Arc;

use spine_core::{
    Command, Index, Key, MirrorSafeguards, MirrorStatus, MirrorView, Outcome, Revision, SafeguardsView,
    WallTime,
    access::{Access, Need, Resource},
    mirror::{Cutover, MirrorStart, MirrorUpdate, OldPosition, Safeguard, Safeguards, Side, Subject},
};
use spine_proto::v1::{self, mirror_safeguard, mirror_server::Mirror, update_mirror_request::Update};
use spine_registry::{Error, read::Read};
use tonic::{Request, Response, Status};

use super::{
    Api, consistency,
    decode::{self, Decoded},
    txn,
};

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
        let (guards, _) = self.ask_view(&view, &MirrorSafeguards)?;
        if request.check_catalog {
            for resource in [Resource::Service, Resource::Node] {
                view.require(Need::all(Access::Read, resource))?;
            }
        }
        Ok(Response::new(v1::GetMirrorResponse {
            header: Some(header),
            status: found.map(|found| encode(&found, &guards, view.wall())),
            catalog_checked: request.check_catalog,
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
        Some(Update::Copy(copy)) => MirrorUpdate::Copy { lease: lease?, txn: txn::decode(copy)? },
        Some(Update::Report(report)) => {
            MirrorUpdate::Report { lease: lease?, is_synced: report.synced, notes: texts(report.notes) }
        }
        Some(Update::BeginCutover(wire)) => MirrorUpdate::BeginCutover(cutover(wire)),
        Some(Update::FinishCutover(result)) => MirrorUpdate::FinishCutover {
            lease: lease?,
            cutover: cutover(result.cutover.unwrap_or_default()),
            is_equal: result.equal,
            notes: texts(result.notes),
        },
        Some(Update::End(v1::MirrorEnd {})) => MirrorUpdate::End,
        Some(Update::Remember(wire)) => MirrorUpdate::Remember {
            lease: lease?,
            subject: subject(wire.subject)?,
            safeguard: Safeguard {
                memory: Key::copy_from_slice(&wire.memory),
                plan: (!wire.plan.is_empty()).then(|| wire.plan.into()),
                summary: wire.summary.into(),
            },
        },
        Some(Update::Confirm(wire)) => {
            MirrorUpdate::Confirm { subject: subject(wire.subject)?, plan: wire.plan.into() }
        }
        Some(Update::ForceCutover(wire)) => MirrorUpdate::ForceCutover(cutover(wire)),
        Some(Update::SkipIndex(number)) => {
            MirrorUpdate::Skip { lease: lease?, position: OldPosition::Index(Index(number)) }
        }
        Some(Update::SkipRevision(number)) => {
            MirrorUpdate::Skip { lease: lease?, position: OldPosition::Revision(Revision(number)) }
        }
    })
}

fn subject(wire: Option<mirror_safeguard::Subject>) -> Decoded<Subject> {
    match wire {
        None => decode::invalid("the subject is missing"),
        Some(mirror_safeguard::Subject::Cluster(v1::MirrorWhole {})) => Ok(Subject::Cluster),
        Some(mirror_safeguard::Subject::Catalog(v1::MirrorWhole {})) => Ok(Subject::Catalog),
        Some(mirror_safeguard::Subject::Keys(prefix)) => Ok(Subject::Keys(Key::copy_from_slice(&prefix))),
    }
}

fn encode_safeguards(all: &Safeguards) -> Vec<v1::MirrorSafeguard> {
    let encode = |(subject, safeguard): (&Subject, &Safeguard)| v1::MirrorSafeguard {
        subject: Some(match subject {
            Subject::Cluster => mirror_safeguard::Subject::Cluster(v1::MirrorWhole {}),
            Subject::Catalog => mirror_safeguard::Subject::Catalog(v1::MirrorWhole {}),
            Subject::Keys(prefix) => mirror_safeguard::Subject::Keys(prefix.clone()),
        }),
        memory: safeguard.memory.clone(),
        plan: safeguard.plan.as_deref().unwrap_or_default().to_owned(),
        summary: safeguard.summary.to_string(),
        confirmed: all.confirmed.contains(subject),
    };
    all.by_subject.iter().map(encode).collect()
}

fn encode(
    MirrorView { mirror, is_running }: &MirrorView,
    guards: &SafeguardsView,
    now: WallTime,
) -> v1::MirrorStatus {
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
        safeguards: encode_safeguards(&guards.safeguards),
        keeps_safeguards: true,
        cutover_forced: guards.safeguards.is_cutover_forced,
        time_ms: guards.time.0,
    }
}
