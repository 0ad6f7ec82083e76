//! Administration of the cluster: diagnosis, upgrades, snapshots.

use spine_proto::v1::{self, save_snapshot_response::Part};

use crate::{
    error::{Error, Kind, Result, broken_off},
    pool::{Caller, Download},
};

/// Administration of the cluster: diagnosis, upgrades, snapshots.
#[derive(Clone, Debug)]
pub struct Admin(pub(crate) Caller);

impl Admin {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reads the diagnosis of one server, the first that answers. Needs no leader.
    pub async fn diagnose(&self) -> Result<v1::DiagnoseResponse> {
        self.0.pool.call(Kind::Read, v1::DiagnoseRequest {}).await
    }

    /// Reads the overview from one server, the first that answers: the state of the cluster, what is failing,
    /// and the latest changes. Needs no leader.
    pub async fn overview(&self) -> Result<v1::GetOverviewResponse> {
        self.0.pool.call(Kind::Read, v1::GetOverviewRequest::default()).await
    }

    /// Like [`overview`](Self::overview), for one service: its instances, sidecars, callers, traffic and changes.
    pub async fn service_overview(&self, service: &str) -> Result<v1::GetOverviewResponse> {
        self.0.pool.call(Kind::Read, v1::GetOverviewRequest { service: service.to_owned() }).await
    }

    /// Says whom some changes would hit, as far as this client may read that. Nothing is written. A server before 0.7.0
    /// refuses it with the code `unknown_method`.
    pub async fn preview(&self, changes: Vec<v1::PlannedChange>) -> Result<Vec<String>> {
        Ok(self.0.pool.call(Kind::Read, v1::PreviewChangesRequest { changes }).await?.effects)
    }

    /// Reads up to `limit` recent changes of a service from one server, the first that answers. Needs no
    /// leader.
    pub async fn service_history(&self, service: &str, limit: u32) -> Result<v1::GetServiceHistoryResponse> {
        self.0.pool.call(Kind::Read, v1::GetServiceHistoryRequest { service: service.into(), limit }).await
    }

    /// Reads the data for a bug report from one server, the first that answers. It contains no secrets.
    pub async fn debug(&self) -> Result<v1::DebugResponse> {
        self.0.pool.call(Kind::Read, v1::DebugRequest {}).await
    }

    /// Reads the state of a cluster upgrade from one server, the first that answers. Needs no leader.
    pub async fn upgrade_status(&self) -> Result<v1::UpgradeStatusResponse> {
        let request = v1::UpgradeStatusRequest {};
        self.0.pool.call(Kind::Read, request).await
    }

    /// Finalizes an upgrade and returns the feature level that is then in force. Downgrading to an older
    /// release is no longer possible afterwards.
    pub async fn finalize_upgrade(&self) -> Result<u32> {
        let request = v1::FinalizeUpgradeRequest {};
        let answer: v1::FinalizeUpgradeResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(answer.rules)
    }

    /// Reads the settings by which the leader assesses the servers and changes the members.
    pub async fn autopilot(&self) -> Result<v1::GetAutopilotResponse> {
        let request = v1::GetAutopilotRequest { consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Replaces these settings. With `expected_index`, returns false and writes nothing unless that is their
    /// `modify_index`.
    pub async fn set_autopilot(
        &self,
        settings: v1::AutopilotSettings,
        expected_index: Option<u64>,
    ) -> Result<bool> {
        let request = v1::SetAutopilotRequest { settings: Some(settings), expected_index };
        Ok(self.0.pool.call(Kind::Write, request).await?.written)
    }

    /// Starts the download of a snapshot, the whole state at one moment, from the first server that provides
    /// it.
    pub async fn save_snapshot(&self) -> Result<SnapshotStream> {
        let request = v1::SaveSnapshotRequest { consistency: self.0.consistency() };
        let parts = self.0.pool.call(Kind::Read, request).await?;
        let mut stream = SnapshotStream { parts, start: v1::SnapshotStart::default() };
        match stream.next().await? {
            Part::Start(start) => Ok(SnapshotStream { start, ..stream }),
            Part::Chunk(_) | Part::End(_) => Err(broken("the first message is not the start")),
        }
    }

    /// Reads the record of the mirror; `None` if no other registry is mirrored.
    pub async fn mirror(&self) -> Result<Option<v1::MirrorStatus>> {
        let request = v1::GetMirrorRequest { consistency: self.0.consistency(), check_catalog: false };
        Ok(self.0.pool.call(Kind::Read, request).await?.status)
    }

    /// Fails unless this client may read all services and all nodes, as the mirror must.
    pub async fn check_mirror_rights(&self) -> Result<()> {
        let request = v1::GetMirrorRequest { consistency: self.0.consistency(), check_catalog: true };
        self.0.pool.call(Kind::Read, request).await.map(drop)
    }

    /// Sends a request of the mirror, or of its operator.
    pub async fn update_mirror(&self, request: v1::UpdateMirrorRequest) -> Result<()> {
        self.0.pool.call_numbered(request).await.map(drop)
    }
}

/// Snapshot that is being downloaded. The client doesn't verify its content.
#[derive(Debug)]
pub struct SnapshotStream {
    parts: Download<v1::SaveSnapshotResponse>,
    start: v1::SnapshotStart,
}

impl SnapshotStream {
    /// Description of the snapshot: cluster, server, release, index.
    pub fn start(&self) -> &v1::SnapshotStart {
        &self.start
    }

    /// Receives the next part: first all chunks, then the end.
    ///
    /// # Errors
    /// [`Error::BrokenOff`] if the stream ended early. The parts received so far are no complete snapshot:
    /// start a new download.
    pub async fn next(&mut self) -> Result<Part> {
        let message = self.parts.message().await.map_err(|status| broken_off(BROKEN_OFF, &status))?;
        message
            .and_then(|message| message.part)
            .ok_or_else(|| broken("the stream ended before the end message"))
    }
}

const BROKEN_OFF: &str = "the snapshot download was interrupted";

fn broken(why: &str) -> Error {
    Error::BrokenOff(format!("{BROKEN_OFF}: {why}").into())
}
