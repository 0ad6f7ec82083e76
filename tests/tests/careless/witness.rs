//! Clock that runs only while the cluster, the machine and the program's runtime all work.
//!
//! Time limits are measured on it, so that elections and a loaded machine don't count against the client. The
//! witness writes through Consul's HTTP API from a thread of its own, and shares no code with the client.

use std::{
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use spine_testbed::http;
use tokio::time::{sleep, timeout};

/// Time in which a call must succeed again.
pub(crate) const RECOVERY: Duration = Duration::from_secs(5);
/// Pause between two writes, and between two signs of life of the runtime.
const TICK: Duration = Duration::from_millis(100);
/// Longest delay with which a round of writes counts in full, and with which it counts at all.
const PROMPT: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// Real time after which a wait fails because the clock stands still.
const WAIT_MAX: Duration = Duration::from_mins(2);
const NOBODY: usize = usize::MAX;

pub(crate) struct Witness {
    servers: [SocketAddr; 3],
    /// Index of the server that has the fault.
    faulty: AtomicUsize,
    available: Mutex<Duration>,
    last_round: Mutex<Round>,
    heartbeat: Mutex<Instant>,
    is_stopped: AtomicBool,
}

/// Round of writes that has counted.
struct Round {
    ended: Instant,
    delay: Duration,
}

impl Witness {
    pub(crate) fn new(servers: [SocketAddr; 3]) -> Self {
        Self {
            servers,
            faulty: NOBODY.into(),
            available: Mutex::default(),
            last_round: Mutex::new(Round { ended: Instant::now(), delay: Duration::ZERO }),
            heartbeat: Mutex::new(Instant::now()),
            is_stopped: false.into(),
        }
    }

    /// Time for which everything has worked so far.
    pub(crate) fn now(&self) -> Duration {
        *self.available.lock().unwrap()
    }

    /// Advances the clock until it is stopped. The client may use any sound server, so each must take a write.
    pub(crate) fn run(&self) {
        while !self.is_stopped() {
            let began = Instant::now();
            thread::sleep(TICK);
            let overslept = began.elapsed().saturating_sub(TICK);
            let delays =
                self.sound().try_fold(overslept, |longest, server| Some(longest.max(self.delay(server)?)));
            let Some(delay) = delays.filter(|delay| *delay < DELAY_MAX) else { continue };
            // On a slow machine the clock counts rounds, so that a limit leaves time for many calls.
            *self.available.lock().unwrap() += if delay < PROMPT { began.elapsed() } else { PROMPT };
            *self.last_round.lock().unwrap() = Round { ended: Instant::now(), delay };
        }
    }

    /// Duration of a write at this server, or the silence of the program's runtime if that is longer.
    fn delay(&self, server: SocketAddr) -> Option<Duration> {
        let began = Instant::now();
        let put = http::put(server, "/v1/kv/witness", format!("{began:?}").as_bytes(), DELAY_MAX).ok()?;
        put.is_success().then(|| began.elapsed().max(self.heartbeat.lock().unwrap().elapsed()))
    }

    /// Longest delay in the last round that has counted.
    pub(crate) fn last_delay(&self) -> Duration {
        self.last_round.lock().unwrap().delay
    }

    fn is_prompt(&self) -> bool {
        let round = self.last_round.lock().unwrap();
        round.delay < PROMPT && round.ended.elapsed() < DELAY_MAX
    }

    /// Shows that the runtime of this task runs.
    pub(crate) async fn beat(self: Arc<Self>) {
        loop {
            *self.heartbeat.lock().unwrap() = Instant::now();
            sleep(TICK).await;
        }
    }

    /// Pauses a task that makes load. While writes are slow, the pause is up to ten times as long: cancelled
    /// calls don't wait for slow servers, and would keep them overloaded.
    pub(crate) async fn rest(&self, time: Duration) {
        let _ = timeout(time * 10, async {
            sleep(time).await;
            while !self.is_prompt() {
                sleep(TICK).await;
            }
        })
        .await;
    }

    /// Waits for a future; `None` if `limit` passes on this clock.
    pub(crate) async fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let (until, began) = (self.now() + limit, Instant::now());
        let mut future = pin!(future);
        while self.now() <= until {
            assert!(
                began.elapsed() < WAIT_MAX,
                "the cluster or the machine doesn't work, so the seed is void"
            );
            if let Ok(output) = timeout(TICK, &mut future).await {
                return Some(output);
            }
        }
        None
    }

    /// HTTP addresses of the servers without a fault.
    pub(crate) fn sound(&self) -> impl Iterator<Item = SocketAddr> {
        (0..self.servers.len()).filter(|at| *at != self.faulty.load(Relaxed)).map(|at| self.servers[at])
    }

    pub(crate) fn set_faulty(&self, server: Option<usize>) {
        self.faulty.store(server.unwrap_or(NOBODY), Relaxed);
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Relaxed)
    }
}
