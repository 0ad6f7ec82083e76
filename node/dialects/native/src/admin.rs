//! Administration: snapshots, diagnosis, and the state of upgrades.
//!
//! The state is an immutable value, so sending it blocks nothing. But it keeps overwritten data in memory, so
//! the number of simultaneous snapshots is limited, and a client that stops reading is disconnected.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, channel::mpsc};
use spine_core::{
    StateSnapshot, WholeState,
    access::{Access, Need, Resource},
};
use spine_proto::v1::{self, admin_server::Admin, save_snapshot_response::Part};
use spine_registry::{
    memory::HeldState,
    read::Read,
    registry::{AdminCommand, AdminOutcome, Context, Error, Registry},
    upgrade::UpgradeStatus,
};
use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use tonic::{Request, Response, Status};

use super::{Api, Host, consistency, status};
use crate::limits;

/// Number of encoded parts that wait for the connection.
const PARTS_AHEAD: usize = 4;

type Parts = mpsc::Sender<Result<v1::SaveSnapshotResponse, Status>>;

impl Api {
    /// Server process that contains the registry.
    fn host(&self) -> Result<&dyn Host, Error> {
        let none = || Error::Unsupported("this registry is embedded in another program".into());
        self.settings.host.as_deref().ok_or_else(none)
    }

    async fn begin_snapshot(&self, cx: &Context) -> Result<(SnapshotSender, v1::SnapshotStart), Error> {
        let view = self.registry.consistent_view(cx).await?;
        let state = view.ask(&WholeState)?.value;
        let permit = self.workers().begin_snapshot()?;
        let header = state.header();
        let node = self.registry.status();
        let start = v1::SnapshotStart {
            state: header.encode().into(),
            cluster_id: node.cluster_id.to_string(),
            server: node.name.to_string(),
            version: self.settings.version.to_string(),
            index: header.index.0,
            revision: header.revision.0,
            time_ms: header.time.0,
            state_bytes: state.bytes(),
        };
        let held = view.hold(self.registry.memory());
        let sender =
            SnapshotSender { state, held, registry: self.registry.clone(), cx: cx.clone(), _permit: permit };
        Ok((sender, start))
    }
}

#[tonic::async_trait]
impl Admin for Api {
    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<v1::SaveSnapshotResponse, Status>> + Send>>;

    async fn save_snapshot(
        &self,
        request: Request<v1::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let (sender, start) = self.begin_snapshot(&cx).await?;
        let (parts, sent) = mpsc::channel(PARTS_AHEAD);
        // The task ends with the snapshot, with the connection, or after a timeout. Nothing waits for it.
        tokio::spawn(sender.run(start, parts));
        Ok(Response::new(Box::pin(sent)))
    }

    async fn diagnose(
        &self,
        request: Request<v1::DiagnoseRequest>,
    ) -> Result<Response<v1::DiagnoseResponse>, Status> {
        let view = self.registry.newest_view(&self.open(request).0);
        view.require(Need::unnamed(Access::Read, Resource::Operator))?;
        let began = tokio::time::Instant::now();
        let teams = spine_registry::overview::teams(&view, &*self.registry).into_iter();
        let full_teams = teams.filter(|team| team.status > Some(spine_core::Status::Passing));
        let findings = spine_registry::overview::unfinished(&view).into_iter().chain(full_teams);
        let findings = findings.map(crate::overview::finding).collect();
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let diagnosis = self.host()?.diagnose().await;
        let took_us = diagnosis.took_us.saturating_add(took_us);
        Ok(Response::new(v1::DiagnoseResponse { findings, took_us, ..diagnosis }))
    }

    async fn debug(&self, request: Request<v1::DebugRequest>) -> Result<Response<v1::DebugResponse>, Status> {
        let (cx, _) = self.open(request);
        let view = self.registry.newest_view(&cx);
        let need = Need::unnamed(Access::Read, Resource::Operator);
        // The log names tokens and secrets, which the mode `writes` protects.
        let shows_log = view.allows_protected(&need);
        view.require(need)?;
        let mut report = self.host()?.debug().await;
        if !shows_log {
            report.log_left_out = true;
            report.log = vec!["The log is left out. It needs a credential that may read `operator`.".into()];
        }
        Ok(Response::new(report))
    }

    async fn upgrade_status(
        &self,
        request: Request<v1::UpgradeStatusRequest>,
    ) -> Result<Response<v1::UpgradeStatusResponse>, Status> {
        let (cx, _) = self.open(request);
        let status = upgrade(self, &cx, AdminCommand::UpgradeStatus).await?;
        Ok(Response::new(v1::UpgradeStatusResponse {
            rules: status.rules,
            next_rules: status.next_rules,
            final_in_ms: status.final_in.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
            held_by: status.held_by.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> Result<Response<v1::FinalizeUpgradeResponse>, Status> {
        let (cx, _) = self.open(request);
        let status = upgrade(self, &cx, AdminCommand::FinalizeUpgrade).await?;
        Ok(Response::new(v1::FinalizeUpgradeResponse { rules: status.rules }))
    }
}

async fn upgrade(api: &Api, cx: &Context, command: AdminCommand) -> Result<UpgradeStatus, Error> {
    match api.registry.admin(cx, command).await? {
        AdminOutcome::Upgrade(status) => Ok(status),
        other => unreachable!("an upgrade has no outcome {other:?}"),
    }
}

/// Snapshot that is being sent.
struct SnapshotSender {
    state: StateSnapshot,
    held: HeldState,
    registry: Arc<dyn Registry>,
    cx: Context,
    _permit: OwnedSemaphorePermit,
}

impl SnapshotSender {
    async fn run(self, start: v1::SnapshotStart, mut parts: Parts) {
        let sent = tokio::select! {
            biased;
            error = self.held.evicted() => Err(SendError::Ended(error)),
            sent = self.send_all(start, &mut parts) => sent,
        };
        let status = match sent {
            Ok(()) | Err(SendError::Disconnected) => return,
            Err(SendError::TimedOut) => status::slow_reader(limits::SNAPSHOT_PAUSE_MAX),
            Err(SendError::Ended(error)) => error.into(),
        };
        // The channel may be full, but each sender has one guaranteed slot, and a clone is a new sender.
        let _ = parts.clone().try_send(Err(status));
    }

    async fn send_all(&self, start: v1::SnapshotStart, parts: &mut Parts) -> Result<(), SendError> {
        send(parts, Part::Start(start)).await?;
        let mut chunks = 0;
        let mut bytes = 0;
        for data in self.state.chunks() {
            self.registry.newest_view(&self.cx).ask(&WholeState).map_err(SendError::Ended)?;
            chunks += 1;
            bytes += data.len() as u64;
            let crc32c = crc32c::crc32c(&data);
            let data = data.into();
            send(parts, Part::Chunk(v1::SnapshotChunk { data, crc32c })).await?;
        }
        send(parts, Part::End(v1::SnapshotEnd { chunks, bytes })).await
    }
}

/// Reason for which a snapshot was not sent completely.
enum SendError {
    /// The client has disconnected.
    Disconnected,
    /// The client has stopped reading.
    TimedOut,
    /// The client has lost its right, or its state keeps too much memory.
    Ended(Error),
}

async fn send(parts: &mut Parts, part: Part) -> Result<(), SendError> {
    use futures::SinkExt;
    let message = v1::SaveSnapshotResponse { part: Some(part) };
    match timeout(limits::SNAPSHOT_PAUSE_MAX, parts.send(Ok(message))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(SendError::Disconnected),
        Err(_) => Err(SendError::TimedOut),
    }
}
