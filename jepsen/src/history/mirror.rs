//! Events of the workload `mirror`. Its clients record ordinary writes, deletions and lists.

use serde::{Deserialize, Serialize};

/// Name of the old registry in a history, in the place of a server's.
pub const OLD_REGISTRY: &str = "old";
/// Part of the text with which Spine refuses a write to a prefix that it doesn't own.
pub const KEY_MIRRORED: &str = "is read-only here";

/// One of the two registries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The registry that Spine replaces.
    Old,
    /// The cluster under test.
    Spine,
}

impl Side {
    /// Both sides.
    pub const BOTH: [Self; 2] = [Self::Old, Self::Spine];

    /// Returns the side of the server with this name.
    pub fn of(node: &str) -> Self {
        if node == OLD_REGISTRY { Self::Old } else { Self::Spine }
    }

    /// Returns the opposite side.
    pub fn other(self) -> Self {
        match self {
            Self::Old => Self::Spine,
            Self::Spine => Self::Old,
        }
    }
}

/// Event of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorEvent {
    /// Change of the owner of a prefix, as the operator knows it. No operation on the prefix is under way.
    Owner {
        /// The prefix.
        prefix: String,
        /// The owner; `None` during a cutover.
        side: Option<Side>,
    },
    /// Command of the operator that has ended.
    Command {
        /// Its arguments behind `spine mirror`.
        words: String,
        /// Its output.
        said: String,
    },
    /// Disturbance that took effect.
    Effect {
        /// The disturbance.
        of: Disturbance,
        /// Line of the mirror's log, or of the operator's command, that shows the effect.
        evidence: String,
    },
    /// Panic in the mirror, with its message.
    Panic(String),
    /// End of all writes and disturbances.
    Calm,
}

/// Something that the workload does to the mirror, beside the faults of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disturbance {
    /// The mirror is killed while it holds its lock.
    KillMirror,
    /// The old registry is killed.
    KillOldRegistry,
    /// The running mirror loses rights on a side.
    TakeRights(Side),
    /// The mirror is restarted while it lacks rights on a side.
    StartWithoutRights(Side),
    /// A prefix is given to a side.
    Cutover(Side),
    /// The command of a cutover is killed after the cutover has begun, and is repeated.
    InterruptedCutover,
}

impl Disturbance {
    /// All disturbances. Each must take effect in a run.
    pub const ALL: [Self; 9] = [
        Self::KillMirror,
        Self::KillOldRegistry,
        Self::TakeRights(Side::Old),
        Self::TakeRights(Side::Spine),
        Self::StartWithoutRights(Side::Old),
        Self::StartWithoutRights(Side::Spine),
        Self::Cutover(Side::Old),
        Self::Cutover(Side::Spine),
        Self::InterruptedCutover,
    ];
}
