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
pub(crate) struct MessageTiming {
    /// Set if the first message follows the request at once.
    pub(crate) begins_at_once: bool,
    /// Longest time between two messages.
    pub(crate) silence_max: Duration,
}

/// Event of a stream.
#[derive(Debug)]
pub(super) enum StreamEvent<T> {
    /// The server serves the stream.
    Opened,
    /// Message, with the time of its arrival.
    Message(T, Instant),
    /// The stream has ended without a fault of the server, and must be opened again.
    Closed,
    Failed(Failure),
}

/// Stream whose messages are buffered for its reader.
#[derive(Debug)]
pub(super) struct ReadAhead<T> {
    /// The permits limit its length.
    events: mpsc::UnboundedReceiver<(StreamEvent<T>, Option<OwnedSemaphorePermit>)>,
    pub(super) task: CallerTask,
}

impl<T: Message + 'static> ReadAhead<T> {
    /// Starts to open a stream, which must succeed before `end`. `trim` removes from a message what the reader has
    /// already, and returns false if nothing is left.
    pub(super) fn open<R: Rpc<Response = Streaming<T>>>(
        pool: Pool,
        server: Arc<Server>,
        request: R,
        trim: impl FnMut(&mut T) -> bool + Send + 'static,
        timing: MessageTiming,
        end: Instant,
    ) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let task = CallerTask::spawn(async move {
            let waiting = Waiting::new(&pool.shared, &server, Instant::now());
            let opened = match pool.shared.servers.is_current(&server, end).await {
                Ok(true) => ServedStream::open(&pool, &server, request, timing, end).await.map(Some),
                other => other.map(|_| None),
            };
            waiting.end();
            // In an idle runtime this task outlives its stream, and must not keep the client alive.
            drop((pool, server));
            let ended = match opened {
                Ok(Some(source)) => {
                    source.read(timing, trim, |event, room| drop(sender.send((event, room)))).await
                }
                Ok(None) => StreamEvent::Closed,
                Err(failure) => StreamEvent::Failed(failure),
            };
            drop(sender.send((ended, None)));
        });
        Self { events, task }
    }

    /// Waits for the next event; `None` if the runtime has ended the task.
    pub(super) async fn next(&mut self) -> Option<StreamEvent<T>> {
        self.events.recv().await.map(|(event, _)| event)
    }
}

/// Stream that a server serves. It counts as a user of its connection.
struct ServedStream<T> {
    messages: Streaming<T>,
    first: Option<T>,
    server: Arc<str>,
    _connection: Arc<Channel>,
}

impl<T: Message> ServedStream<T> {
    async fn open<R: Rpc<Response = Streaming<T>>>(
        pool: &Pool,
        server: &Server,
        request: R,
        timing: MessageTiming,
        end: Instant,
    ) -> Result<Self, Failure> {
        let request = pool.request(request, end).await;
        let connection = server.connection(Traffic::Streams);
        let opening = async {
            let (metadata, mut messages, _) =
                R::send(Channel::clone(&connection), request).await?.into_parts();
            pool.shared.servers.recognize_agent(server, &metadata);
            let first = if timing.begins_at_once { messages.message().await? } else { None };
            Ok((messages, first))
        };
        match timeout_at(end, opening).await {
            Ok(Ok((messages, first))) if first.is_some() || !timing.begins_at_once => {
                Ok(Self { messages, first, server: server.label.clone(), _connection: connection })
            }
            Ok(Ok(_)) | Err(_) => Err(Failure::silence(Kind::Read, &server.label)),
            Ok(Err(status)) => Err(server.failure(&status, Kind::Read, end).await),
        }
    }

    /// Passes the events on, and returns the last one.
    async fn read(
        mut self,
        timing: MessageTiming,
        mut trim: impl FnMut(&mut T) -> bool,
        pass: impl Fn(StreamEvent<T>, Option<OwnedSemaphorePermit>),
    ) -> StreamEvent<T> {
        pass(StreamEvent::Opened, None);
        if let Some(first) = self.first.take() {
            pass(StreamEvent::Message(first, Instant::now()), None);
        }
        let buffer = Arc::new(Semaphore::new(READ_AHEAD_BYTES_MAX as usize));
        loop {
            let mut message = match timeout(timing.silence_max, self.messages.message()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) | Err(_) => {
                    return StreamEvent::Failed(Failure::silence(Kind::Read, &self.server));
                }
                Ok(Err(status)) => {
                    return StreamEvent::Failed(Failure::of(&status, Kind::Read, &self.server));
                }
            };
            // Repeats must take no room. They could fill the buffer of each new stream, and the reader would get nothing.
            if !trim(&mut message) {
                continue;
            }
            let arrived = Instant::now();
            let size = u32::try_from(message.encoded_len() + MESSAGE_OVERHEAD_BYTES).unwrap_or(u32::MAX);
            let room = buffer.clone().acquire_many_owned(size.min(READ_AHEAD_BYTES_MAX));
            let Ok(Ok(room)) = timeout(UNREAD_MAX, room).await else { return StreamEvent::Closed };
            pass(StreamEvent::Message(message, arrived), Some(room));
        }
    }
}
