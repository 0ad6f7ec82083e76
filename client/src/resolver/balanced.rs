//! Load-balanced gRPC to a service by its name: a tonic channel that a resolver updates, and a tower service
//! that asks the resolver for each request.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use http::HeaderMap;
use http_body_util::BodyExt;
use tonic::{
    Code, Status,
    body::Body,
    transport::{Channel, Endpoint, channel::Change},
};
use tower::{Service, ServiceExt};

use super::{Pick, Report, Resolver, Targets, host_and_port};
use crate::limits::CHANGES_MAX;

/// Creates the endpoint of an address, `HOST:PORT`; `None` if the address is invalid.
type MakeEndpoint = Arc<dyn Fn(&str) -> Option<Endpoint> + Send + Sync>;

impl Resolver {
    /// Creates a tonic channel to the service. It has a connection to each healthy instance and sends each
    /// request to the less busy one of two. It ignores weights, except that instances of weight 0 get no
    /// requests while other instances have a weight. It also ignores breakers; [`Balanced`] respects both.
    /// While there is no instance, requests wait for one, so give them a timeout.
    ///
    /// The connections have no TLS and tonic's default settings; use [`Resolver::channel_with`] for others.
    /// Must be called within a tokio runtime. The channel keeps the resolver's watch running.
    pub fn channel(&self) -> Channel {
        self.channel_with(plain)
    }

    /// Creates a channel like [`Resolver::channel`], with endpoints that `endpoint` makes of an address,
    /// `HOST:PORT`. Addresses for which it returns `None` get no requests.
    pub fn channel_with(
        &self,
        endpoint: impl Fn(&str) -> Option<Endpoint> + Send + Sync + 'static,
    ) -> Channel {
        let (channel, changes) = Channel::balance_channel(CHANGES_MAX);
        let resolver = self.clone();
        tokio::spawn(async move {
            let mut sent = SentAddresses::default();
            let mut targets = resolver.changes();
            loop {
                let now = addresses(&targets.borrow_and_update());
                for change in sent.follow(now, &endpoint) {
                    if changes.send(change).await.is_err() {
                        return;
                    }
                }
                // Ends when the channel is dropped. This task holds the resolver, so that one can't end
                // first.
                tokio::select! {
                    () = changes.closed() => return,
                    changed = targets.changed() => if changed.is_err() { return },
                }
            }
        });
        channel
    }

    /// Creates a tower service that sends each request to the instance that [`Resolver::pick`] returns, and
    /// reports the outcome. The connections have no TLS; use [`Balanced::with`] for others.
    pub fn balanced(&self) -> Balanced {
        Balanced::with(self.clone(), plain)
    }
}

fn plain(address: &str) -> Option<Endpoint> {
    Endpoint::from_shared(format!("http://{address}")).ok()
}

/// Addresses that get requests: all except those of weight 0, or all if none has a weight.
fn addresses(targets: &Targets) -> BTreeSet<String> {
    let weighted = targets.iter().any(|target| target.weight > 0);
    let shares = targets.iter().filter(|target| target.weight > 0 || !weighted);
    shares.map(|target| host_and_port(target)).collect()
}

/// Addresses that were sent to a balanced channel.
#[derive(Debug, Default)]
struct SentAddresses(BTreeSet<String>);

impl SentAddresses {
    fn follow(
        &mut self,
        now: BTreeSet<String>,
        endpoint: &impl Fn(&str) -> Option<Endpoint>,
    ) -> Vec<Change<String, Endpoint>> {
        let gone = self.0.difference(&now).cloned().map(Change::Remove);
        let come = now.difference(&self.0).filter_map(|address| {
            let endpoint = endpoint(address)?;
            Some(Change::Insert(address.clone(), endpoint))
        });
        let changes = gone.chain(come).collect();
        self.0 = now;
        changes
    }
}

