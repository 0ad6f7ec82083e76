//! Responses of servers on their way to the agent's clients.
//!
//! ```text
//!  server ──► queue of h2 ──► buffer ──► pieces ──► client
//! ```
//!
//! The library `h2` needs far more memory for a small frame than the window counts. So a task copies each response
//! into a buffer, and frames stay in the queue only while that is full. All responses share a limit. Above it,
//! those are ended whose clients have stopped reading.

use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use spine_proto::framing::trailers;
use spine_server::limits::UNREAD_TIME_MAX;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::Status;

use super::relay::{STREAM_WINDOW, server_lost};
use crate::limits::{AGENT_GRPC_UNREAD_AFTER, AGENT_GRPC_UNREAD_BYTES_MAX};

/// Length at which a buffer is full.
const BUFFER_BYTES: usize = 16 << 10;
/// Largest piece that leaves a buffer.
const PIECE_BYTES: usize = 16 << 10;
/// Memory of a frame in the queue, without its payload.
const FRAME_OVERHEAD_BYTES: usize = 256;
/// Approximate payload of the smallest frames, which report the progress of a watch.
const SMALL_FRAME_BYTES: usize = 16;

/// Bytes of the responses that wait for their clients. Clones share the number.
#[derive(Clone, Default)]
pub(super) struct UnreadBytes(Arc<AtomicUsize>);

/// Part of [`UnreadBytes`] that one response holds.
struct UnreadShare {
    all: UnreadBytes,
    bytes: usize,
}

impl UnreadShare {
    fn set(&mut self, bytes: usize) {
        self.all.0.fetch_add(bytes, Ordering::Relaxed);
        self.all.0.fetch_sub(std::mem::replace(&mut self.bytes, bytes), Ordering::Relaxed);
    }

    fn is_over_limit(&self) -> bool {
        self.all.0.load(Ordering::Relaxed) > AGENT_GRPC_UNREAD_BYTES_MAX
    }
}

impl Drop for UnreadShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Body of a server's response. If it breaks off, it ends with a status.
pub(super) struct RelayedBody(Option<mpsc::Receiver<Frame<Bytes>>>);

impl RelayedBody {
    pub(super) fn new(body: Incoming, all: UnreadBytes) -> Self {
        // An error without messages must stay one frame of headers that ends the stream.
        if body.is_end_stream() {
            return Self(None);
        }
        let (pieces, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Some(trailers) = copy(body, &pieces, UnreadShare { all, bytes: 0 }).await {
                let _ = pieces.send(trailers).await;
            }
        });
        Self(Some(receiver))
    }
}

/// Passes the data of a response on, and returns its trailers. An early return cancels the call at the server.
async fn copy(
    mut body: Incoming,
    pieces: &mpsc::Sender<Frame<Bytes>>,
    mut share: UnreadShare,
) -> Option<Frame<Bytes>> {
    let mut buffer = VecDeque::<u8>::new();
    let (mut is_open, mut last) = (true, None);
    let (mut frames, mut received) = (0_usize, 0_usize);
    // The time since the client took a piece, in steps of `AGENT_GRPC_UNREAD_AFTER`, and the start of this step.
    let (mut stalled, mut checked) = (Duration::ZERO, Instant::now());
    while is_open || !buffer.is_empty() {
        let is_full = buffer.len() >= BUFFER_BYTES;
        let queued = if is_full { queue_bytes(received / frames, stalled) } else { 0 };
        share.set(buffer.capacity() + queued);
        tokio::select! {
            biased;
            () = pieces.closed() => return None,
            Ok(room) = pieces.reserve(), if !buffer.is_empty() => {
                room.send(Frame::data(take_piece(&mut buffer)));
                (stalled, checked) = (Duration::ZERO, Instant::now());
            }
            frame = body.frame(), if is_open && !is_full => match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    if buffer.is_empty() {
                        checked = Instant::now();
                    }
                    (frames, received) = (frames.saturating_add(1), received.saturating_add(data.len()));
                    buffer.extend(&data[..]);
                }
                Some(Ok(Err(trailers))) => (is_open, last) = (false, Some(trailers)),
                Some(Err(_)) => (is_open, last) = (false, Some(Frame::trailers(trailers(&server_lost())))),
                None => is_open = false,
            },
            () = sleep_until(checked + AGENT_GRPC_UNREAD_AFTER), if !buffer.is_empty() => {
                if share.is_over_limit() {
                    // Without Spine's metadata, as after a broken connection: clients continue their watches then.
                    let text = "the agent holds too many unread responses; read each stream, or cancel it";
                    return Some(Frame::trailers(trailers(&Status::unavailable(text))));
                }
                (stalled, checked) = (stalled + AGENT_GRPC_UNREAD_AFTER, Instant::now());
            }
        }
    }
    last
}

/// Estimates the memory of a queue that holds a whole window, because `h2` doesn't report it. Its frames are
/// taken to be like the earlier ones, until there was time for many small ones.
fn queue_bytes(mean_frame_bytes: usize, stalled: Duration) -> usize {
    // Large frames have filled the window at once.
    let are_alike = stalled < UNREAD_TIME_MAX || mean_frame_bytes >= PIECE_BYTES / 2;
    let frame_bytes = if are_alike { mean_frame_bytes.max(1) } else { SMALL_FRAME_BYTES };
    let window = STREAM_WINDOW as usize;
    window + window / frame_bytes * FRAME_OVERHEAD_BYTES
}

/// Copies the piece, so that it doesn't keep the buffer alive.
fn take_piece(buffer: &mut VecDeque<u8>) -> Bytes {
    let (front, _) = buffer.as_slices();
    let piece = Bytes::copy_from_slice(&front[..front.len().min(PIECE_BYTES)]);
    buffer.drain(..piece.len());
    if buffer.is_empty() {
        buffer.shrink_to_fit();
    }
    piece
}

impl Body for RelayedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match &mut self.0 {
            Some(pieces) => pieces.poll_recv(cx).map(|frame| frame.map(Ok)),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
