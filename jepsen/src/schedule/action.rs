//! Faults that a step of a schedule injects, and their descriptions.

use std::{collections::BTreeSet, fmt, time::Duration};

use super::FaultKind;
use crate::net::Node;

/// Server that a step affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader at that time, or this server if there is none.
    Leader(Node),
    /// This server, or the next one if this one is the leader.
    Follower(Node),
    /// This server, whether it is the leader or not.
    Node(Node),
}

impl Target {
    /// Returns the affected one of `nodes`, given their current leader. If the target's server isn't among
    /// them, the next one takes its place.
    pub fn resolve(self, nodes: &[Node], leader: Option<Node>) -> Node {
        let first_from = |node: Node, except: Option<Node>| {
            let mut candidates = nodes.iter().copied().filter(|other| Some(*other) != except);
            candidates.clone().find(|other| *other >= node).or_else(|| candidates.next()).unwrap_or(node)
        };
        match self {
            Self::Leader(node) => leader.unwrap_or_else(|| first_from(node, None)),
            Self::Follower(node) => first_from(node, leader),
            Self::Node(node) => first_from(node, None),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(node) => write!(f, "the leader (or {node})"),
            Self::Follower(node) => write!(f, "a follower (preferably {node})"),
            Self::Node(node) => node.fmt(f),
        }
    }
}

/// Shape of a partition: the connections that it cuts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionShape {
    /// All packets between the server and its peers are dropped.
    Isolated(Target),
    /// Packets from the server to its peers are dropped.
    Mute(Target),
    /// Packets from the peers to the server are dropped.
    Deaf(Target),
    /// Packets between these servers and the other servers are dropped.
    Halves(BTreeSet<Node>),
    /// Packets between two halves are dropped. Both halves still reach this server.
    Bridge(Target),
    /// Each server reaches only its nearest ones. Needs five servers or more.
    Ring,
    /// The server is isolated and reconnected in turn, for this long each.
    Flapping(Target, Duration),
    /// Packets between the server and all hosts that are not its peers are dropped.
    Unreachable(Target),
}

/// Change of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// The server loses its disk, and joins again under its name.
    Replace(Target),
    /// The server leaves, and joins again without data.
    Leave(Target),
    /// The server is removed while it runs, and joins again without data.
    Remove(Target),
    /// The guest, one more server, joins and is removed again.
    Visit,
    /// The server gets another address.
    Move(Target),
    /// All servers get other addresses at once.
    MoveAll,
}

/// Disturbance of the packets between servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketFault {
    /// Each packet takes this long.
    Delay(Duration),
    /// This many percent are lost.
    Loss(u8),
    /// This many percent arrive twice.
    Duplication(u8),
    /// Each packet takes a random time up to this.
    Reordering(Duration),
}

impl PacketFault {
    /// Longest delay that the servers' default timing is made for: half of a round trip of 250 ms.
    pub const DELAY_SUPPORTED: Duration = Duration::from_millis(125);
}

/// Failure of the disk under a running server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// It has no free space.
    Full,
    /// It stops again and again.
    Slow,
    /// It stops.
    Stuck,
    /// It refuses all writes.
    ReadOnly,
    /// Its flushes report an error.
    FailedFlush,
}

/// Damage to the data of a stopped server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// One bit changes. The number is the seed of its place.
    FlippedBit(u64),
    /// One file loses its end. The number is the seed of that place.
    CutFile(u64),
    /// All of it is replaced by a copy from before the server's last start.
    OldCopy,
}

/// Way in which a server is kept from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It is killed.
    Killed,
    /// It is suspended.
    Paused,
    /// It is cut off from its peers.
    Isolated,
}

/// End of the transfer of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferEnd {
    /// The leader, which sends it.
    Sender,
    /// The server that was away.
    Receiver,
}

/// Release that a server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The release from which the cluster is upgraded.
    Previous,
    /// The binary under test.
    Current,
}

