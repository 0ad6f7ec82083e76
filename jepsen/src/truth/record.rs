//! Record of a trial: for each event, the seconds for which each view was wrong.

use std::{fmt, time::Duration};

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use super::week::Event;
use crate::holders::record::name;

/// Registry of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Registry {
    /// The previous release of Spine
    Previous,
    /// This build of Spine
    Spine,
    /// Consul, by HTTP and DNS
    Consul,
}

/// Size of a trial's fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub enum Shape {
    /// Six hosts with 69 instances
    Large,
    /// Three to six hosts with twelve instances, which are too few for a hold
    Small,
}

/// One week on one registry.
#[derive(Clone, Copy, Debug, Args, Serialize, Deserialize)]
pub struct Trial {
    /// Registry
    #[arg(long)]
    pub target: Registry,
    /// Size of the fleet
    #[arg(long)]
    pub shape: Shape,
    /// Seed of the events, and of what they hit
    #[arg(long)]
    pub seed: u64,
}

impl Trial {
    /// Returns the length of each outage. Five consecutive seeds have all lengths.
    pub fn outage(self) -> Duration {
        Duration::from_secs(self.by_seed([25, 12, 20, 5, 15]))
    }

    /// Returns the number of hosts with instances.
    pub(super) fn hosts(self) -> usize {
        match self.shape {
            Shape::Large => 6,
            Shape::Small => self.by_seed([6, 3, 4, 5]),
        }
    }

    fn by_seed<T: Copy, const N: usize>(self, values: [T; N]) -> T {
        values[usize::try_from(self.seed % N as u64).expect("it is below N")]
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-seed-{}", name(&self.target), name(&self.shape), self.seed)
    }
}

/// Everything that the checker knows of a trial.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrialRecord {
    /// The trial.
    pub trial: Trial,
    /// Its events, in their order.
    pub events: Vec<EventRecord>,
}

/// Counts from the start of an event to that of the next one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventRecord {
    /// The event.
    pub event: Event,
    /// Counts of each view that has looked up during the event.
    pub views: Vec<(View, WrongTime)>,
    /// Calls through Envoy.
    pub calls: u32,
    /// Those that failed, although the service had a living instance, and the time for its check.
    pub failed_calls: u32,
}

/// Way to look services up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct View {
    /// API of the lookups.
    pub api: Api,
    /// True at an agent, false at a server.
    pub is_at_agent: bool,
}

/// API of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Api {
    /// `health/service?passing` of Consul's API.
    Http,
    /// Questions for A records.
    Dns,
    /// `Resolve` of the native API.
    Grpc,
    /// Resolver of the Python client.
    Python,
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let api = match self.api {
            Api::Http => "HTTP",
            Api::Dns => "DNS",
            Api::Grpc => "gRPC",
            Api::Python => "Python",
        };
        write!(f, "{api} at {}", if self.is_at_agent { "an agent" } else { "a server" })
    }
}

/// Time for which the answer for at least one service was wrong, by kind.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct WrongTime {
    /// It had a dead instance, although the service had a living one.
    pub dead: Duration,
    /// It had a dead instance, and would otherwise have been empty.
    pub dead_instead_of_none: Duration,
    /// It lacked a living instance.
    pub missing: Duration,
    /// It lacked all living instances of a service. Lookups by tag don't count.
    pub empty: Duration,
    /// The lookup failed.
    pub unanswered: Duration,
}
