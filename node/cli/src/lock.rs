//! `spine lock`: runs a command while it holds a lock, and ends it if the lock is lost.
//!
//! If renewals fail, the command has ended before another client can get the lock:
//!
//! ```text
//!  last acknowledged renewal is sent       SIGTERM        SIGKILL        the lease may end
//!  ├───────────────── --ttl ─────────────────┼─── --grace ───┼──── margin ────┤
//! ```
//!
//! The command leads its own process group, so that its child processes get the signals as well. A
//! [watchdog](crate::watchdog) ends them if this process can't. The command gets the fencing number of the lock. Any resource
//! that it writes to should reject a lower number than it has seen, because a lock can't stop a machine that
//! was suspended and continues after the lock was lost.

use std::{
    ffi::OsString,
    io,
    os::unix::process::ExitStatusExt,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use clap::Args;
use rustix::process::Signal;
use spine_client::{Client, Error, Lease, LeaseLost, LockGuard};
use tokio::{
    process::{Child, Command},
    time::{sleep, timeout},
};

use super::{
    Connection, Streams, duration, exit::Failure, processes::Processes, signals::Signals, watchdog::Watchdog,
};

/// Shortest time for renewals, as of any lease.
const TTL_MIN: Duration = Duration::from_secs(2);
/// Time between SIGKILL and the earliest end of the lease.
const KILL_MARGIN: Duration = Duration::from_secs(1);
/// Part of that margin that remains even if this process is late: the grace is cut short then.
const KILL_MARGIN_MIN: Duration = Duration::from_millis(500);
/// Interval at which the watchdog learns of renewals. It is shorter than the rest of the margin.
const REPORT_EVERY: Duration = Duration::from_millis(200);
/// Time limit for leaving the queue without the lock, so that `--wait` holds without servers.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);

/// Environment variable with the fencing number, for the command.
const FENCE: &str = "SPINE_FENCE";
/// Environment variable with the name of the lock, for the command.
const LOCK: &str = "SPINE_LOCK";

/// Warning for a command that was stopped. Its process group is never the terminal's foreground group.
const STOPPED: &str = "the command is stopped, and still holds the lock. If it reads from the terminal, end it with \
                       Ctrl-C, and give it its input by a file or a pipe";

/// Signals that are forwarded to the command.
const FORWARDED_SIGNALS: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Signals by which a user ends the command.
pub(super) const ENDING_SIGNALS: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];

/// Run a command while holding a lock. The environment variable `SPINE_FENCE` contains its fencing number. If
/// the lock is lost, the command is ended. The exit code is that of the command, 7 if the lock was lost, and
/// 4 if it couldn't be acquired in time (--wait).
#[derive(Args, Debug)]
pub struct Lock {
    /// Name of the lock
    name: String,
    /// Time without a renewal after which the lock counts as lost. Others get it after this time, --grace and a
    /// margin of about 1 s
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    ttl: Duration,
    /// Timeout for acquiring the lock [default: none]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Time between SIGTERM and SIGKILL when the lock is lost
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    grace: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    connection: Connection,
}

