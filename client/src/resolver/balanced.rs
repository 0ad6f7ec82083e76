//! Load-balanced gRPC to a service by its name: a tower service that asks the resolver for each request.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt, iter,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use spine_proto::framing;
use tokio::time::{Instant, timeout_at};
use tonic::{
    Code, Status, TimeoutExpired,
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::{Service, ServiceExt};

use super::{
    NoTarget, Pick, Resolver,
    balancer::{AllOpen, RequestOutcome},
    host_and_port,
    unsent::Unsent,
};
use crate::limits::{DURATION_MAX, INSTANCES_TRIED_MAX};

/// Timeout for opening a connection with the default settings. It covers one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the endpoint of an address, `HOST:PORT`; `None` if the address is invalid.
type MakeEndpoint = Arc<dyn Fn(&str) -> Option<Endpoint> + Send + Sync>;
/// Computes a request's outcome from its duration.
type Outcome = fn(Duration) -> RequestOutcome;

impl Resolver {
    /// Creates a tower service that sends each request to the instance that [`Resolver::pick`] returns, and
    /// reports the outcome. The connections have no TLS; use [`Balanced::with`] for others.
    pub fn balanced(&self) -> Balanced {
        Balanced::with(self.clone(), plain)
    }
}

pub(super) fn plain(address: &str) -> Option<Endpoint> {
    Some(Endpoint::from_shared(format!("http://{address}")).ok()?.connect_timeout(CONNECT_TIMEOUT))
}

/// Tower service for gRPC that respects weights and breakers. It sends each request to the instance that its
/// resolver picks, over a connection that is closed when the instance leaves [`Resolver::targets`] and its
/// requests have ended. Clones share the connections.
///
/// | event | the request | the instance's breaker |
/// |---|---|---|
/// | there is no connection, so nothing was sent | goes to another instance | counts a failure |
/// | the connection breaks before the first message, or the response is `UNAVAILABLE` without one | fails | counts a failure |
/// | the caller's timeout passes, or it cancels, before a response; or the server answers `CANCELLED` or `DEADLINE_EXCEEDED` without a message | ends | counts a failure if the instance has answered nothing for twice the time of the service's slow responses, and for at least 50 ms. The last instance stays in use |
/// | no instance may get the request | ends as `UNAVAILABLE`, with the text of [`NoTarget`] | |
///
/// Messages after the first are not examined. The timeout of a request includes the time to connect.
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
    channels: Arc<Channels>,
}

/// Channels by address. The resolver drops those of removed instances.
#[derive(Default)]
pub(super) struct Channels(Mutex<BTreeMap<String, Channel>>);

impl Channels {
    /// Locks the channels. The lock is never held across an `await`.
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Treatment of a request while no instance may get it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutInstance {
    Fail,
    /// It waits until an instance passes its checks, and is sent even if all breakers are open.
    Wait,
}

impl WithoutInstance {
    fn all_open(self) -> AllOpen {
        match self {
            Self::Fail => AllOpen::Fail,
            Self::Wait => AllOpen::GoOn,
        }
    }
}

impl Balanced {
    /// Creates the service from a resolver. `endpoint` makes the endpoint of an address, `HOST:PORT`. If it
    /// returns `None`, the instance counts as unreachable.
    pub fn with(
        resolver: Resolver,
        endpoint: impl Fn(&str) -> Option<Endpoint> + Send + Sync + 'static,
    ) -> Self {
        let channels = Arc::default();
        resolver.shared.channels().push(Arc::downgrade(&channels));
        Self { resolver, endpoint: Arc::new(endpoint), channels }
    }

    /// Sends a request within its timeout. Tonic would start that only once there is a connection.
    pub(super) async fn send(
        self,
        request: Request<Body>,
        mode: WithoutInstance,
    ) -> Result<Response<Body>, Status> {
        let deadline = timeout_of(request.headers()).map(|time| Instant::now() + time);
        let sent = self.send_to_any(request, mode, deadline);
        match deadline {
            Some(deadline) => {
                let expired = |_| Err(Status::from_error(Box::new(TimeoutExpired(()))));
                timeout_at(deadline, sent).await.unwrap_or_else(expired)
            }
            None => sent.await,
        }
    }

    async fn send_to_any(
        &self,
        request: Request<Body>,
        mode: WithoutInstance,
        deadline: Option<Instant>,
    ) -> Result<Response<Body>, Status> {
        let (mut head, mut body) = request.into_parts();
        let mut pick = self.first_pick(mode).await.map_err(|none| Status::unavailable(none.to_string()))?;
        let mut tried = Vec::new();
        loop {
            if let Some(time) = deadline.and_then(remaining) {
                head.headers.insert(framing::TIMEOUT, time);
            }
            let (target, (lent, unsent)) = (pick.target.clone(), Unsent::lend(body));
            let status = match self.attempt(pick, Request::from_parts(head.clone(), lent)).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            let Some(unread) = unsent.take() else { return Err(status) };
            tracing::debug!(service = self.resolver.service(), instance = target.id, %status, "can't send a request");
            // The channel may belong to a runtime that has ended.
            let address = host_and_port(&target);
            self.channels.lock().remove(&address);
            let text = format!("can't reach {} at {address}: {}", self.resolver.service(), status.message());
            let mut named = Status::new(status.code(), text);
            named.set_source(Arc::new(status));
            tried.push(target);
            let other = (tried.len() < INSTANCES_TRIED_MAX)
                .then(|| self.resolver.pick_other(&tried, mode.all_open()));
            (pick, body) = (other.flatten().ok_or(named)?, unread);
        }
    }

