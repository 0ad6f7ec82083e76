//! JSON lists that are encoded in pieces, so that a long one costs a buffer and not its size.
//!
//! A list is first encoded into one body, which has a length and which equal requests can share. If that grows
//! beyond a limit, or beyond the memory, the rest is encoded while the client reads.
//!
//! The budget counts what a list's state keeps of rows that were overwritten since, and ends the oldest readers when
//! that is too much. Invariant: a list that is cut ends as an error of the transport, and no agent keeps it.

use std::{
    fmt,
    io::{self, Write},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::{Stream, stream};
use serde::Serialize;
use spine_registry::{
    Error,
    fair::{Client, Turns},
    memory::{Budget, HeldState, Reservation, Use},
};
use tokio::sync::mpsc;

use crate::{
    limits,
    reply::{PIECE_BYTES, write_json},
    wire::InOrder,
};

/// Memory of a compressor.
const GZIP_BYTES: usize = 400 << 10;

/// Writes the next rows until the piece is full. Returns true if more may follow.
type NextRows = Box<dyn FnMut(&mut Piece) -> bool + Send>;

/// List or map whose rows aren't encoded yet.
pub(crate) struct JsonList {
    next_rows: NextRows,
    /// Memory of the rows, beyond that of the state.
    rows_bytes: usize,
    piece: Piece,
    is_ended: bool,
    gzip: Option<GzEncoder<Vec<u8>>>,
    /// Beginning of the body, with its memory, if it has turned out too long to be made whole.
    beginning: Option<(Vec<u8>, Reservation)>,
}

/// Form of the JSON around the rows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    List,
    Map,
}

/// Text of some rows.
pub(crate) struct Piece {
    text: Vec<u8>,
    shape: Shape,
    is_pretty: bool,
    /// True once the list has a row, in this piece or an earlier one.
    has_rows: bool,
}

impl Piece {
    /// Adds an element to a list.
    pub(crate) fn push(&mut self, element: &impl Serialize) {
        self.append(&[element]);
    }

    /// Adds an entry to a map.
    pub(crate) fn push_entry(&mut self, key: &str, value: &impl Serialize) {
        self.append(&InOrder(vec![(key, value)]));
    }

    /// True while further rows belong into this piece.
    pub(crate) fn has_room(&self) -> bool {
        self.text.len() < PIECE_BYTES
    }

    /// Adds the only row of a list or a map. Encoding it within its brackets gives it the right indentation.
    fn append(&mut self, alone: &impl Serialize) {
        let bracket = self.text.len();
        write_json(&mut self.text, alone, self.is_pretty).expect("the wire types have string keys");
        self.text.truncate(self.text.len() - if self.is_pretty { "\n]".len() } else { "]".len() });
        if std::mem::replace(&mut self.has_rows, true) {
            self.text[bracket] = b',';
        }
    }

    fn close(&mut self) {
        let [opening, closing] = match self.shape {
            Shape::List => *b"[]",
            Shape::Map => *b"{}",
        };
        if !self.has_rows {
            self.text.push(opening);
        } else if self.is_pretty {
            self.text.push(b'\n');
        }
        self.text.push(closing);
        self.text.extend(self.is_pretty.then_some(b'\n'));
    }
}

impl fmt::Debug for JsonList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JsonList").finish_non_exhaustive()
    }
}

impl JsonList {
    /// Creates a list of the rows that `next_rows` writes. They take `rows_bytes` of memory besides the state.
    pub(crate) fn new(shape: Shape, is_pretty: bool, rows_bytes: usize, next_rows: NextRows) -> Self {
        let piece = Piece { text: Vec::new(), shape, is_pretty, has_rows: false };
        Self { next_rows, rows_bytes, piece, is_ended: false, gzip: None, beginning: None }
    }

    /// True if the body is compressed. It is known after [`whole`](Self::whole).
    pub(crate) fn is_packed(&self) -> bool {
        self.gzip.is_some()
    }

