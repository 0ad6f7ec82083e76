//! Pace of the TLS handshakes of clients.
//!
//! When a server is lost, thousands of hosts connect to the others at once. Their handshakes would keep all threads
//! from renewals and from the connections that are open. So handshakes get half of the processors' time, and
//! addresses take turns. A handshake waits only between its client's greeting and the server's signature: a silent
//! connection has no turn, and one that has cost work is finished.

use std::{future::poll_fn, io, num::NonZero, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::server::Acceptor;
use spine_registry::fair::{Client, Turns};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, server::TlsStream};

use crate::limits;

/// Number of handshakes for each processor that may be ready to run before other work. With fewer, a busy server
/// would finish only a few in each round of its tasks.
const READY_AT_ONCE: usize = 8;
/// Time for which an unused share is kept. It spares single handshakes the timer.
const CREDIT: Duration = Duration::from_millis(10);
/// Time that one step counts at most. If it took longer, its thread was paused.
const STEP_TIME_MAX: Duration = Duration::from_millis(20);

/// Handshakes of all ports for clients. Clones share the pace.
#[derive(Clone, Debug)]
pub(super) struct Handshakes {
    turns: Turns,
    processors: u32,
    /// Time at which the work so far is within the share.
    paid_at: Arc<Mutex<Instant>>,
}

impl Default for Handshakes {
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, NonZero::get))
    }
}

impl Handshakes {
    fn new(processors: usize) -> Self {
        Self {
            turns: Turns::new(READY_AT_ONCE * processors, 0),
            processors: u32::try_from(processors).unwrap_or(u32::MAX),
            paid_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Performs the handshake of a connection.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        client: &Client,
        acceptor: &TlsAcceptor,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let greeted = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let mut rest = pin!(self.in_turn(client, || greeted.into_stream(acceptor.config().clone())).await?);
        poll_fn(|cx| self.counted(|| rest.as_mut().poll(cx))).await
    }

    /// Does the costly step of a handshake, once it is the client's turn and the share allows it.
    async fn in_turn<T>(&self, client: &Client, step: impl FnOnce() -> T) -> io::Result<T> {
        let waiting = async {
            let turn = self.turns.take(client).await;
            loop {
                let paid_at = *self.paid_at.lock();
                if paid_at <= Instant::now() {
                    return turn;
                }
                sleep_until(paid_at).await;
            }
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "too many TLS handshakes wait");
        let _turn = timeout(limits::HANDSHAKE_WAIT_MAX, waiting).await.map_err(late)?;
        Ok(self.counted(step))
    }

    fn counted<T>(&self, step: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = step();
        self.charge(began, began.elapsed());
        done
    }

    fn charge(&self, began: Instant, took: Duration) {
        let mut paid_at = self.paid_at.lock();
        let earliest = began.checked_sub(CREDIT).unwrap_or(began);
        *paid_at = earliest.max(*paid_at) + 2 * took.min(STEP_TIME_MAX) / self.processors;
    }
}

#[cfg(test)]
mod tests {
    use tokio::{task::JoinSet, time::sleep};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Begins handshakes of one address that take half a millisecond each.
    fn storm(handshakes: &Handshakes, hosts: usize) -> JoinSet<bool> {
        let handshake = |handshakes: Handshakes| async move {
            let step = || handshakes.charge(Instant::now(), MS / 2);
            handshakes.in_turn(&Client::Others, step).await.is_ok()
        };
        (0..hosts).map(|_| handshake(handshakes.clone())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_storm_gets_half_of_the_processors_and_another_address_passes_it() {
        for processors in [2, 8] {
            let (handshakes, began) = (Handshakes::new(processors), Instant::now());
            let storm = storm(&handshakes, 3_333);
            sleep(100 * MS).await;
            handshakes.in_turn(&Client::Local, || ()).await.unwrap();
            assert!(began.elapsed() < 150 * MS, "{:?}", began.elapsed());
            assert!(storm.join_all().await.into_iter().all(|is_served| is_served));
            let expected = 3_333 * MS / u32::try_from(processors).unwrap();
            assert!(began.elapsed().abs_diff(expected) < 20 * MS, "{:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_handshake_whose_client_is_about_to_give_up_costs_nothing() {
        let (handshakes, began) = (Handshakes::new(1), Instant::now());
        let served = storm(&handshakes, 4_000).join_all().await.into_iter().filter(|is_served| *is_served);
        assert!(served.count().abs_diff(3_000) < 20);
        assert!(began.elapsed().abs_diff(limits::HANDSHAKE_WAIT_MAX) < 20 * MS);
    }
}
