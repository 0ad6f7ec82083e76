//! Second process of `spine lock`. It ends the command in time if `spine lock` is killed or suspended.
//!
//! `spine lock` writes lines to the watchdog's standard input: the command's process group, and the time at
//! which the command must be killed unless a later line arrives. The end of the input means that `spine lock`
//! is gone: the command then gets SIGTERM and its grace.

use std::{
    io::{self, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::{
    process::{Pid, Signal},
    time::{ClockId, clock_gettime},
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::unix::pipe,
    time::timeout,
};

use super::processes::Processes;

/// First argument of the watchdog. The second one is the grace, in milliseconds.
const ARGUMENT: &str = "lock-watchdog";

/// Set if this program calls [`answer_watchdog`], so that it can be started as a watchdog.
static IS_OFFERED: AtomicBool = AtomicBool::new(false);

/// Runs the watchdog of `spine lock` and exits, if the program was started as one. A program calls this before
/// it reads its command line. Otherwise its `lock` has no watchdog.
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

/// Watchdog as `spine lock` sees it. If this value is dropped, the watchdog ends the command.
pub(super) struct Watchdog(Option<Child>);

impl Watchdog {
    pub(super) fn start(grace: Duration) -> io::Result<Self> {
        if !IS_OFFERED.load(Ordering::Relaxed) {
            return Ok(Self(None));
        }
        let child = Command::new(std::env::current_exe()?)
            .args([ARGUMENT, &grace.as_millis().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Signals of the terminal go to the group of `spine lock`.
            .process_group(0)
            .spawn()?;
        if let Some(input) = &child.stdin {
            // A suspended watchdog must not block the renewals.
            rustix::io::ioctl_fionbio(input, true)?;
        }
        Ok(Self(Some(child)))
    }

    /// Placeholder for a watchdog that couldn't be started.
    pub(super) fn absent() -> Self {
        Self(None)
    }

    /// Lets the processes run for this time from now.
    pub(super) fn allow(&mut self, processes: &Processes, time: Duration) {
        if let Some(input) = self.0.as_mut().and_then(|child| child.stdin.as_mut()) {
            let line = format!("{} {}\n", processes.group().as_raw_nonzero(), (now() + time).as_millis());
            // `spine lock` ends the command itself, also if somebody has killed the watchdog.
            let _ = input.write_all(line.as_bytes());
        }
    }

    /// Ends the watchdog, and leaves the processes alone.
    pub(super) fn dismiss(self) {
        if let Some(mut child) = self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

async fn watch(grace: Duration) -> io::Result<()> {
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut lines = BufReader::new(input).lines();
    let Some((group, mut deadline)) = lines.next_line().await?.as_deref().and_then(parse) else {
        return Ok(());
    };
    while let Ok(Ok(Some(line))) = timeout(deadline.saturating_sub(now()), lines.next_line()).await {
        deadline = parse(&line).map_or(deadline, |(_, deadline)| deadline);
    }
    let mut processes = Processes::of_group(group);
    processes.signal(Signal::TERM);
    processes.end_within(grace.min(deadline.saturating_sub(now()))).await;
    Ok(())
}

fn parse(line: &str) -> Option<(Pid, Duration)> {
    let (group, deadline) = line.split_once(' ')?;
    // To the system, group 1 means all processes.
    let group = group.parse().ok().filter(|group| *group > 1).and_then(Pid::from_raw)?;
    Some((group, Duration::from_millis(deadline.parse().ok()?)))
}

/// Time of the monotonic clock, which all processes of a machine share.
fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}
