//! Simulated [`World`]: turmoil's network and time, a disk that loses unflushed writes, and random numbers
//! from the seed.
//!
//! A [`Machine`] survives the runs of its node: disk, checkpoints, clocks, and the speed of the disk. The
//! log's driver is a task here, so that simulated time passes between a write and its flush, in which the
//! power can fail.

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use spine_core::WallTime;
use spine_node::World;
use spine_replica::world::{
    RaftHome,
    clock::Clock,
    net::{Listener, Net, Stream},
};
use spine_storage::{
    log::{LogError, LogStore},
    memory::MemoryEngine,
    segment::{Driver, Opened},
};
use tokio::{sync::Notify, time::timeout};
use turmoil::net::{TcpListener, TcpStream};

use crate::disk::{Rng, SimDisk, Unlocked};

/// Time after which an idle driver confirms its last group.
const CONFIRM_AFTER: Duration = Duration::from_millis(50);
/// Time on the wall clocks at the start of a simulation, in Unix milliseconds: the year 2026.
const EPOCH_MS: i64 = 1_790_000_000_000;

/// Machine of a node, which survives the node's runs.
pub struct Machine {
    disk: Mutex<SimDisk>,
    engine: MemoryEngine,
    clock: Arc<SimClock>,
    pace: Arc<FlushDelays>,
    chance: Arc<SharedRng>,
    /// Log of the current run, for the checks.
    log: Mutex<Option<Arc<dyn LogStore>>>,
    votes: Arc<Mutex<VoteRecord>>,
}

/// Raft votes that a node has stored, over all its runs.
#[derive(Debug, Default)]
struct VoteRecord {
    /// Vote that was flushed last.
    flushed: Option<Bytes>,
    /// Vote that is being flushed. After a crash it may be there or not.
    in_flight: Option<Bytes>,
    /// Description of a vote that was not there after a restart.
    lost: Option<String>,
}

impl VoteRecord {
    /// Checks the vote that a new run has read.
    fn check_restored(&mut self, vote: Option<Bytes>) {
        if vote != self.flushed && vote != self.in_flight {
            self.lost = Some(format!("it voted {:?}, and finds {vote:?}", self.flushed));
        }
        self.flushed.clone_from(&vote);
        self.in_flight = vote;
    }
}

impl Machine {
    /// Creates a machine with an empty disk, whose random choices all follow from `seed`.
    pub fn new(seed: u64) -> Arc<Self> {
        Self::with_flush_time(seed, None)
    }

    /// The same, with flushes that all take this time, if one is given.
    pub fn with_flush_time(seed: u64, fixed: Option<Duration>) -> Arc<Self> {
        let mut rng = Rng::new(seed);
        let ahead = Duration::from_millis(rng.below(1 << 40));
        let wall_error_ms = i64::try_from(rng.below(2_000)).expect("below 2000") - 1_000;
        let clock = SimClock { ahead, wall_ms: AtomicI64::new(EPOCH_MS + wall_error_ms) };
        Arc::new(Self {
            disk: Mutex::default(),
            engine: MemoryEngine::new(),
            clock: Arc::new(clock),
            pace: Arc::new(FlushDelays {
                fixed,
                slow: AtomicBool::new(false),
                rng: SharedRng::new(rng.next_u64()),
                begun: AtomicU64::new(0),
            }),
            chance: Arc::new(SharedRng::new(rng.next_u64())),
            log: Mutex::default(),
            votes: Arc::default(),
        })
    }

    /// Votes that the node may have stored last.
    pub fn votes(&self) -> Vec<Bytes> {
        let submitted = self.log().and_then(|log| log.state().vote);
        let votes = locked(&self.votes);
        let known = [submitted, votes.flushed.clone(), votes.in_flight.clone()];
        known.into_iter().flatten().collect()
    }

    /// Description of a vote that was lost in a restart, if one was.
    pub fn lost_vote(&self) -> Option<String> {
        locked(&self.votes).lost.clone()
    }

    /// World for the next run.
    pub fn world(self: &Arc<Self>) -> World {
        let (engine, machine) = (self.engine.clone(), Arc::clone(self));
        World {
            clock: self.clock.clone(),
            net: Arc::new(SimNet),
            rng: self.chance.clone(),
            files: Arc::new(self.disk()),
            run_log: Arc::new(move |opened| machine.run_log(opened)),
            locks: Arc::new(Unlocked),
            engine: Arc::new(move |_| Ok(Arc::new(engine.clone()))),
            raft_home: RaftHome::Here,
        }
    }

    /// Disk of the current run.
    pub fn disk(&self) -> SimDisk {
        locked(&self.disk).clone()
    }

    /// Log of the current run.
    pub fn log(&self) -> Option<Arc<dyn LogStore>> {
        locked(&self.log).clone()
    }

    /// Cuts the power. The run must be ended before anything else happens. The next run finds everything
    /// durable, and a random part of the rest. Returns whether anything was lost.
    pub fn cut_power(&self, rng: &mut Rng) -> bool {
        let mut disk = locked(&self.disk);
        let (found, lost) = disk.crashed(rng);
        disk.cut_power();
        *disk = found;
        self.engine.crash();
        locked(&self.log).take();
        lost
    }

    /// Number of flushes of the log in all runs.
    pub fn flushes(&self) -> u64 {
        self.pace.begun.load(Ordering::Relaxed)
    }

