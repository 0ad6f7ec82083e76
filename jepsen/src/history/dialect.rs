//! APIs of the servers, and the counters by which they number changes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// API that carries a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Dialect {
    /// The native gRPC API, through the client library.
    #[default]
    Native,
    /// Consul's HTTP API.
    Consul,
    /// etcd's v3 API, over gRPC.
    Etcd,
}

/// Counter by which a dialect numbers changes. Numbers of different counters can't be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter {
    /// Counts all applied requests.
    Index,
    /// Counts the requests that change a key.
    Revision,
}

impl Dialect {
    /// All dialects.
    pub const ALL: [Self; 3] = [Self::Native, Self::Consul, Self::Etcd];

    /// Returns the counter of the numbers in its calls, responses and events.
    pub fn counter(self) -> Counter {
        match self {
            Self::Native | Self::Consul => Counter::Index,
            Self::Etcd => Counter::Revision,
        }
    }

    /// Formats dialects as the value of `--dialect`.
    pub fn list(dialects: &[Self]) -> String {
        let names: Vec<String> = dialects.iter().map(ToString::to_string).collect();
        names.join(",")
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Native => "native",
            Self::Consul => "consul",
            Self::Etcd => "etcd",
        })
    }
}
