//! Watches: streams of changes that survive the failure of a server.

use std::time::{Duration, Instant};

use futures::{Stream, stream};
use spine_proto::v1::{self, topic::Topic as WireTopic};

use crate::{
    IntoBytes,
    error::Result,
    kv::KeyRange,
    pool::{Caller, MessageTiming, Received, ResumedStream},
};

/// Time allowed for the network, in addition to the interval at which the server promises a message.
const GRACE: Duration = Duration::from_secs(5);

/// Creates watches, which are streams of changes.
#[derive(Clone, Debug)]
pub struct Watch(Caller);

/// Subject of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Keys.
    Keys(KeyRange),
    /// The instances of a service, and their checks.
    Service(String),
    /// A node and its own checks.
    Node(String),
    /// Names of all services, and their tags.
    Services,
    /// All nodes.
    Nodes,
    /// All instances.
    Instances,
    /// All checks.
    Checks,
    /// The servers of the cluster.
    Servers,
    /// Everything.
    Everything,
    /// User events. [`Events::follow`](crate::Events::follow) returns their content.
    UserEvents,
    /// The split of a service, and its subsets. [`Mesh::get_split`](crate::Mesh::get_split) returns the split.
    Split(String),
    /// The instances of a service in the copy of a link. Events only say that they have changed.
    CopiedService {
        /// Name of the link.
        link: String,
        /// Name of the service.
        service: String,
    },
    /// Names and statuses of the links.
    Links,
    /// The versions of a secret. [`Secrets::follow`](crate::Secrets::follow) returns their values.
    Secret(String),
}

impl Topic {
    /// One key.
    pub fn key<M>(key: impl IntoBytes<M>) -> Self {
        Self::Keys(KeyRange::Key(key.convert()))
    }

    /// All keys that begin with these bytes.
    pub fn prefix<M>(prefix: impl IntoBytes<M>) -> Self {
        Self::Keys(KeyRange::Prefix(prefix.convert()))
    }

    /// The instances of a service, and their checks.
    pub fn service(name: impl Into<String>) -> Self {
        Self::Service(name.into())
    }
}

impl Watch {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Creates a request for a watch of these topics.
    pub fn topics(&self, topics: impl IntoIterator<Item = Topic>) -> WatchRequest {
        let topics = topics.into_iter().map(Into::into).collect();
        let progress_interval_ms = 10_000;
        WatchRequest {
            caller: self.0.clone(),
            request: v1::WatchRequest { topics, progress_interval_ms, ..v1::WatchRequest::default() },
            grace: GRACE,
        }
    }
}

/// Watch that is not started yet.
#[derive(Clone, Debug)]
#[must_use]
pub struct WatchRequest {
    caller: Caller,
    request: v1::WatchRequest,
    grace: Duration,
}

impl WatchRequest {
    /// Sends the changes after this index, such as the `applied_index` of a response. Default: the changes
    /// from now on.
    pub fn after(mut self, index: u64) -> Self {
        self.request.from_index = Some(index);
        self
    }

    /// Includes each row as it was before the change.
    pub fn with_before(mut self) -> Self {
        self.request.with_before = true;
        self
    }

    /// Ends the watch with [`Error::Refused`](crate::Error::Refused) if the credential may read only a part of a
    /// [`Topic::Keys`], or nothing of it. Otherwise the changes of such keys are left out silently. Under
    /// public discovery, a topic of which nothing may be read is always refused.
    pub fn all_keys(mut self) -> Self {
        self.request.all_keys = true;
        self
    }

    /// Sets the time without events after which the server sends an empty batch, from 100 ms to 10 min.
    /// Default: 10 s.
    pub fn progress_every(mut self, interval: Duration) -> Self {
        self.request.progress_interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1);
        self
    }

    /// Leaves a server as soon as it has been silent for two intervals.
    pub(crate) fn without_grace(self) -> Self {
        Self { grace: Duration::ZERO, ..self }
    }

    /// Starts the watch. Returns when a server has confirmed the index at which the stream begins.
    ///
    /// # Errors
    /// Those of every read, and [`Error::Compacted`](crate::Error::Compacted).
    pub async fn start(self) -> Result<WatchStream> {
        let Self { caller, request, grace } = self;
        let silence_max = Duration::from_millis(request.progress_interval_ms) * 2 + grace;
        let mut messages =
            ResumedStream::new(caller.pool, MessageTiming { begins_at_once: true, silence_max });
        let first = messages.first(|| request.clone()).await?;
        let mut stream = WatchStream { request, delivered_ahead: 0, messages };
        stream.begin(first);
        Ok(stream)
    }
}

