//! User events: short messages to all clients that wait for them.

use std::collections::VecDeque;

use bytes::Bytes;
use spine_proto::v1;
use tokio::sync::oneshot;

use crate::{
    Client, Topic, Watch, WatchStream,
    error::{Error, Kind, Result},
    pool::Caller,
    runtime::{CallerTask, anywhere},
};

/// Sends and receives user events. The cluster keeps the newest 256.
#[derive(Clone, Debug)]
pub struct Events(Caller);

impl Client {
    /// User events.
    pub fn events(&self) -> Events {
        Events(self.kv.caller().clone())
    }
}

impl Events {
    /// Sends an event of up to 4 KiB, and returns its index.
    pub async fn fire(&self, name: &str, payload: impl Into<Bytes>) -> Result<u64> {
        self.fire_with(v1::FireEventRequest {
            name: name.to_owned(),
            payload: payload.into(),
            audience: None,
        })
        .await
    }

    /// Sends an event, with a request that can say whom it is for.
    pub async fn fire_with(&self, request: v1::FireEventRequest) -> Result<u64> {
        Ok(self.0.pool.call_numbered(request).await?.index)
    }

    /// Lists the kept events with this name, the oldest first. An empty name selects all.
    pub async fn list(&self, name: &str) -> Result<Vec<v1::UserEvent>> {
        Ok(self.list_after(name, 0).await?.events)
    }

    /// Follows the events with this name from now on. An empty name selects all.
    pub async fn follow(&self, name: &str) -> Result<EventStream> {
        // A stale list might lack an event that the watch has reported.
        let events = Self(Caller { consistency: v1::Consistency::Linearizable, ..self.0.clone() });
        let position = events.list_after(name, u64::MAX).await?.header.unwrap_or_default().applied_index;
        let watch = Watch::new(events.0.clone()).topics([Topic::UserEvents]).after(position).start().await?;
        Ok(EventStream {
            events,
            name: name.to_owned(),
            watch,
            position,
            is_behind: false,
            listing: None,
            pending: VecDeque::new(),
        })
    }

    async fn list_after(&self, name: &str, after_index: u64) -> Result<v1::ListEventsResponse> {
        let request =
            v1::ListEventsRequest { name: name.to_owned(), after_index, consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }
}

/// Stream of user events. If its server fails, it continues at another one.
#[derive(Debug)]
pub struct EventStream {
    events: Events,
    name: String,
    watch: WatchStream,
    /// Index up to which all events were read.
    position: u64,
    /// Set if the watch has reported events after `position`.
    is_behind: bool,
    /// Read of these events.
    listing: Option<(CallerTask, oneshot::Receiver<Result<v1::ListEventsResponse>>)>,
    /// Events that were read and not returned yet.
    pending: VecDeque<v1::UserEvent>,
}

impl EventStream {
    /// Waits for the next event. Each is returned once, in order. A reader that falls more than 256 events behind
    /// misses the older ones. Dropping the future loses nothing.
    ///
    /// # Errors
    /// Those of [`WatchStream::next`] and of every read.
    pub async fn next(&mut self) -> Result<v1::UserEvent> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Ok(event);
            }
            if self.is_behind {
                let listed = anywhere(self.list()).await?;
                self.position = listed.header.unwrap_or_default().applied_index;
                self.pending = listed.events.into();
                self.is_behind = false;
            } else {
                let batch = self.watch.next().await?;
                self.is_behind = batch.events.iter().any(|event| event.index > self.position);
            }
        }
    }

    async fn list(&mut self) -> Result<v1::ListEventsResponse> {
        self.listing.take_if(|(task, _)| task.is_foreign());
        let (_, listed) = self.listing.get_or_insert_with(|| {
            let (events, name, position) = (self.events.clone(), self.name.clone(), self.position);
            let (report, listed) = oneshot::channel();
            (
                CallerTask::spawn(async move { drop(report.send(events.list_after(&name, position).await)) }),
                listed,
            )
        });
        let listed = listed.await;
        self.listing = None;
        listed.unwrap_or_else(|_| Err(Error::Config("the runtime has shut down".into())))
    }
}
