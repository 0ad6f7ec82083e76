//! The server processes of one side, and what they use.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use rustix::fs::{major, minor, syncfs};
use spine_testbed::{
    directory::blocks,
    process::{Process, Signal},
};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{ensure, float, plan::Plan, threads::Threads, turn::within};
use crate::{BenchResult, server::Usage};

/// Time limit for a start or a stop, also with a million keys.
const READY_WITHIN: Duration = Duration::from_mins(2);
/// Servers are idle if together they use less than a tenth of a core for this time. It is longer than the 100
/// ms after which etcd commits to its database.
const IDLE_FOR: Duration = Duration::from_millis(110);
/// Time limit for the work that follows a turn, such as a checkpoint.
const IDLE_WITHIN: Duration = Duration::from_secs(20);

/// Servers of one side. Dropping it kills them, and removes their directory.
pub(crate) struct Processes {
    servers: Vec<Server>,
    directory: TempDir,
    is_measured: bool,
    rest: Duration,
}

struct Server {
    process: Process,
    command: Command,
    address: SocketAddr,
    was_stopped: bool,
}

impl Processes {
    pub(crate) fn new(plan: &Plan) -> BenchResult<Self> {
        Ok(Self {
            servers: Vec::new(),
            directory: TempDir::with_prefix("spine-bench-")?,
            is_measured: plan.is_measurement,
            rest: plan.rest,
        })
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Data directory of a server.
    pub(crate) fn data(&self, at: usize) -> PathBuf {
        self.directory().join(format!("n{at}"))
    }

    /// Starts another server, which clients will reach at `address`.
    pub(crate) fn add(&mut self, command: Command, address: SocketAddr) -> BenchResult {
        let at = self.servers.len();
        let process = Process::new(&format!("n{at}"), self.data(at).with_extension("log"));
        self.servers.push(Server { process, command, address, was_stopped: false });
        self.start(at)
    }

    /// Address for the client with this number. Clients are spread evenly over the servers.
    pub(crate) fn address(&self, client: usize) -> SocketAddr {
        self.servers[client % self.servers.len()].address
    }

    pub(crate) fn start(&mut self, at: usize) -> BenchResult {
        let server = &mut self.servers[at];
        Ok(server.process.start(&mut server.command)?)
    }

    /// Sends a signal to a server, and waits for its end.
    pub(crate) async fn stop(&mut self, at: usize, signal: Signal) -> BenchResult {
        let Server { process, was_stopped, .. } = &mut self.servers[at];
        *was_stopped = true;
        process.signal(signal)?;
        within(READY_WITHIN, "the end of a server", async {
            while process.await_end(Duration::ZERO)?.is_none() {
                sleep(Duration::from_millis(2)).await;
            }
            Ok(())
        })
        .await
    }

    /// Repeats a request to a server until it succeeds. The error has the end of the server's output.
    pub(crate) async fn retry<T>(
        &self,
        at: usize,
        mut request: impl AsyncFnMut() -> BenchResult<T>,
    ) -> BenchResult<T> {
        let began = Instant::now();
        loop {
            let error = match within(Duration::from_secs(10), "a response", request()).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // A process that has ended has no memory.
            ensure(self.usage(at).is_ok() && began.elapsed() < READY_WITHIN, || {
                format!("server {at} doesn't serve: {error}\n{}", self.servers[at].process.last_output())
            })?;
            sleep(Duration::from_millis(5).max(began.elapsed() / 100)).await;
        }
    }

    /// Prints the ids of the processes, for a profiler.
    pub(crate) fn announce(&self, name: &str) {
        let ids: Vec<_> = self.ids().map(|id| id.to_string()).collect();
        println!("  {name}: processes {}", ids.join(","));
    }

    fn ids(&self) -> impl Iterator<Item = u32> {
        self.servers.iter().filter_map(|server| server.process.id())
    }

    pub(crate) fn usage(&self, at: usize) -> BenchResult<Usage> {
        Usage::of(self.servers[at].process.id().ok_or("the server has ended")?)
    }

    /// Processor time of all servers together.
    pub(crate) fn cpu_seconds(&self) -> BenchResult<f64> {
        self.ids().map(|id| Ok(Usage::of(id)?.cpu_seconds)).sum()
    }

    /// Resident memory of all servers together.
    pub(crate) fn memory_mib(&self) -> BenchResult<f64> {
        self.ids().map(|id| Ok(Usage::of(id)?.rss_mib)).sum()
    }

    /// Mean of one number over the servers that have run from the start, and so have taken the whole load.
    pub(crate) fn mean(&self, number: fn(&Usage) -> f64) -> BenchResult<f64> {
        let servers = (0..self.servers.len()).filter(|&at| !self.servers[at].was_stopped);
        let numbers = servers.map(|at| Ok(number(&self.usage(at)?))).collect::<BenchResult<Vec<_>>>()?;
        Ok(numbers.iter().sum::<f64>() / float(numbers.len()))
    }

    /// Counters of the threads of all servers.
    pub(crate) fn threads(&self) -> Threads {
        Threads::of(self.ids())
    }

    /// Sets the peak memory of each server to its present memory.
    pub(crate) fn reset_peaks(&self) -> BenchResult {
        Ok(self.ids().try_for_each(|id| fs::write(format!("/proc/{id}/clear_refs"), "5"))?)
    }

    /// Bytes that any process has written to the servers' disk. NaN if their directory isn't on a block
    /// device.
    ///
    /// `write_bytes` in `/proc` is too high: it counts a large folio of the page cache whole, even if one
    /// block is written.
    pub(crate) fn written_bytes(&self) -> BenchResult<f64> {
        let directory = fs::File::open(self.directory())?;
        if self.is_measured {
            syncfs(&directory)?;
        }
        let device = directory.metadata()?.dev();
        let Ok(counters) =
            fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))
        else {
            return Ok(f64::NAN);
        };
        let sectors = counters.split_whitespace().nth(6).ok_or("the disk has no count of written sectors")?;
        Ok(sectors.parse::<f64>()? * 512.0)
    }

    /// Bytes that the data directories of all servers occupy.
    pub(crate) fn stored_bytes(&self) -> BenchResult<f64> {
        let blocks: u64 = (0..self.servers.len()).map(|at| blocks(&self.data(at))).sum();
        Ok(float(blocks.try_into()?) * 512.0)
    }

    /// Waits for the work that servers begin some seconds after the last request, and for its end.
    pub(crate) async fn await_rest(&self) {
        sleep(self.rest).await;
        self.await_idle().await;
    }

    /// Waits until the servers have finished the work that a turn left, so that it doesn't fall into the
    /// other side's turn.
    pub(crate) async fn await_idle(&self) {
        if !self.is_measured {
            return;
        }
        let began = Instant::now();
        loop {
            let before = self.threads();
            sleep(IDLE_FOR).await;
            if self.threads().since(&before).time < IDLE_FOR / 10 {
                return;
            }
            if began.elapsed() > IDLE_WITHIN {
                return println!("  the servers are still busy {IDLE_WITHIN:?} after their turn");
            }
        }
    }
}