/// Events in the order in which they happened.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// Events; empty if nothing happened up to `index`.
    pub events: Vec<v1::Event>,
    /// All events up to this index were delivered, so a new watch can continue after it. The last events may
    /// have a greater index whose remaining events are still to come.
    pub index: u64,
}

/// Active watch. If its server fails, it continues at another one, without gaps or repetitions.
///
/// A watch that isn't read keeps about 1 MiB of events, and delays nothing else. It gets the further events when it is
/// read again, or ends with [`Error::Compacted`](crate::Error::Compacted) if the cluster no longer has them.
#[derive(Debug)]
pub struct WatchStream {
    /// Request for the rest. All events up to its `from_index` were delivered.
    request: v1::WatchRequest,
    /// Number of delivered events after that index. They are the first ones of an index whose events arrive
    /// in several messages. A new stream repeats them.
    delivered_ahead: usize,
    messages: ResumedStream<v1::WatchResponse>,
}

impl WatchStream {
    /// Index up to which all events were delivered.
    pub fn index(&self) -> u64 {
        self.request.from_index.unwrap_or_default()
    }

    /// Waits for the next events. Retries while no server can be reached. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Those that a retry can't resolve: [`Error::Refused`](crate::Error::Refused) and
    /// [`Error::Compacted`](crate::Error::Compacted). The latter also occurs if the cluster's data were restored or
    /// started anew in the meantime.
    pub async fn next(&mut self) -> Result<Batch> {
        loop {
            let (from, mut skip) = (self.index(), self.delivered_ahead);
            let trim = move |message: &mut v1::WatchResponse| {
                let repeated = skip.min(message.events.len());
                skip -= repeated;
                message.events.drain(..repeated);
                repeated == 0 || !message.events.is_empty() || message.index > from
            };
            match self.messages.next_trimmed(|| self.request.clone(), trim).await? {
                Received::First(message) => self.begin(message),
                Received::Further(message) => return Ok(self.take(message)),
            }
        }
    }

    /// Time at which the last batch arrived from its server.
    pub(crate) fn arrived(&self) -> Instant {
        self.messages.arrived.into_std()
    }

    /// Converts the watch into a [`Stream`], which ends with its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Batch>> {
        stream::unfold(Some(self), |this| async move {
            let mut this = this?;
            match this.next().await {
                Ok(batch) => Some((Ok(batch), Some(this))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }

    /// Takes the first message of a stream, which is not a batch.
    fn begin(&mut self, first: v1::WatchResponse) {
        self.request.from_index.get_or_insert(first.index);
        // The index only has a meaning in this cluster, so the watch must not continue at a cluster that
        // replaced it.
        if !first.cluster_id.is_empty() {
            self.request.cluster_id = first.cluster_id;
        }
    }

    /// Updates the position.
    fn take(&mut self, message: v1::WatchResponse) -> Batch {
        let v1::WatchResponse { events, index, .. } = message;
        let index = index.max(self.index());
        if index > self.index() {
            self.delivered_ahead = 0;
        }
        self.delivered_ahead += events.iter().filter(|event| event.index > index).count();
        self.request.from_index = Some(index);
        Batch { events, index }
    }
}

impl From<Topic> for v1::Topic {
    fn from(topic: Topic) -> Self {
        let topic = match topic {
            Topic::Keys(range) => WireTopic::Keys(range.into()),
            Topic::Service(name) => WireTopic::Service(name),
            Topic::Node(name) => WireTopic::Node(name),
            Topic::Services => WireTopic::Services(v1::Services {}),
            Topic::Nodes => WireTopic::Nodes(v1::Nodes {}),
            Topic::Instances => WireTopic::Instances(v1::Instances {}),
            Topic::Checks => WireTopic::Checks(v1::Checks {}),
            Topic::Servers => WireTopic::Servers(v1::Servers {}),
            Topic::Everything => WireTopic::Everything(v1::Everything {}),
            Topic::UserEvents => WireTopic::UserEvents(v1::UserEvents {}),
            Topic::Split(service) => WireTopic::Split(service),
            Topic::CopiedService { link, service } => {
                WireTopic::CopiedService(v1::CopiedService { link, service })
            }
            Topic::Secret(name) => WireTopic::Secret(name),
            Topic::Links => WireTopic::Links(v1::AllLinks {}),
        };
        Self { topic: Some(topic) }
    }
}
