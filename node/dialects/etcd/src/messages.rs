//! Messages of a call in both directions, in the [framing](spine_proto::framing) of gRPC, with etcd's limits and errors.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, stream::BoxStream};
use parking_lot::Mutex;
use prost::Message;
use spine_core::etcd::EtcdRejection;
use spine_proto::framing::{PREFIX_BYTES, Prefix};
use spine_registry::{
    access::BodyMeter,
    limits::UNCHECKED_BYTES_MAX,
    memory::{Budget, SHORT_MESSAGE_BYTES, Use},
};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::Status;

use crate::{
    call::Call,
    encoding::Encoding,
    limits,
    status::{CallError, Result},
};

/// Size at which collected messages are sent.
const SEND_FROM_BYTES: usize = 64 << 10;

/// Prefix of a message with this length.
pub(crate) fn prefix(length: usize) -> Result<[u8; PREFIX_BYTES]> {
    let too_long =
        |_| Status::resource_exhausted("the response exceeds 2 GiB: read it in pages or as a stream");
    Ok(Prefix::encode(i32::try_from(length).map_err(too_long)?.cast_unsigned()))
}

/// Refuses a message that is longer than its receiver accepts.
pub(crate) fn check_length(length: usize, bytes_max: usize) -> Result<()> {
    if length > bytes_max {
        let text = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
        return Err(Status::resource_exhausted(text).into());
    }
    Ok(())
}

pub(crate) fn append(message: &impl Message, fields: &[&[u8]], to: &mut Vec<u8>) -> Result<()> {
    let length = message.encoded_len() + fields.iter().map(|field| field.len()).sum::<usize>();
    let prefix = prefix(length)?;
    to.reserve(PREFIX_BYTES + length);
    to.extend_from_slice(&prefix);
    message.encode(to).expect("a vector grows");
    for field in fields {
        to.extend_from_slice(field);
    }
    Ok(())
}

/// Splits a stream of bytes into messages.
pub(crate) struct Deframer<S> {
    source: S,
    buffer: BytesMut,
    bytes_max: usize,
    /// Meter, if the bytes come from a client.
    meter: Option<BodyMeter>,
    /// Size of the last message. It counts until the next one is complete, because a call keeps its only
    /// request until the stream ends.
    last_bytes: usize,
}

impl<S> Deframer<S> {
    pub(crate) fn new(source: S, bytes_max: usize, meter: Option<BodyMeter>) -> Self {
        let buffer = BytesMut::new();
        Self { source, buffer, bytes_max, meter, last_bytes: 0 }
    }

    fn complete_message(&mut self) -> Result<Option<Bytes>> {
        let Some(prefix @ Prefix { length, .. }) = Prefix::read(&self.buffer) else { return Ok(None) };
        if prefix.is_compressed {
            return Err(Status::unimplemented("compressed messages are not supported").into());
        }
        check_length(length, self.bytes_max)?;
        if let Some(meter) = &mut self.meter {
            if length <= UNCHECKED_BYTES_MAX {
                meter.release();
            }
            // A prefix alone takes no room: it costs its sender nothing.
            if self.buffer.len() > UNCHECKED_BYTES_MAX {
                meter.take_room(length)?;
            }
        }
        let Some(message) = prefix.take_message(&mut self.buffer) else { return Ok(None) };
        if length > UNCHECKED_BYTES_MAX && self.buffer.len() <= UNCHECKED_BYTES_MAX {
            // The rest would keep the memory of the message for as long as the stream lasts.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        self.last_bytes = length;
        Ok(Some(message))
    }
}

impl<S: Stream<Item = Result<Bytes>> + Unpin> Stream for Deframer<S> {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let held = self.last_bytes + self.buffer.len();
            self.meter.as_mut().map_or(Ok(()), |meter| meter.hold(held)).map_err(CallError::from)?;
            if let Some(message) = self.complete_message()? {
                return Poll::Ready(Some(Ok(message)));
            }
            match ready!(self.source.poll_next_unpin(cx)?) {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None if self.buffer.is_empty() => return Poll::Ready(None),
                None => {
                    return Poll::Ready(Some(Err(
                        Status::internal("the stream ends within a message").into()
                    )));
                }
            }
        }
    }
}

/// Encoded requests of a call.
pub(crate) struct Requests {
    messages: BoxStream<'static, Result<Bytes>>,
    /// Converts the only request of a call to protobuf, if it has another encoding.
    convert: Option<Box<dyn FnOnce(Bytes) -> Result<Bytes> + Send>>,
}

impl Requests {
    pub(crate) fn new(messages: BoxStream<'static, Result<Bytes>>) -> Self {
        let convert = None;
        Self { messages, convert }
    }

    /// The only request of a call, in another encoding.
    pub(crate) fn converted(
        message: impl Future<Output = Result<(Bytes, BodyMeter)>> + Send + 'static,
        convert: impl FnOnce(Bytes) -> Result<Bytes> + Send + 'static,
    ) -> Self {
        // The stream keeps the meter until the call is answered.
        let mut kept = None;
        let messages = message.into_stream().map_ok(move |(message, meter)| {
            kept.replace(meter);
            message
        });
        Self { messages: messages.boxed(), convert: Some(Box::new(convert)) }
    }

