//! One stream at one server, read by a task.
//!
//! The task opens the stream and times its silence, so neither starts anew when the reader is cancelled. If the
//! reader stops, the task closes the stream once its buffer is full. Otherwise the rest would wait in the server, and
//! in agents and proxies, where it holds up the other streams of the connection.

use std::{sync::Arc, time::Duration};

use prost::Message;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, timeout, timeout_at},
};
use tonic::{Streaming, transport::Channel};

use super::{Pool, Traffic, server::Server, silence::Waiting};
use crate::{
    error::{Failure, Kind},
    limits::READ_AHEAD_BYTES_MAX,
    rpc::Rpc,
    runtime::CallerTask,
};

/// Time for which a full buffer waits for its reader.
const UNREAD_MAX: Duration = Duration::from_secs(1);
/// Size that is added for each buffered message, so that the number of empty ones has a limit too.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// Promises of a server about the times of a stream's messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Set if the first message follows the request at once.
    pub(crate) begins_at_once: bool,
    /// Longest time between two messages.
    pub(crate) silence_max: Duration,
}

/// Step of a stream.
#[derive(Debug)]
pub(super) enum Step<T> {
    /// The server serves the stream.
    Opened,
    Message(T),
    /// The stream has ended without a fault of the server, and must be opened again.
    Closed,
    Failed(Failure),
}

/// Stream whose messages are buffered for its reader.
#[derive(Debug)]
pub(super) struct ReadAhead<T> {
    /// The permits limit its length.
    steps: mpsc::UnboundedReceiver<(Step<T>, Option<OwnedSemaphorePermit>)>,
    pub(super) task: CallerTask,
}

impl<T: Message + 'static> ReadAhead<T> {
    /// Starts to open a stream, which must succeed before `end`.
    pub(super) fn open<R: Rpc<Response = Streaming<T>>>(
        pool: Pool,
        server: Arc<Server>,
        request: R,
        pace: Pace,
        end: Instant,
    ) -> Self {
        let (sender, steps) = mpsc::unbounded_channel();
        let task = CallerTask::spawn(async move {
            let waiting = Waiting::new(&pool.shared, &server, Instant::now());
            let opened = if server.awaits_lookup() {
                pool.shared.servers.resolve(&server.name, end).await.map(|()| None)
            } else {
                Source::open(&pool, &server, request, pace, end).await.map(Some)
            };
            waiting.end();
            // In an idle runtime this task outlives its stream, and must not keep the client alive.
            drop((pool, server));
            let ended = match opened {
                Ok(Some(source)) => source.read(pace, |step, room| drop(sender.send((step, room)))).await,
                Ok(None) => Step::Closed,
                Err(failure) => Step::Failed(failure),
            };
            drop(sender.send((ended, None)));
        });
        Self { steps, task }
    }

    /// Waits for the next step; `None` if the runtime has ended the task.
    pub(super) async fn next(&mut self) -> Option<Step<T>> {
        self.steps.recv().await.map(|(step, _)| step)
    }
}

/// Stream that a server serves. It counts as a user of its connection.
struct Source<T> {
    messages: Streaming<T>,
    first: Option<T>,
    server: Arc<str>,
    _connection: Arc<Channel>,
}

impl<T: Message> Source<T> {
    async fn open<R: Rpc<Response = Streaming<T>>>(
        pool: &Pool,
        server: &Server,
        request: R,
        pace: Pace,
        end: Instant,
    ) -> Result<Self, Failure> {
        pool.shared.servers.used(server);
        let request = pool.shared.request(request, end).await;
        let connection = server.connection(Traffic::Streams);
        let opening = async {
            let mut messages = R::send(Channel::clone(&connection), request).await?.into_inner();
            let first = if pace.begins_at_once { messages.message().await? } else { None };
            Ok((messages, first))
        };
        match timeout_at(end, opening).await {
            Ok(Ok((messages, first))) if first.is_some() || !pace.begins_at_once => {
                Ok(Self { messages, first, server: server.label.clone(), _connection: connection })
            }
            Ok(Ok(_)) | Err(_) => Err(Failure::silence(Kind::Read, &server.label)),
            Ok(Err(status)) => Err(server.failure(&status, Kind::Read, end).await),
        }
    }

    /// Passes the steps on, and returns the last one.
    async fn read(mut self, pace: Pace, pass: impl Fn(Step<T>, Option<OwnedSemaphorePermit>)) -> Step<T> {
        pass(Step::Opened, None);
        if let Some(first) = self.first.take() {
            pass(Step::Message(first), None);
        }
        let buffer = Arc::new(Semaphore::new(READ_AHEAD_BYTES_MAX as usize));
        loop {
            let message = match timeout(pace.silence_max, self.messages.message()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) | Err(_) => return Step::Failed(Failure::silence(Kind::Read, &self.server)),
                Ok(Err(status)) => return Step::Failed(Failure::of(&status, Kind::Read, &self.server)),
            };
            let size = u32::try_from(message.encoded_len() + MESSAGE_OVERHEAD_BYTES).unwrap_or(u32::MAX);
            let room = buffer.clone().acquire_many_owned(size.min(READ_AHEAD_BYTES_MAX));
            let Ok(Ok(room)) = timeout(UNREAD_MAX, room).await else { return Step::Closed };
            pass(Step::Message(message), Some(room));
        }
    }
}
