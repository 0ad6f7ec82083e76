//! The measured server process.

use std::{
    ffi::OsStr,
    net::SocketAddr,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use spine_testbed::server::ServerSettings;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::free_address,
};
use tokio::process::{Child, Command};

use crate::BenchResult;

const READY_WITHIN: Duration = Duration::from_mins(1);
const STOPPED_WITHIN: Duration = Duration::from_mins(1);

pub(crate) struct Server {
    child: Child,
    /// Address of the native API.
    pub(crate) grpc: String,
    /// Address of Consul's API.
    pub(crate) http: SocketAddr,
    ready: Duration,
}

/// Processor time and memory that a process has used so far.
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) rss_mib: f64,
    /// Largest memory use so far.
    pub(crate) peak_mib: f64,
}

impl Server {
    /// Starts a server on a data directory, and waits until it is ready.
    pub(crate) async fn start(binary: &Path, data: &Path) -> BenchResult<Self> {
        Self::start_with(binary, data, &[]).await
    }

    /// The same, with further arguments.
    pub(crate) async fn start_with(binary: &Path, data: &Path, arguments: &[&OsStr]) -> BenchResult<Self> {
        let [http, grpc] = [free_address(), free_address()];
        let began = Instant::now();
        let child = Command::new(binary)
            .arg("serve")
            .args(ServerSettings::new("bench", data, http, grpc).arguments())
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let mut server = Self { child, grpc: grpc.to_string(), http, ready: Duration::ZERO };
        server.await_ready(&format!("http://{http}/readyz"), began).await?;
        Ok(server)
    }

    async fn await_ready(&mut self, url: &str, began: Instant) -> BenchResult {
        let client = reqwest::Client::new();
        while began.elapsed() < READY_WITHIN {
            if let Some(status) = self.child.try_wait()? {
                return Err(format!("the node ended with {status}").into());
            }
            if client.get(url).send().await.is_ok_and(|answer| answer.status().is_success()) {
                self.ready = began.elapsed();
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Err(format!("not ready within {READY_WITHIN:?}").into())
    }

    /// Time from the start of the process to its first successful response from `/readyz`.
    pub(crate) fn ready_ms(&self) -> f64 {
        self.ready.as_secs_f64() * 1e3
    }

    /// Processor time and memory that it has used so far.
    pub(crate) fn usage(&self) -> BenchResult<Usage> {
        Usage::of(self.child.id().ok_or("the node has ended")?)
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub(crate) async fn terminate(self) -> BenchResult {
        self.end(rustix::process::Signal::TERM).await
    }

    /// Sends SIGKILL, and waits for the end of the process.
    pub(crate) async fn kill(self) -> BenchResult {
        self.end(rustix::process::Signal::KILL).await
    }

    async fn end(mut self, signal: rustix::process::Signal) -> BenchResult {
        let id = self.child.id().ok_or("the node has ended")?;
        let id = rustix::process::Pid::from_raw(i32::try_from(id)?).ok_or("no process id")?;
        rustix::process::kill_process(id, signal)?;
        tokio::time::timeout(STOPPED_WITHIN, self.child.wait()).await??;
        Ok(())
    }
}

impl Usage {
    /// Usage of the process with this id.
    pub(crate) fn of(id: u32) -> BenchResult<Self> {
        let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
        // The name in parentheses may contain any characters, so the fields are counted after it.
        let fields: Vec<_> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks: u64 = [11, 12].iter().filter_map(|&field| fields.get(field)?.parse::<u64>().ok()).sum();
        let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
        let mib = |name: &str| -> BenchResult<f64> {
            let mut lines = status.lines();
            let kib = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            let kib = kib.ok_or_else(|| format!("no {name}"))?;
            Ok(kib.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
        };
        let ticks_per_second = rustix::param::clock_ticks_per_second();
        #[expect(clippy::cast_precision_loss, reason = "ticks of one process")]
        let cpu_seconds = ticks as f64 / ticks_per_second as f64;
        Ok(Self { cpu_seconds, rss_mib: mib("VmRSS")?, peak_mib: mib("VmHWM")? })
    }
}

/// Processor time that all servers of a cluster have used.
pub(crate) fn cpu_seconds(cluster: &Cluster) -> BenchResult<f64> {
    let ids = (0..SERVERS).filter_map(|at| cluster.process_id(at));
    ids.map(|id| Ok(Usage::of(id)?.cpu_seconds)).sum()
}
