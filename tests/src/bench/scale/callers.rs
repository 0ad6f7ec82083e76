//! Clients that make one call after another, as fast as possible or at a steady rate, for a number of calls
//! or until they are stopped.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use spine_client::{Client, Result};
use tokio::{runtime::Handle, task::JoinSet};

use crate::{BenchResult, load::Figures};

/// Number of connections that the clients share.
const CONNECTIONS: usize = 32;
/// Deadline of a call. It is long, because a slow call is a figure and not an error.
const PATIENCE: Duration = Duration::from_mins(1);

/// Rate of the calls.
#[derive(Clone, Copy)]
pub(super) enum CallRate {
    /// Each client makes its next call when the last one is answered.
    FlatOut,
    /// Number of calls a second. A call is made when it is due, even if earlier ones have no response yet, as
    /// long as a client is free.
    PerSecond(u32),
}

/// Function that makes the call of a given number.
type CallFn = Arc<dyn Fn(Client, usize) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Clients, and the call that they make.
#[derive(Clone)]
pub(super) struct Callers {
    servers: Vec<SocketAddr>,
    count: usize,
    pace: CallRate,
    work: CallFn,
}

/// A call that was answered.
#[derive(Clone, Copy)]
pub(super) struct Call {
    /// Time when it was sent. At a steady rate with no client free, the time when it was due.
    pub(super) due: Instant,
    pub(super) took: Duration,
}

/// Answered calls, in any order, and the time from the first to the last.
pub(super) struct Calls {
    pub(super) made: Vec<Call>,
    pub(super) time: Duration,
}

impl Calls {
    /// Figures of all calls.
    pub(super) fn figures(&self) -> Figures {
        let latencies = self.made.iter().map(|call| call.took).collect();
        Figures::new(self.time.as_secs_f64(), latencies)
    }
}

/// Latencies of some calls. Their rate is meaningless.
pub(super) fn figures<'a>(calls: impl IntoIterator<Item = &'a Call>) -> Figures {
    Figures::new(0.0, calls.into_iter().map(|call| call.took).collect())
}

impl Callers {
    /// Creates `count` clients, spread evenly over the servers.
    pub(super) fn new<F>(
        servers: Vec<SocketAddr>,
        count: usize,
        pace: CallRate,
        work: impl Fn(Client, usize) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        Self { servers, count, pace, work: Arc::new(move |client, number| work(client, number).boxed()) }
    }

    /// Clients that put values of `value_bytes` bytes. `key` names the key of each put.
    pub(super) fn writers(
        servers: Vec<SocketAddr>,
        count: usize,
        pace: CallRate,
        value_bytes: usize,
        key: impl Fn(usize) -> String + Send + Sync + 'static,
    ) -> Self {
        let value = Bytes::from(vec![b'v'; value_bytes]);
        Self::new(servers, count, pace, move |client, number| {
            let (key, value) = (key(number), value.clone());
            async move { client.kv.put(key, value).await.map(drop) }
        })
    }

    /// Makes `calls` calls.
    pub(super) fn make(&self, handle: &Handle, calls: usize) -> BenchResult<Calls> {
        self.begin(handle, calls)?.end()
    }

    /// Starts clients that make calls until they are stopped.
    pub(super) fn start(&self, handle: &Handle) -> BenchResult<RunningCallers> {
        self.begin(handle, usize::MAX)
    }

    fn begin(&self, handle: &Handle, calls: usize) -> BenchResult<RunningCallers> {
        let _entered = handle.enter();
        let connect = |at: usize| {
            let server = self.servers[at % self.servers.len()];
            Client::builder(&server.to_string()).deadline(PATIENCE).build()
        };
        let connections = CONNECTIONS.min(self.count);
        let clients = (0..connections).map(connect).collect::<Result<Vec<_>>>()?;
        let (next, over) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for at in 0..self.count {
            let caller = Caller {
                client: clients[at % connections].clone(),
                pace: self.pace,
                work: self.work.clone(),
                calls,
                next: next.clone(),
                over: over.clone(),
                began,
            };
            tasks.spawn_on(caller.run(), handle);
        }
        Ok(RunningCallers { handle: handle.clone(), tasks, over, began })
    }
}

/// Running clients.
pub(super) struct RunningCallers {
    handle: Handle,
    tasks: JoinSet<Result<Vec<Call>>>,
    over: Arc<AtomicBool>,
    began: Instant,
}

impl RunningCallers {
    /// Stops the clients, and returns the calls once the last one is answered.
    pub(super) fn stop(self) -> BenchResult<Calls> {
        self.over.store(true, Ordering::Relaxed);
        self.end()
    }

    fn end(mut self) -> BenchResult<Calls> {
        let mut made = Vec::new();
        self.handle.clone().block_on(async {
            while let Some(done) = self.tasks.join_next().await {
                made.append(&mut done??);
            }
            Ok::<_, Box<dyn std::error::Error>>(())
        })?;
        Ok(Calls { made, time: self.began.elapsed() })
    }
}

/// One client.
struct Caller {
    client: Client,
    pace: CallRate,
    work: CallFn,
    /// Number of calls that all clients make together.
    calls: usize,
    next: Arc<AtomicUsize>,
    over: Arc<AtomicBool>,
    began: Instant,
}

impl Caller {
    async fn run(self) -> Result<Vec<Call>> {
        let mut made = Vec::new();
        while !self.over.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.calls {
                break;
            }
            let due = self.turn(number).await;
            (self.work)(self.client.clone(), number).await?;
            made.push(Call { due, took: due.elapsed() });
        }
        Ok(made)
    }

    /// Waits until this call is due, and returns the time that its latency counts from. For a late call this
    /// is the time when it was due, so that a stall shows in everything that it delayed.
    async fn turn(&self, number: usize) -> Instant {
        let now = Instant::now();
        let CallRate::PerSecond(rate) = self.pace else {
            return now;
        };
        let due = self.began + Duration::from_secs_f64(in_seconds(number) / f64::from(rate));
        if due <= now {
            return due;
        }
        tokio::time::sleep_until(due.into()).await;
        Instant::now()
    }
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^52 calls")]
fn in_seconds(calls: usize) -> f64 {
    calls as f64
}
