//! Operations of the workload `hosts`.

use serde::{Deserialize, Serialize};

/// Operation of the workload `hosts`. Changes go to the agent of the instance's host, except that a server
/// may remove an instance by its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostAction {
    /// Register an instance by the API, or write its file and reload.
    Register(Offer),
    /// Deregister the instance with this id by the API, or delete its file and reload.
    Deregister(String),
    /// Begin or end the maintenance of an instance.
    Maintenance {
        /// The instance.
        id: String,
        /// True to begin it.
        on: bool,
    },
    /// List the instances of a service that may get traffic.
    Lookup {
        /// The service.
        service: String,
        /// True for DNS, false for HTTP.
        dns: bool,
        /// True if an agent may answer from its copy: it has one, and this is DNS or a blocking query.
        #[serde(default)]
        may_use_copy: bool,
    },
    /// List the instances whose TTL check passes, whatever their host's health.
    TtlChecks {
        /// True if the agents can time such checks.
        timed_by_hosts: bool,
    },
    /// List all instances at the end of the run, whatever their health.
    Catalog,
}

/// Instance that a host offers. No id is used twice in a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Id of the instance.
    pub id: String,
    /// Its service.
    pub service: String,
    /// Name of its host.
    pub host: String,
    /// Its health check.
    pub check: CheckKind,
    /// True if a file defines it.
    pub from_file: bool,
    /// True if its token expires and its agent has none for registrations. If the catalog loses it, it can't
    /// return.
    pub may_be_lost: bool,
}

/// Health check of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckKind {
    /// The agent probes the instance over HTTP.
    Probe,
    /// The instance sends heartbeats to the agent.
    Ttl,
    /// The instance has no check, and lives as long as its host.
    None,
}

/// Instance as the catalog lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogRow {
    /// Id of the instance.
    pub id: String,
    /// Name of its node.
    pub host: String,
    /// True if it is in maintenance.
    pub maintenance: bool,
    /// True if all its checks pass, and those of its node.
    pub passing: bool,
}
