//! Service discovery with a cache that the servers update, and load balancing among the healthy instances.
//!
//! ```no_run
//! # async fn call(_: &str) -> bool { true }
//! # async fn example(client: spine_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use spine_client::resolver::Report;
//!
//! let photo = client.resolver("photo").version("2").start().await?;
//! let pick = photo.pick()?;
//! let served = call(&pick.address()).await;
//! pick.report(if served { Report::Success } else { Report::Failure });
//! # Ok(())
//! # }
//! ```
//!
//! [`ResolverBuilder::start`] reads the service once. After that, a task of the [`Resolver`] follows the
//! changes, at any server that can be reached. While none can be reached, the resolver returns the last known
//! instances, and [`Resolver::age`] says how old they are. [`Resolver::problem`] says why.
//!
//! [`Resolver::pick`] chooses by weight among the instances whose checks are passing, or also warning with
//! [`ResolverBuilder::include_warning`]. The caller reports the outcome of the request with [`Pick::report`].
//! An instance that fails three times in a row gets no more requests, until its checks recover or a probe
//! succeeds. One request is a probe after 1 s, and the pause doubles up to 30 s ([`BreakerPolicy`]). It stays at
//! 1 s while no other instance can take the requests.
//!
//! A resolver without a version follows a split between versions, as `spine split` makes one: each version
//! gets its share, and [`Resolver::targets`] has the weights for that.
//!
//! For gRPC, [`Balanced`] is a tower service that sends each request to the instance that `pick` returns, and
//! reports the outcome. [`Resolver::channel`] returns the same as a tonic `Channel`.

mod balanced;
mod balancer;
mod breaker;
mod channel;
mod feed;
mod follow;
mod split;
mod unsent;
mod view;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant},
};

use spine_proto::v1::ResolvedTarget;
use tokio::{runtime::Handle, sync::watch, task::AbortHandle};

pub use self::{balanced::Balanced, breaker::BreakerPolicy};
use self::{
    balanced::Channels,
    balancer::{AllOpen, Balancer, NoCandidate, RequestOutcome},
    breaker::Generation,
    feed::{Source, TargetChange},
    view::InstanceFilter,
};
use crate::{
    Client,
    error::{Error, Result},
    feed::unconfirmed,
};

/// Shortest time between two warnings of a resolver.
const WARNING_GAP_MIN: Duration = Duration::from_secs(30);

/// Source of the current time.
type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

/// Settings of a resolver that is not started yet.
#[derive(Clone)]
#[must_use]
pub struct ResolverBuilder {
    client: Client,
    wanted: InstanceFilter,
    breaker: BreakerPolicy,
    clock: Clock,
}

impl ResolverBuilder {
    pub(crate) fn new(client: Client, service: String) -> Self {
        Self {
            client,
            wanted: InstanceFilter { service, ..InstanceFilter::default() },
            breaker: BreakerPolicy::default(),
            clock: Arc::new(Instant::now),
        }
    }

