//! Ways in which a cluster is set up.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Setup of a cluster, as in `--shape`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    /// `spine serve` with a list of founders, in plain text.
    #[default]
    Plain,
    /// `spine init` and invitations, TLS with certificates of half a minute, the mode `all`, and two agents.
    Production,
    /// Real etcd instead of Spine, as a control of the checkers. Clients use only its dialect.
    Etcd,
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no shape is hidden").get_name())
    }
}
