//! Resource usage of this process.

use std::{fs, time::Duration};

use spine_file::limits::SMALL_FILE_BYTES_MAX;

/// Resource usage of this process.
pub(super) struct Usage {
    pub(super) resident_bytes: u64,
    pub(super) cpu: Duration,
    pub(super) open_fds: u64,
}

/// Reads the usage on Linux. Returns `None` on other systems.
pub(super) fn usage() -> Option<Usage> {
    let statm = spine_file::read_text("/proc/self/statm", SMALL_FILE_BYTES_MAX).ok()?;
    let resident_pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    let page = u64::try_from(rustix::param::page_size()).ok()?;
    let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let open_fds = fs::read_dir("/proc/self/fd").ok()?.count();
    Some(Usage {
        resident_bytes: resident_pages * page,
        cpu: Duration::new(cpu.tv_sec.try_into().ok()?, cpu.tv_nsec.try_into().ok()?),
        open_fds: open_fds.try_into().ok()?,
    })
}
