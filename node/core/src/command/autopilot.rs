//! Settings by which the leader assesses the servers and changes the members.

use serde::{Deserialize, Serialize};

use crate::{id::Index, time::Ttl};

/// Settings by which the leader assesses the servers and changes the members. Consul calls this the
/// autopilot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autopilot {
    /// True if a new server takes the place of a lost one when it gets its vote.
    pub replaces_lost: bool,
    /// Number of voters below which a new server takes no place of another one, but adds to them.
    pub voters_min: u32,
    /// Silence after which a server counts as unhealthy.
    pub silence_max: Ttl,
    /// Number of log entries that a healthy server may lack.
    pub entries_behind_max: u64,
    /// Time for which a new server must be healthy before it gets its vote.
    pub stable_before_vote: Ttl,
}

impl Default for Autopilot {
    fn default() -> Self {
        Self {
            replaces_lost: false,
            voters_min: 0,
            silence_max: Ttl::seconds(1),
            entries_behind_max: 250,
            stable_before_vote: Ttl(0),
        }
    }
}

/// New settings of the autopilot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutopilotUpdate {
    /// Settings to store.
    pub settings: Autopilot,
    /// Condition: index of the last change of the stored settings. 0 if they were never changed.
    pub guard: Option<Index>,
}

/// Settings of the autopilot, with their indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredAutopilot {
    /// Settings.
    pub settings: Autopilot,
    /// Index of their first change. 0 if there was none.
    pub create_index: Index,
    /// Index of their last change. 0 if there was none.
    pub modify_index: Index,
}