    async fn first_pick(&self, mode: WithoutInstance) -> Result<Pick, NoTarget> {
        let mut changes = self.resolver.changes();
        loop {
            match self.resolver.pick() {
                Err(NoTarget::NotFound { .. } | NoTarget::NonePasses { .. })
                    if mode == WithoutInstance::Wait =>
                {
                    changes.changed().await.expect("the resolver has the sender");
                }
                Err(NoTarget::CircuitOpen { .. }) if mode == WithoutInstance::Wait => {
                    // There is none only if the instances have just been removed.
                    if let Some(pick) = self.resolver.pick_other(&[], AllOpen::GoOn) {
                        return Ok(pick);
                    }
                }
                picked => return picked,
            }
        }
    }

    /// Sends a request to one instance, and reports the outcome.
    async fn attempt(&self, pick: Pick, request: Request<Body>) -> Result<Response<Body>, Status> {
        let address = pick.address();
        let mut pending = PendingRequest(Some(pick));
        let Some(channel) = self.channel(&address) else {
            pending.end(|_| RequestOutcome::Failure);
            return Err(Status::unavailable(format!("{address} is not an address")));
        };
        let response = channel.oneshot(request).await.map_err(|error| {
            pending.end(outcome_of_error(&error));
            Status::from_error(Box::new(error))
        })?;
        if response.status().is_server_error() {
            pending.end(|_| RequestOutcome::Failure);
        } else if let Some(outcome) = outcome_of_status(response.headers()) {
            pending.end(outcome);
        }
        Ok(match pending.0.take() {
            Some(pick) => response.map(|body| with_outcome_report(pick, body)),
            None => response,
        })
    }

    fn channel(&self, address: &str) -> Option<Channel> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Some(channel.clone());
        }
        let channel = (self.endpoint)(address)?.connect_lazy();
        // The instance may have been removed since it was picked.
        if self.resolver.targets().iter().any(|target| host_and_port(target) == address) {
            channels.insert(address.to_owned(), channel.clone());
        }
        Some(channel)
    }
}

impl Service<Request<Body>> for Balanced {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    /// Always ready, because the instance is chosen for each request.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request, WithoutInstance::Fail))
    }
}

impl fmt::Debug for Balanced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Balanced").field("resolver", &self.resolver).finish_non_exhaustive()
    }
}

/// Request without a response yet. If it is dropped, its caller has given it up.
struct PendingRequest(Option<Pick>);

impl PendingRequest {
    fn end(&mut self, outcome: Outcome) {
        if let Some(mut pick) = self.0.take() {
            pick.end(outcome);
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.end(RequestOutcome::Unanswered);
    }
}

fn outcome_of_error(error: &(dyn Error + 'static)) -> Outcome {
    let mut causes = iter::successors(Some(error), |&error| error.source());
    if causes.any(<dyn Error>::is::<TimeoutExpired>) {
        RequestOutcome::Unanswered
    } else {
        |_| RequestOutcome::Failure
    }
}

/// Outcome that the headers or trailers of a response report, if they contain a gRPC status.
fn outcome_of_status(headers: &HeaderMap) -> Option<Outcome> {
    Some(match Status::from_header_map(headers)?.code() {
        Code::Unavailable => |_| RequestOutcome::Failure,
        // A server answers so for a handler that hangs beyond the caller's timeout.
        Code::Cancelled | Code::DeadlineExceeded => RequestOutcome::Unanswered,
        _ => RequestOutcome::Success,
    })
}

/// Wraps the body of a response whose headers contain no outcome. Its first frame decides the outcome. A body
/// that is dropped before reports nothing, because a stream may be idle for good reasons.
fn with_outcome_report(pick: Pick, body: Body) -> Body {
    let head_took = pick.age();
    let pick = Arc::new(Mutex::new(pick));
    let tell = move |outcome: Outcome| {
        pick.lock().unwrap_or_else(PoisonError::into_inner).end(|_| outcome(head_took));
    };
    let tell_of_error = tell.clone();
    let body = body.map_frame(move |frame| {
        tell(frame.trailers_ref().and_then(outcome_of_status).unwrap_or(RequestOutcome::Success));
        frame
    });
    Body::new(body.map_err(move |error| {
        tell_of_error(|_| RequestOutcome::Failure);
        error
    }))
}

/// Timeout of a request, reduced so that it can be added to an instant.
fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    Some(framing::timeout(headers)?.min(DURATION_MAX))
}

/// Time until a deadline as a timeout of gRPC. `None` if it has too many digits: the first one is near enough then.
fn remaining(deadline: Instant) -> Option<HeaderValue> {
    let millis = deadline.saturating_duration_since(Instant::now()).as_micros().div_ceil(1_000);
    HeaderValue::try_from(format!("{millis}m")).ok().filter(|_| millis < 100_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_and_bounded() {
        let parse = |text| {
            timeout_of(&HeaderMap::from_iter([(
                framing::TIMEOUT.parse().unwrap(),
                HeaderValue::from_static(text),
            )]))
        };
        assert_eq!(parse("1500m"), Some(Duration::from_millis(1_500)));
        assert_eq!(parse("99999999H"), Some(DURATION_MAX));
        assert_eq!(["", "m", "5", "-5S", "5x"].map(parse), [None; 5]);
    }
}
