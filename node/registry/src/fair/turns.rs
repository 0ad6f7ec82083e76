//! Turns at a few threads. Clients get them in a fair order, by the time for which they keep them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use super::{Client, Cost, FairQueue, Workload};

/// Size in the queue of a request that may be refused. The others have size 1, so that they never fill it, and
/// the largest backlog is the one with the most requests that may be refused.
const REFUSABLE_SIZE: u64 = 1 << 32;

/// Limit on work that runs at the same time, like a semaphore. Clones share it.
///
/// Clients that wait get equal time, however many requests each has. A client that is alone gets all turns.
#[derive(Clone, Debug)]
pub struct Turns {
    waiters: Arc<Mutex<Waiters>>,
    workload: Option<Workload>,
}

#[derive(Debug)]
struct Waiters {
    /// Number of turns that nobody has. It is zero while anybody waits.
    free: usize,
    queue: FairQueue<Waiter>,
    /// Number of requests that have left since the queue was last cleared of them.
    cancelled: usize,
    /// Clients whose last request has just had a turn. The queue forgets them, so a client could otherwise send
    /// costly requests one by one at no cost.
    debts: BTreeMap<Client, Debt>,
}

/// Time of a turn that its client still owes to the others. It lapses while the client stays away.
#[derive(Debug)]
struct Debt {
    took: Duration,
    lapsed_at: Instant,
}

#[derive(Debug)]
struct Waiter {
    client: Client,
    is_refusable: bool,
    /// Dropping it refuses the request.
    turn: oneshot::Sender<Turn>,
}

/// Right to work. It passes to the next client when it is dropped.
#[derive(Debug)]
pub struct Turn {
    /// `None` for a turn that has reached nobody.
    turns: Option<Turns>,
    client: Client,
    began: Instant,
}

impl Turns {
    /// Creates `at_once` turns, for which up to `waiting_max` requests of [`try_take`](Self::try_take) may wait.
    pub fn new(at_once: usize, waiting_max: usize) -> Self {
        let capacity = (waiting_max as u64).min(1 << 24) * REFUSABLE_SIZE + (REFUSABLE_SIZE - 1);
        let waiters =
            Waiters { free: at_once, queue: FairQueue::new(capacity), cancelled: 0, debts: BTreeMap::new() };
        Self { waiters: Arc::new(Mutex::new(waiters)), workload: None }
    }

    /// The same turns, whose time counts as the work of their clients.
    #[must_use]
    pub fn counted_in(self, workload: &Workload) -> Self {
        Self { workload: Some(workload.clone()), ..self }
    }

    /// Waits for a turn, for work that can't be refused: a change has woken its request, its write is applied,
    /// or its response has begun.
    pub async fn take(&self, client: &Client) -> Turn {
        self.wait(client, false).await.expect("only refusable requests are refused")
    }

    /// Waits for a turn. `None` if too many requests wait, and this is the newest of the client with the most.
    pub async fn try_take(&self, client: &Client) -> Option<Turn> {
        self.wait(client, true).await
    }

    async fn wait(&self, client: &Client, is_refusable: bool) -> Option<Turn> {
        let mut cancellation = Cancellation(None);
        let granted = {
            let mut waiters = self.waiters.lock();
            if waiters.free > 0 {
                waiters.free -= 1;
                return Some(self.turn_of(client.clone()));
            }
            let (turn, granted) = oneshot::channel();
            waiters.join(Waiter { client: client.clone(), is_refusable, turn }, Instant::now());
            granted
        };
        cancellation.0 = Some(self);
        let turn = granted.await;
        cancellation.0 = None;
        let mut turn = turn.ok()?;
        // The time until this task runs isn't its client's work.
        turn.began = Instant::now();
        Some(turn)
    }

    fn turn_of(&self, client: Client) -> Turn {
        Turn { turns: Some(self.clone()), client, began: Instant::now() }
    }

    /// Gives a turn that has ended to the next request.
    fn pass_on(&self) {
        loop {
            let mut waiters = self.waiters.lock();
            let Some(Waiter { client, turn, .. }) = waiters.queue.pop() else {
                waiters.free += 1;
                return;
            };
            drop(waiters);
            match turn.send(self.turn_of(client)) {
                Ok(()) => return,
                Err(mut unwanted) => unwanted.turns = None,
            }
        }
    }
}

impl Waiters {
    fn join(&mut self, waiter: Waiter, now: Instant) {
        let mut owed = Duration::ZERO;
        if let Some(debt) = self.debts.remove(&waiter.client) {
            owed = debt.lapsed_at - now;
            self.queue.count_departed(micros(debt.took.saturating_sub(owed)));
        }
        let pushed_out = self.push(waiter, owed);
        // The queue gives up the newest requests of a client, of whichever kind.
        for kept in pushed_out.into_iter().rev().filter(|waiter| !waiter.is_refusable) {
            let further = self.push(kept, Duration::ZERO);
            debug_assert!(further.is_empty(), "such requests never fill the queue");
        }
    }

    fn push(&mut self, waiter: Waiter, work: Duration) -> Vec<Waiter> {
        let cost = Cost { work: micros(work), size: if waiter.is_refusable { REFUSABLE_SIZE } else { 1 } };
        self.queue.push(&waiter.client.clone(), cost, waiter)
    }

