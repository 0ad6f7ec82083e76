//! Copies of the instances of services, which the servers keep current by sending only what changes.
//!
//! ```no_run
//! # async fn example(client: spine_client::Client) -> Result<(), spine_client::Error> {
//! use spine_client::feed::FeedEvent;
//!
//! let mut feed = client.feed().service("photo").prefix("shop-").start().await?;
//! println!("{} instances", feed.instances("photo").len());
//! loop {
//!     match feed.next().await? {
//!         FeedEvent::Changed(changes) => println!("{} instances have changed", changes.len()),
//!         FeedEvent::Stale(reason) => println!("the copy may be outdated: {reason}"),
//!         _ => {}
//!     }
//! }
//! # }
//! ```
//!
//! A [`Feed`] is always complete: each list is one that a server had, and a service that it lacks had no instance that
//! the credential may read. It moves to another server if its own fails, is late or has no leader, and takes nothing
//! from that one before a leader has confirmed it. Only the lists that differ are sent again.

mod lists;
mod progress;
mod subscriptions;

use std::{sync::Arc, time::Duration};

use spine_proto::v1::{self, follow_response::Kind as Message};
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use self::{
    lists::{Incoming, Lists},
    progress::{Progress, SILENCE_MAX},
    subscriptions::Subscriptions,
};
use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    pool::{Caller, MessageTiming, Received, ResumedStream, longer},
    runtime::anywhere,
};

/// Feed that is not started yet.
#[derive(Clone, Debug)]
#[must_use]
pub struct FeedBuilder {
    caller: Caller,
    subscriptions: Subscriptions,
}

impl FeedBuilder {
    pub(crate) fn new(caller: Caller) -> Self {
        Self { caller, subscriptions: Subscriptions::default() }
    }

    /// Follows this service, which needn't exist. Names match in any case. A feed has up to 4,096.
    pub fn service(mut self, name: &str) -> Self {
        self.subscriptions.add_service(name);
        self
    }

    /// Follows all services whose names begin so, also future ones; `""` means all. A feed has up to 16 prefixes.
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.subscriptions.add_prefix(prefix);
        self
    }

    /// Starts the feed. Returns when the copy is complete, and has every change that was acknowledged before this
    /// call. A [stale](crate::Client::stale) client also takes the lists of a server without a leader. The client's
    /// deadline begins anew with each piece of a list.
    ///
    /// # Errors
    /// Those of every read. The refusal has the code `unknown_method` if all servers are older than 0.6.
    pub async fn start(self) -> Result<Feed> {
        if self.subscriptions.is_empty() {
            return Err(Error::Config("a feed needs a service or a prefix".to_owned()));
        }
        let timing = MessageTiming { begins_at_once: true, silence_max: SILENCE_MAX };
        let mut feed = Feed {
            messages: ResumedStream::new(self.caller.pool.clone(), timing),
            settings: self,
            lists: Lists::default(),
            stream: None,
            confirmation: None,
            problem: None,
            reported: Reported::Nothing,
            pause: None,
        };
        Box::pin(anywhere(feed.read_snapshot())).await?;
        Ok(feed)
    }
}

/// Copy of the instances of some services. It changes only within [`next`](Self::next).
#[derive(Debug)]
pub struct Feed {
    settings: FeedBuilder,
    messages: ResumedStream<v1::FollowResponse>,
    lists: Lists,
    /// `None` between two servers.
    stream: Option<OpenStream>,
    confirmation: Option<Confirmation>,
    /// Reason for which the copy is stale, however recent its confirmation is.
    problem: Option<Error>,
    reported: Reported,
    /// Last pause between two servers since a confirmation.
    pause: Option<Duration>,
}

/// News of a [`Feed`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum FeedEvent {
    /// These instances have changed in the copy. States in between may be left out.
    Changed(Vec<InstanceChange>),
    /// A server with a leader has confirmed the copy. That happens every 1.5 s, or every 5 s above 1,000 hosts.
    Confirmed,
    /// The copy may be outdated from now until the next [`Confirmed`](Self::Confirmed). The feed tries other servers.
    Stale(Error),
}

/// Instance that was added, changed or removed, or whose node or checks have changed.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct InstanceChange {
    /// Name of its service, in lower case.
    pub service: Arc<str>,
    /// `None` if it is new.
    pub before: Option<Arc<v1::Endpoint>>,
    /// `None` if it is removed, or the credential may no longer read it.
    pub after: Option<Arc<v1::Endpoint>>,
}

/// Stream at one server.
#[derive(Debug)]
struct OpenStream {
    progress: Progress,
    incoming: Incoming,
}

