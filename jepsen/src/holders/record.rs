//! Record of a trial: one fault on one registry, and the times at which each program acted as the holder.

use std::{fmt, time::Duration};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::clock::Micros;

/// Record of a trial. Its times are those of the machine's monotonic clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrialRecord {
    /// The trial.
    pub trial: Trial,
    /// First line of the registry's `--version`.
    pub version: String,
    /// Start of the fault.
    pub began: Micros,
    /// End of the fault.
    pub healed: Micros,
    /// End of the observation. A term that reaches it hasn't ended.
    pub ended: Micros,
    /// True if the fault hit the server of the programs that know only one.
    pub hit_sole_server: bool,
    /// Panics, and processes that ended by themselves.
    pub incidents: Vec<String>,
    /// Observations of each contest.
    pub contests: Vec<ContestRecord>,
}

/// One fault on a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct Trial {
    /// The registry.
    #[arg(long)]
    pub target: Target,
    /// The fault.
    #[arg(long)]
    pub fault: HolderFault,
    /// Number of the repetition, from 1 on.
    #[arg(long)]
    pub run: u8,
}

/// Observations of a contest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContestRecord {
    /// The contest.
    pub contest: Contest,
    /// Terms of both sides, in the order of their starts.
    pub terms: Vec<Term>,
    /// Changes of the primaries in DNS. Empty if the program registers no service.
    pub listings: Vec<Listing>,
}

/// Copies of a program, on two hosts, that contend for one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Contest {
    /// The program.
    pub program: Program,
    /// Its route to the servers.
    pub route: Route,
}

/// Time in which one process acted as the holder without a break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// The side.
    pub side: Side,
    /// Time of its first action.
    pub first: Micros,
    /// Time of its last action.
    pub last: Micros,
    /// Fencing number, if the program gets one.
    pub fence: Option<u64>,
}

/// Answer of DNS for the primary, which holds until the next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Time of the answer.
    pub at: Micros,
    /// Sides in the answer. A failed lookup has none.
    pub primaries: Vec<Side>,
}

/// Side of a contest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The copy that holds the lock when the fault begins.
    Incumbent,
    /// The copy that waits. No fault hits its host.
    Successor,
}

/// Route of a program to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Route {
    /// Through the agent of its host.
    Agent,
    /// Directly.
    Direct,
}

/// Registry of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Target {
    /// The previous release.
    Previous,
    /// The binary under test.
    Spine,
    /// The previous release, upgraded to the binary under test while the programs hold their locks.
    Upgrade,
    /// Real Consul.
    Consul,
    /// Real etcd.
    Etcd,
}

/// Fault of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum HolderFault {
    /// The holder's host is cut off.
    Cut,
    /// The holder's host is cut off with another one, and their instances are a mass failure.
    CutMany,
    /// The holder's agent is killed.
    KillAgent,
    /// The holder's agent is suspended.
    PauseAgent,
    /// Both followers are killed.
    KillFollowers,
    /// The leader and a follower are killed.
    KillMajority,
    /// The leader is suspended.
    PauseLeader,
    /// An operator deletes the holder's key.
    DeleteKey,
}

/// Program that holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub enum Program {
    /// Patroni with Postgres, through Consul's API.
    PatroniConsul,
    /// Patroni with Postgres, through etcd's API.
    PatroniEtcd,
    /// `consul lock`.
    ConsulLock,
    /// `spine lock`.
    SpineLock,
    /// The lock of the Rust client.
    Rust,
    /// The lock of the Python client.
    Python,
    /// `spine lock` and both clients, which take turns on one lock.
    Mixed,
}

/// Time for which the command of `consul lock` and `spine lock` goes on acting after SIGTERM.
pub const COMMAND_STOPS_IN: Duration = Duration::from_secs(3);

impl Trial {
    /// Returns the contests of these programs that the registry can serve. etcd has no agents, and so no
    /// contest under their faults or in a mass failure.
    pub fn contests(self, programs: &[Program]) -> Vec<Contest> {
        let needs_agents =
            matches!(self.fault, HolderFault::CutMany | HolderFault::KillAgent | HolderFault::PauseAgent);
        if self.target == Target::Etcd && needs_agents {
            return Vec::new();
        }
        let served = programs.iter().filter(|one| !self.target.is_peer() || one.peer() == Some(self.target));
        served
            .filter(|program| **program != Program::Mixed || self.target == Target::Spine)
            .flat_map(|&program| [Route::Agent, Route::Direct].map(|route| Contest { program, route }))
            // Agents don't offer etcd's API.
            .filter(|contest| contest.program != Program::PatroniEtcd || contest.route == Route::Direct)
            .collect()
    }
}

impl Contest {
    /// Returns the name of its lock and its service, which is a label of DNS.
    pub fn name(self) -> String {
        self.to_string().replace(", ", "-").replace('_', "-")
    }

    /// Returns whether the program takes the address of one server only.
    pub fn has_sole_server(self) -> bool {
        self.route == Route::Direct && matches!(self.program, Program::PatroniConsul | Program::ConsulLock)
    }
}

impl Target {
    /// Returns whether it is a control, and not Spine.
    pub fn is_peer(self) -> bool {
        matches!(self, Self::Consul | Self::Etcd)
    }
}

impl Program {
    /// Returns the other registry on which it runs.
    pub fn peer(self) -> Option<Target> {
        match self {
            Self::PatroniConsul | Self::ConsulLock | Self::Python => Some(Target::Consul),
            Self::PatroniEtcd => Some(Target::Etcd),
            Self::SpineLock | Self::Rust | Self::Mixed => None,
        }
    }

    /// Returns the programs that each side runs.
    pub(super) fn contenders(self) -> Vec<Self> {
        if self == Self::Mixed { vec![Self::SpineLock, Self::Rust, Self::Python] } else { vec![self] }
    }

    /// Returns whether it is Patroni.
    pub fn is_patroni(self) -> bool {
        matches!(self, Self::PatroniConsul | Self::PatroniEtcd)
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", name(&self.target), name(&self.fault), self.run)
    }
}

impl fmt::Display for Contest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let route = match self.route {
            Route::Agent => "agent",
            Route::Direct => "direct",
        };
        write!(f, "{}, {route}", name(&self.program))
    }
}

/// Returns the name of a value on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}