/// Fault that a step injects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The server is killed, and started again at the end of the step.
    Kill(Target),
    /// All servers are killed at once.
    KillAll,
    /// All other servers are killed at once, so that this one is left without a quorum.
    KillOthers(Target),
    /// The server is killed and started again this many times.
    CrashLoop(Target, u32),
    /// The server is suspended until the end of the step.
    Pause(Target),
    /// All servers are suspended until the end of the step.
    PauseAll,
    /// All other servers are suspended until the end of the step.
    PauseOthers(Target),
    /// Packets are dropped until the end of the step.
    Partition(PartitionShape),
    /// The power of the server's disk is cut. The server is started again at the end of the step.
    PowerCut(Target),
    /// The power of all disks is cut at once.
    PowerCutAll,
    /// The server's wall clock is wrong by this many seconds until the end of the step.
    Clock(Target, i32),
    /// The server is shut down, and started again at the end of the step.
    Restart(Target),
    /// The members change. If the flag is true, the leader is killed while a server joins.
    Members(MembershipChange, bool),
    /// The packets between the server and its peers are disturbed; without one, those between all servers.
    Packets(PacketFault, Option<Target>),
    /// The server's disk fails until the end of the step.
    Disk(DiskFault, Target),
    /// The server is killed, and started again with damaged data. If it refuses that, it joins without data.
    Damage(Damage, Target),
    /// The history of the keys is compacted again and again.
    Compact,
    /// The server is suspended for most of the time, while large values are written.
    Overload(Target),
    /// All servers are suspended again and again.
    Throttle {
        /// Length of each suspension.
        waits: Duration,
        /// Time between two of them.
        runs: Duration,
    },
    /// The server's wall clock runs at this rate, in percent, and is set right at the end of the step.
    Drift(Target, u8),
    /// The server is away until it needs a snapshot. One end of the transfer may be killed.
    Snapshot(Target, Absence, Option<TransferEnd>),
    /// The server is shut down, and started with this release at the end of the step.
    Roll(Node, Release),
    /// The upgrade is made final.
    Finalize,
}

impl Action {
    /// Returns the kind of the fault.
    pub fn kind(&self) -> FaultKind {
        match self {
            Self::Kill(_) | Self::KillAll | Self::KillOthers(_) | Self::CrashLoop(..) => FaultKind::Kill,
            Self::Pause(_) | Self::PauseAll | Self::PauseOthers(_) => FaultKind::Pause,
            Self::Partition(PartitionShape::Unreachable(_)) => FaultKind::Route,
            Self::Partition(_) => FaultKind::Partition,
            Self::PowerCut(_) | Self::PowerCutAll => FaultKind::PowerCut,
            Self::Clock(..) => FaultKind::Clock,
            Self::Restart(_) => FaultKind::Restart,
            Self::Members(..) => FaultKind::Membership,
            Self::Packets(PacketFault::Delay(_), _) => FaultKind::Delay,
            Self::Packets(PacketFault::Loss(_), _) => FaultKind::Loss,
            Self::Packets(PacketFault::Duplication(_), _) => FaultKind::Duplication,
            Self::Packets(PacketFault::Reordering(_), _) => FaultKind::Reordering,
            Self::Disk(DiskFault::Full, _) => FaultKind::FullDisk,
            Self::Disk(DiskFault::Slow, _) => FaultKind::SlowDisk,
            Self::Disk(DiskFault::Stuck, _) => FaultKind::StuckDisk,
            Self::Disk(DiskFault::ReadOnly, _) => FaultKind::ReadOnlyDisk,
            Self::Disk(DiskFault::FailedFlush, _) => FaultKind::FailedFlush,
            Self::Damage(Damage::FlippedBit(_), _) => FaultKind::FlippedBit,
            Self::Damage(Damage::CutFile(_), _) => FaultKind::CutFile,
            Self::Damage(Damage::OldCopy, _) => FaultKind::OldCopy,
            Self::Compact => FaultKind::Compaction,
            Self::Overload(_) => FaultKind::Overload,
            Self::Throttle { .. } => FaultKind::Throttle,
            Self::Drift(..) => FaultKind::Drift,
            Self::Snapshot(..) => FaultKind::Snapshot,
            Self::Roll(..) | Self::Finalize => FaultKind::Upgrade,
        }
    }
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replace(target) => write!(f, "wipe {target} and let it join again"),
            Self::Leave(target) => write!(f, "let {target} leave, and join again"),
            Self::Remove(target) => write!(f, "remove {target}, and let it join again"),
            Self::Visit => f.write_str("let one more server join, and remove it"),
            Self::Move(target) => write!(f, "give {target} another address"),
            Self::MoveAll => f.write_str("give all servers other addresses"),
        }
    }
}

