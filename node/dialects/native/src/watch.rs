//! Watches: a position in the change log, and a set of topics. Between two messages a stream holds the events
//! of at most one batch.

use std::{pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, stream};
use prost::Message;
use spine_core::{ConfigKind, Event, Index, Interest, Rejection, Topic, WatchedKeys, stored::ConfigKey};
use spine_proto::v1::{self, watch_server::Watch};
use spine_registry::{
    memory::{Reservation, Use},
    read::Read,
    registry::{Context, Error, Registry},
};
use tonic::{Request, Response, Status};

use super::{Api, decode, encode, status, unbuffered, unless_cut_off};
use crate::limits;

/// Default interval of messages without events.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(10);

/// Memory of an event that was read from the log. Its rows are those of the state.
const EVENT_BYTES: u64 = 512;
/// Number of events that are a part of what every watch counts for.
const UNCOUNTED_EVENTS: usize = 8;

#[tonic::async_trait]
impl Watch for Api {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (cx, request) = self.open(request);
        let sender = EventSender::begin(self, cx, request).await?;
        Ok(unbuffered::response(self.registry.memory(), stream::unfold(Some(sender), next_message)))
    }
}

/// State of a watch's stream between two messages.
struct EventSender {
    registry: Arc<dyn Registry>,
    cx: Context,
    interest: Interest,
    with_before: bool,
    all_keys: bool,
    idle: Duration,
    /// Index up to which all events were sent.
    position: Index,
    /// Events that were fetched and not sent yet, newest first. All of them are after `position`.
    pending: Vec<Event>,
    /// Value of `position` once all `pending` events are sent.
    through: Index,
    /// Set until the first message is sent, which contains the start index.
    opening: bool,
    _waiter: Reservation,
    /// Memory of the last batch, if it has many events.
    batch_memory: Option<Reservation>,
}

async fn next_message(
    sender: Option<EventSender>,
) -> Option<(Result<v1::WatchResponse, Status>, Option<EventSender>)> {
    let mut sender = sender?;
    let registry = sender.registry.clone();
    match unless_cut_off(&*registry, sender.next()).await {
        Ok(message) => Some((Ok(message), Some(sender))),
        Err(status) => Some((Err(status), None)),
    }
}

impl EventSender {
    async fn begin(api: &Api, cx: Context, request: v1::WatchRequest) -> Result<Self, Status> {
        let interest = interest(request.topics)?;
        let idle = match request.progress_interval_ms {
            0 => PROGRESS_DEFAULT,
            asked => {
                Duration::from_millis(asked).clamp(limits::WATCH_PROGRESS_MIN, limits::WATCH_PROGRESS_MAX)
            }
        };
        let position = match request.from_index {
            Some(index) => resume(api, &cx, Index(index), &request.cluster_id).await?,
            // The start index includes every write that was acknowledged before the request.
            None => api.registry.consistent_view(&cx).await?.index(),
        };
        api.registry.newest_view(&cx).ask(&WatchedKeys(&interest))?;
        Ok(Self {
            registry: api.registry.clone(),
            cx,
            interest,
            with_before: request.with_before,
            all_keys: request.all_keys,
            idle,
            position,
            pending: Vec::new(),
            through: position,
            opening: true,
            _waiter: api.registry.memory().try_reserve_waiter()?,
            batch_memory: None,
        })
    }

    /// Waits for the next message. Dropping the future loses nothing.
    async fn next(&mut self) -> Result<v1::WatchResponse, Status> {
        if std::mem::take(&mut self.opening) {
            return Ok(v1::WatchResponse {
                events: Vec::new(),
                index: self.position.0,
                cluster_id: self.registry.status().cluster_id.to_string(),
            });
        }
        if self.pending.is_empty() {
            self.batch_memory = None;
        }
        while self.pending.is_empty() && !self.fetch().await? {}
        Ok(self.message())
    }

