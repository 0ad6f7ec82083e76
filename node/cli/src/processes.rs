//! Processes of a command that `spine lock` or `spine run` has started.
//!
//! They are the members of the command's process group, and their descendants in other groups, as `timeout`
//! and `setsid` make them. A process that has left the group and whose parent has ended is a daemon, and isn't
//! found. Without Linux's `/proc`, only the group is known.

use std::{collections::BTreeSet, fs, time::Duration};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, test_kill_process_group, waitid,
    },
};
use spine_file::limits::SMALL_FILE_BYTES_MAX;
use tokio::{
    process::Child,
    time::{sleep, timeout},
};

/// Interval at which processes that are to end are looked for.
const LOOK_EVERY: Duration = Duration::from_millis(25);
/// Longest wait for killed processes. One that belongs to another user or hangs in the kernel may never end.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

/// Processes of a command.
pub(crate) struct Processes {
    group: Pid,
    /// False once the group has ended. Its number may be given to another group during the grace.
    has_group: bool,
    /// Descendants outside of the group. They stay known when their parent ends.
    others: BTreeSet<ProcessId>,
}

/// Identity of a process. Its number alone may be given to another one later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ProcessId {
    number: i32,
    started: u64,
}

/// Process that runs.
struct Process {
    id: ProcessId,
    parent: i32,
    group: i32,
}

impl Processes {
    /// Processes of the command that leads this group.
    pub(crate) fn of_group(group: Pid) -> Self {
        Self { group, has_group: true, others: BTreeSet::new() }
    }

    /// Processes of a child that has just been started in a group of its own.
    pub(crate) fn of_child(child: &Child) -> Self {
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Self::of_group(group.expect("nothing has waited for the child"))
    }

    pub(crate) fn group(&self) -> Pid {
        self.group
    }

    /// Looks for the processes. Returns true if any of them runs.
    pub(crate) fn find(&mut self) -> bool {
        let probed = test_kill_process_group(self.group);
        self.has_group &= probed != Err(Errno::SRCH);
        let Some(mut rest) = running_processes() else {
            return self.has_group && probed.is_ok();
        };
        let group = self.has_group.then_some(self.group.as_raw_nonzero().get());
        let mut found: Vec<_> = rest
            .extract_if(.., |process| Some(process.group) == group || self.others.contains(&process.id))
            .collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|process| process.id.number) {
            found.extend(rest.extract_if(.., |process| process.parent == parent));
            next += 1;
        }
        self.others =
            found.iter().filter(|process| Some(process.group) != group).map(|process| process.id).collect();
        !found.is_empty()
    }

    /// Sends a signal to the group.
    pub(crate) fn signal_group(&mut self, signal: Signal) {
        // The signal may end the parents by which the others are found.
        self.find();
        if self.has_group {
            let _ = kill_process_group(self.group, signal);
        }
    }

    /// Returns true once for each time that the command was stopped. Only its parent can learn that.
    pub(crate) fn command_has_stopped(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::Pid(self.group), options), Ok(Some(_)))
    }

    /// Sends a signal to the processes outside of the group.
    pub(crate) fn signal_others(&mut self, signal: Signal) {
        self.find();
        for process in self.others.iter().filter_map(|id| Pid::from_raw(id.number)) {
            let _ = kill_process(process, signal);
        }
    }

    /// Sends a signal to all processes.
    pub(crate) fn signal(&mut self, signal: Signal) {
        self.signal_group(signal);
        self.signal_others(signal);
    }

    /// Waits up to `grace` for all processes to end, and kills the rest. Returns false if some still run.
    pub(crate) async fn end_within(&mut self, grace: Duration) -> bool {
        let ending = async {
            while self.find() {
                sleep(LOOK_EVERY).await;
            }
        };
        let _ = timeout(grace, ending).await;
        let killing = async {
            // A process may have started another one just before it was killed.
            loop {
                self.signal(Signal::KILL);
                if !self.find() {
                    return;
                }
                sleep(LOOK_EVERY).await;
            }
        };
        timeout(KILLED_WITHIN, killing).await.is_ok()
    }
}

/// Lists the processes of the machine; `None` if `/proc` is missing or belongs to another PID namespace.
fn running_processes() -> Option<Vec<Process>> {
    if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let numbers =
        fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Some(numbers.filter_map(read_process).collect())
}

/// Reads a process; `None` if it has ended.
fn read_process(number: i32) -> Option<Process> {
    let stat = spine_file::read(format!("/proc/{number}/stat"), SMALL_FILE_BYTES_MAX).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The fields follow the name, which may contain anything. proc_pid_stat(5) numbers them from 3 on.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let (state, threads) = (field(3)?, field(20)?);
    if matches!(state, "Z" | "X") && matches!(threads, "0" | "1") {
        return None;
    }
    let id = ProcessId { number, started: field(22)?.parse().ok()? };
    Some(Process { id, parent: field(4)?.parse().ok()?, group: field(5)?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use tokio::process::Command;

    use super::*;

    fn start_group() -> (Child, Pid) {
        let child = Command::new("sleep").arg("600").process_group(0).kill_on_drop(true).spawn().unwrap();
        let group = Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap()).unwrap();
        (child, group)
    }

    #[tokio::test]
    async fn a_later_group_with_the_same_number_is_left_alone() {
        let (mut command, group) = start_group();
        let mut processes = Processes::of_group(group);
        assert!(processes.find());
        command.kill().await.unwrap();
        assert!(!processes.find());

        // No test can make the system reuse a number, so the number is changed instead.
        let (_stranger, reused) = start_group();
        processes.group = reused;
        assert!(!processes.find());
    }
}
