//! The feed: lists of instances, sent once and then kept current. A [`Follower`] decides what is sent.
//!
//! The call doesn't pass the gRPC library, which would keep two buffers for each stream, and couldn't share the
//! bytes of a change between streams.

mod requests;
mod responses;
mod stored;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::post,
};
use futures::stream;
use http::{StatusCode, Version, header::CONTENT_TYPE};
use prost::Message as _;
use spine_core::{Dialect, Rejection};
use spine_proto::v1;
use spine_registry::{
    fair::Client,
    feed::{Follower, Message},
    memory::Reservation,
    registry::{Context, Error, Registry},
};
use tokio::time::{Instant, timeout_at};
use tonic::{Status, transport::server::TcpConnectInfo};

pub use self::stored::{decode_stored, encode_stored};
use self::{
    requests::{FollowRequest, Requests},
    responses::FollowResponse,
};
use super::{Host, credential_of, unbuffered};

/// Path of the call.
pub const FOLLOW: &str = "/spine.v1.Feed/Follow";

/// Time for which one request may wait for the keys of its JWTs. No beat is sent meanwhile.
const PREPARE_TIME: Duration = Duration::from_millis(500);

/// Parts of a server that the call needs.
#[derive(Clone)]
struct FeedApi {
    registry: Arc<dyn Registry>,
    host: Option<Arc<dyn Host>>,
    dialect: Dialect,
}

/// Router with the call. Its credentials count as those of `dialect`: an agent follows services to answer requests
/// of Consul's API.
pub fn router(registry: Arc<dyn Registry>, host: Option<Arc<dyn Host>>, dialect: Dialect) -> Router {
    Router::new().route(FOLLOW, post(follow)).with_state(FeedApi { registry, host, dialect })
}

async fn follow(State(FeedApi { registry, host, dialect }): State<FeedApi>, request: Request) -> Response {
    if dialect != Dialect::Native && request.version() != Version::HTTP_2 {
        return (StatusCode::NOT_FOUND, "this path is a gRPC call, which needs HTTP/2\n").into_response();
    }
    let peer = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let cx = Context {
        credential: credential_of(request.headers()),
        peer: peer.map(|address| address.to_string().into()),
        fails_fast: true,
        ..Context::new(dialect)
    };
    let client = Client::of(&*registry, &cx);
    let follower =
        match Follower::open(&registry, client.clone(), Box::new(move || host.as_ref()?.dns_access())) {
            Ok(follower) => follower,
            Err(error) => return Status::from(error).into_http(),
        };
    let memory = registry.memory().clone();
    let requests = Requests::new(request.into_body(), memory.clone(), client);
    let call =
        Box::new(Call { registry, cx, follower, requests, refused: VecDeque::new(), request_memory: None });
    let messages = stream::unfold(call, async |mut call| Some((call.next().await, call)));
    ([(CONTENT_TYPE, "application/grpc")], unbuffered::body(&memory, messages)).into_response()
}

impl unbuffered::StreamMessage for FollowResponse {}

/// State of a stream between two messages.
struct Call {
    registry: Arc<dyn Registry>,
    cx: Context,
    follower: Follower,
    requests: Requests,
    /// Subscriptions of the last request that were refused at once. The next request waits until they are sent.
    refused: VecDeque<(u64, Error)>,
    request_memory: Option<Reservation>,
}

impl Call {
    async fn next(&mut self) -> Result<FollowResponse, Status> {
        loop {
            if let Some((id, error)) = self.refused.pop_front() {
                return Ok(responses::ended(id, error));
            }
            (self.refused, self.request_memory) = (VecDeque::new(), None);
            tokio::select! {
                biased;
                request = self.requests.next() => {
                    let (request, memory) = request?;
                    self.request_memory = memory;
                    // Most streams wait most of the time, and shouldn't have the size of this.
                    Box::pin(self.take(request)).await?;
                }
                message = self.follower.next() => return Ok(self.encode(message?)),
            }
        }
    }

    async fn take(&mut self, FollowRequest { subscribe, drop, sync }: FollowRequest) -> Result<(), Error> {
        for id in drop {
            self.follower.unsubscribe(id);
            tokio::task::coop::consume_budget().await;
        }
        let prepared_by = Instant::now() + PREPARE_TIME;
        for encoded in subscribe {
            let wire = v1::Subscription::decode(encoded).map_err(requests::undecodable)?;
            let id = wire.id;
            if self.follower.has(id) {
                return Err(
                    Rejection::Invalid(format!("a subscription has the id {id} already").into()).into()
                );
            }
            let subscription = requests::subscription(wire, &self.cx);
            if let Ok(subscription) = &subscription {
                let _ = timeout_at(prepared_by, subscription.prepare(&*self.registry)).await;
            }
            if let Err(error) =
                subscription.and_then(|subscription| self.follower.subscribe(id, subscription))
            {
                self.refused.push_back((id, error));
            }
            tokio::task::coop::consume_budget().await;
        }
        if sync > 0 {
            self.follower.sync(sync);
        }
        Ok(())
    }

    fn encode(&mut self, message: Message) -> FollowResponse {
        match message {
            Message::Update(id, update) => responses::update(id, &update).unwrap_or_else(|error| {
                self.follower.unsubscribe(id);
                responses::ended(id, error)
            }),
            Message::Synced(id) => responses::synced(id),
            Message::Ended(id, error) => responses::ended(id, error),
            Message::Beat(beat) => responses::beat(&beat),
        }
    }
}