    /// Encodes the body, unless it has more than `bytes_max` bytes or there is no memory for it. One piece is
    /// always encoded.
    pub(crate) fn whole(
        &mut self,
        is_gzip_accepted: bool,
        bytes_max: usize,
        memory: &Budget,
        client: &Client,
    ) -> Option<Bytes> {
        let first = self.next_text();
        if is_gzip_accepted && first.len() > limits::GZIP_BYTES_MIN {
            self.gzip = Some(GzEncoder::new(Vec::new(), Compression::fast()));
        }
        let mut body = self.pack(first);
        if self.is_ended {
            return Some(body.into());
        }
        let mut reserved = memory.count_for(client, Use::Responses, 0);
        while !self.is_ended {
            // A vector that grows has both of its buffers for a moment.
            reserved.resize(2 * body.len() as u64);
            // A beginning stays until its client has read it, so beginnings leave half of the room to streams.
            if body.len() > bytes_max || memory.used(Use::Responses) > memory.allowance(Use::Responses) / 2 {
                reserved.resize(body.len() as u64);
                self.beginning = Some((body, reserved));
                return None;
            }
            body.extend_from_slice(&self.next_piece());
        }
        Some(body.into())
    }

    /// Sends the body while it is encoded. `held` is the state of the rows. The body ends with an error, which
    /// breaks the connection, if that state has become too expensive to keep.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if there is no memory for the rows and a piece.
    pub(crate) fn send(
        self,
        held: HeldState,
        memory: &Budget,
        turns: Turns,
        client: Client,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + use<>, Error> {
        let own_bytes = self.rows_bytes + if self.is_packed() { GZIP_BYTES } else { 0 };
        let reserved =
            memory.try_reserve_for(&client, Use::Responses, (own_bytes + 2 * PIECE_BYTES) as u64)?;
        let (pieces, received) = mpsc::channel(1);
        // A task, because nothing polls the body of a client that has stopped reading. It ends with the body.
        let writing = tokio::spawn(async move {
            tokio::select! {
                biased;
                evicted = held.evicted() => Err(io::Error::other(evicted)),
                () = self.write(&pieces, &turns, &client, reserved, own_bytes) => Ok(()),
            }
        });
        Ok(stream::try_unfold((received, writing), async |(mut received, writing)| {
            match received.recv().await {
                Some(piece) => Ok(Some((piece, (received, writing)))),
                None => writing.await?.map(|()| None),
            }
        }))
    }

    /// Writes the pieces until the list ends or its client is gone.
    async fn write(
        mut self,
        pieces: &mpsc::Sender<Bytes>,
        turns: &Turns,
        client: &Client,
        mut reserved: Reservation,
        own_bytes: usize,
    ) {
        if let Some((beginning, _reserved)) = self.beginning.take() {
            // Copies, so that no piece that waits keeps all the others.
            for piece in beginning.chunks(PIECE_BYTES) {
                if pieces.send(Bytes::copy_from_slice(piece)).await.is_err() {
                    return;
                }
            }
        }
        while !self.is_ended {
            let Ok(place) = pieces.reserve().await else { return };
            let _turn = turns.take(client).await;
            tokio::task::yield_now().await;
            let piece = self.next_piece();
            reserved.resize((own_bytes + piece.capacity()) as u64);
            if !piece.is_empty() {
                place.send(piece.into());
            }
        }
    }

    fn next_piece(&mut self) -> Vec<u8> {
        let text = self.next_text();
        self.pack(text)
    }

    fn next_text(&mut self) -> Vec<u8> {
        self.is_ended = !(self.next_rows)(&mut self.piece);
        if self.is_ended {
            self.piece.close();
        }
        std::mem::take(&mut self.piece.text)
    }

    fn pack(&mut self, text: Vec<u8>) -> Vec<u8> {
        let Some(gzip) = &mut self.gzip else { return text };
        gzip.write_all(&text).expect("writes to memory");
        if self.is_ended {
            gzip.try_finish().expect("writes to memory");
        }
        std::mem::take(gzip.get_mut())
    }
}
