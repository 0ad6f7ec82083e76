//! Samples of what the processes use.

use std::{collections::BTreeMap, fs, io, path::Path};

use serde::{Deserialize, Serialize};
use spine_testbed::{directory::blocks, process::Process};

use super::churn::{RoundCounts, RoundKind};

/// Line of [`SAMPLES`](super::SAMPLES).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    /// Time since the start of the load.
    pub(super) seconds: u64,
    /// Usage by the name of the process.
    pub(super) usage: BTreeMap<String, Usage>,
    /// Rounds that have ended since the start of the load.
    pub(super) rounds: BTreeMap<RoundKind, RoundCounts>,
}

/// Resources that one process uses.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    /// Recorded, but not judged: it includes the pages of the binary, which the kernel drops and reads again
    /// as other programs need memory.
    pub(super) resident_kib: u32,
    pub(super) anonymous_kib: u32,
    pub(super) open_files: u32,
    pub(super) threads: u32,
    /// Disk space of a server's log. An agent has none.
    pub(super) log_kib: u32,
    /// Disk space of the rest of the data directory.
    pub(super) disk_kib: u32,
}

impl Usage {
    /// Measures a process and its data directory. Fails if the process has ended.
    pub(super) fn of(process: &Process, data: &Path) -> io::Result<Self> {
        let id = process.id().ok_or_else(|| io::Error::other("it doesn't run"))?;
        let status = fs::read_to_string(format!("/proc/{id}/status"))?;
        let field = |name: &str| {
            let rest = status.lines().find_map(|line| line.strip_prefix(name));
            let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
            number.ok_or_else(|| io::Error::other(format!("its status lacks {name}")))
        };
        let open_files = fs::read_dir(format!("/proc/{id}/fd"))?.count();
        let kib = |path: &Path| u32::try_from(blocks(path) / 2).map_err(io::Error::other);
        let log_kib = kib(&data.join("log"))?;
        Ok(Self {
            resident_kib: field("VmRSS:")?,
            anonymous_kib: field("RssAnon:")?,
            open_files: open_files.try_into().map_err(io::Error::other)?,
            threads: field("Threads:")?,
            log_kib,
            disk_kib: kib(data)?.saturating_sub(log_kib),
        })
    }
}
