//! Core dumps: copies of the process's memory, with the secrets in it.

use std::io;

use rustix::process::{Resource, Rlimit, setrlimit};

/// Makes this process leave no core dump. On Linux, other processes of its user can't read its memory either.
///
/// # Errors
/// The system refuses one of the settings. The others are made all the same.
pub fn disable() -> io::Result<()> {
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    let limited = setrlimit(Resource::Core, none);
    // A program that gets each dump from the kernel isn't bound by the limit.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok(limited?)
}
