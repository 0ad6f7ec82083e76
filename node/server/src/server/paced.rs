//! Connections of HTTP/2 that pass only a few calls to the library in each turn of their task.
//!
//! The library reads all that has arrived before the server sees the first call. Each call takes about 4 KiB there,
//! also one that is then refused, and the connection keeps half of that until it closes. So a flood would fill the
//! memory before any limit applies. Here it waits in the sockets, while the earlier refusals are sent.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use spine_replica::world::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::{FRAME_HEAD_BYTES, HEADERS, PREFACE};

/// Frames of one turn. Each may cause a reply, as the body of a refused call does.
const FRAMES_IN_TURN: usize = 128;
/// Calls of one turn that have no memory of their own. With usual heads they fit into that of the connection.
const UNRESERVED_CALLS_IN_TURN: usize = 8;
/// Type of the frame that cancels a call.
const RST_STREAM: u8 = 3;

/// Connection whose reads pause until the next [`Turn`]. Other protocols than HTTP/2 pass unchanged.
pub(super) struct Paced {
    stream: Box<dyn Stream>,
    calls: CallCounter,
    /// Received bytes that the reader hasn't got yet: at most one read.
    held: Vec<u8>,
}

impl Paced {
    /// Wraps a connection of which nothing was read yet. It fails if more than `cancelled_max` calls arrive
    /// together with their cancellation. The library's own limit never sees that many.
    pub(super) fn new(stream: Box<dyn Stream>, turn: Arc<Turn>, cancelled_max: usize) -> Self {
        let calls = CallCounter {
            position: Position::Preface(PREFACE),
            turn,
            last_id: 0,
            burst: None,
            cancelled_max,
        };
        Self { stream, calls, held: Vec::new() }
    }
}