impl Lock {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let mut signals = Signals::of(&FORWARDED_SIGNALS)?;
        let client = self.connection.client_with_failover(streams).await?;
        // A separate lease. Revoking it releases the lock, or the position in the queue, at once.
        let lease = client.lease.grant(self.lease_ttl()).await?;
        let mut watchdog = match Watchdog::start(self.grace, []) {
            Ok(watchdog) => watchdog,
            Err(error) => {
                let line = format!(
                    "can't start the watchdog: {error}; the command will outlive a killed spine lock"
                );
                writeln!(streams.err, "warning: {line}")?;
                Watchdog::absent()
            }
        };
        let guard = match self.acquire(&client, &lease, &mut signals).await {
            Ok(guard) => guard,
            Err(failure) => {
                watchdog.dismiss();
                let has_left = matches!(timeout(LEAVE_WITHIN, lease.revoke()).await, Ok(Ok(())));
                return Err(match failure {
                    // The place has ended with the lease, whatever became of the requests for it.
                    Failure::Client(Error::Unknown(_)) if has_left && self.wait.is_some() => {
                        Failure::GuardFailed(format!("the lock {:?} was not acquired in time", self.name))
                    }
                    failure => failure,
                });
            }
        };
        let ended = self.run_command(&guard, &mut signals, &mut watchdog, streams).await;
        watchdog.dismiss();
        match (lease.revoke().await, &ended) {
            // A lost lock doesn't need to be released.
            (Ok(()), _) | (Err(_), Err(Failure::LockLost(_))) => {}
            (Err(error), _) => {
                let line =
                    format!("can't release the lock: {error}; it expires after {:.0?}", self.lease_ttl());
                writeln!(streams.err, "warning: {line}")?;
            }
        }
        ended
    }

    /// Time that the command needs to end.
    fn margin(&self) -> Duration {
        self.grace.saturating_add(KILL_MARGIN)
    }

    /// Time to live of the lease. The client counts on 99 % of it.
    fn lease_ttl(&self) -> Duration {
        let needed = self.ttl.max(TTL_MIN).saturating_add(self.margin());
        needed.saturating_add(needed / 99)
    }

    async fn acquire(
        &self,
        client: &Client,
        lease: &Lease,
        signals: &mut Signals,
    ) -> Result<LockGuard, Failure> {
        let mut lock = client.lock(self.name.clone()).lease(lease).margin(self.margin());
        if let Some(wait) = self.wait {
            lock = lock.wait(wait);
        }
        tokio::select! {
            acquired = lock.acquire() => acquired.map_err(|error| match error {
                Error::Deadline(why) if self.wait.is_some() => Failure::GuardFailed(why.to_string()),
                error => error.into(),
            }),
            signal = signals.next() => Err(Failure::Command(128 + number(signal))),
        }
    }

    fn spawn(&self, guard: &LockGuard) -> Result<(Child, Processes), Failure> {
        let [program, arguments @ ..] = &self.command[..] else {
            return Err(Failure::Other("there is no command".to_owned()));
        };
        let spawned = Command::new(program)
            .args(arguments)
            .env(FENCE, guard.fence().to_string())
            .env(LOCK, &self.name)
            .stdin(Stdio::inherit())
            .process_group(0)
            .kill_on_drop(true)
            .spawn();
        let child = spawned.map_err(|error| start_error(program, &error))?;
        let processes = Processes::of_child(&child);
        Ok((child, processes))
    }

    /// Runs the command, until it and its processes have ended.
    async fn run_command(
        &self,
        guard: &LockGuard,
        signals: &mut Signals,
        watchdog: &mut Watchdog,
        streams: &mut Streams<'_>,
    ) -> Result<(), Failure> {
        let (mut child, mut processes) = self.spawn(guard)?;
        let mut ending_signal = None;
        let ended = loop {
            watchdog.allow(&processes, self.time_to_kill(guard));
            tokio::select! {
                biased;
                status = child.wait() => break Ok(status?),
                lost = guard.lost() => break Err(lost),
                signal = signals.next() => {
                    processes.signal_group(signal);
                    // A stopped process acts on no signal.
                    processes.signal_group(Signal::CONT);
                    ending_signal = ENDING_SIGNALS.contains(&signal).then_some(signal).or(ending_signal);
                }
                () = sleep(REPORT_EVERY) => {
                    if processes.command_has_stopped() {
                        let _ = writeln!(streams.err, "warning: {STOPPED}");
                    }
                }
            }
        };
        let ended = match (ended, guard.is_lost()) {
            // The watchdog has killed it while this process was suspended.
            (Ok(status), Some(lost)) if status.signal().is_some() => Err(lost),
            (ended, _) => ended,
        };
        match ended {
            Ok(status) if status.signal().is_none() && ending_signal.is_none() => {
                // The command may have started them on purpose, as a script that restarts a server does.
                if processes.find() {
                    let line = "the command has ended, and processes that it started go on without the lock";
                    let _ = writeln!(streams.err, "warning: {line}");
                }
                return exit_of(status);
            }
            // Many programs take a second SIGTERM as an order to skip their cleanup.
            Ok(_) if ending_signal == Some(Signal::TERM) => processes.signal_others(Signal::TERM),
            Ok(_) | Err(_) => processes.signal(Signal::TERM),
        }
        processes.signal_group(Signal::CONT);
        let grace = self.grace.min(self.time_to_kill(guard));
        watchdog.allow(&processes, self.time_to_kill(guard));
        let (all_ended, _) = tokio::join!(processes.end_within(grace), child.wait());
        if !all_ended {
            let _ = writeln!(streams.err, "warning: some processes of the command can't be killed");
        }
        let why = match ended {
            Ok(status) => return exit_of(status),
            Err(LeaseLost::Ended) => "its key was deleted, or its lease was ended",
            Err(LeaseLost::Unsure) => "its lease could not be renewed in time, so others may have it",
        };
        Err(Failure::LockLost(format!("the lock {:?} was lost: {why}; the command was ended", self.name)))
    }

    /// Time until the command must be killed, unless the lease is renewed.
    fn time_to_kill(&self, guard: &LockGuard) -> Duration {
        match guard.lease().is_lost() {
            // Somebody has revoked it. No haste could keep the next holder from beginning.
            Some(LeaseLost::Ended) => self.grace,
            Some(LeaseLost::Unsure) | None => guard.lease().remaining().saturating_sub(KILL_MARGIN_MIN),
        }
    }
}

pub(super) fn exit_of(status: ExitStatus) -> Result<(), Failure> {
    match status_code(status) {
        0 => Ok(()),
        code => Err(Failure::Command(code)),
    }
}

/// Exit code that a shell would return for this status.
pub(super) fn status_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

pub(super) fn number(signal: Signal) -> u8 {
    u8::try_from(signal.as_raw()).unwrap_or_default()
}

/// Error for a command that couldn't be started.
pub(super) fn start_error(program: &OsString, error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    Failure::NotRun(format!("{}: {error}", program.display()), code)
}
