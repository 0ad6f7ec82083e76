//! Restoring a snapshot into the running cluster.

use futures::TryStreamExt;
use spine_core::Rejection;
use spine_proto::v1::{self, restore_server::Restore};
use spine_registry::{
    Error,
    snapshot_upload::{self, UploadError},
};
use tonic::{Request, Response, Status, Streaming};

use super::Api;

#[tonic::async_trait]
impl Restore for Api {
    async fn restore_snapshot(
        &self,
        request: Request<Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Result<Response<v1::RestoreSnapshotResponse>, Status> {
        let is_partial = request.metadata().contains_key("spine-partial");
        let (cx, pieces) = self.open(request);
        // The client's timeout is for the whole file. The check of its right must not wait that long for a leader.
        let cx = cx.with_default_deadline();
        let file = pieces.map_ok(|piece| piece.data).map_err(|status| status.message().to_owned());
        snapshot_upload::restore(self.registry.clone(), &cx, file, is_partial).await.map_err(refusal)?;
        Ok(Response::new(v1::RestoreSnapshotResponse {}))
    }
}

fn refusal(error: UploadError) -> Error {
    match error {
        UploadError::Registry(error) => error,
        UploadError::TooLarge { size, limit } => {
            Rejection::TooLarge { what: "snapshot file".into(), size, limit }.into()
        }
        UploadError::Broken(_) | UploadError::Invalid(_) => {
            Rejection::Invalid(error.to_string().into()).into()
        }
    }
}
