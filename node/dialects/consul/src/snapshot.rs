//! `/v1/snapshot`: saving and restoring the state.
//!
//! The file is the same that `spine snapshot save` makes, within the archive that Consul's command verifies.
//! It has everything that the cluster stores, so both directions need management rights.

use std::{io, sync::Arc};

use axum::body::Body;
use bytes::Bytes;
use futures::{SinkExt, channel::mpsc};
use http::StatusCode;
use spine_core::{Answer, Index, StateSnapshot, WholeState};
use spine_registry::{
    read::Read,
    registry::Consistency,
    snapshot_file::{ArchiveMeta, ArchiveWriter, Head},
    snapshot_upload::{self, UploadError},
    view::View,
};
use tokio::{
    task::{spawn_blocking, yield_now},
    time::timeout,
};

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    routes::{Route, route_table},
};
use crate::limits;

/// Path of the endpoint, whose `PUT` has a body of any length.
pub(super) const PATH: &str = "/v1/snapshot";

#[rustfmt::skip]
pub(crate) static ROUTES: &[Route] = route_table! {
    "/v1/snapshot" GET save as READ, PUT without_body as WRITE;
};

/// Parts of a file that wait for the connection.
const PARTS_AHEAD: usize = 4;

type Parts = mpsc::Sender<io::Result<Bytes>>;

/// Sends a snapshot file.
async fn save(call: Call) -> HandlerResult {
    // The snapshot is the state at one moment, whatever changes later, so nothing waits for a change.
    let is_new = |view: &View| {
        let head = view.head(&WholeState)?;
        Ok(Answer { index: Index(u64::MAX), ..head })
    };
    let requested = call.requested_view(&is_new).await?;
    let Answer { value: state, .. } = requested.view.ask(&WholeState)?;
    let permit = call.registry().workers().begin_snapshot()?;
    let held = requested.view.hold(call.registry().memory());
    let header = state.header();
    let status = call.registry().status();
    let head = Head {
        state: header.encode().into(),
        cluster: status.cluster_id.to_string(),
        server: status.name.to_string(),
        release: call.settings().version.to_string(),
    };
    let headers = requested.headers(header.index, &status);
    let (mut parts, sent) = mpsc::channel(PARTS_AHEAD);
    // The task ends with the snapshot, with the connection, or after a timeout. Nothing waits for it.
    tokio::spawn(async move {
        let _permit = permit;
        let sent = tokio::select! {
            biased;
            error = held.evicted() => Err(io::Error::other(error)),
            sent = send(&call, state.into(), &head, &mut parts) => sent,
        };
        // A client that is too slow or loses its right gets a broken response, so that it doesn't take the file
        // for complete.
        if let Err(error) = sent {
            // The channel may be full, but each sender has one guaranteed slot, and a clone is a new sender.
            let _ = parts.clone().try_send(Err(error));
        }
    });
    Ok(Reply::stream("application/x-gzip", sent).with_all(headers))
}

async fn send(call: &Call, state: Arc<StateSnapshot>, head: &Head, parts: &mut Parts) -> io::Result<()> {
    let mut writer = ArchiveWriter::new(head, &describe(call, state.clone()).await?)?;
    send_chunks(call, &state, parts, |chunk| writer.chunk(chunk)).await?;
    send_part(parts, writer.finish()?).await
}

/// Describes a state for its archive. The state is encoded once more for this, so that no copy of it is kept.
async fn describe(call: &Call, state: Arc<StateSnapshot>) -> io::Result<ArchiveMeta> {
    let (term, wall) = (call.registry().status().term, call.settings().host.wall());
    let mut meta = ArchiveMeta { index: state.header().index, term, wall, chunks: 0, state_bytes: 0 };
    let measure = move || {
        for chunk in state.chunks() {
            meta.chunks += 1;
            meta.state_bytes += chunk.len() as u64;
        }
        meta
    };
    Ok(spawn_blocking(measure).await?)
}

/// Sends each chunk as `encode` returns it, as long as the client may read the state.
async fn send_chunks(
    call: &Call,
    state: &StateSnapshot,
    parts: &mut Parts,
    mut encode: impl FnMut(&[u8]) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let cx = call.context(Consistency::Stale);
    for chunk in state.chunks() {
        call.registry().newest_view(&cx).ask(&WholeState).map_err(io::Error::other)?;
        send_part(parts, encode(&chunk)?).await?;
        // A fast client never makes this task wait.
        yield_now().await;
    }
    Ok(())
}

async fn send_part(parts: &mut Parts, part: Vec<u8>) -> io::Result<()> {
    match timeout(limits::SNAPSHOT_PAUSE_MAX, parts.send(Ok(part.into()))).await {
        Ok(sent) => sent.map_err(|_| io::ErrorKind::BrokenPipe.into()),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Restores a snapshot file. Nothing is changed unless the whole file is valid.
pub(super) async fn restore(call: Call, body: Body) -> HandlerResult {
    let cx = call.context(Consistency::Linearizable);
    let restored = snapshot_upload::restore(
        call.dialect.registry.clone(),
        &cx,
        body.into_data_stream(),
        call.params.has("partial"),
    );
    restored.await.map_err(|error| match error {
        UploadError::Broken(why) => Failure::BodyBroken(why),
        UploadError::TooLarge { size, limit } => Failure::BodyTooLarge { size, limit },
        UploadError::Invalid(error) => Failure::bad_request(error.to_string()),
        UploadError::Registry(error) => error.into(),
    })?;
    Ok(Reply::empty(StatusCode::OK))
}

/// Handler for the table of routes, which gives the methods. The body would be too long for it: see
/// [`restore`].
async fn without_body(call: Call) -> HandlerResult {
    restore(call, Body::empty()).await
}
