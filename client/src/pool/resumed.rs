//! Stream that continues at another server when its own fails.

use std::time::Duration;

use prost::Message;
use tokio::time::Instant;
use tonic::Streaming;

use super::{
    Pool,
    read_ahead::{MessageTiming, ReadAhead, StreamEvent},
    rotation::ServerRotation,
};
use crate::{
    error::{Error, Failure, Kind, Result, Retry},
    rpc::Rpc,
    runtime::anywhere,
};

/// Messages from one server after another. Its state is all here, so that a wait can be cancelled at any point.
#[derive(Debug)]
pub(crate) struct ResumedStream<T> {
    rotation: ServerRotation,
    timing: MessageTiming,
    open: Option<ReadAhead<T>>,
    /// Set from the opening of a stream to its first message.
    is_new: bool,
    /// Set while `open` is a stream that its server serves.
    is_served: bool,
    /// Arrival of the last message that was returned. It may have waited in the buffer since.
    pub(crate) arrived: Instant,
}

/// Message of a [`ResumedStream`].
pub(crate) enum Received<T> {
    /// The first one in response to a request.
    First(T),
    Further(T),
}

impl<T: Message + 'static> ResumedStream<T> {
    pub(crate) fn new(pool: Pool, timing: MessageTiming) -> Self {
        Self {
            rotation: ServerRotation::new(pool),
            timing,
            open: None,
            is_new: false,
            is_served: false,
            arrived: Instant::now(),
        }
    }

    /// Opens the stream within the deadline of a call, and returns its first message.
    pub(crate) async fn first<R>(&mut self, request: impl Fn() -> R) -> Result<T>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        self.first_until(Instant::now() + self.rotation.pool.deadline(), request).await
    }

    /// The same with another deadline.
    pub(crate) async fn first_until<R>(&mut self, until: Instant, request: impl Fn() -> R) -> Result<T>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        let (Received::First(message) | Received::Further(message)) =
            anywhere(self.receive(Some(until), request, |_| true)).await?;
        Ok(message)
    }

    /// Waits for the next message, and retries while no server can be reached. `request` makes the request for the
    /// messages that were not returned yet.
    pub(crate) async fn next<R>(&mut self, request: impl Fn() -> R) -> Result<Received<T>>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        self.next_trimmed(request, |_| true).await
    }

    /// Like [`next`](Self::next), for a request that can't leave out all that was returned. Each new stream gets a
    /// clone of `trim`, which removes the repeats from a further message, and returns false if nothing is left.
    pub(crate) async fn next_trimmed<R>(
        &mut self,
        request: impl Fn() -> R,
        trim: impl FnMut(&mut T) -> bool + Clone + Send + 'static,
    ) -> Result<Received<T>>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        anywhere(self.receive(None, request, trim)).await
    }

    /// Leaves the server, whose messages or silence have shown it to be of no use. Does nothing if the stream has
    /// moved on by itself.
    pub(crate) fn leave(&mut self, reason: &Error, pause: Duration) {
        if self.is_served && !self.is_new && self.open.take().is_some() {
            self.rotation.failed(reason);
            self.rotation.pause_for(pause);
        }
    }

    /// Closes the stream. It is opened again at the same server.
    pub(crate) fn close(&mut self, pause: Duration) {
        self.open = None;
        self.rotation.pause_for(pause);
    }

    async fn receive<R>(
        &mut self,
        until: Option<Instant>,
        request: impl Fn() -> R,
        trim: impl FnMut(&mut T) -> bool + Clone + Send + 'static,
    ) -> Result<Received<T>>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        let (mut tried, mut has_moved) = (None, false);
        self.open.take_if(|open| open.task.is_foreign());
        loop {
            self.rotation.pause().await;
            let open = self.open.get_or_insert_with(|| {
                self.is_served = false;
                let end = self.rotation.begin();
                let end = until.map_or(end, |until| until.min(end));
                let ServerRotation { pool, server, .. } = &self.rotation;
                ReadAhead::open(pool.clone(), server.clone(), request(), trim.clone(), self.timing, end)
            });
            let failure = match open.next().await {
                Some(StreamEvent::Opened) => {
                    (self.is_new, self.is_served) = (true, true);
                    self.rotation.served();
                    continue;
                }
                Some(StreamEvent::Message(message, arrived)) => {
                    self.arrived = arrived;
                    let is_first = std::mem::take(&mut self.is_new);
                    return Ok(if is_first { Received::First(message) } else { Received::Further(message) });
                }
                Some(StreamEvent::Closed) => {
                    self.open = None;
                    continue;
                }
                Some(StreamEvent::Failed(failure)) => failure,
                None => Failure::silence(Kind::Read, &self.rotation.server.label),
            };
            self.open = None;
            let pool = self.rotation.pool.clone();
            if failure.retry != Retry::Safe || pool.shared.is_in_process && failure.was_not_sent() {
                return Err(failure.error);
            }
            let tried = tried.get_or_insert_with(|| pool.shared.servers.list());
            self.rotation.failed(&failure.error);
            if let Some(until) = until {
                let gives_up = !pool.waits()
                    && self.rotation.all_failed()
                    && matches!(failure.error, Error::Unreachable(_));
                if gives_up && !has_moved && pool.shared.servers.have_moved(tried, until).await {
                    has_moved = true;
                    self.rotation.reset();
                } else if gives_up || self.rotation.pauses_beyond(until) {
                    return Err(pool.in_context(failure.error));
                }
            }
            pool.shared.log.retry(&failure.error);
        }
    }
}
