//! Reads the body of a server's response: whole if it is short and there is room, else in pieces.
//!
//! ```text
//!  server ──► Pieces ──► Buffer ──► Reply::Whole: kept, corrected, shared
//!             (unpacks)    └──────► Reply::Long: the buffer, then each further piece when the program takes it
//! ```
//!
//! A body that breaks off is an error at each step, so neither form is ever a shorter list.

use std::{
    io::{self, Write},
    mem,
    pin::pin,
    time::Duration,
};

use axum::body::Body;
use bytes::{Buf, Bytes};
use flate2::write::MultiGzDecoder;
use futures::{StreamExt, stream};
use http::{HeaderMap, Response, StatusCode, Version, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use tokio::time::Instant;

use super::{Answer, connection::OpenRequest, timeout::fair_timeout};
use crate::{
    limits::{
        AGENT_ANSWER_BYTES_MAX, AGENT_ANSWER_PAUSE_MAX, AGENT_HELD_BYTES_MAX, AGENT_KEPT_BYTES_MAX,
        AGENT_UNCOUNTED_BODY_BYTES_MAX,
    },
    room::Room,
};

/// Time after which a response that is still arriving is passed on in pieces. On a slow network, the time of its
/// request would end before it is whole.
const COLLECTING_TIME: Duration = Duration::from_secs(2);

/// Response of a server.
pub(crate) enum Reply {
    Whole(Answer),
    Long(Box<LongAnswer>),
}

/// Response whose body is still arriving.
pub(crate) struct LongAnswer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// `None` if the server has stated none, or that of a compressed body.
    pub(crate) length: Option<u64>,
    /// Parts of the body that were read before `rest`.
    beginning: Vec<Bytes>,
    rest: Pieces,
}

/// Limits for reading responses whole.
pub(super) struct Intake {
    room: Room,
    bytes_max: usize,
    time_max: Duration,
    unpacks: bool,
}

/// Body as it arrives.
struct Pieces {
    body: Incoming,
    is_multiplexed: bool,
    unpacker: Option<Box<Unpacker>>,
    /// Bytes so far, after unpacking.
    bytes: usize,
    /// See [`LongAnswer::when_oversized`].
    on_oversize: Option<Box<dyn FnOnce() + Send + Sync>>,
    _open: OpenRequest,
}

struct Unpacker {
    decoder: MultiGzDecoder<Vec<u8>>,
    /// Bytes that the decoder hasn't taken yet. They may stand for a thousand times as many.
    packed: Bytes,
}

impl Intake {
    /// For the responses that the agent parses.
    pub(super) fn for_agent() -> Self {
        // A buffer leaves its own size free.
        Self {
            room: Room::new(2 * AGENT_ANSWER_BYTES_MAX),
            bytes_max: AGENT_ANSWER_BYTES_MAX,
            time_max: Duration::MAX,
            unpacks: false,
        }
    }

    /// For the responses that programs get. One that is too long to be kept needn't be whole.
    pub(super) fn for_programs() -> Self {
        Self {
            room: Room::new(AGENT_HELD_BYTES_MAX),
            bytes_max: AGENT_KEPT_BYTES_MAX,
            time_max: COLLECTING_TIME,
            unpacks: true,
        }
    }

    /// Reads a response until it ends, or reaches a limit.
    pub(super) async fn read(&self, response: Response<Incoming>, open: OpenRequest) -> io::Result<Reply> {
        let mut answer = LongAnswer::new(response, open, self.unpacks);
        let mut buffer = self.room.buffer();
        let stated = usize::try_from(answer.length.unwrap_or(0)).unwrap_or(usize::MAX);
        if stated > self.bytes_max || !buffer.try_grow(stated) {
            return Ok(Reply::Long(answer.into()));
        }
        let began = Instant::now();
        while let Some(piece) = answer.rest.next().await? {
            let needed = buffer.len() + piece.len();
            let fits = needed <= buffer.capacity()
                || needed <= self.bytes_max
                    && buffer.try_grow(needed.next_power_of_two().min(self.bytes_max));
            let is_slow = needed > AGENT_UNCOUNTED_BODY_BYTES_MAX && began.elapsed() > self.time_max;
            if !fits || is_slow {
                answer.beginning = vec![buffer.into_bytes(), piece];
                return Ok(Reply::Long(answer.into()));
            }
            buffer.push(&piece);
        }
        Ok(Reply::Whole(Answer { status: answer.status, headers: answer.headers, body: buffer.into_bytes() }))
    }
}

