//! Second process of `spine lock` and `spine run`. It ends their command if they are killed, or suspended past a deadline.
//!
//! They write [`Orders`] to the watchdog's standard input, a line of JSON each, and the newest one counts. The end of the
//! input means that they are gone: the command then gets SIGTERM and its grace.

use std::{
    ffi::OsString,
    io::{self, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::{
    process::{Pid, Signal},
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::unix::pipe,
    time::{sleep, timeout},
};

use crate::processes::Processes;

/// First argument of the watchdog. The second one is the grace, in milliseconds.
const ARGUMENT: &str = "watchdog";
/// Longest wait for the deregistration of an instance.
const DEREGISTER_WITHIN: Duration = Duration::from_secs(3);

/// Set if this program calls [`answer_watchdog`], so that it can be started as a watchdog.
static IS_OFFERED: AtomicBool = AtomicBool::new(false);

/// Runs the watchdog of `spine lock` or `spine run` and exits, if the program was started as one. A program calls this before
/// it reads its command line. Otherwise these commands have no watchdog.
pub fn answer_watchdog() {
    IS_OFFERED.store(true, Ordering::Relaxed);
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|first| first == ARGUMENT)
        && let Some(grace) = arguments.next().and_then(|grace| grace.to_str()?.parse().ok())
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let watched = runtime.and_then(|runtime| runtime.block_on(watch(Duration::from_millis(grace))));
        std::process::exit(watched.is_err().into());
    }
}

/// Work of the watchdog once its parent is gone.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Orders {
    /// Process group of the command.
    pub(crate) group: Option<i32>,
    /// Time of the monotonic clock at which the command must be killed, unless later orders arrive.
    pub(crate) deadline: Option<Duration>,
    /// Files to remove.
    pub(crate) files: Vec<PathBuf>,
    /// Instance to deregister before the command is ended.
    pub(crate) instance: Option<ListedInstance>,
}

/// Instance in the catalog.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListedInstance {
    pub(crate) node: String,
    pub(crate) id: String,
    /// Time for its callers to notice the deregistration.
    pub(crate) drain_time: Duration,
}

/// Watchdog as its parent sees it. If this value is dropped, the watchdog carries out its orders.
pub(crate) struct Watchdog(Option<Child>);

impl Watchdog {
    /// Starts the watchdog. `connection` are the variables with which it reaches the cluster.
    pub(crate) fn start(
        grace: Duration,
        connection: impl IntoIterator<Item = (&'static str, OsString)>,
    ) -> io::Result<Self> {
        if !IS_OFFERED.load(Ordering::Relaxed) {
            return Ok(Self(None));
        }
        let child = Command::new(std::env::current_exe()?)
            .args([ARGUMENT, &grace.as_millis().to_string()])
            .envs(connection)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Signals of the terminal go to the group of its parent.
            .process_group(0)
            .spawn()?;
        if let Some(input) = &child.stdin {
            // A suspended watchdog must not block the renewals.
            rustix::io::ioctl_fionbio(input, true)?;
        }
        Ok(Self(Some(child)))
    }

    /// Placeholder for a watchdog that couldn't be started.
    pub(crate) fn absent() -> Self {
        Self(None)
    }

    /// Lets the processes run for this time from now.
    pub(crate) fn allow(&mut self, processes: &Processes, time: Duration) {
        let group = Some(processes.group().as_raw_nonzero().get());
        self.order(&Orders { group, deadline: Some(now() + time), ..Orders::default() });
    }

    /// Replaces the earlier orders.
    pub(crate) fn order(&mut self, orders: &Orders) {
        if let Some(input) = self.0.as_mut().and_then(|child| child.stdin.as_mut())
            && let Ok(line) = serde_json::to_string(orders)
        {
            // The parent ends the command itself, also if somebody has killed the watchdog.
            let _ = input.write_all((line + "\n").as_bytes());
        }
    }

    /// Ends the watchdog, and leaves the processes alone.
    pub(crate) fn dismiss(self) {
        if let Some(mut child) = self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

async fn watch(grace: Duration) -> io::Result<()> {
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut lines = BufReader::new(input).lines();
    let mut orders = Orders::default();
    let left =
        |orders: &Orders| orders.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_sub(now()));
    while let Ok(Ok(Some(line))) = timeout(left(&orders), lines.next_line()).await {
        orders = serde_json::from_str(&line).unwrap_or(orders);
    }
    for file in &orders.files {
        let _ = tokio::fs::remove_file(file).await;
    }
    if let Some(ListedInstance { node, id, drain_time }) = &orders.instance {
        let mut deregistration = tokio::process::Command::new(own_program()?);
        deregistration.args(["service", "deregister", "--yes", "--node", node, "--", id]).kill_on_drop(true);
        let _ = timeout(DEREGISTER_WITHIN, deregistration.status()).await;
        sleep(*drain_time).await;
    }
    // To the system, group 1 means all processes.
    if let Some(group) = orders.group.filter(|group| *group > 1).and_then(Pid::from_raw) {
        let mut processes = Processes::of_group(group);
        processes.signal(Signal::TERM);
        processes.end_within(grace.min(left(&orders))).await;
    }
    Ok(())
}

/// File of this program. An upgrade may have replaced it since its start.
pub(crate) fn own_program() -> io::Result<PathBuf> {
    let own = PathBuf::from("/proc/self/exe");
    if own.exists() { Ok(own) } else { std::env::current_exe() }
}

/// Time of the monotonic clock, which all processes of a machine share.
fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}