    /// Selects instances of this version, which they have in their metadata or as a tag.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.wanted.version = version.into();
        self
    }

    /// Selects instances with this tag. All tags that are given must match.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.wanted.tags.push(tag.into());
        self
    }

    /// Selects the instances of another data centre, by the name of its link, in the place of this cluster's. No split
    /// applies to them. While the link is down, [`Resolver::problem`] and [`Resolver::age`] say so.
    pub fn datacenter(mut self, name: impl Into<String>) -> Self {
        self.wanted.link = name.into();
        self
    }

    /// Includes instances whose checks are warning, with their weight for that status.
    pub fn include_warning(mut self) -> Self {
        self.wanted.warning = true;
        self
    }

    /// Configures the circuit breakers. Default: three failures in a row, and at most 30 s between probes.
    pub fn breaker(mut self, policy: BreakerPolicy) -> Self {
        self.breaker = policy;
        self
    }

    /// Replaces the clock for breakers and ages. For tests.
    pub fn clock(mut self, clock: impl Fn() -> Instant + Send + Sync + 'static) -> Self {
        self.clock = Arc::new(clock);
        self
    }

    /// Starts the resolver. Returns when the service has been read once; a service without instances is no
    /// error. Must be called within a tokio runtime, which then runs the task that follows the changes.
    ///
    /// # Errors
    /// [`Error::Config`] outside of a tokio runtime, and those of every read. There are no instances to return
    /// before the first read succeeds.
    pub async fn start(mut self) -> Result<Resolver> {
        let runtime = Handle::try_current().map_err(|_| {
            Error::Config("a resolver needs a tokio runtime that updates it: start it within one".to_owned())
        })?;
        let confirmed = (self.clock)();
        self.wanted.caller = Some(self.client.clone());
        let (source, resolved) = Source::start(&self.client, &mut self.wanted).await?;
        let shared = Arc::new(Shared {
            wanted: self.wanted,
            clock: self.clock,
            state: Mutex::new(ResolverState {
                balancer: Balancer::new(self.breaker),
                registered: 0,
                confirmed,
                silence_max: follow::SILENCE_MAX,
                problem: None,
                warned_at: None,
            }),
            targets: watch::Sender::new(Targets::default()),
            channels: Mutex::default(),
        });
        shared.publish(resolved);
        let watch_task = runtime.spawn(source.run(self.client, shared.clone())).abort_handle();
        Ok(Resolver { shared, _watch_task: Arc::new(WatchTask(watch_task)) })
    }
}

impl fmt::Debug for ResolverBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResolverBuilder").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

/// Instances that may get requests, ordered by node and id.
pub type Targets = Arc<[Arc<ResolvedTarget>]>;

/// Instances of a service, kept up to date. Clones share everything, breakers included. The watch ends when
/// the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Resolver {
    shared: Arc<Shared>,
    _watch_task: Arc<WatchTask>,
}

impl Resolver {
    /// Name of the service.
    pub fn service(&self) -> &str {
        &self.shared.wanted.service
    }

    /// Chooses the instance for a request that starts now. Never blocks.
    ///
    /// # Errors
    /// [`NoTarget`] if there is no instance, or none that may get a request now.
    pub fn pick(&self) -> Result<Pick, NoTarget> {
        let now = (self.shared.clock)();
        let mut state = self.shared.state();
        let service = || self.service().to_owned();
        match state.balancer.pick(now, &mut rand::rng()) {
            Ok((target, generation)) => Ok(self.picked(target, generation, now)),
            Err(NoCandidate::Open(probe_at)) => Err(NoTarget::CircuitOpen {
                service: service(),
                retry_in: probe_at.saturating_duration_since(now),
            }),
            Err(NoCandidate::Empty) if state.registered == 0 => {
                Err(NoTarget::NotFound { service: service() })
            }
            Err(NoCandidate::Empty) => {
                Err(NoTarget::NonePasses { service: service(), registered: state.registered })
            }
        }
    }

    /// Chooses an instance that is not in `tried`, with a closed breaker if there is one.
    fn pick_other(&self, tried: &[Arc<ResolvedTarget>], all_open: AllOpen) -> Option<Pick> {
        let now = (self.shared.clock)();
        let (target, generation) =
            self.shared.state().balancer.pick_other(tried, all_open, &mut rand::rng())?;
        Some(self.picked(target, generation, now))
    }

    fn picked(&self, target: Arc<ResolvedTarget>, generation: Generation, at: Instant) -> Pick {
        Pick { target, generation, at, shared: Some(self.shared.clone()) }
    }

    /// Instances that may get requests according to their checks. Breakers are ignored.
    pub fn targets(&self) -> Targets {
        self.shared.targets.borrow().clone()
    }

    /// Subscribes to [`targets`](Self::targets). A receiver sees the latest value, not each one.
    pub fn changes(&self) -> watch::Receiver<Targets> {
        self.shared.targets.subscribe()
    }

