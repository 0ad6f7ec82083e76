//! Commands of the binary that keep running, and what they ask of the process.

pub(crate) mod agent;
pub(crate) mod dev;
pub(crate) mod huge_pages;
pub(crate) mod invitation;
mod memory;
pub(crate) mod restore;
pub(crate) mod server;
pub(crate) mod setup;
mod summary;

use std::{fmt::Display, io, time::Duration};

use spine_server::Exit;
use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};

/// Time for the tasks of a finished command to end. It isn't kept waiting by what can't be cancelled, such as a
/// checkpoint or the lookup of a name.
const TASKS_END_WITHIN: Duration = Duration::from_millis(100);

/// Runs a command for which one thread is enough.
pub(crate) fn on_one_thread(command: impl Future<Output = Exit>) -> Exit {
    run_on(&mut Builder::new_current_thread(), command).unwrap_or_else(|exit| exit)
}

/// Runs a command on a new runtime.
fn run_on<T>(runtime: &mut Builder, command: impl Future<Output = T>) -> Result<T, Exit> {
    let runtime = runtime.enable_all().build().map_err(|error| fail(Exit::Error, &error))?;
    let result = runtime.block_on(command);
    runtime.shutdown_timeout(TASKS_END_WITHIN);
    Ok(result)
}

/// Receives SIGTERM, SIGINT and SIGHUP.
fn signals() -> io::Result<[Signal; 3]> {
    Ok([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?])
}

/// Raises the limit of open files to the hard limit, which the administrator sets. Each connection is an open
/// file, and the usual soft limit of 1024 is soon reached.
fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "can't raise the limit of open files");
    }
}

pub(crate) fn fail(exit: Exit, error: &dyn Display) -> Exit {
    eprintln!("error: {error}");
    exit
}
