//! Restoring a snapshot into a running cluster.

use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use spine_proto::v1::{self, restore_client::RestoreClient};
use tonic::{Request, transport::Channel};

use crate::{
    Admin,
    error::{Kind, Result},
    pool::Traffic,
    rpc::{ResponseFuture, Rpc},
};

/// Size of the pieces in which a file is sent.
const PIECE_BYTES: usize = 256 << 10;
/// Shortest deadline of a restore. It takes a step for each part of the data that differs.
const DEADLINE_MIN: Duration = Duration::from_mins(10);

impl Admin {
    /// Gives the running cluster the keys, the catalog, the prepared queries and the config entries of a snapshot
    /// file, as `spine snapshot save` writes it. Data of these kinds that the file doesn't have is removed. The
    /// call may take 10 minutes, or the client's deadline if that is longer.
    ///
    /// # Errors
    /// Those of every write. After [`Error::Unknown`](crate::Error::Unknown) the file may be partly restored:
    /// restore it again.
    pub async fn restore_snapshot(&self, file: impl Into<Bytes>) -> Result<()> {
        self.restore(SnapshotFile { bytes: file.into(), is_partial: false }).await
    }

    /// The same for a file of another cluster whose tokens, policies or secrets this one lacks. They aren't restored, so
    /// [`restore_snapshot`](Self::restore_snapshot) refuses such a file.
    ///
    /// # Errors
    /// As there.
    pub async fn restore_part_of_snapshot(&self, file: impl Into<Bytes>) -> Result<()> {
        self.restore(SnapshotFile { bytes: file.into(), is_partial: true }).await
    }

    async fn restore(&self, file: SnapshotFile) -> Result<()> {
        let pool = self.0.pool.within(self.0.pool.deadline().max(DEADLINE_MIN));
        // It isn't repeated by itself: the first attempt may still run, and undo writes after the second.
        pool.call(Kind::Write, file).await.map(drop)
    }
}

/// Request of a restore, which is sent as a stream.
#[derive(Clone)]
struct SnapshotFile {
    bytes: Bytes,
    is_partial: bool,
}

impl Rpc for SnapshotFile {
    type Response = v1::RestoreSnapshotResponse;

    const TRAFFIC: Traffic = Traffic::Transfers;

    fn send(channel: Channel, mut request: Request<Self>) -> ResponseFuture<Self::Response> {
        if request.get_ref().is_partial {
            request
                .metadata_mut()
                .insert("spine-partial", tonic::metadata::MetadataValue::from_static("true"));
        }
        let request = request.map(|Self { bytes: file, .. }| {
            let pieces = file
                .chunks(PIECE_BYTES)
                .map(|piece| v1::RestoreSnapshotRequest { data: file.slice_ref(piece) });
            stream::iter(pieces.collect::<Vec<_>>())
        });
        Box::pin(async move { RestoreClient::new(channel).restore_snapshot(request).await })
    }
}