/// Beat by which a server with a leader has vouched for the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    arrived: Instant,
    /// Age of the leader's word at that time.
    lag: Duration,
    /// Time after its arrival at which the next one is overdue.
    pub(crate) lasts: Duration,
}

/// Freshness as the last event has stated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reported {
    Nothing,
    Confirmed(Confirmation),
    Stale,
}

/// Effect of a message.
enum Step {
    Changed(Vec<InstanceChange>),
    /// The server is of no use. Another one may be.
    Leave(Error),
}

impl Feed {
    /// Names of the services that have instances, in lower case and in order.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.lists.services()
    }

    /// Instances of a service with their nodes and checks, ordered by node and id. Held ones are passing, as in every
    /// answer of the servers. The outputs of checks may be outdated.
    pub fn instances(&self, service: &str) -> impl ExactSizeIterator<Item = &Arc<v1::Endpoint>> + use<'_> {
        self.lists.instances(service)
    }

    /// Id of the cluster that the copy comes from. It changes if another cluster takes over the addresses, such as
    /// one that was restored or began empty.
    pub fn cluster_id(&self) -> &str {
        &self.lists.cluster_id
    }

    /// Time since a leader has confirmed the copy. `None` only for a stale client, until one has.
    pub fn age(&self) -> Option<Duration> {
        self.confirmation.map(|confirmation| confirmation.arrived.elapsed() + confirmation.lag)
    }

    /// Returns the reason for which the copy may be outdated: a confirmation is 3.5 s overdue, its server has no
    /// leader, or the credential is refused. It also becomes so while nobody calls [`next`](Self::next).
    pub fn problem(&self) -> Option<Error> {
        match (&self.problem, self.confirmation) {
            (Some(problem), _) => Some(problem.clone()),
            (None, Some(Confirmation { arrived, lasts, .. })) => {
                (Instant::now() >= arrived + lasts).then(|| unconfirmed(lasts))
            }
            (None, None) => Some(Error::NoLeader),
        }
    }

    #[cfg(feature = "resolver")]
    pub(crate) fn confirmation(&self) -> Option<Confirmation> {
        self.confirmation
    }

    /// Waits for the next news, and updates the copy. Retries while no server can be reached. Dropping the future
    /// loses nothing.
    ///
    /// # Errors
    /// [`Error::Refused`], as for a revoked credential. The copy stays, and a further call tries again after a pause,
    /// with the present content of the token file.
    pub async fn next(&mut self) -> Result<FeedEvent> {
        let event = Box::pin(anywhere(self.next_event())).await;
        if let Err(error) = &event {
            (self.problem, self.reported) = (Some(error.clone()), Reported::Stale);
        }
        event
    }

    async fn next_event(&mut self) -> Result<FeedEvent> {
        loop {
            let confirmation = match (self.problem(), self.confirmation) {
                (Some(problem), _) if self.reported != Reported::Stale => {
                    self.reported = Reported::Stale;
                    return Ok(FeedEvent::Stale(problem));
                }
                (None, Some(confirmation)) if self.reported != Reported::Confirmed(confirmation) => {
                    self.reported = Reported::Confirmed(confirmation);
                    return Ok(FeedEvent::Confirmed);
                }
                (problem, confirmation) => confirmation.filter(|_| problem.is_none()),
            };
            match self.step(confirmation.map(|it| it.arrived + it.lasts)).await? {
                Step::Changed(changes) if changes.is_empty() => {}
                Step::Changed(changes) => return Ok(FeedEvent::Changed(changes)),
                Step::Leave(reason) => self.leave(&reason),
            }
        }
    }

    async fn read_snapshot(&mut self) -> Result<()> {
        let pool = self.settings.caller.pool.clone();
        let mut until = Instant::now() + pool.deadline();
        let (mut left_for, mut most_pieces) = (None, 0);
        while !self.stream.as_ref().is_some_and(|stream| stream.progress.is_live()) {
            if Instant::now() >= until {
                let awaits_leader = self.stream.as_ref().is_some_and(|it| it.progress.awaits_leader());
                let silence = || Error::Deadline("no server has sent the instances in time".into());
                return Err(if awaits_leader { Error::NoLeader } else { left_for.unwrap_or_else(silence) });
            }
            let step = if self.stream.is_some() {
                self.step(Some(until)).await?
            } else {
                let request = || self.settings.subscriptions.request(&self.lists);
                match self.messages.first_until(until, request).await {
                    // The time may have run out only because of the servers before.
                    Err(error @ Error::Unreachable(_)) => return Err(left_for.unwrap_or(error)),
                    first => self.take(first.map(Received::First))?,
                }
            };
            // Only more pieces than ever before count, because one stream after another may fail.
            if let Some(stream) = self.stream.as_ref().filter(|stream| stream.progress.pieces > most_pieces) {
                most_pieces = stream.progress.pieces;
                until = Instant::now() + pool.deadline();
            }
            if let Step::Leave(reason) = step {
                self.leave(&reason);
                left_for = Some(reason);
                if self.pause.is_some_and(|pause| Instant::now() + pause >= until) {
                    until = Instant::now();
                }
            }
        }
        Ok(())
    }

    /// Handles the next message, or the lack of one. Returns without a change at `until`.
    async fn step(&mut self, until: Option<Instant>) -> Result<Step> {
        let leave_at = self.stream.as_ref().map(|stream| stream.progress.leave_at());
        let receiving = self.messages.next(|| self.settings.subscriptions.request(&self.lists));
        let received = match leave_at.into_iter().chain(until).min() {
            Some(end) => timeout_at(end, receiving).await.ok(),
            None => Some(receiving.await),
        };
        match (received, &self.stream) {
            (Some(received), _) => self.take(received),
            (None, Some(stream)) if stream.progress.leave_at() <= Instant::now() => {
                Ok(Step::Leave(stream.progress.reason_to_leave()))
            }
            (None, _) => Ok(Step::Changed(Vec::new())),
        }
    }

    fn take(&mut self, received: Result<Received<v1::FollowResponse>>) -> Result<Step> {
        let step = received.and_then(|received| self.apply(received));
        let Err(error) = step else { return step };
        self.stream = None;
        self.messages.close(*self.pause.insert(longer(self.pause)));
        Err(error)
    }

    fn apply(&mut self, received: Received<v1::FollowResponse>) -> Result<Step> {
        let arrived = self.messages.arrived;
        let message = match received {
            Received::First(message) => {
                let Caller { pool, consistency } = &self.settings.caller;
                let accepts_stale = *consistency == v1::Consistency::Stale;
                let count = self.settings.subscriptions.len();
                let progress =
                    Progress::new(count, accepts_stale, pool.deadline(), arrived).after(self.lists.index);
                self.stream = Some(OpenStream { progress, incoming: Incoming::default() });
                message
            }
            Received::Further(message) => message,
        };
        let Some(OpenStream { progress, incoming }) = &mut self.stream else {
            return Ok(Step::Changed(Vec::new()));
        };
        let was_live = progress.is_live();
        let mut beat_index = None;
        match message.kind {
            Some(Message::Update(update)) => {
                progress.updated(arrived);
                incoming.collect(update)?;
            }
            Some(Message::Synced(_)) => progress.synced(arrived),
            Some(Message::Ended(end)) => {
                let failure = failure_of(&end);
                return if failure.retry == Retry::Safe {
                    Ok(Step::Leave(failure.error))
                } else {
                    Err(failure.error)
                };
            }
            Some(Message::Beat(beat)) => {
                if let Err(reason) = progress.beat(&beat, arrived) {
                    return Ok(Step::Leave(reason));
                }
                beat_index = Some(beat.index);
                incoming.cluster_id = beat.cluster_id;
            }
            None => {}
        }
        if !progress.is_live() {
            return Ok(Step::Changed(Vec::new()));
        }
        let changes = if was_live { self.lists.update(incoming) } else { self.lists.replace(incoming) }?;
        if let Some(index) = beat_index {
            self.lists.index = index.max(incoming.index);
        }
        if beat_index.is_some() || !was_live {
            if let Some(confirmation) = progress.confirmation {
                (self.confirmation, self.problem, self.pause) = (Some(confirmation), None, None);
            } else {
                self.problem = Some(Error::NoLeader);
            }
        }
        Ok(Step::Changed(changes))
    }

    fn leave(&mut self, reason: &Error) {
        self.stream = None;
        self.messages.leave(reason, *self.pause.insert(longer(self.pause)));
    }
}

/// Error for a copy that no server has confirmed for this time.
pub(crate) fn unconfirmed(time: Duration) -> Error {
    Error::Unreachable(format!("the instances were not confirmed for {} s", time.as_secs()).into())
}

/// Converts the end of a subscription into the failure of a call.
fn failure_of(end: &v1::SubscriptionEnd) -> Failure {
    let mut status = Status::new(Code::from_i32(end.status), end.message.clone());
    if let Ok(code) = end.code.parse() {
        status.metadata_mut().insert("spine-code", code);
    }
    Failure::of(&status, Kind::Read, "the feed")
}
