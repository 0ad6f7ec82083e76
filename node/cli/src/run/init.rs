//! First process of a container. It inherits every orphan, and only it can reap them. That would also take the exit
//! codes of the command's own children, so the command runs as a second process.

use std::{
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitStatus},
};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use crate::{exit::Failure, lock::exit_of, signals::Signals};

/// Runs the same command line as a child, passes these signals on, and ends with its exit code.
pub(super) async fn run(passed: &[Signal]) -> Result<(), Failure> {
    let mut signals = Signals::of(&[passed, &[Signal::CHILD]].concat())?;
    let child = Pid::from_child(
        &Command::new(std::env::current_exe()?).args(std::env::args_os().skip(1)).process_group(0).spawn()?,
    );
    loop {
        match signals.next().await {
            Signal::CHILD => {}
            signal => drop(kill_process(child, signal)),
        }
        while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
            if ended == child {
                return exit_of(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}
