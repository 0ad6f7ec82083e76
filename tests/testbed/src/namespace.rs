//! PID, mount and network namespaces of a test's own.
//!
//! Processes, mounts, loop devices and networks inside end with the first process of the namespaces, however
//! that ends. So nothing needs to be cleaned up. Parallel runs don't meet. Process ids inside belong to the
//! run alone, so no signal can reach a process outside. All this needs root.

use std::{
    env, io, panic,
    process::{self, Command, Output, Stdio},
    thread,
};

use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
    process::{Signal, geteuid, set_parent_process_death_signal},
};

use crate::sys;

/// Environment variable that is set inside the namespaces.
const INSIDE: &str = "SPINE_TESTBED_INSIDE";

/// Continues in new namespaces: starts this program again with the same arguments, as their first process,
/// and exits when that process ends. The function returns only inside the namespaces.
///
/// Call this function first, before anything was written to a file.
///
/// # Errors
/// The errors of [`run`] and [`prepare`].
pub fn enter() -> io::Result<()> {
    if is_inside() {
        return prepare();
    }
    let mut again = Command::new(env::current_exe()?);
    again.args(env::args_os().skip(1)).stdout(Stdio::inherit()).stderr(Stdio::inherit());
    process::exit(run(&mut again)?.status.code().unwrap_or(1));
}

/// Runs a program as the first process of new namespaces, and waits until it ends. The program must call
/// [`prepare`].
///
/// # Errors
/// The user isn't root, the kernel doesn't support namespaces, or the program doesn't start.
pub fn run(program: &mut Command) -> io::Result<Output> {
    if !geteuid().is_root() {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "this creates namespaces, mounts and network devices: run it as root",
        ));
    }
    program.env(INSIDE, "1");
    // The thread waits for the program, which would be killed at the thread's end.
    on_own_thread(|| {
        sys::unshare_namespaces()?;
        program.output()
    })
}

/// Returns whether this process is the first one of its own namespaces.
pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some() && process::id() == 1
}

/// Prepares the namespaces from the inside.
///
/// # Errors
/// This process isn't the first one of its own namespaces.
pub fn prepare() -> io::Result<()> {
    // The first process of a PID namespace ignores signals that it doesn't handle. So a run is ended by
    // ending its parent process.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // Mounts that are made here are invisible outside, and `/proc` lists only the processes of this
    // namespace.
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    mount("proc", "/proc", "proc", MountFlags::empty(), None)?;
    Ok(())
}

/// Runs `work` on a thread of its own. A change of that thread's namespaces ends with the thread.
///
/// # Errors
/// Those of `work`.
pub fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panicked| panic::resume_unwind(panicked)))
}
