//! CPU time of processes, from Linux's `/proc`.

use std::{fs, process::Child, thread, time::Duration};

/// Unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Waits until a child has ended, and returns its CPU time with that of the processes that it has waited for.
/// Call it before `Child::wait`, which discards those figures. `None` without `/proc`.
pub(crate) fn time_at_end(child: &Child) -> Option<Duration> {
    loop {
        let process = Process::read(&child.id().to_string())?;
        if process.has_ended {
            return Some(process.time);
        }
        thread::sleep(TICK);
    }
}

/// CPU time of this process, and of all that it has waited for.
pub(crate) fn own_time() -> Option<Duration> {
    Some(Process::read("self")?.time)
}

struct Process {
    has_ended: bool,
    time: Duration,
}

impl Process {
    fn read(id: &str) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // The program's name comes before these fields, and may contain spaces.
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // `utime`, `stime`, `cutime` and `cstime`.
        let ticks: Option<u32> = fields.get(11..15)?.iter().map(|ticks| ticks.parse::<u32>().ok()).sum();
        Some(Self { has_ended: fields[0] == "Z", time: TICK * ticks? })
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    #[test]
    fn the_time_of_a_grandchild_counts() {
        // The system ends the inner shell after a second of CPU time.
        let script = "(ulimit -t 1; while :; do :; done); true";
        let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
        let time = super::time_at_end(&child).unwrap();
        assert!(child.wait().unwrap().success());
        assert!((500..2_000).contains(&time.as_millis()), "{time:?}");
    }
}
