//! The measured server process.

use std::{ffi::OsStr, net::SocketAddr, path::Path, process::Command, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use spine_testbed::{
    process::Signal,
    server::{self, ServerSettings},
};
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::free_address,
};
use tempfile::TempDir;

use crate::BenchResult;

const READY_WITHIN: Duration = Duration::from_mins(1);
const STOPPED_WITHIN: Duration = Duration::from_mins(1);

pub(crate) struct Server {
    inner: server::Server,
    /// Address of the native API.
    pub(crate) grpc: String,
    /// Address of Consul's API.
    pub(crate) http: SocketAddr,
    /// Directory of its output, which stays out of the data directory.
    _logs: TempDir,
}

/// Processor time and memory that a process has used so far.
pub(crate) struct Usage {
    pub(crate) cpu_seconds: f64,
    pub(crate) rss_mib: f64,
    /// Part of the resident set that no file backs.
    pub(crate) anonymous_mib: f64,
    /// Largest memory use so far.
    pub(crate) peak_mib: f64,
}

impl Server {
    /// Starts a server on a data directory, and waits until it is ready.
    pub(crate) fn start(binary: &Path, data: &Path) -> BenchResult<Self> {
        Self::start_with(binary, data, &[])
    }

    /// The same, with further arguments.
    pub(crate) fn start_with(binary: &Path, data: &Path, arguments: &[&OsStr]) -> BenchResult<Self> {
        let [http, grpc] = [free_address(), free_address()];
        let logs = TempDir::new()?;
        let settings = ServerSettings::new("bench", data, http, grpc);
        let mut inner = server::Server::new(settings, logs.path().join("bench.log"));
        inner.start(Command::new(binary).arg("serve").args(arguments))?;
        inner.await_ready(READY_WITHIN, READY_WITHIN)?;
        Ok(Self { inner, grpc: grpc.to_string(), http, _logs: logs })
    }

    /// Processor time and memory that it has used so far.
    pub(crate) fn usage(&self) -> BenchResult<Usage> {
        Usage::of(self.inner.process.id().ok_or("the node has ended")?)
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub(crate) fn terminate(mut self) -> BenchResult {
        self.inner.process.signal(Signal::TERM)?;
        let ended = self.inner.process.await_end(STOPPED_WITHIN)?;
        ended.ok_or_else(|| format!("the node doesn't end within {STOPPED_WITHIN:?}"))?;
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
        Ok(Self {
            cpu_seconds,
            rss_mib: mib("VmRSS")?,
            anonymous_mib: mib("RssAnon")?,
            peak_mib: mib("VmHWM")?,
        })
    }
}

/// Processor time that all servers of a cluster have used.
pub(crate) fn cpu_seconds(cluster: &Cluster) -> BenchResult<f64> {
    let ids = (0..SERVERS).filter_map(|at| cluster.process_id(at));
    ids.map(|id| Ok(Usage::of(id)?.cpu_seconds)).sum()
}

/// Runs a program that must succeed, and returns its output.
pub(crate) fn output_of(command: &mut Command) -> BenchResult<String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Raises the limit of open files as far as it is allowed, because loads have thousands of connections.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    // If the limit can't be raised, the error of a refused connection will show it.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}
