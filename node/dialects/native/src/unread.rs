//! Requests that never reach a handler: a message that doesn't arrive or can't be decoded, or an unknown
//! method.
//!
//! The gRPC library decodes messages and creates the status if that fails. Nothing was written then.
//! [`guard`] recognizes such a status because it lacks the metadata of Spine's errors, and adds it.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::Response,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use http_body_util::{BodyStream, StreamBody};
use spine_core::{
    Dialect, RejectionRow,
    access::{Access, Need, Resource},
};
use spine_registry::{
    access::{BodyMeter, Demand, precheck},
    fair::Client,
    memory::UNCOUNTED_BODY_BYTES,
    registry::{Context, Error, Registry},
};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, metadata::MetadataMap, service::Routes, transport::server::TcpConnectInfo};

use super::{
    Api, credential_of,
    status::{NOT_APPLIED, add_metadata, has_metadata},
};
use crate::limits;

/// Header of the status for a message whose compression the server doesn't support.
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Size of the flag and the length before a message.
pub(super) const PREFIX_BYTES: usize = 5;

const TOO_LARGE: RejectionRow = RejectionRow {
    code: "message_too_large",
    meaning: "the request's message is larger than a server reads",
    remedy: "make it smaller, or send it as several requests",
    retry: false,
};
const TOO_SLOW: RejectionRow = RejectionRow {
    code: "message_too_slow",
    meaning: "the request's message did not arrive in time",
    remedy: "send the whole message, and its end, at once",
    retry: true,
};
const UNREADABLE: RejectionRow = RejectionRow {
    code: "unreadable",
    meaning: "the request's message can't be read",
    remedy: "send it as the definitions say, and not compressed",
    retry: false,
};
const UNKNOWN_METHOD: RejectionRow = RejectionRow {
    code: "unknown_method",
    meaning: "this release has no such method",
    remedy: "see the documentation of this release, or ask it by reflection",
    retry: false,
};

/// Wraps the services with a time limit for receiving the request, a check of the credential before a large
/// message, and error metadata for requests that can't be decoded. A large message is decoded on another
/// thread.
///
/// Each request must be a single message: in a stream of requests, the client may pause as long as it likes.
pub(super) fn guarded(routes: Routes, api: Api) -> Routes {
    Routes::from(routes.into_axum_router().layer(from_fn_with_state(api, guard)))
}

async fn guard(State(api): State<Api>, request: Request, next: Next) -> Response {
    // It counts the message until the request is answered.
    let mut sender = UncheckedSender::of(&request, api.registry.clone());
    let (head, body) = request.into_parts();
    let (body, bytes) = read_ahead(in_time(body), &mut sender).await;
    let handling = next.run(Request::from_parts(head, body));
    let mut response = if bytes > limits::UNCHECKED_BYTES_MAX {
        let client = Client::of(&*api.registry, &sender.context());
        api.workers().begin(&client, handling).await.unwrap_or_else(|full| Status::from(full).into_http())
    } else {
        handling.await
    };
    if let Some(row) = unread(response.headers()) {
        let mut metadata = MetadataMap::new();
        add_metadata(&mut metadata, row, NOT_APPLIED);
        response.headers_mut().extend(metadata.into_headers());
    }
    super::unbuffered::use_own_body(response)
}

/// Receives the message of a request, so that the library decodes it without waiting. Returns the body with
/// the number of bytes that it has ready.
///
/// The body fails if the message is large and the sender lacks what its method demands, because decoding it
/// would take long, or if there is no memory for it.
async fn read_ahead(body: Body, sender: &mut UncheckedSender) -> (Body, usize) {
    let failed = |error| (Body::from_stream(stream::iter([Err::<Bytes, axum::Error>(error)])), 0);
    let mut rest = body.into_data_stream().fuse();
    let mut received = Vec::new();
    while received.len() < awaited_bytes(&received) {
        match rest.next().await {
            Some(Ok(piece)) => received.extend_from_slice(&piece),
            Some(Err(error)) => return failed(error),
            None => break,
        }
        if let Err(refusal) = sender.count(received.len(), awaited_bytes(&received)).await {
            return failed(axum::Error::new(Status::from(refusal)));
        }
    }
    // The library would decode further messages, only to drop them.
    let end = rest.map(|piece| match piece {
        Ok(piece) if !piece.is_empty() => {
            Err(axum::Error::new(Status::internal("the call takes one message")))
        }
        other => other,
    });
    let bytes = received.len();
    (Body::from_stream(stream::iter([Ok(Bytes::from(received))]).chain(end)), bytes)
}

/// Number of bytes to receive of a body that begins like this.
fn awaited_bytes(received: &[u8]) -> usize {
    let Some([_flag, length @ ..]) = received.first_chunk::<PREFIX_BYTES>() else {
        return PREFIX_BYTES;
    };
    match u32::from_be_bytes(*length) as usize {
        // The library refuses it by its prefix.
        length if length > limits::GRPC_MESSAGE_BYTES_MAX => 0,
        // One more, to reach the end of the body: the library waits for it before it calls the handler.
        length if length > limits::UNCHECKED_BYTES_MAX => PREFIX_BYTES + length + 1,
        length => PREFIX_BYTES + length,
    }
}