    fn charge(&mut self, client: &Client, took: Duration, now: Instant) {
        for (_, debt) in self.debts.extract_if(.., |_, debt| debt.lapsed_at <= now) {
            self.queue.count_departed(micros(debt.took));
        }
        if self.queue.backlog(client) > 0 {
            self.queue.charge(client, micros(took));
        } else if !self.queue.is_empty() {
            self.debts.insert(client.clone(), Debt { took, lapsed_at: now + took });
        }
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(turns) = self.turns.take() else { return };
        let now = Instant::now();
        let took = now - self.began;
        turns.waiters.lock().charge(&self.client, took, now);
        turns.pass_on();
        if let Some(workload) = &turns.workload {
            workload.add_time(&self.client, took);
        }
    }
}

/// Notices that a request leaves the queue without a turn.
struct Cancellation<'a>(Option<&'a Turns>);

impl Drop for Cancellation<'_> {
    fn drop(&mut self) {
        let Some(turns) = self.0 else { return };
        let mut waiters = turns.waiters.lock();
        waiters.cancelled += 1;
        // Clearing looks at each request, so not for each one that leaves.
        if 2 * waiters.cancelled > waiters.queue.len() {
            waiters.cancelled = 0;
            waiters.queue.extract(|waiter| waiter.turn.is_closed());
        }
    }
}

#[cfg(all(test, feature = "dialects"))]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;
    use tokio::{
        task::{JoinSet, unconstrained},
        time::sleep,
    };

    use super::*;

    fn client(number: u32) -> Client {
        Client::Address(Ipv4Addr::from_bits(number).into())
    }

    /// Milliseconds for which each client has had the only turn within 10 s. A client is its number of
    /// connections, and the milliseconds of each request.
    async fn times<const N: usize>(clients: [(usize, u64); N]) -> [u64; N] {
        let turns = Turns::new(1, 0);
        let times = Arc::new(Mutex::new([0; N]));
        let mut connections = JoinSet::new();
        for (number, (count, ms)) in clients.into_iter().enumerate() {
            for _ in 0..count {
                let (turns, times) = (turns.clone(), times.clone());
                connections.spawn(async move {
                    loop {
                        let _turn = turns.take(&client(number.try_into().expect("few clients"))).await;
                        sleep(Duration::from_millis(ms)).await;
                        times.lock()[number] += ms;
                    }
                });
            }
        }
        sleep(Duration::from_secs(10)).await;
        *times.lock()
    }

    #[tokio::test(start_paused = true)]
    async fn clients_get_equal_time_whatever_their_connections_and_requests() {
        assert!(times([(256, 100)]).await[0] >= 9_900, "a client that is alone gets all");
        for flood in [(256, 100), (256, 1), (2, 200), (1, 100)] {
            for other in [(2, 5), (50, 20)] {
                let [first, second] = times([flood, other]).await;
                assert!(first.abs_diff(second) < 1_000, "{flood:?} got {first}, {other:?} got {second}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_pause_between_requests_keep_nobody_waiting() {
        let (turns, mut pausing) = (Turns::new(1, 0), JoinSet::new());
        for number in 1..=4 {
            let turns = turns.clone();
            pausing.spawn(async move {
                loop {
                    let turn = turns.take(&client(number)).await;
                    sleep(Duration::from_millis(100)).await;
                    drop(turn);
                    sleep(Duration::from_millis(101)).await;
                }
            });
        }
        let began = Instant::now();
        let request = async || {
            let _turn = turns.take(&client(0)).await;
            sleep(Duration::from_millis(5)).await;
        };
        futures::future::join_all((0..4).map(|_| request())).await;
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn the_largest_backlog_loses_its_newest_request_that_may_be_refused() {
        unconstrained(async {
            let (turns, flooder, other) = (Turns::new(1, 3), client(1), client(2));
            let running = turns.take(&flooder).await;
            let mut flood: Vec<_> = (0..4).map(|_| Box::pin(turns.try_take(&flooder))).collect();
            let waits: Vec<_> = flood.iter_mut().map(|request| request.now_or_never().is_none()).collect();
            assert_eq!(waits, [true, true, true, false]);
            let mut woken = Box::pin(turns.take(&flooder));
            let mut modest = Box::pin(turns.try_take(&other));
            assert!((&mut woken).now_or_never().is_none() && (&mut modest).now_or_never().is_none());
            assert!(matches!((&mut flood[2]).now_or_never(), Some(None)));
            sleep(Duration::from_millis(1)).await;
            drop(running);
            assert!(matches!(modest.now_or_never(), Some(Some(_))), "it passes the backlog");
            for request in &mut flood[..2] {
                assert!(matches!(request.now_or_never(), Some(Some(_))));
            }
            assert!(woken.now_or_never().is_some());
        })
        .await;
    }

    #[tokio::test]
    async fn requests_that_leave_keep_neither_memory_nor_a_turn() {
        let (turns, flooder) = (Turns::new(1, 0), client(1));
        let running = turns.take(&flooder).await;
        let mut staying = Box::pin(turns.take(&flooder));
        assert!((&mut staying).now_or_never().is_none());
        for _ in 0..1_001 {
            assert!(turns.take(&flooder).now_or_never().is_none());
            assert!(turns.waiters.lock().queue.len() <= 2);
        }
        drop(running);
        drop(staying);
        assert_eq!(turns.waiters.lock().free, 1);
    }
}