impl Reply {
    pub(crate) fn headers(&self) -> &HeaderMap {
        match self {
            Self::Whole(answer) => &answer.headers,
            Self::Long(answer) => &answer.headers,
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Whole(answer) => answer.status,
            Self::Long(answer) => answer.status,
        }
    }
}

impl LongAnswer {
    pub(super) fn new(response: Response<Incoming>, open: OpenRequest, unpacks: bool) -> Self {
        let (mut head, body) = response.into_parts();
        let is_packed = unpacks && head.headers.remove(header::CONTENT_ENCODING).is_some();
        let unpacker = is_packed
            .then(|| Box::new(Unpacker { decoder: MultiGzDecoder::new(Vec::new()), packed: Bytes::new() }));
        Self {
            status: head.status,
            headers: head.headers,
            length: body.size_hint().exact().filter(|_| !is_packed),
            beginning: Vec::new(),
            rest: Pieces {
                body,
                is_multiplexed: head.version == Version::HTTP_2,
                unpacker,
                bytes: 0,
                on_oversize: None,
                _open: open,
            },
        }
    }

    /// Calls a function as soon as the body is known to exceed [`AGENT_KEPT_BYTES_MAX`]. That may be never: a
    /// shorter one also passes in pieces if it is slow, or finds no room.
    pub(crate) fn when_oversized(&mut self, notify: impl FnOnce() + Send + Sync + 'static) {
        if self.length.unwrap_or(self.rest.bytes as u64) > AGENT_KEPT_BYTES_MAX as u64 {
            notify();
        } else {
            self.rest.on_oversize = Some(Box::new(notify));
        }
    }

    /// Body that reads from the server only when it is read itself. So the time that a program takes never counts
    /// as a pause of the server.
    pub(crate) fn into_body(self) -> Body {
        let rest = stream::try_unfold(self.rest, |mut rest| async move {
            let piece = fair_timeout(AGENT_ANSWER_PAUSE_MAX, pin!(rest.next())).await;
            let piece = piece.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
            let cut =
                |error: &io::Error| tracing::warn!(%error, "a server's response to a program broke off");
            piece.inspect_err(cut).map(|piece| piece.map(|piece| (piece, rest)))
        });
        Body::from_stream(stream::iter(self.beginning).map(Ok).chain(rest))
    }
}

impl Pieces {
    /// `None` at the end of a complete body.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        let piece = self.receive().await?;
        self.bytes = self.bytes.saturating_add(piece.as_ref().map_or(0, Bytes::len));
        if self.bytes > AGENT_KEPT_BYTES_MAX
            && let Some(notify) = self.on_oversize.take()
        {
            notify();
        }
        Ok(piece)
    }

    async fn receive(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(unpacker) = &mut self.unpacker
                && let Some(piece) = unpacker.next()?
            {
                return Ok(Some(piece));
            }
            let piece = match self.body.frame().await {
                Some(frame) => frame.map_err(io::Error::other)?.into_data().unwrap_or_default(),
                // hyper takes a stream that is reset without an error code for a complete one.
                None if self.is_multiplexed && !self.body.is_end_stream() => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => return self.unpacker.take().map(|unpacker| unpacker.finish()).transpose(),
            };
            match &mut self.unpacker {
                Some(unpacker) => unpacker.packed = piece,
                None => return Ok(Some(piece)),
            }
        }
    }
}

impl Unpacker {
    /// `None` if it needs more input. Each write gives at most the decoder's buffer of 32 KiB.
    fn next(&mut self) -> io::Result<Option<Bytes>> {
        while !self.packed.is_empty() {
            match self.decoder.write(&self.packed)? {
                0 => return Err(io::ErrorKind::InvalidData.into()),
                taken => self.packed.advance(taken),
            }
            if !self.decoder.get_ref().is_empty() {
                return Ok(Some(mem::take(self.decoder.get_mut()).into()));
            }
        }
        Ok(None)
    }

    /// Returns the last piece, if the checksum is right.
    fn finish(self) -> io::Result<Bytes> {
        self.decoder.finish().map(Bytes::from)
    }
}