    /// Decodes the requests of a stream.
    pub(crate) fn stream<T: Message + Default + 'static>(self, call: Call) -> RequestStream<T> {
        let decoded = self.messages.and_then(move |message| {
            if message.len() <= UNCHECKED_BYTES_MAX {
                return std::future::ready(decode(message)).left_future();
            }
            let decoding = handle_large(call.clone(), async move { decode(message) });
            async move { in_task(decoding).await? }.boxed().right_future()
        });
        RequestStream(decoded.boxed())
    }

    /// Decodes the only request of a call, and passes it to `handle`.
    pub(crate) async fn handle_only<T, F>(
        mut self,
        call: Call,
        handle: impl FnOnce(Call, T) -> F + Send + 'static,
    ) -> Result<Responses>
    where
        T: Message + Default + 'static,
        F: Future<Output = Result<Responses>> + Send + 'static,
    {
        let reading = async {
            let request = self.messages.next().await.transpose()?;
            // Without its end read, the stream would be reset after the response.
            match (request, self.messages.next().await) {
                (Some(request), None) => Ok(request),
                _ => Err(CallError(Status::internal("the call needs exactly one request"))),
            }
        };
        let late = |_| Status::deadline_exceeded("the request did not arrive in time");
        let request = timeout(limits::REQUEST_TIME_MAX, reading).await.map_err(late)??;
        let sender = (request.len() > UNCHECKED_BYTES_MAX).then(|| call.clone());
        let convert = self.convert;
        let handling = async move {
            let request = match convert {
                Some(convert) => convert(request)?,
                None => request,
            };
            let request = decode(request)?;
            handle(call, request).await
        };
        match sender {
            Some(sender) => handle_large(sender, handling.boxed()).boxed().await,
            None => handling.await,
        }
    }
}

/// Decoded requests of a stream.
pub(crate) struct RequestStream<T>(BoxStream<'static, Result<T>>);

impl<T> RequestStream<T> {
    /// Next request, or `None` after the last one. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<T>> {
        self.0.next().await.transpose()
    }
}

/// Handles a large message, unless its sender lacks what the method demands. It is decoded on another thread.
async fn handle_large<T: Send + 'static>(
    call: Call,
    handling: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    call.precheck(&call.method.demand()).await?;
    call.api.workers().begin(&call.client(), handling).await?
}

/// Runs a future that waits for a turn in a task, which ends when this is dropped. A stream isn't polled
/// while its client doesn't read, and would keep its turn from all others.
pub(crate) async fn in_task<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Result<T> {
    let task = tokio::spawn(work);
    let _abort = scopeguard::guard(task.abort_handle(), |task| task.abort());
    Ok(task.await.map_err(|_| spine_registry::Error::ShuttingDown)?)
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T> {
    if bytes.len() > limits::REQUEST_BYTES_MAX {
        return Err(EtcdRejection::RequestTooLarge.into());
    }
    let malformed = |error| Status::internal(format!("grpc: error unmarshalling request: {error}"));
    Ok(T::decode(bytes).map_err(malformed)?)
}

/// Responses of a call, in pieces of any size. Those of a stream are framed, and the only one of a call has
/// the call's [`Encoding`].
pub(crate) enum Responses {
    /// All bytes, until they are taken.
    Complete(Option<Bytes>),
    /// Bytes that a task writes. The task ends when this is dropped.
    Written(mpsc::Receiver<QueuedPiece>, JoinHandle<Result<()>>, HoldBack),
}

/// Piece that the connection hasn't taken yet.
pub(crate) enum QueuedPiece {
    Short(Bytes),
    /// Its writer may take it back. Nothing else could free it while its client doesn't read.
    Long(Arc<Mutex<Option<Bytes>>>),
}

impl Responses {
    pub(crate) fn one(encoding: &Encoding, message: &impl Message) -> Result<Self> {
        Ok(Self::Complete(Some(encoding.whole(message)?)))
    }

    /// Starts a task that writes the responses.
    pub(crate) fn written<F>(memory: Budget, write: impl FnOnce(Outbox) -> F) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (sender, pieces) = mpsc::channel(1);
        let hold_back = HoldBack { memory, is_holding: Arc::default() };
        let out = Outbox { sender, collected: Vec::new(), hold_back: hold_back.clone() };
        Self::Written(pieces, tokio::spawn(write(out)), hold_back)
    }

    /// `None` if all bytes exist already.
    pub(crate) fn hold_back(&self) -> Option<HoldBack> {
        match self {
            Self::Complete(_) => None,
            Self::Written(.., hold_back) => Some(hold_back.clone()),
        }
    }
}