impl fmt::Display for PacketFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delay(time) => write!(f, "delay packets by {time:?}"),
            Self::Loss(percent) => write!(f, "lose {percent} % of the packets"),
            Self::Duplication(percent) => write!(f, "duplicate {percent} % of the packets"),
            Self::Reordering(time) => write!(f, "reorder packets within {time:?}"),
        }
    }
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "fill the disk",
            Self::Slow => "slow down the disk",
            Self::Stuck => "stop the disk",
            Self::ReadOnly => "refuse the writes",
            Self::FailedFlush => "fail the flushes",
        })
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FlippedBit(_) => "flip a bit in the data",
            Self::CutFile(_) => "cut a file",
            Self::OldCopy => "put back an old copy of the data",
        })
    }
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Killed => "kill",
            Self::Paused => "pause",
            Self::Isolated => "isolate",
        })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Previous => "the previous release",
            Self::Current => "this release",
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(target) => write!(f, "kill {target}"),
            Self::KillAll => f.write_str("kill all"),
            Self::KillOthers(target) => write!(f, "kill all but {target}"),
            Self::CrashLoop(target, times) => write!(f, "kill {target}, {times} times"),
            Self::Pause(target) => write!(f, "pause {target}"),
            Self::PauseAll => f.write_str("pause all"),
            Self::PauseOthers(target) => write!(f, "pause all but {target}"),
            Self::Partition(PartitionShape::Isolated(target)) => write!(f, "isolate {target}"),
            Self::Partition(PartitionShape::Mute(target)) => write!(f, "drop packets from {target}"),
            Self::Partition(PartitionShape::Deaf(target)) => write!(f, "drop packets to {target}"),
            Self::Partition(PartitionShape::Halves(some)) => {
                let some: Vec<String> = some.iter().map(Node::to_string).collect();
                write!(f, "separate {} from the other servers", some.join(", "))
            }
            Self::Partition(PartitionShape::Bridge(target)) => {
                write!(f, "separate two halves that both reach {target}")
            }
            Self::Partition(PartitionShape::Ring) => {
                f.write_str("let each server reach only its nearest ones")
            }
            Self::Partition(PartitionShape::Flapping(target, period)) => {
                write!(f, "isolate {target}, off and on every {period:.1?}")
            }
            Self::Partition(PartitionShape::Unreachable(target)) => {
                write!(f, "cut {target} off from clients and services")
            }
            Self::PowerCut(target) => write!(f, "cut the power of {target}"),
            Self::PowerCutAll => f.write_str("cut the power of all"),
            Self::Restart(target) => write!(f, "restart {target}"),
            Self::Members(change, false) => change.fmt(f),
            Self::Members(change, true) => write!(f, "{change}, and kill the leader meanwhile"),
            Self::Clock(target, seconds) => write!(f, "set the wall clock of {target} off by {seconds:+} s"),
            Self::Packets(fault, Some(target)) => write!(f, "{fault} between {target} and its peers"),
            Self::Packets(fault, None) => write!(f, "{fault} between all servers"),
            Self::Disk(fault, target) => write!(f, "{fault} of {target}"),
            Self::Damage(damage, target) => write!(f, "{damage} of {target}"),
            Self::Compact => f.write_str("compact the history again and again"),
            Self::Overload(target) => write!(f, "overload {target}"),
            Self::Throttle { waits, runs } => write!(f, "let all run for {runs:?} after each {waits:?}"),
            Self::Drift(target, percent) => write!(f, "let the wall clock of {target} run at {percent} %"),
            Self::Snapshot(target, absence, killed) => {
                let then = match killed {
                    None => "",
                    Some(TransferEnd::Sender) => ", and kill its sender",
                    Some(TransferEnd::Receiver) => ", and kill its receiver",
                };
                write!(f, "{absence} {target} until it needs a snapshot{then}")
            }
            Self::Roll(node, release) => write!(f, "restart {node} with {release}"),
            Self::Finalize => f.write_str("make the upgrade final"),
        }
    }
}
