//! Bodies of responses, in pieces that count until they are sent.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use axum::{body::Body, response::Response};
use bytes::{Buf, Bytes};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use spine_consul::WholeBody;
use spine_registry::memory::Reservation;

use super::{Backlog, ledger::Transfer};

/// Largest piece. On some connections hyper copies a piece into a buffer of its own, where it no longer
/// counts.
const PIECE_BYTES: usize = 64 << 10;

/// Body of a response whose bytes count in the backlog of its connection.
pub struct CountedBody {
    body: Body,
    backlog: Arc<Backlog>,
    /// Transfer of the whole body, if all frames are parts of one buffer.
    whole: Option<Arc<Transfer>>,
    /// Rest of a frame that is longer than a piece.
    rest: Option<(Bytes, Arc<Transfer>)>,
    /// Length above which a frame is sent in several pieces.
    piece_bytes: usize,
    /// Memory of the request, which lasts as long as its response.
    _request: Option<Reservation>,
}

/// Part of a response that hyper hasn't sent yet.
pub struct Piece {
    bytes: Bytes,
    backlog: Arc<Backlog>,
    counted: Counted,
}

enum Counted {
    /// This many of the connection's own bytes.
    Own(usize),
    /// Part of a transfer that the server knows.
    PartOf(Arc<Transfer>),
}

impl CountedBody {
    /// Makes the body of a response count towards the backlog of its connection.
    pub fn around(mut response: Response, backlog: Arc<Backlog>) -> Response<Self> {
        let whole = response.extensions_mut().remove();
        let whole = whole.map(|WholeBody(buffer)| Transfer::begin(&backlog, &buffer));
        response.map(|body| Self {
            body,
            backlog,
            whole,
            rest: None,
            piece_bytes: PIECE_BYTES,
            _request: None,
        })
    }

    /// Keeps the memory of the request until the body is sent.
    pub(crate) fn keeping(self, request: Option<Reservation>) -> Self {
        Self { _request: request, ..self }
    }

    /// Keeps each frame of a stream in one piece, which HTTP/1 sends as one chunk.
    pub(crate) fn with_whole_chunks(self) -> Self {
        let is_stream = self.body.size_hint().exact().is_none();
        if is_stream { Self { piece_bytes: usize::MAX, ..self } } else { self }
    }

    /// First piece of some bytes. `transfer` is the one of which they are a part, if it has begun.
    fn piece(&mut self, mut bytes: Bytes, transfer: Option<Arc<Transfer>>) -> Piece {
        let counted = match transfer {
            None if bytes.len() <= PIECE_BYTES && self.backlog.take_own(bytes.len()) => {
                Counted::Own(bytes.len())
            }
            transfer => {
                let transfer = transfer.unwrap_or_else(|| Transfer::begin(&self.backlog, &bytes));
                if bytes.len() > self.piece_bytes {
                    self.rest = Some((bytes.split_off(self.piece_bytes), transfer.clone()));
                }
                Counted::PartOf(transfer)
            }
        };
        self.backlog.begin_wait();
        Piece { bytes, backlog: self.backlog.clone(), counted }
    }
}

impl HttpBody for CountedBody {
    type Data = Piece;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, axum::Error>>> {
        if let Some((rest, transfer)) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(self.piece(rest, Some(transfer))))));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        let whole = self.whole.clone();
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(|bytes| self.piece(bytes, whole)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let inner = self.body.size_hint();
        let mut hint = SizeHint::new();
        let rest = self.rest.as_ref().map_or(0, |(rest, _)| rest.len() as u64);
        hint.set_lower(inner.lower() + rest);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, bytes: usize) {
        let pieces_before = self.bytes.len().div_ceil(PIECE_BYTES);
        self.bytes.advance(bytes);
        if bytes > 0 {
            self.backlog.moved();
        }
        // A whole chunk moves as often as it would in pieces.
        if let Counted::PartOf(transfer) = &self.counted
            && self.bytes.len().div_ceil(PIECE_BYTES) < pieces_before
        {
            transfer.moved();
        }
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        if let Counted::Own(bytes) = &self.counted {
            self.backlog.own_bytes.fetch_sub(*bytes, Ordering::Relaxed);
        }
        self.backlog.end_wait();
    }
}
