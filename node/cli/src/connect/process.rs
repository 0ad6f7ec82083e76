//! Process of Envoy. It never outlives the command.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::unix::process::CommandExt,
    path::Path,
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::process::{Pid, Signal, getppid, kill_process_group};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{exit::Failure, lock::status_code, watchdog::own_program};

/// First argument of this program if it is to become Envoy. The id of its parent and Envoy's command line follow.
const ARGUMENT: &str = "become-envoy";
/// Time in which Envoy must end after SIGTERM.
const END_WITHIN: Duration = Duration::from_secs(3);
/// Time in which it must print its version.
const VERSION_WITHIN: Duration = Duration::from_secs(2);

/// Set if this program calls [`answer_envoy`].
static IS_OFFERED: AtomicBool = AtomicBool::new(false);

/// Replaces the program with Envoy, if it was started for that. Only a child itself can ask to be killed with its
/// parent, so Envoy is started through this. A program calls it before it reads its command line. `prepare` runs
/// just before Envoy.
#[expect(clippy::print_stderr, reason = "this is a process of its own, without a command")]
pub fn answer_envoy(prepare: fn()) {
    IS_OFFERED.store(true, Ordering::Relaxed);
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let [first, parent, program, rest @ ..] = &arguments[..] else { return };
    if first != ARGUMENT {
        return;
    }
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    // The parent may have ended before that.
    if getppid().is_some_and(|id| parent.to_str() == Some(&id.as_raw_nonzero().to_string())) {
        prepare();
        let error = std::process::Command::new(program).args(rest).exec();
        eprintln!("error: can't run {}: {error}", program.display());
    }
    std::process::exit(126);
}

/// Running Envoy. Dropping it kills it.
pub(super) struct EnvoyProcess(Child);

impl EnvoyProcess {
    /// Starts Envoy with its bootstrap as the standard input.
    pub(super) fn start(program: &Path, arguments: &[OsString], bootstrap: File) -> Result<Self, Failure> {
        let mut command = Command::new(program);
        if IS_OFFERED.load(Ordering::Relaxed) {
            command = Command::new(own_program()?);
            command.arg(ARGUMENT).arg(std::process::id().to_string()).arg(program);
        }
        // Signals of the terminal must reach only the command, which drains Envoy first.
        let child = command.args(arguments).stdin(bootstrap).process_group(0).kill_on_drop(true).spawn();
        child
            .map(Self)
            .map_err(|error| Failure::NotRun(format!("can't run {}: {error}", program.display()), 126))
    }

    /// Sends a signal to Envoy, and to a script that has started it.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, signal);
        }
    }

    /// Waits for its end, and returns its exit code.
    pub(super) async fn ended(&mut self) -> io::Result<u8> {
        self.0.wait().await.map(status_code)
    }

    /// Ends it, and returns its exit code.
    pub(super) async fn end(mut self) -> io::Result<u8> {
        self.signal(Signal::TERM);
        if timeout(END_WITHIN, self.ended()).await.is_err() {
            self.signal(Signal::KILL);
        }
        self.ended().await
    }
}

/// Major and minor version of an Envoy. `None` if it doesn't say them in time.
pub(super) async fn version(program: &Path) -> Option<(u32, u32)> {
    let asking = Command::new(program).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(VERSION_WITHIN, asking).await.ok()?.ok()?;
    // As in `envoy  version: 2a7f…/1.36.2/Clean/RELEASE/BoringSSL`.
    let text = String::from_utf8_lossy(&output.stdout);
    let mut numbers = text.rsplit_once("version:")?.1.split('/').nth(1)?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}