/// Tower service for gRPC that respects weights and breakers. It sends each request to the instance that its
/// resolver picks, over a connection that is kept as long as the instance exists. Clones share the
/// connections.
///
/// A request counts as failed if the instance can't be reached, if the connection breaks before the first
/// message of the response, or if the response is the status `UNAVAILABLE` without a message. Later messages
/// are not examined. If no instance may get the request, nothing is sent, and the response is `UNAVAILABLE`
/// with the text of [`NoTarget`](super::NoTarget).
///
/// ```no_run
/// # use spine_client::{Client, proto::kv_client::KvClient};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let service = client.resolver("photo").start().await?.balanced();
/// // Every client that tonic generates accepts it in place of a `Channel`.
/// let stub = KvClient::new(service);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Balanced {
    resolver: Resolver,
    endpoint: MakeEndpoint,
    /// Channels by address. Those of removed instances are dropped when the next channel is created.
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl Balanced {
    /// Creates the service from a resolver. `endpoint` makes the endpoint of an address, `HOST:PORT`. If it
    /// returns `None`, the instance counts as unreachable.
    pub fn with(
        resolver: Resolver,
        endpoint: impl Fn(&str) -> Option<Endpoint> + Send + Sync + 'static,
    ) -> Self {
        Self { resolver, endpoint: Arc::new(endpoint), channels: Arc::default() }
    }

    fn channel(&self, address: String) -> Option<Channel> {
        let mut channels = self.channels();
        if let Some(channel) = channels.get(&address) {
            return Some(channel.clone());
        }
        let there = addresses(&self.resolver.targets());
        channels.retain(|known, _| there.contains(known));
        let channel = (self.endpoint)(&address)?.connect_lazy();
        channels.insert(address, channel.clone());
        Some(channel)
    }

    /// Locks the channels. The lock is only held for a look-up, never across an `await`.
    fn channels(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Service<http::Request<Body>> for Balanced {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    /// Always ready, because the instance is chosen in `call`.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let picked = self.resolver.pick().map(|pick| {
            let channel = self.channel(pick.address());
            (pick, channel)
        });
        Box::pin(async move {
            let (pick, channel) = picked.map_err(|none| Status::unavailable(none.to_string()))?;
            let Some(channel) = channel else {
                let address = pick.address();
                pick.report(Report::Failure);
                return Err(Status::unavailable(format!("{address} is not an address")));
            };
            send(pick, channel, request).await
        })
    }
}

async fn send(
    pick: Pick,
    channel: Channel,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    match channel.oneshot(request).await {
        Ok(answer) if answer.status().is_server_error() => {
            pick.report(Report::Failure);
            Ok(answer)
        }
        Ok(answer) => Ok(match said_by(answer.headers()) {
            Some(report) => {
                pick.report(report);
                answer
            }
            None => answer.map(|body| with_outcome_report(pick, body)),
        }),
        Err(error) => {
            pick.report(Report::Failure);
            Err(Status::from_error(Box::new(error)))
        }
    }
}

/// Outcome that the headers or trailers of a response report, if they contain a gRPC status.
fn said_by(headers: &HeaderMap) -> Option<Report> {
    let status = Status::from_header_map(headers)?;
    Some(match status.code() {
        Code::Unavailable => Report::Failure,
        _ => Report::Success,
    })
}

/// Wraps the body of a response whose headers contain no outcome. Its first frame decides the outcome. A body
/// that is dropped before reports nothing.
fn with_outcome_report(pick: Pick, body: Body) -> Body {
    let pick = Arc::new(Mutex::new(Some(pick)));
    let tell = move |report| {
        let pick = pick.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(pick) = pick {
            pick.report(report);
        }
    };
    let tell_of_error = tell.clone();
    let body = body.map_frame(move |frame| {
        let said = frame.trailers_ref().and_then(said_by);
        tell(said.unwrap_or(Report::Success));
        frame
    });
    Body::new(body.map_err(move |error| {
        tell_of_error(Report::Failure);
        error
    }))
}

impl fmt::Debug for Balanced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Balanced").field("resolver", &self.resolver).finish_non_exhaustive()
    }
}