/// Least that the sender of a large message to this path must be allowed.
fn demand(path: &str) -> Demand {
    let right = |access, resource| Demand::Right(Need::unnamed(access, resource));
    match path.strip_prefix("/spine.v1.").and_then(|names| names.split_once('/')).unwrap_or_default() {
        (
            "Governance",
            "SetGovernanceMode" | "SetAuthority" | "RevokeAuthority" | "RevokeGrants" | "RefuseGrantsBefore",
        )
        | ("Audit", "KeepAuditRecords")
        | ("Admin", "SaveSnapshot") => right(Access::Write, Resource::Governance),
        ("Governance", "ListAuthorities" | "ExplainFor") | ("Audit", _) => {
            right(Access::Read, Resource::Governance)
        }
        ("Members", "RemoveMember" | "Leave" | "TransferLeadership")
        | ("Admin", "FinalizeUpgrade")
        | ("Autopilot", "SetAutopilot")
        | ("Health", "ReleaseHold" | "SetHoldLimit")
        | ("KV", "Compact")
        | ("Mesh", "RotateCa" | "RetireCaRoots" | "ConfigureCa")
        | ("Mirror", "UpdateMirror")
        | ("Secrets", "RotateSeal") => right(Access::Write, Resource::Operator),
        // Their large messages may be reads.
        ("KV" | "Transactions" | "Watch" | "Effects", _) => Demand::AnyAccess,
        _ => Demand::AnyWrite,
    }
}

/// Wraps a body so that it fails if it isn't complete in time. The connection's pings show whether the client
/// is alive, but an incomplete call counts towards the limit of concurrent calls.
fn in_time(body: Body) -> Body {
    let until = Instant::now() + limits::BODY_TIME_MAX;
    let frames = stream::unfold(Some(BodyStream::new(body)), move |frames| async move {
        let mut frames = frames?;
        match timeout_at(until, frames.next()).await {
            Ok(frame) => Some((frame?, Some(frames))),
            Err(_) => Some((Err(axum::Error::new(too_slow())), None)),
        }
    });
    Body::new(StreamBody::new(frames))
}

/// Sender of a message that is arriving.
struct UncheckedSender {
    registry: Arc<dyn Registry>,
    authorization: Option<HeaderValue>,
    peer: Option<SocketAddr>,
    demand: Demand,
    /// True once the message is large, and the sender has what its method demands.
    is_checked: bool,
    /// Set once the message is long enough to count.
    meter: Option<Box<BodyMeter>>,
}

impl UncheckedSender {
    fn of(request: &Request, registry: Arc<dyn Registry>) -> Self {
        let connection = request.extensions().get::<TcpConnectInfo>();
        Self {
            registry,
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            peer: connection.and_then(TcpConnectInfo::remote_addr),
            demand: demand(request.uri().path()),
            is_checked: false,
            meter: None,
        }
    }

    /// Counts the bytes of a message that have arrived, of `awaited` in all. Checks the sender when they exceed
    /// the size that anybody may send.
    async fn count(&mut self, received: usize, awaited: usize) -> Result<(), Error> {
        if received <= UNCOUNTED_BODY_BYTES {
            return Ok(());
        }
        let is_large = received > limits::UNCHECKED_BYTES_MAX;
        if is_large && !std::mem::replace(&mut self.is_checked, true) {
            Box::pin(precheck(&*self.registry, &self.context(), &self.demand)).await?;
        }
        let meter =
            self.meter.take().unwrap_or_else(|| BodyMeter::new(self.registry.clone(), self.context()).into());
        let meter = self.meter.insert(meter);
        if is_large {
            meter.take_room(awaited)?;
        }
        meter.hold(received)
    }

    fn context(&self) -> Context {
        let headers = self.authorization.clone().map(|line| (AUTHORIZATION, line));
        Context {
            credential: credential_of(&headers.into_iter().collect()),
            peer: self.peer.map(|address| address.to_string().into()),
            ..Context::new(Dialect::Native)
        }
    }
}

/// Status for a message that doesn't arrive in time. The library passes it on unchanged.
pub(super) fn too_slow() -> Status {
    let mut status =
        Status::deadline_exceeded(format!("the message did not arrive within {:?}", limits::BODY_TIME_MAX));
    add_metadata(status.metadata_mut(), &TOO_SLOW, NOT_APPLIED);
    status
}

/// Description of a status that the gRPC library created; `None` for other statuses.
fn unread(headers: &HeaderMap) -> Option<&'static RejectionRow> {
    let code = Code::from_bytes(headers.get(Status::GRPC_STATUS)?.as_bytes());
    if has_metadata(headers) {
        return None;
    }
    match code {
        Code::OutOfRange => Some(&TOO_LARGE),
        Code::Unimplemented if !headers.contains_key(ACCEPT_ENCODING) => Some(&UNKNOWN_METHOD),
        Code::Unimplemented | Code::Internal => Some(&UNREADABLE),
        // The status belongs to the standard health service, which has its own errors, or the client
        // cancelled the call.
        _ => None,
    }
}
