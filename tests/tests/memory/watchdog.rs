//! Kills each process that passes its limit, as a container's limit would.
//!
//! The kernel keeps the greatest resident memory of a process (`VmHWM`), so no peak between two readings is
//! missed. Only the last milliseconds of a process are unseen.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::FileExt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{journal::Journal, plan::MIB};

const READ_EVERY: Duration = Duration::from_millis(10);
/// Memory at which a process is killed although the run spares it. It protects the machine.
const SPARED_BYTES_MAX: u64 = 4 << 30;
/// Resident pages of the program's file that count. A release build has fewer. The code of a debug build is
/// several times as large, and the kernel would drop its pages before it kills.
const CODE_BYTES_COUNTED: u64 = 24 * MIB;

/// Dropping it ends its thread.
pub(crate) struct Watchdog(Arc<Shared>);

struct Shared {
    journal: Journal,
    spares: bool,
    processes: Mutex<BTreeMap<String, Watched>>,
    has_lost_process: AtomicBool,
}

struct Watched {
    id: u32,
    /// `/proc/ID/status`. The open file never describes a later process with the same id.
    status: File,
    limit: u64,
    may_end: bool,
}

/// Memory of a process, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) resident: u64,
    /// Greatest resident memory since the last [`Watchdog::reset_peaks`].
    pub(crate) peak: u64,
}

impl Watchdog {
    pub(crate) fn start(journal: Journal, spares: bool) -> Self {
        let shared =
            Arc::new(Shared { journal, spares, processes: Mutex::default(), has_lost_process: false.into() });
        let weak = Arc::downgrade(&shared);
        thread::spawn(move || {
            while let Some(shared) = weak.upgrade() {
                shared.inspect(|_| {});
                thread::sleep(READ_EVERY);
            }
        });
        Self(shared)
    }

    /// Watches a child that this test has started, and not yet awaited. Its end is a finding unless `may_end`.
    pub(crate) fn watch(&self, name: &str, id: u32, limit: u64, may_end: bool) {
        let status = File::open(format!("/proc/{id}/status")).unwrap();
        self.0.processes.lock().unwrap().insert(name.to_owned(), Watched { id, status, limit, may_end });
    }

    /// Announces that the test ends a process. Its limit still applies.
    pub(crate) fn expect_end(&self, name: &str) {
        self.0.inspect(|_| {});
        if let Some(process) = self.0.processes.lock().unwrap().get_mut(name) {
            process.may_end = true;
        }
    }

    /// Records the peaks so far, and lets the kernel begin new ones.
    pub(crate) fn reset_peaks(&self) {
        self.0.inspect(|process| drop(fs::write(format!("/proc/{}/clear_refs", process.id), "5")));
    }

    pub(crate) fn usage(&self, name: &str) -> Usage {
        self.0.processes.lock().unwrap().get(name).and_then(Watched::usage).unwrap_or_default()
    }

    /// True if a server or the agent was killed, or has ended by itself.
    pub(crate) fn has_lost_process(&self) -> bool {
        self.0.has_lost_process.load(Ordering::Relaxed)
    }

    /// Takes a last reading, and watches no process any more.
    pub(crate) fn release_all(&self) {
        self.0.inspect(|_| {});
        self.0.processes.lock().unwrap().clear();
    }
}

impl Shared {
    /// Reads the memory of all processes, and calls `then` with each that runs on.
    fn inspect(&self, then: impl Fn(&Watched)) {
        self.processes.lock().unwrap().retain(|name, process| {
            let runs = self.judge(name, process);
            if runs {
                then(process);
            } else if !process.may_end {
                self.has_lost_process.store(true, Ordering::Relaxed);
            }
            runs
        });
    }

    /// Returns true if the process runs on.
    fn judge(&self, name: &str, process: &Watched) -> bool {
        let Some(Usage { peak, .. }) = process.usage() else {
            if !process.may_end {
                self.journal.fail(format!("{name} has ended by itself"));
            }
            return false;
        };
        let is_killed = peak > process.limit && (!self.spares || peak > SPARED_BYTES_MAX);
        if is_killed {
            // An error means that it has just ended.
            let _ = kill_process(Pid::from_raw(process.id.cast_signed()).unwrap(), Signal::KILL);
        }
        if self.journal.record(name, peak, process.limit) || is_killed {
            let fate = if is_killed { "is KILLED" } else { "is spared" };
            let (peak, limit) = (peak.div_ceil(MIB), process.limit / MIB);
            self.journal.fail(format!("{name} {fate} at {peak} MiB; its limit is {limit} MiB"));
        }
        !is_killed
    }
}

impl Watched {
    /// `None` if the process has ended.
    fn usage(&self) -> Option<Usage> {
        let mut buffer = [0; 4096];
        let length = self.status.read_at(&mut buffer, 0).ok()?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        let bytes = |name: &str| {
            let (kibibytes, _) = text.split_once(name)?.1.split_once("kB")?;
            Some(kibibytes.trim().parse::<u64>().ok()? << 10)
        };
        let uncounted = bytes("RssFile:")?.saturating_sub(CODE_BYTES_COUNTED);
        Some(Usage { resident: bytes("VmRSS:")? - uncounted, peak: bytes("VmHWM:")? - uncounted })
    }
}