impl AsyncRead for Paced {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, calls, held } = self.get_mut();
        if calls.turn.is_full() {
            if !calls.turn.is_stalled.load(Relaxed) {
                cx.waker().wake_by_ref();
            }
            return Poll::Pending;
        }
        if held.is_empty() {
            let before = buf.filled().len();
            if Pin::new(stream).poll_read(cx, buf)?.is_pending() {
                calls.burst = None;
                return Poll::Pending;
            }
            let end = before + calls.pass(&buf.filled()[before..])?;
            held.extend_from_slice(&buf.filled()[end..]);
            buf.set_filled(end);
        } else {
            let passed = calls.pass(&held[..held.len().min(buf.remaining())])?;
            buf.put_slice(&held[..passed]);
            // An idle connection keeps no buffer.
            *held = held.split_off(passed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Paced {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.calls.turn.record_write(written, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.calls.turn.record_write(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Counts of one poll of a connection's task. Only that task uses it.
#[derive(Default)]
pub(super) struct Turn {
    frames: AtomicUsize,
    calls: AtomicUsize,
    reserved_calls: AtomicUsize,
    has_written: AtomicBool,
    /// True if the last write had to wait for the client.
    is_stalled: AtomicBool,
}

impl Turn {
    /// Begins the next turn, and polls the future that reads the connection. A client that takes no responses gets
    /// no new turn, or its refusals would pile up.
    pub(super) fn poll<F: Future>(&self, reader: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if self.has_written.swap(false, Relaxed) || !self.is_stalled.load(Relaxed) {
            for count in [&self.frames, &self.calls, &self.reserved_calls] {
                count.store(0, Relaxed);
            }
        }
        reader.poll(cx)
    }

    /// Records that a call has got its memory.
    pub(super) fn count_reserved(&self) {
        self.reserved_calls.fetch_add(1, Relaxed);
    }

    fn record_write<T>(&self, written: Poll<T>, cx: &Context<'_>) -> Poll<T> {
        self.is_stalled.store(written.is_pending(), Relaxed);
        self.has_written.fetch_or(written.is_ready(), Relaxed);
        if written.is_ready() && self.is_full() {
            cx.waker().wake_by_ref();
        }
        written
    }

    fn is_full(&self) -> bool {
        self.frames.load(Relaxed) > FRAMES_IN_TURN
            || self.calls.load(Relaxed) > self.reserved_calls.load(Relaxed) + UNRESERVED_CALLS_IN_TURN
    }
}

/// Finds the calls and their cancellations in the bytes of a connection.
struct CallCounter {
    position: Position,
    turn: Arc<Turn>,
    /// ID of the newest call.
    last_id: u32,
    burst: Option<Burst>,
    cancelled_max: usize,
}

enum Position {
    /// This rest of the preface follows.
    Preface(&'static [u8]),
    /// Head of a frame, of which this many bytes have arrived.
    Head([u8; FRAME_HEAD_BYTES], usize),
    /// The next frame begins after this many bytes.
    Payload(usize),
    OtherProtocol,
}

/// Calls since the socket was last empty.
struct Burst {
    first_id: u32,
    calls: usize,
    cancelled: usize,
}

impl CallCounter {
    /// Counts the calls in the next bytes. Returns the number of bytes that belong to this turn.
    fn pass(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < bytes.len() && !self.turn.is_full() {
            match &mut self.position {
                Position::OtherProtocol => return Ok(bytes.len()),
                Position::Preface([]) | Position::Payload(0) => {
                    self.position = Position::Head([0; FRAME_HEAD_BYTES], 0);
                }
                Position::Preface([next, later @ ..]) => {
                    self.position =
                        if bytes[done] == *next { Position::Preface(later) } else { Position::OtherProtocol };
                    done += 1;
                }
                Position::Head(head, filled) => {
                    head[*filled] = bytes[done];
                    *filled += 1;
                    done += 1;
                    if *filled == FRAME_HEAD_BYTES {
                        let [a, b, c, kind, _, id @ ..] = *head;
                        self.position = Position::Payload(u32::from_be_bytes([0, a, b, c]) as usize);
                        // The highest bit is reserved.
                        self.count(kind, u32::from_be_bytes(id) & (u32::MAX >> 1))?;
                    }
                }
                Position::Payload(left) => {
                    let skipped = (bytes.len() - done).min(*left);
                    *left -= skipped;
                    done += skipped;
                }
            }
        }
        Ok(done)
    }

    fn count(&mut self, kind: u8, id: u32) -> io::Result<()> {
        self.turn.frames.fetch_add(1, Relaxed);
        // Further headers of a call are its trailers.
        if kind == HEADERS && id > self.last_id {
            self.last_id = id;
            self.turn.calls.fetch_add(1, Relaxed);
            // The socket of a busy client is never empty, and its timeouts must not add up. So a burst has at most twice
            // as many calls as may be cancelled.
            self.burst.take_if(|burst| burst.calls >= 2 * self.cancelled_max);
            self.burst.get_or_insert(Burst { first_id: id, calls: 0, cancelled: 0 }).calls += 1;
        } else if kind == RST_STREAM
            && let Some(burst) = self.burst.as_mut().filter(|burst| id >= burst.first_id)
        {
            burst.cancelled += 1;
            if burst.cancelled > self.cancelled_max {
                return Err(io::Error::other("the client cancels too many calls at once"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, poll_fn},
        pin::pin,
        time::Duration,
    };

    use futures::{FutureExt, future::select};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::timeout,
    };

    use super::*;

    const CALL_BYTES: usize = FRAME_HEAD_BYTES + 2;

    fn many_calls() -> Vec<u8> {
        let call = |id: u32| [&[0, 0, 2, HEADERS, 4][..], &id.to_be_bytes(), b"ab"].concat();
        (1..400).step_by(2).flat_map(call).collect()
    }

    /// Returns a connection that receives these bytes, in reads of at most `piece`.
    fn receiving(bytes: Vec<u8>, piece: usize) -> (Paced, Arc<Turn>) {
        let ((near, mut far), turn) = (tokio::io::duplex(piece), Arc::<Turn>::default());
        tokio::spawn(async move { far.write_all(&bytes).await });
        (Paced::new(Box::new(near), turn.clone(), 0), turn)
    }

    #[tokio::test]
    async fn a_turn_has_few_calls_unless_they_get_memory() {
        for (reserved, calls) in [(0, 8), (5, 13), (200, 128)] {
            let (mut paced, turn) = receiving([PREFACE, &many_calls()].concat(), 4_096);
            (0..reserved).for_each(|_| turn.count_reserved());
            let passed = paced.read(&mut [0; 4_096]).await.unwrap();
            assert_eq!((passed - PREFACE.len()) / CALL_BYTES, calls);
            assert!(paced.read_u8().now_or_never().is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_no_responses_is_not_read_until_it_does() {
        let ((near, mut far), turn) = (tokio::io::duplex(4_096), Arc::<Turn>::default());
        let mut calls = [PREFACE, &many_calls()].concat();
        far.write_all(&calls).await.unwrap();
        let (mut from, mut to) = tokio::io::split(Paced::new(Box::new(near), turn.clone(), 0));
        let mut server = tokio::spawn(async move {
            let mut reading = pin!(select(
                Box::pin(from.read_exact(&mut calls)),
                Box::pin(async {
                    to.write_all(&[0; 5_000]).await.unwrap();
                    pending::<()>().await;
                })
            ));
            poll_fn(|cx| turn.poll(reading.as_mut(), cx)).await;
        });
        assert!(timeout(Duration::from_secs(1), &mut server).await.is_err());
        far.read_exact(&mut [0; 5_000]).await.unwrap();
        timeout(Duration::from_secs(1), server).await.unwrap().unwrap();
    }

    #[test]
    fn cancellations_count_whatever_their_ids_and_rare_ones_do_not_add_up() {
        for (id_step, cancels_every, expected) in [(2, 1, Some(11)), (1_000, 1, Some(11)), (2, 3, None)] {
            let mut calls = Paced::new(Box::new(tokio::io::duplex(1).0), Arc::default(), 10).calls;
            let fails_at = (1..1_000).find(|call| {
                let id = 1 + call * id_step;
                for _ in ["head", "trailers"] {
                    calls.count(HEADERS, id).unwrap();
                }
                call % cancels_every == 0 && calls.count(RST_STREAM, id).is_err()
            });
            assert_eq!(fails_at, expected, "IDs rise by {id_step}");
        }
    }

    #[tokio::test]
    async fn every_byte_arrives_however_the_frames_are_cut() {
        for start in [PREFACE, b"PUT / HTTP/1.1\r\n\r\n"] {
            let sent = [start, &many_calls()].concat();
            for piece in (1..30).chain([500, 4_096]) {
                let ((mut paced, turn), mut received) = (receiving(sent.clone(), piece), Vec::new());
                let mut reading = pin!(paced.read_to_end(&mut received));
                poll_fn(|cx| turn.poll(reading.as_mut(), cx)).await.unwrap();
                assert!(received == sent, "pieces of {piece}");
            }
        }
    }
}
