//! Kinds of faults, and their names.

use std::{fmt, str::FromStr};

/// Kind of fault, as in `--fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// Processes are killed without warning, and started again.
    Kill,
    /// Processes are suspended for a while.
    Pause,
    /// Packets between servers are dropped.
    Partition,
    /// The power of disks is cut, and unflushed data is lost.
    PowerCut,
    /// The wall clock of a server is changed.
    Clock,
    /// A server is shut down and started again. A leader transfers its leadership first.
    Restart,
    /// Servers join, leave, are removed or replaced, and change their addresses.
    Membership,
    /// A server is cut off from clients and services, but not from its peers.
    Route,
    /// Packets between servers arrive late.
    Delay,
    /// Some packets between servers are lost.
    Loss,
    /// Packets between servers arrive twice.
    Duplication,
    /// Packets between servers overtake each other.
    Reordering,
    /// A server's disk has no free space.
    FullDisk,
    /// Writes to a server's disk take hundreds of milliseconds.
    SlowDisk,
    /// Writes to a server's disk wait until the fault ends.
    StuckDisk,
    /// A server's disk refuses all writes.
    ReadOnlyDisk,
    /// A server's flushes fail.
    FailedFlush,
    /// One bit in the data of a stopped server changes.
    FlippedBit,
    /// One file of a stopped server loses its end.
    CutFile,
    /// A server's data is replaced by an earlier copy.
    OldCopy,
    /// The history of the keys is compacted again and again.
    Compaction,
    /// A server gets a fifth of the time, under more writes.
    Overload,
    /// All servers run only part of the time, as under a used-up quota of CPU.
    Throttle,
    /// The wall clock of a server runs fast or slow.
    Drift,
    /// A server is away until it needs a snapshot.
    Snapshot,
    /// The servers are upgraded from the previous release, taken back, and upgraded again.
    Upgrade,
}

impl FaultKind {
    /// All kinds of faults.
    pub const ALL: [Self; 26] = [
        Self::Kill,
        Self::Pause,
        Self::Partition,
        Self::PowerCut,
        Self::Clock,
        Self::Restart,
        Self::Membership,
        Self::Route,
        Self::Delay,
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::FullDisk,
        Self::SlowDisk,
        Self::StuckDisk,
        Self::ReadOnlyDisk,
        Self::FailedFlush,
        Self::FlippedBit,
        Self::CutFile,
        Self::OldCopy,
        Self::Compaction,
        Self::Overload,
        Self::Throttle,
        Self::Drift,
        Self::Snapshot,
        Self::Upgrade,
    ];

    /// Returns the name of the kind.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::PowerCut => "power_cut",
            Self::Clock => "clock",
            Self::Restart => "restart",
            Self::Membership => "membership",
            Self::Route => "route",
            Self::Delay => "delay",
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Reordering => "reordering",
            Self::FullDisk => "full_disk",
            Self::SlowDisk => "slow_disk",
            Self::StuckDisk => "stuck_disk",
            Self::ReadOnlyDisk => "read_only_disk",
            Self::FailedFlush => "failed_flush",
            Self::FlippedBit => "flipped_bit",
            Self::CutFile => "cut_file",
            Self::OldCopy => "old_copy",
            Self::Compaction => "compaction",
            Self::Overload => "overload",
            Self::Throttle => "throttle",
            Self::Drift => "drift",
            Self::Snapshot => "snapshot",
            Self::Upgrade => "upgrade",
        }
    }

    /// Returns whether each server needs a wall clock of its own.
    pub const fn needs_clocks(self) -> bool {
        matches!(self, Self::Clock | Self::Drift)
    }

    /// Returns whether each server needs a disk of its own.
    pub const fn needs_disks(self) -> bool {
        matches!(
            self,
            Self::PowerCut | Self::FullDisk | Self::SlowDisk | Self::StuckDisk | Self::ReadOnlyDisk
        )
    }

    /// Returns whether it tests the engine of the log: by failing its disk, or by making a server reopen or
    /// purge it.
    pub const fn tests_log(self) -> bool {
        self.needs_disks()
            || matches!(
                self,
                Self::Kill
                    | Self::Restart
                    | Self::FailedFlush
                    | Self::FlippedBit
                    | Self::CutFile
                    | Self::OldCopy
                    | Self::Snapshot
            )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.name() == name);
        found.ok_or_else(|| {
            let known: Vec<&str> = Self::ALL.iter().map(|kind| kind.name()).collect();
            format!("unknown fault {name:?}: use none, {}", known.join(", "))
        })
    }
}
