//! The feed of a server: its beats, and on the server in use the lists for the agent's [copy](crate::copy).

use std::{
    convert::Infallible,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use futures::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, Fuse, FusedFuture},
    stream,
};
use http::{Method, Request, Response, Uri};
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use spine_consul::host::{BEAT_INTERVAL, ServerNews, path};
use spine_proto::v1::{self, feed_client::FeedClient, follow_response::Kind};
use tokio::time::Instant;
use tonic::{Streaming, codegen::Service};

use super::{Server, ServerRequest, Servers, beats::Closed};
use crate::{copy::FeedWaker, limits::AGENT_COPY_LAG_MAX, uplink::ServerEvent};

/// Interval in which a host of a large fleet asks for the spread of reconnects, which the feed doesn't carry.
const PACE_INTERVAL: Duration = Duration::from_mins(3);
/// Pause after a server whose feed runs has failed to list the members.
const FETCH_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Values with which the list of members and the pace may change.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NewsVersion {
    members_index: u64,
    interval_ms: u32,
    /// Number of the [`PACE_INTERVAL`], in a large fleet.
    period: Option<u64>,
}

/// Open stream of the feed.
pub(super) struct Feed {
    responses: Streaming<v1::FollowResponse>,
    requests: Requests,
    /// Interval that the last beat has announced.
    interval: Duration,
    /// From the first beat.
    datacenter: Option<Arc<str>>,
    has_carried: bool,
}

/// Side of the stream on which the agent sends. It ends when this is dropped, and only then does the stream close.
struct Requests {
    servers: Arc<Servers>,
    carrier: FeedWaker,
    is_closed: Arc<AtomicBool>,
}

/// Transport of the generated client.
struct SharedConnection {
    connection: SendRequest<Body>,
}

impl Servers {
    /// Reads the feed of a server, and the list of members whenever a beat shows a change.
    pub(super) async fn read_feed(&self, server: &Server, mut feed: Feed) -> Result<Infallible, Closed> {
        let opened_at = Instant::now();
        let mut newest = None;
        let mut known: Option<NewsVersion> = None;
        // The lists of services must not wait for that of the servers.
        let mut fetching = pin!(Fuse::terminated());
        let mut fetch_at = Instant::now();
        loop {
            let beat = {
                let mut next = pin!(feed.next(server));
                loop {
                    tokio::select! {
                        beat = &mut next => break beat?,
                        (news, version) = &mut fetching => match news {
                            Some(news) => {
                                newest = Some(news);
                                known = Some(version);
                                self.take_news(newest.as_ref());
                            }
                            None => fetch_at = Instant::now() + FETCH_RETRY_DELAY,
                        },
                    }
                }
            };
            // The spread of reconnects changes with the interval, and in a large fleet also without it.
            let is_large = feed.interval > BEAT_INTERVAL;
            let period = is_large.then(|| opened_at.elapsed().as_secs() / PACE_INTERVAL.as_secs());
            let version =
                NewsVersion { members_index: beat.members_index, interval_ms: beat.interval_ms, period };
            // A list of other members than the beat's must not replace a newer one.
            if known.is_some_and(|known| known.members_index == beat.members_index) {
                self.take_news(newest.as_ref());
            }
            if known != Some(version) && fetching.is_terminated() && Instant::now() >= fetch_at {
                fetching.set(self.fetch_news(server).map(move |news| (news, version)).fuse());
            }
        }
    }

    async fn fetch_news(&self, server: &Server) -> Option<ServerNews> {
        let request = ServerRequest::own(Method::GET, path::SERVERS, "");
        serde_json::from_slice(&server.ask(&self.uplink, &request, &self.for_agent).await.ok()?.body).ok()
    }
}

impl Feed {
    /// `None` if the server refuses the stream.
    pub(super) async fn open(
        servers: &Arc<Servers>,
        server: &Server,
        connection: SendRequest<Body>,
    ) -> Result<Option<Self>, Closed> {
        let origin: Uri = server.address.to_string().parse().map_err(|_| Closed)?;
        let mut client = FeedClient::with_origin(SharedConnection { connection }, origin);
        let requests =
            Requests { servers: servers.clone(), carrier: FeedWaker::default(), is_closed: Arc::default() };
        let response = Box::pin(client.follow(requests.stream())).await;
        Ok(response.ok().map(|response| Self {
            responses: response.into_inner(),
            requests,
            interval: BEAT_INTERVAL,
            datacenter: None,
            has_carried: false,
        }))
    }

    /// Waits for the next beat, and passes the lists on to the copy meanwhile. The stream takes over the
    /// subscriptions once its server is the best one.
    async fn next(&mut self, server: &Server) -> Result<v1::FeedBeat, Closed> {
        let Requests { servers, carrier, .. } = &self.requests;
        loop {
            let message = self.responses.message().await.ok().flatten().ok_or(Closed)?;
            let event = match &message.kind {
                Some(Kind::Beat(beat)) if !beat.is_ready => return Err(Closed),
                Some(Kind::Beat(beat)) => {
                    self.interval = Duration::from_millis(beat.interval_ms.into()).min(AGENT_COPY_LAG_MAX);
                    ServerEvent::Beat { interval: self.interval, has_leader: beat.has_leader }
                }
                Some(_) | None => ServerEvent::Message,
            };
            servers.uplink.report(server.id, event);
            let now = Instant::now();
            let mut table = servers.copies.table();
            let is_carrier = table.is_carried_by(carrier);
            if self.has_carried && !is_carrier {
                // The end of the stream ends its subscriptions.
                return Err(Closed);
            }
            match message.kind {
                Some(Kind::Update(update)) if is_carrier => table.update(&update, now),
                Some(Kind::Ended(end)) if is_carrier => table.end(end.subscription, now),
                Some(Kind::Beat(beat)) => {
                    let datacenter = self.datacenter.get_or_insert_with(|| beat.datacenter.as_str().into());
                    if !is_carrier && servers.is_best(server) {
                        table.attach(carrier, datacenter.clone(), &beat.cluster_id, now);
                        self.has_carried = true;
                    }
                    if self.has_carried {
                        table.is_large_fleet = servers.is_large_fleet();
                        table.beat(&beat, now);
                        if servers.may_be_overloaded() {
                            table.await_return(now);
                        }
                    }
                    return Ok(beat);
                }
                // The answer to the sync says what `Synced` does.
                Some(_) | None => {}
            }
        }
    }
}

impl Requests {
    fn stream(&self) -> impl Stream<Item = v1::FollowRequest> + use<> {
        let state = (self.servers.clone(), self.carrier.clone(), self.is_closed.clone());
        let batches = stream::unfold(state, |(servers, carrier, is_closed)| async move {
            carrier.notified().await;
            if is_closed.load(Ordering::Relaxed) {
                return None;
            }
            let batch = {
                let mut table = servers.copies.table();
                if table.is_carried_by(&carrier) { table.take_requests(Instant::now()) } else { Vec::new() }
            };
            Some((stream::iter(batch), (servers, carrier, is_closed)))
        });
        batches.flatten()
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.carrier.notify_one();
        let mut table = self.servers.copies.table();
        if table.is_carried_by(&self.carrier) {
            table.detach(Instant::now());
        }
    }
}

impl Service<Request<tonic::body::Body>> for SharedConnection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Response<Incoming>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.connection.poll_ready(cx)
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        self.connection.send_request(request.map(Body::new)).boxed()
    }
}
