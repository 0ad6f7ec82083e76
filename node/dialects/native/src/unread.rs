//! Requests that never reach a handler: a message that doesn't arrive or can't be decoded, or an unknown
//! method.
//!
//! The gRPC library decodes messages and creates the status if that fails. Nothing was written then.
//! [`guard`] recognizes such a status because it lacks the metadata of Spine's errors, and adds it.

use std::{future::ready, net::SocketAddr, pin::Pin, sync::Arc};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use http_body_util::{BodyStream, StreamBody};
use spine_core::{
    Dialect, RejectionRow,
    access::{Access, Need, Resource},
};
use spine_proto::{
    ReceivedMessage,
    framing::{self, PREFIX_BYTES, Prefix},
};
use spine_registry::{
    access::{BodyMeter, Demand, precheck},
    fair::Client,
    memory::UNCOUNTED_BODY_BYTES,
    registry::{Context, Error, Registry},
};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, metadata::MetadataMap, transport::server::TcpConnectInfo};

use super::{
    Api, credential_of,
    status::{NOT_APPLIED, add_metadata, has_metadata},
};
use crate::limits;

/// Header of the status for a message whose compression the server doesn't support.
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Header of a request whose messages may be compressed.
const ENCODING: &str = "grpc-encoding";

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

/// Passes a request to `handle`, with a time limit for receiving it, a check of the credential before a large
/// message, and error metadata for requests that can't be decoded. A large message is decoded on another
/// thread.
///
/// The request must be a single message: in a stream of requests, the client may pause as long as it likes.
pub(super) async fn guard<F>(api: &Api, request: Request, handle: impl FnOnce(Request) -> F) -> Response
where
    F: Future<Output = Response> + Send + 'static,
{
    // It counts the message until the request is answered.
    let mut sender = UncheckedSender::of(&request, api.registry.clone());
    let (mut head, body) = request.into_parts();
    let ReadAhead { body, bytes, message } = read_ahead(in_time(body), &mut sender).await;
    // The library refuses a request that announces a compression.
    if let Some(message) = message.filter(|_| !head.headers.contains_key(ENCODING)) {
        head.extensions.insert(ReceivedMessage(message));
    }
    let handling = handle(Request::from_parts(head, body));
    let mut response = if bytes > limits::UNCHECKED_BYTES_MAX {
        let client = Client::of(&*api.registry, &sender.context());
        Box::pin(api.workers().begin(&client, handling))
            .await
            .unwrap_or_else(|full| Status::from(full).into_http())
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

/// Body of a request, of which the first message was received.
struct ReadAhead {
    body: Body,
    /// Number of bytes that the body has ready.
    bytes: usize,
    /// The message without its prefix, if it isn't compressed and the body is known to end with it.
    message: Option<Bytes>,
}

/// Receives the message of a request, so that the library decodes it without waiting.
///
/// The body fails if the message is large and the sender lacks what its method demands, because decoding it
/// would take long, or if there is no memory for it.
async fn read_ahead(body: Body, sender: &mut UncheckedSender) -> ReadAhead {
    let failed = |error| {
        let body = Body::from_stream(stream::iter([Err::<Bytes, axum::Error>(error)]));
        ReadAhead { body, bytes: 0, message: None }
    };
    let mut rest = body.into_data_stream().try_filter(|piece| ready(!piece.is_empty())).peekable();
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
    let received = Bytes::from(received);
    // Without waiting: the client of an unknown method with a stream expects its error before it sends more.
    let has_ended = matches!(Pin::new(&mut rest).peek().now_or_never(), Some(None));
    let message = framing::only_message(&received, limits::GRPC_MESSAGE_BYTES_MAX).filter(|_| has_ended);
    let message = message.map(|message| received.slice_ref(message));
    // The library would decode further messages, only to drop them.
    let end = rest.and_then(|_| ready(Err(axum::Error::new(Status::internal("the call takes one message")))));
    ReadAhead {
        bytes: received.len(),
        body: Body::from_stream(stream::iter([Ok(received)]).chain(end)),
        message,
    }
}

/// Number of bytes to receive of a body that begins like this.
fn awaited_bytes(received: &[u8]) -> usize {
    let Some(prefix) = Prefix::read(received) else { return PREFIX_BYTES };
    match prefix.length {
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
        ("Governance", "ListAuthorities" | "ExplainFor" | "WhoCan") | ("Audit", _) => {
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