    /// Makes the disk slow, or fast again.
    pub fn set_slow(&self, slow: bool) {
        self.pace.slow.store(slow, Ordering::Relaxed);
    }

    /// Moves the wall clock by `by_ms` milliseconds.
    pub fn jump_wall(&self, by_ms: i64) {
        self.clock.wall_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    fn run_log(&self, opened: Opened) -> Result<Arc<dyn LogStore>, LogError> {
        let work = Arc::new(Notify::new());
        let wake = Arc::clone(&work);
        let (log, driver) = opened.driven(Arc::new(move || wake.notify_one()))?;
        let log: Arc<dyn LogStore> = Arc::new(log);
        locked(&self.votes).check_restored(log.state().vote);
        let driving = LogDriverTask {
            driver,
            log: Arc::downgrade(&log),
            votes: Arc::clone(&self.votes),
            pace: Arc::clone(&self.pace),
        };
        tokio::spawn(driving.run(work));
        *locked(&self.log) = Some(Arc::clone(&log));
        Ok(log)
    }
}

/// Log driver, as a task instead of a thread. It ends with the runtime of its run, or with the log.
struct LogDriverTask {
    driver: Driver,
    log: Weak<dyn LogStore>,
    votes: Arc<Mutex<VoteRecord>>,
    pace: Arc<FlushDelays>,
}

impl LogDriverTask {
    async fn run(mut self, work: Arc<Notify>) {
        loop {
            // The driver has already reported the failure to all callers that it concerns.
            let Ok(wrote) = self.write_and_flush().await else {
                return;
            };
            if !wrote && timeout(CONFIRM_AFTER, work.notified()).await.is_err() {
                if self.driver.confirm().is_err() {
                    return;
                }
                work.notified().await;
            }
            self.driver.housekeep();
        }
    }

    /// Writes the queued entries, waits as long as a slow flush takes, and flushes. Returns whether there was
    /// anything to write.
    async fn write_and_flush(&mut self) -> Result<bool, LogError> {
        let submitted = self.log.upgrade().and_then(|log| log.state().vote);
        if !self.driver.write()? {
            return Ok(false);
        }
        // This group has everything that was submitted: the limit of a group is much larger than the queue
        // gets here.
        locked(&self.votes).in_flight.clone_from(&submitted);
        tokio::time::sleep(self.pace.flush_takes()).await;
        self.driver.flush()?;
        locked(&self.votes).flushed = submitted;
        Ok(true)
    }
}

/// Random duration of flushes.
#[derive(Debug)]
struct FlushDelays {
    /// Duration of each flush, in the place of a random one.
    fixed: Option<Duration>,
    slow: AtomicBool,
    rng: SharedRng,
    /// Number of flushes so far.
    begun: AtomicU64,
}

impl FlushDelays {
    /// Duration of the next flush: usually a few milliseconds, sometimes much longer, and on a slow disk
    /// usually much longer.
    fn flush_takes(&self) -> Duration {
        self.begun.fetch_add(1, Ordering::Relaxed);
        if let Some(fixed) = self.fixed {
            return fixed;
        }
        let slow = self.slow.load(Ordering::Relaxed);
        let ms = self.rng.with(|rng| match rng.below(100) {
            0 => 20 + rng.below(100),
            _ if slow => 10 + rng.below(300),
            1..30 => rng.below(2),
            _ => 1 + rng.below(8),
        });
        Duration::from_millis(ms)
    }
}

/// Clocks of a machine. The monotonic clock starts at a random value, and the wall clock is wrong.
#[derive(Debug)]
struct SimClock {
    ahead: Duration,
    wall_ms: AtomicI64,
}

impl Clock for SimClock {
    fn monotonic(&self) -> Duration {
        self.ahead + now()
    }

    fn wall(&self) -> WallTime {
        let passed = i64::try_from(now().as_millis()).unwrap_or(i64::MAX);
        let wall = self.wall_ms.load(Ordering::Relaxed).saturating_add(passed);
        WallTime(u64::try_from(wall).unwrap_or(0))
    }
}

/// Simulated time since the start; zero outside of a simulated host.
pub fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// Random generator that several owners share.
pub struct SharedRng(Mutex<Rng>);

impl SharedRng {
    /// Creates a generator whose numbers follow from `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(Rng::new(seed)))
    }

    /// Draws from the generator.
    pub fn with<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut locked(&self.0))
    }
}

impl fmt::Debug for SharedRng {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedRng")
    }
}

impl spine_replica::world::rng::Rng for SharedRng {
    fn bits(&self) -> u64 {
        self.with(Rng::next_u64)
    }
}

/// The network of a simulated host.
#[derive(Debug)]
struct SimNet;

#[async_trait]
impl Net for SimNet {
    async fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn Listener>> {
        let listener = TcpListener::bind(address).await?;
        Ok(Arc::new(SimListener(listener)))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(TcpStream::connect(address).await?))
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(vec![SocketAddr::new(turmoil::lookup(host), port)])
    }
}

struct SimListener(TcpListener);

impl fmt::Debug for SimListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimListener")
    }
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        Ok((Box::new(stream), from))
    }

    fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Locks a mutex. Poisoning is ignored: the simulation has one thread, and a panic ends it.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
