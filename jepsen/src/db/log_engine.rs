//! Engines in which the servers keep their log.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Engine of the servers' logs, as in `--log-engine`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum LogEngine {
    /// Segment files, the servers' default.
    #[default]
    Segment,
    /// sled, which then holds all data.
    Sled,
}

impl LogEngine {
    /// Returns the environment variables that choose it.
    pub const fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Segment => &[],
            Self::Sled => &[("SPINE_LOG_ENGINE", "sled")],
        }
    }
}

impl fmt::Display for LogEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no engine is hidden").get_name())
    }
}
