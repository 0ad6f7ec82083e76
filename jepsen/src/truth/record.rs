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

/// One week on one registry.
#[derive(Clone, Copy, Debug, Args, Serialize, Deserialize)]
pub struct Trial {
    /// Registry
    #[arg(long)]
    pub target: Registry,
    /// Seed of the events, and of what they hit
    #[arg(long)]
    pub seed: u64,
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-seed-{}", name(&self.target), self.seed)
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
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let api = match self.api {
            Api::Http => "HTTP",
            Api::Dns => "DNS",
            Api::Grpc => "gRPC",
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
    /// The lookup failed.
    pub unanswered: Duration,
}
