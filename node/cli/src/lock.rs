//! `spine lock`: runs a command while it holds a lock, and ends it if the lock is lost.
//!
//! The command leads its own process group, so that its child processes get the signals as well, and end when
//! the lock is lost. It gets the fencing number of the lock. Any resource that it writes to should reject a
//! lower number than it has seen, because a lock can't stop a process that was suspended and continues after
//! the lock was lost.

use std::{
    ffi::OsString,
    io,
    os::unix::process::ExitStatusExt,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use clap::Args;
use futures::{FutureExt, future::select_all};
use rustix::process::{Pid, Signal, kill_process_group};
use spine_client::{Error, LeaseLost, LockGuard};
use tokio::{
    process::{Child, Command},
    signal::unix::{self, SignalKind},
    time::timeout,
};

use super::{Connection, Streams, duration, exit::Failure};

/// Environment variable with the fencing number, for the command.
const FENCE: &str = "SPINE_FENCE";
/// Environment variable with the name of the lock, for the command.
const LOCK: &str = "SPINE_LOCK";

/// Signals that are forwarded to the command.
const FORWARDED_SIGNALS: [(SignalKind, Signal); 6] = [
    (SignalKind::terminate(), Signal::TERM),
    (SignalKind::interrupt(), Signal::INT),
    (SignalKind::hangup(), Signal::HUP),
    (SignalKind::quit(), Signal::QUIT),
    (SignalKind::user_defined1(), Signal::USR1),
    (SignalKind::user_defined2(), Signal::USR2),
];

/// Run a command while holding a lock. The environment variable `SPINE_FENCE` contains its fencing number. If
/// the lock is lost, the command is ended. The exit code is that of the command, 7 if the lock was lost, and
/// 4 if it couldn't be acquired in time (--wait).
#[derive(Args, Debug)]
pub struct Lock {
    /// Name of the lock
    name: String,
    /// Time after which the lock is released if this process dies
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
        let mut signals = Signals::new()?;
        let client = self.connection.client(streams).await?;
        // A separate lease. Revoking it releases the lock, or the position in the queue, at once.
        let lease = client.lease.grant(self.ttl).await?;
        let mut lock = client.lock(self.name.clone()).lease(&lease);
        if let Some(wait) = self.wait {
            lock = lock.wait(wait);
        }
        let acquired = tokio::select! {
            acquired = lock.acquire() => acquired.map_err(|error| match error {
                Error::Deadline(why) if self.wait.is_some() => Failure::GuardFailed(why.to_string()),
                error => error.into(),
            }),
            signal = signals.next() => Err(Failure::Command(128 + number(signal))),
        };
        let ended = match acquired {
            Ok(guard) => self.run_command(&guard, &mut signals).await,
            Err(failure) => Err(failure),
        };
        match (lease.revoke().await, &ended) {
            // A lost lock doesn't need to be released.
            (Ok(()), _) | (Err(_), Err(Failure::LockLost(_))) => {}
            (Err(error), _) => {
                let line = format!("can't release the lock: {error}; it expires after {:?}", self.ttl);
                writeln!(streams.err, "warning: {line}")?;
            }
        }
        ended
    }

    /// Runs the command.
    async fn run_command(&self, guard: &LockGuard, signals: &mut Signals) -> Result<(), Failure> {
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
        let mut child = spawned.map_err(|error| start_error(program, &error))?;
        let status = loop {
            tokio::select! {
                biased;
                status = child.wait() => break status?,
                lost = guard.lost() => {
                    self.end(&mut child).await?;
                    let why = match lost {
                        LeaseLost::Ended => "its lease was ended",
                        LeaseLost::Unsure => "its lease could not be renewed in time, so others may have it",
                    };
                    return Err(Failure::LockLost(format!("the lock {:?} was lost: {why}; the command was ended", self.name)));
                }
                signal = signals.next() => signal_group(&child, signal),
            }
        };
        match status_code(status) {
            0 => Ok(()),
            code => Err(Failure::Command(code)),
        }
    }

    /// Ends the command and its child processes.
    async fn end(&self, child: &mut Child) -> io::Result<()> {
        let group = group(child);
        signal_group(child, Signal::TERM);
        let ended = timeout(self.grace, child.wait()).await;
        // Its child processes may still run.
        if let Some(group) = group {
            let _ = kill_process_group(group, Signal::KILL);
        }
        match ended {
            Ok(status) => status.map(drop),
            Err(_) => child.wait().await.map(drop),
        }
    }
}

/// Signals that this process receives.
struct Signals(Vec<(unix::Signal, Signal)>);

impl Signals {
    fn new() -> io::Result<Self> {
        let listening = FORWARDED_SIGNALS.map(|(kind, signal)| Ok((unix::signal(kind)?, signal)));
        listening.into_iter().collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        let received = self.0.iter_mut().map(|(listening, signal)| {
            let signal = *signal;
            async move {
                listening.recv().await;
                signal
            }
            .boxed()
        });
        select_all(received).await.0
    }
}

/// Process group of the command. `None` once the command has ended.
fn group(child: &Child) -> Option<Pid> {
    let id = i32::try_from(child.id()?).ok()?;
    Pid::from_raw(id)
}

fn signal_group(child: &Child, signal: Signal) {
    if let Some(group) = group(child) {
        // This fails if the whole group has ended.
        let _ = kill_process_group(group, signal);
    }
}

/// Exit code that a shell would return for this status.
fn status_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

fn number(signal: Signal) -> u8 {
    u8::try_from(signal.as_raw()).unwrap_or_default()
}

/// Error for a command that couldn't be started.
pub(super) fn start_error(program: &OsString, error: &io::Error) -> Failure {
    let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
    Failure::NotRun(format!("{}: {error}", program.display()), code)
}
