//! The feed of a server: its beats, and on the server in use the lists for the agent's [copy](crate::copy).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use http::{Request, Response, Uri};
use hyper::{body::Incoming, client::conn::http2::SendRequest};
use spine_consul::host::BEAT_INTERVAL;
use spine_proto::v1::{self, feed_client::FeedClient, follow_response::Kind};
use tokio::time::Instant;
use tonic::{Streaming, codegen::Service};

use super::{Server, Servers, beats::Closed, patience::BEAT_DELAY_MAX};
use crate::{copy::FeedWaker, limits::AGENT_COPY_LAG_MAX};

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

impl Feed {
    /// `None` if the server refuses the stream.
    pub(super) async fn open(
        servers: &Arc<Servers>,
        server: &Arc<Server>,
        connection: SendRequest<Body>,
    ) -> Result<Option<Self>, Closed> {
        let origin: Uri = server.address.to_string().parse().map_err(|_| Closed)?;
        let mut client = FeedClient::with_origin(SharedConnection { connection }, origin);
        let requests =
            Requests { servers: servers.clone(), carrier: FeedWaker::default(), is_closed: Arc::default() };
        let call = Box::pin(client.follow(requests.stream()));
        let response = servers.await_message(server, servers.dialer.allowed(BEAT_INTERVAL), call).await;
        Ok(response.ok().map(|response| Self {
            responses: response.into_inner(),
            requests,
            interval: BEAT_INTERVAL,
            datacenter: None,
            has_carried: false,
        }))
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    /// Waits for the next beat, and passes the lists on to the copy meanwhile. The stream takes over the
    /// subscriptions once its server is the best one.
    pub(super) async fn next(&mut self, server: &Arc<Server>) -> Result<v1::FeedBeat, Closed> {
        let Requests { servers, carrier, .. } = &self.requests;
        let began = Instant::now();
        loop {
            // Any message shows that the server is alive. On a slow network, a beat waits behind a long list.
            let within = self.interval + servers.dialer.allowed(BEAT_DELAY_MAX);
            let message = servers.await_message(server, within, self.responses.message()).await;
            let message = message.ok().flatten().ok_or(Closed)?;
            if matches!(&message.kind, Some(Kind::Beat(beat)) if !beat.is_ready) {
                return Err(Closed);
            }
            servers.record_message(server);
            let is_beat = matches!(message.kind, Some(Kind::Beat(_)));
            let (is_best, now) = (is_beat && servers.is_best(server), Instant::now());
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
                    servers.record_lateness((now - began).saturating_sub(self.interval));
                    if !beat.has_leader {
                        servers.expect_load();
                    }
                    self.interval = Duration::from_millis(beat.interval_ms.into()).min(AGENT_COPY_LAG_MAX);
                    let datacenter = self.datacenter.get_or_insert_with(|| beat.datacenter.as_str().into());
                    if is_best && !is_carrier {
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