    /// Reads the next batch into `pending`. Returns false if it had to wait for memory instead.
    async fn fetch(&mut self) -> Result<bool, Status> {
        let mut cursor = self.registry.events(&self.cx, self.interest.clone(), self.position);
        if self.all_keys {
            cursor = cursor.requiring_all_keys();
        }
        let batch = cursor.next(Some(self.idle)).await?;
        if batch.events.is_empty() {
            // The client may have lost its rights since the start.
            self.registry.newest_view(&self.cx).ask(&WatchedKeys(&self.interest))?;
        }
        let memory = self.registry.memory();
        let needed = EVENT_BYTES * batch.events.len() as u64;
        if batch.events.len() > UNCOUNTED_EVENTS {
            let reserved = self.batch_memory.get_or_insert_with(|| memory.count(Use::Responses, 0));
            if reserved.try_resize(needed).is_err() {
                // One deletion may have thousands of events, and wakes all its watchers at once.
                drop(batch);
                self.batch_memory = None;
                let client = spine_registry::fair::Client::of(&*self.registry, &self.cx);
                self.batch_memory = Some(memory.reserve(&client, Use::Responses, needed).await?);
                return Ok(false);
            }
        }
        self.through = batch.through;
        self.pending = batch.events;
        self.pending.reverse();
        Ok(true)
    }

    /// Takes pending events for one message, up to its limits, but at least one.
    fn message(&mut self) -> v1::WatchResponse {
        let mut events = Vec::new();
        let mut bytes = 0;
        while let Some(event) = self.pending.last() {
            let encoded = encode::event(event, self.with_before);
            bytes += encoded.encoded_len();
            let is_full = bytes > limits::PAGE_BYTES_MAX || events.len() == limits::WATCH_MESSAGE_EVENTS_MAX;
            if is_full && !events.is_empty() {
                break;
            }
            events.push(encoded);
            self.pending.pop();
        }
        if let Some(next) = self.pending.last().map(|event| event.index) {
            // Later requests are read again, because their events would keep values that the log has dropped.
            self.pending.retain(|event| event.index == next);
            self.through = next;
        } else {
            self.pending = Vec::new();
        }
        self.position = match self.pending.last() {
            None => self.through,
            // Not all events of the next index are sent yet, so a stream that breaks here must send them
            // again.
            Some(next) => Index(next.index.0 - 1).max(self.position),
        };
        v1::WatchResponse { events, index: self.position.0, cluster_id: String::new() }
    }
}

fn interest(topics: Vec<v1::Topic>) -> Result<Interest, Error> {
    if topics.len() > limits::WATCH_TOPICS_MAX {
        return Err(
            Rejection::TooMany { what: "topics".into(), limit: limits::WATCH_TOPICS_MAX as u64 }.into()
        );
    }
    let mut interest = Interest::new();
    for topic in topics {
        let topic = decode::topic(topic)?;
        // The subsets of a split are part of its meaning.
        if let Topic::ConfigEntry(split) = &topic {
            interest.push(Topic::ConfigEntry(ConfigKey::new(ConfigKind::ServiceResolver, &split.name)));
        }
        interest.push(topic);
    }
    if interest.is_empty() {
        return decode::invalid("a watch needs a topic");
    }
    Ok(interest)
}

/// Start index for a client that has received all events up to `position` of the given cluster.
///
/// An index is only valid in one history of a cluster. After a restore, for example, the same index stands
/// for other events, and a stream that continued from it would silently skip changes.
async fn resume(api: &Api, cx: &Context, position: Index, cluster: &str) -> Result<Index, Status> {
    let mut view = api.registry.newest_view(cx);
    if position > view.index() {
        // This server may only lag behind the one that sent the index.
        view = api.registry.consistent_view(cx).await?;
    }
    let same_cluster = cluster.is_empty() || cluster == &*api.registry.status().cluster_id;
    if same_cluster && position <= view.index() {
        Ok(position)
    } else {
        Err(status::of_other_history(position, &view))
    }
}