    /// Number of registered instances with the selected version and tags, healthy or not.
    pub fn registered(&self) -> usize {
        self.shared.state().registered
    }

    /// Time since the last confirmation of the instances arrived. It stays below about two seconds while a server with a
    /// leader serves the resolver, or five above 1,000 hosts. The client gives up a silent server after at most 9 s
    /// and asks another one. The age grows until then, and while no server can be reached.
    pub fn age(&self) -> Duration {
        let confirmed = self.shared.state().confirmed;
        (self.shared.clock)().saturating_duration_since(confirmed)
    }

    /// Returns the reason for which the instances may be outdated, such as an expired credential. `None` means that
    /// a server has confirmed them within the last 5 s, or 8.5 s above 1,000 hosts. Problems are also `tracing`
    /// warnings, at most one in 30 s.
    pub fn problem(&self) -> Option<Error> {
        let age = self.age();
        let state = self.shared.state();
        state.problem.clone().or_else(|| (age > state.silence_max).then(|| unconfirmed(state.silence_max)))
    }
}

/// Instance that was chosen for a request.
#[derive(Debug)]
pub struct Pick {
    target: Arc<ResolvedTarget>,
    generation: Generation,
    /// Time of the choice.
    at: Instant,
    /// `None` once the outcome has been reported.
    shared: Option<Arc<Shared>>,
}

/// Outcome of a request, as far as the instance is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The instance works. An application error in its response counts as a success, too.
    Success,
    /// The instance could not be reached, did not respond in time, or reported that it can't serve.
    Failure,
}

impl Pick {
    /// The instance.
    pub fn target(&self) -> &ResolvedTarget {
        &self.target
    }

    /// Address of the instance, `HOST:PORT`.
    pub fn address(&self) -> String {
        host_and_port(&self.target)
    }

    /// Reports the outcome of the request. A [`Pick`] that is dropped without a report doesn't affect the
    /// breaker.
    pub fn report(mut self, report: Report) {
        self.end(|took| match report {
            Report::Success => RequestOutcome::Success(took),
            Report::Failure => RequestOutcome::Failure,
        });
    }

    /// Time since the choice; zero once the outcome has been reported.
    fn age(&self) -> Duration {
        self.shared
            .as_ref()
            .map_or(Duration::ZERO, |shared| (shared.clock)().saturating_duration_since(self.at))
    }

    /// Records the first outcome. `outcome` computes a request's outcome from its duration.
    fn end(&mut self, outcome: impl FnOnce(Duration) -> RequestOutcome) {
        if let Some(shared) = self.shared.take() {
            let now = (shared.clock)();
            let outcome = outcome(now.saturating_duration_since(self.at));
            shared.state().balancer.ended(&self.target, self.generation, outcome, now);
        }
    }
}

impl Drop for Pick {
    fn drop(&mut self) {
        self.end(|_| RequestOutcome::Unknown);
    }
}

/// Reason for which no instance can get a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoTarget {
    /// No such instance is registered, or the credential may not read it. Check the name and the version.
    #[error("{service} has no instances, or you may not read the service or its nodes")]
    NotFound {
        /// The service.
        service: String,
    },
    /// Instances are registered, but the checks of none permit requests. Try again when one recovers.
    #[error("{service} has {registered} instances, and none passes")]
    NonePasses {
        /// The service.
        service: String,
        /// Number of registered instances.
        registered: usize,
    },
    /// Recent requests to every healthy instance have failed, so all breakers are open. Try again later.
    #[error("{service}: requests to every instance have failed; the next one is let through in {retry_in:?}")]
    CircuitOpen {
        /// The service.
        service: String,
        /// Time until the first instance is probed.
        retry_in: Duration,
    },
}

/// State that the resolver and its task share.
struct Shared {
    wanted: InstanceFilter,
    clock: Clock,
    /// Only locked for a choice or a change, never across an `await`.
    state: Mutex<ResolverState>,
    targets: watch::Sender<Targets>,
    /// Channels of each [`Balanced`] service, so that those of a removed instance are closed at once.
    channels: Mutex<Vec<Weak<Channels>>>,
}

