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
use spine_core::{Dialect, RejectionRow};
use spine_registry::{
    access::{Demand, precheck},
    registry::{Context, Error, Registry},
};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status, metadata::MetadataMap, service::Routes, transport::server::TcpConnectInfo};

use super::{
    credential_of,
    status::{NOT_APPLIED, add_metadata, has_metadata},
};
use crate::limits;

/// Header of the status for a message whose compression the server doesn't support.
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// Services whose large messages may be reads.
const LARGE_READS: [&str; 2] = ["/spine.v1.KV/", "/spine.v1.Watch/"];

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
/// message, and error metadata for requests that can't be decoded.
///
/// Each request must be a single message: in a stream of requests, the client may pause as long as it likes.
pub(super) fn guarded(routes: Routes, registry: Arc<dyn Registry>) -> Routes {
    Routes::from(routes.into_axum_router().layer(from_fn_with_state(registry, guard)))
}

async fn guard(State(registry): State<Arc<dyn Registry>>, request: Request, next: Next) -> Response {
    let sender = UncheckedSender::of(&request, registry);
    let mut response = next.run(request.map(|body| in_time(body, sender))).await;
    if let Some(row) = unread(response.headers()) {
        let mut metadata = MetadataMap::new();
        add_metadata(&mut metadata, row, NOT_APPLIED);
        response.headers_mut().extend(metadata.into_headers());
    }
    response
}

/// Wraps a body so that it fails if it isn't complete in time. The connection's pings show whether the client
/// is alive, but an incomplete call counts towards the limit of concurrent calls.
///
/// It also fails when it becomes large and the sender may do nothing, because decoding it would take long.
fn in_time(body: Body, sender: UncheckedSender) -> Body {
    let until = Instant::now() + limits::BODY_TIME_MAX;
    let frames = stream::unfold(Some((BodyStream::new(body), sender)), move |rest| async move {
        let (mut frames, mut sender) = rest?;
        match timeout_at(until, frames.next()).await {
            Ok(Some(frame)) => {
                let data = frame.as_ref().ok().and_then(|frame| frame.data_ref());
                if sender.becomes_large(data.map_or(0, Bytes::len))
                    && let Err(refusal) = Box::pin(sender.precheck()).await
                {
                    return Some((Err(axum::Error::new(Status::from(refusal))), None));
                }
                Some((frame, Some((frames, sender))))
            }
            Ok(None) => None,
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
    received_bytes: usize,
}

impl UncheckedSender {
    fn of(request: &Request, registry: Arc<dyn Registry>) -> Self {
        let path = request.uri().path();
        let may_be_read = LARGE_READS.iter().any(|service| path.starts_with(service));
        let connection = request.extensions().get::<TcpConnectInfo>();
        Self {
            registry,
            authorization: request.headers().get(AUTHORIZATION).cloned(),
            peer: connection.and_then(TcpConnectInfo::remote_addr),
            demand: if may_be_read { Demand::AnyAccess } else { Demand::AnyWrite },
            received_bytes: 0,
        }
    }

    /// Counts a piece of the message. True for the one with which it exceeds the size that anybody may send.
    fn becomes_large(&mut self, bytes: usize) -> bool {
        let before = self.received_bytes;
        self.received_bytes += bytes;
        (before..self.received_bytes).contains(&limits::UNCHECKED_BYTES_MAX)
    }

    async fn precheck(&self) -> Result<(), Error> {
        let headers = self.authorization.clone().map(|line| (AUTHORIZATION, line));
        let cx = Context {
            credential: credential_of(&headers.into_iter().collect()),
            peer: self.peer.map(|address| address.to_string().into()),
            ..Context::new(Dialect::Native)
        };
        precheck(&*self.registry, &cx, &self.demand).await
    }
}

/// Status for a message that doesn't arrive in time. The library passes it on unchanged.
fn too_slow() -> Status {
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