impl Stream for Responses {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (pieces, task) = match &mut *self {
            Self::Complete(bytes) => return Poll::Ready(bytes.take().map(Ok)),
            Self::Written(pieces, task, _) => (pieces, task),
        };
        while let Some(piece) = ready!(pieces.poll_recv(cx)) {
            let piece = match piece {
                QueuedPiece::Short(bytes) => Some(bytes),
                QueuedPiece::Long(place) => place.lock().take(),
            };
            if let Some(piece) = piece {
                return Poll::Ready(Some(Ok(piece)));
            }
        }
        let ended =
            ready!(task.poll_unpin(cx)).unwrap_or_else(|_| Err(spine_registry::Error::ShuttingDown.into()));
        *self = Self::Complete(None);
        Poll::Ready(ended.err().map(Err))
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        if let Self::Written(_, task, _) = self {
            task.abort();
        }
    }
}

/// Holds a long piece of a stream back until there is room among the unsent responses. One event may go to
/// thousands of streams, and all of them at once would have connections closed whose clients read well. Snapshots and
/// ranges don't wait so: they keep an old state meanwhile, and each piece would wait anew.
#[derive(Clone)]
pub(crate) struct HoldBack {
    memory: Budget,
    /// True while it is the server, and not the client, that takes no further piece.
    is_holding: Arc<AtomicBool>,
}

impl HoldBack {
    pub(crate) async fn pass(self, piece: Bytes) -> Bytes {
        let bytes = piece.len() as u64;
        if bytes > SHORT_MESSAGE_BYTES {
            let _waiting = self.memory.count(Use::Responses, bytes);
            self.is_holding.store(true, Ordering::Relaxed);
            self.memory.wait_to_send(bytes).await;
            self.is_holding.store(false, Ordering::Relaxed);
        }
        piece
    }
}

/// Writing end of a call's responses. It collects small messages, and waits while the client doesn't read.
pub(crate) struct Outbox {
    sender: mpsc::Sender<QueuedPiece>,
    collected: Vec<u8>,
    hold_back: HoldBack,
}

impl Outbox {
    /// Adds a message. It may stay here until the next [`flush`](Self::flush).
    pub(crate) async fn push(&mut self, message: &impl Message) -> Result<()> {
        self.push_with(message, &[]).await
    }

    /// Adds a message with further fields that are encoded already.
    pub(crate) async fn push_with(&mut self, message: &impl Message, fields: &[&[u8]]) -> Result<()> {
        append(message, fields, &mut self.collected)?;
        if self.collected.len() >= SEND_FROM_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the collected messages. If they are long, and the client doesn't take them while other responses wait for memory, the
    /// stream ends with an error after which clients resume it.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        let piece = std::mem::take(&mut self.collected);
        let (HoldBack { memory, is_holding }, is_long) =
            (&self.hold_back, piece.len() as u64 > SHORT_MESSAGE_BYTES);
        let is_in_the_way = async {
            loop {
                let was_holding = is_holding.load(Ordering::Relaxed);
                sleep(limits::STALL_MAX).await;
                if !was_holding && !is_holding.load(Ordering::Relaxed) && memory.is_awaited(Use::Responses) {
                    return Status::unavailable(
                        "the client reads too slowly for this server's --memory-limit",
                    );
                }
            }
        };
        tokio::select! {
            biased;
            sent = self.hand_over(piece) => sent,
            status = is_in_the_way, if is_long => Err(status.into()),
        }
    }

    /// Queues a short piece, and waits until the connection has taken a long one. Dropping the future frees it.
    async fn hand_over(&self, piece: Vec<u8>) -> Result<()> {
        let (bytes, gone) = (piece.len() as u64, || Status::cancelled("the client is gone"));
        if bytes > SHORT_MESSAGE_BYTES {
            let _counted = self.hold_back.memory.count(Use::Responses, bytes);
            let place =
                scopeguard::guard(Arc::new(Mutex::new(Some(piece.into()))), |place| *place.lock() = None);
            self.sender.send(QueuedPiece::Long(Arc::clone(&place))).await.map_err(|_| gone())?;
            // The channel has one place, which is free just before the piece is taken from its own.
            drop(self.sender.reserve().await.map_err(|_| gone())?);
            scopeguard::ScopeGuard::into_inner(place);
        } else if bytes > 0 {
            self.sender.send(QueuedPiece::Short(piece.into())).await.map_err(|_| gone())?;
        }
        Ok(())
    }

    /// Sends a message of a response that keeps old data in memory.
    pub(crate) async fn send_in_time(&mut self, message: &impl Message) -> Result<()> {
        let mut bytes = Vec::new();
        append(message, &[], &mut bytes)?;
        self.send_piece_in_time(bytes).await
    }

    /// Sends a piece of such a message.
    pub(crate) async fn send_piece_in_time(&mut self, piece: Vec<u8>) -> Result<()> {
        debug_assert!(self.collected.is_empty(), "such a response has no other messages");
        let late = |_| Status::deadline_exceeded("the client has stopped reading the response");
        timeout(limits::READ_PAUSE_MAX, self.hand_over(piece)).await.map_err(late)??;
        // The next piece takes a while to encode.
        tokio::task::yield_now().await;
        Ok(())
    }
}