struct ResolverState {
    balancer: Balancer,
    registered: usize,
    /// Time at which a server last confirmed the instances.
    confirmed: Instant,
    /// Age from which they may be outdated.
    silence_max: Duration,
    /// Last error since a stream has worked.
    problem: Option<Error>,
    warned_at: Option<Instant>,
}

impl Shared {
    /// Locks the state. A poisoned lock is safe to use, because no update can panic halfway.
    fn state(&self) -> MutexGuard<'_, ResolverState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a server has just confirmed the instances.
    fn confirmed(&self) {
        self.state().confirmed = (self.clock)();
    }

    /// The same for a stream, which works again, and will confirm them again within this time.
    fn confirmed_for(&self, time: Duration) {
        let now = (self.clock)();
        let mut state = self.state();
        (state.confirmed, state.silence_max, state.problem) = (now, time, None);
    }

    /// Records that the instances are from the copy of a link that has been down for so long.
    fn link_is_down(&self, age: Duration) {
        let now = (self.clock)();
        self.state().confirmed = now.checked_sub(age).unwrap_or(now);
        self.report(unconfirmed(age));
    }

    /// Records why the instances may be outdated.
    fn report(&self, error: Error) {
        let mut state = self.state();
        let warned = state.warned_at.is_none_or(|at| at.elapsed() >= WARNING_GAP_MIN).then(|| error.clone());
        state.problem = Some(error);
        if let Some(error) = warned {
            state.warned_at = Some(Instant::now());
            drop(state);
            tracing::warn!(service = self.wanted.service, %error, "can't follow the service; keeping the known instances");
        }
    }

    /// Publishes a few changes. For the other instances only pointers and weights are copied.
    fn publish_changes(&self, changes: Vec<TargetChange>, registered: usize) {
        let mut state = self.state();
        state.registered = registered;
        if changes.is_empty() {
            return;
        }
        let left: Vec<_> = changes.iter().filter_map(|change| change.before.clone()).collect();
        state.balancer.change(changes);
        let targets: Targets = state.balancer.targets().cloned().collect();
        drop(state);
        self.targets.send_replace(targets.clone());
        let all_channels: Vec<_> = self.channels().iter().filter_map(Weak::upgrade).collect();
        for channels in all_channels {
            for gone in &left {
                if !targets.iter().any(|target| target.port == gone.port && target.address == gone.address) {
                    channels.lock().remove(&host_and_port(gone));
                }
            }
        }
    }

    fn publish(&self, resolved: view::Resolved) {
        let targets: Targets = {
            let mut state = self.state();
            state.balancer.replace(resolved.targets);
            state.registered = resolved.registered;
            state.balancer.targets().cloned().collect()
        };
        self.targets.send_if_modified(|before| {
            let changed = *before != targets;
            *before = targets;
            changed
        });
        let addresses: BTreeSet<_> =
            self.targets.borrow().iter().map(|target| host_and_port(target)).collect();
        for channels in self.channels().iter().filter_map(Weak::upgrade) {
            channels.lock().retain(|address, _| addresses.contains(address));
        }
    }

    /// Locks the list of channels, and forgets those of dropped services.
    fn channels(&self) -> MutexGuard<'_, Vec<Weak<Channels>>> {
        let mut all = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|channels| channels.strong_count() > 0);
        all
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

/// Task that follows the service. It is aborted when this value is dropped.
#[derive(Debug)]
struct WatchTask(AbortHandle);

impl Drop for WatchTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Address of an instance as `HOST:PORT`, with brackets around an IPv6 address.
fn host_and_port(target: &ResolvedTarget) -> String {
    let ResolvedTarget { address, port, .. } = target;
    if address.contains(':') && !address.starts_with('[') {
        format!("[{address}]:{port}")
    } else {
        format!("{address}:{port}")
    }
}
