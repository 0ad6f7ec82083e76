//! Stream that continues at another server when its own fails.

use prost::Message;
use tokio::time::Instant;
use tonic::Streaming;

use super::{
    Pool, ServerRotation,
    read_ahead::{Pace, ReadAhead, Step},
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
    pace: Pace,
    open: Option<ReadAhead<T>>,
    /// Set from the opening of a stream to its first message.
    is_new: bool,
}

/// Message of a [`ResumedStream`].
pub(crate) enum Received<T> {
    /// The first one in response to a request.
    First(T),
    Further(T),
}

impl<T: Message + 'static> ResumedStream<T> {
    pub(crate) fn new(pool: Pool, pace: Pace) -> Self {
        Self { rotation: ServerRotation::new(pool), pace, open: None, is_new: false }
    }

    /// Opens the stream within the deadline of a call, and returns its first message.
    pub(crate) async fn first<R>(&mut self, request: impl Fn() -> R) -> Result<T>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        let until = Instant::now() + self.rotation.pool.deadline();
        let (Received::First(message) | Received::Further(message)) =
            anywhere(self.receive(Some(until), request)).await?;
        Ok(message)
    }

    /// Waits for the next message, and retries while no server can be reached. `request` makes the request for the
    /// messages that were not returned yet.
    pub(crate) async fn next<R>(&mut self, request: impl Fn() -> R) -> Result<Received<T>>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        anywhere(self.receive(None, request)).await
    }

    async fn receive<R>(&mut self, until: Option<Instant>, request: impl Fn() -> R) -> Result<Received<T>>
    where
        R: Rpc<Response = Streaming<T>>,
    {
        self.open.take_if(|open| open.task.is_foreign());
        loop {
            self.rotation.pause().await;
            let open = self.open.get_or_insert_with(|| {
                let end = self.rotation.begin();
                let end = until.map_or(end, |until| until.min(end));
                let ServerRotation { pool, server, .. } = &self.rotation;
                ReadAhead::open(pool.clone(), server.clone(), request(), self.pace, end)
            });
            match open.next().await {
                Some(Step::Opened) => {
                    self.is_new = true;
                    self.rotation.served();
                }
                Some(Step::Message(message)) if self.is_new => {
                    self.is_new = false;
                    return Ok(Received::First(message));
                }
                Some(Step::Message(message)) => return Ok(Received::Further(message)),
                Some(Step::Closed) => self.open = None,
                Some(Step::Failed(failure)) => self.failed(failure, until)?,
                None => self.failed(Failure::silence(Kind::Read, &self.rotation.server.label), until)?,
            }
        }
    }

    /// Records the end of a stream. Returns the error if no other attempt follows.
    fn failed(&mut self, failure: Failure, until: Option<Instant>) -> Result<()> {
        self.open = None;
        if failure.retry != Retry::Safe {
            return Err(failure.error);
        }
        self.rotation.failed_with(&failure.error);
        let pool = &self.rotation.pool;
        let gives_up =
            !pool.waits() && self.rotation.all_failed() && matches!(failure.error, Error::Unreachable(_));
        if until.is_some_and(|until| gives_up || self.rotation.pauses_beyond(until)) {
            return Err(pool.in_context(failure.error));
        }
        pool.shared.log.retry(&failure.error);
        Ok(())
    }
}
