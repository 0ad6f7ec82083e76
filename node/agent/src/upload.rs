//! Bodies of the programs' requests. A large one is read only when there is room for it.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use spine_replica::world::net::Stream;
use spine_server::limits::BODY_PAUSE_MAX;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, timeout, timeout_at},
};

use super::room::Room;
use crate::limits::{
    AGENT_REQUEST_BYTES_MAX, AGENT_REQUEST_WAIT_MAX, AGENT_REQUESTS_BYTES_MAX, AGENT_UNCOUNTED_BODY_BYTES_MAX,
};

/// Bytes of the buffers through which a body passes in pieces.
const PASSING_BYTES: usize = 256 << 10;
/// Time for which those buffers count. A server that hangs must not keep the room from others.
const PASSING_TIME: Duration = BODY_PAUSE_MAX;
/// Longest read from a program: the size with which the buffer of hyper begins.
const READ_BYTES: usize = 8 << 10;

/// Room for the bodies of all requests.
pub(super) struct Uploads(Room);

/// Body of a request, as far as the agent reads it.
pub(super) enum Upload {
    Whole(Bytes),
    /// It is passed on in pieces.
    Long(Body),
}

/// Reason why no server has got a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UploadError {
    #[error("Request body could not be read")]
    Unreadable,
    #[error(
        "the agent's limit of {} MiB for request bodies was reached for {AGENT_REQUEST_WAIT_MAX:?}; send fewer \
         large requests at a time",
        AGENT_REQUESTS_BYTES_MAX >> 20
    )]
    NoRoom,
}

impl Upload {
    /// Reads as much of a body in chunks as needs no room. So a short one never waits behind large ones.
    pub(super) async fn of_chunks(mut body: Incoming) -> Result<Self, UploadError> {
        let deadline = Instant::now() + BODY_PAUSE_MAX;
        let mut beginning = Vec::new();
        while beginning.len() <= AGENT_UNCOUNTED_BODY_BYTES_MAX {
            match timeout_at(deadline, body.frame()).await {
                Ok(Some(Ok(frame))) => beginning.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Ok(None) => return Ok(Self::Whole(beginning.into())),
                Ok(Some(Err(_))) | Err(_) => return Err(UploadError::Unreadable),
            }
        }
        beginning.shrink_to_fit();
        let pieces = stream::iter([Ok(Bytes::from(beginning))]).chain(Body::new(body).into_data_stream());
        Ok(Self::Long(Body::from_stream(pieces)))
    }
}

impl UploadError {
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::Unreadable => StatusCode::BAD_REQUEST,
            Self::NoRoom => StatusCode::TOO_MANY_REQUESTS,
        }
    }
}

impl Uploads {
    pub(super) fn new() -> Self {
        Self(Room::new(AGENT_REQUESTS_BYTES_MAX))
    }

    /// Reads a whole body of at most [`AGENT_REQUEST_BYTES_MAX`].
    pub(super) async fn read(&self, mut body: Incoming) -> Result<Bytes, UploadError> {
        let stated = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let mut buffer = self.0.buffer();
        let (mut needed, mut piece) = (stated, Bytes::new());
        let mut deadline = Instant::now() + BODY_PAUSE_MAX;
        while needed <= AGENT_REQUEST_BYTES_MAX {
            if needed > buffer.capacity() {
                // A body in chunks may reach the limit.
                let is_known = needed <= stated.max(AGENT_UNCOUNTED_BODY_BYTES_MAX);
                let growing = buffer.grow(if is_known { needed } else { AGENT_REQUEST_BYTES_MAX });
                let began = Instant::now();
                timeout(AGENT_REQUEST_WAIT_MAX, growing).await.map_err(|_| UploadError::NoRoom)?;
                deadline += began.elapsed();
            }
            buffer.push(&piece);
            piece = match timeout_at(deadline, body.frame()).await {
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(None) => return Ok(buffer.into_bytes()),
                Ok(Some(Err(_))) | Err(_) => break,
            };
            needed = buffer.len() + piece.len();
        }
        Err(UploadError::Unreadable)
    }

    /// Runs a future that passes a body on in pieces, once there is room for its buffers.
    pub(super) async fn pass<T>(&self, passing: impl Future<Output = T>) -> Result<T, UploadError> {
        let share = timeout(AGENT_REQUEST_WAIT_MAX, self.0.take(PASSING_BYTES)).await;
        let share = share.map_err(|_| UploadError::NoRoom)?;
        let mut passing = pin!(passing);
        if let Ok(outcome) = timeout(PASSING_TIME, &mut passing).await {
            return Ok(outcome);
        }
        drop(share);
        Ok(passing.await)
    }
}

/// Connection that is read in short pieces. After long reads, hyper keeps a large buffer for as long as the
/// connection is open, and no limit counts it.
pub(super) struct ShortReads(pub(super) Box<dyn Stream>);

impl AsyncRead for ShortReads {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() <= READ_BYTES {
            return Pin::new(&mut self.0).poll_read(cx, buf);
        }
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(READ_BYTES));
        ready!(Pin::new(&mut self.0).poll_read(cx, &mut part))?;
        let bytes = part.filled().len();
        buf.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ShortReads {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
