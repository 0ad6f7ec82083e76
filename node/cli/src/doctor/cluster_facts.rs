//! Facts about a cluster, as they were collected.

use std::time::Duration;

use spine_client::proto as v1;
use spine_server::config::HostPort;

use super::obstacle::Obstacle;
use crate::used_credentials::UsedCredentials;

/// Facts about a cluster.
#[derive(Debug)]
pub(crate) struct ClusterFacts {
    /// Members of the cluster.
    pub(crate) servers: Vec<ServerFacts>,
    /// True if the members come from a consistent read, which only a leader with a quorum confirms. Otherwise
    /// they come from one server's state, and `failed` says nothing.
    pub(super) has_quorum: bool,
    /// Number of voters. It includes lost ones that have already been replaced in the list of members.
    /// `None`: no server reported it.
    pub(super) voters: Option<usize>,
    /// Record of the mirror. `None` if no registry is mirrored.
    pub(super) mirror: Result<Option<v1::MirrorStatus>, Obstacle>,
    /// Links to other clusters.
    pub(super) links: Result<Vec<v1::Link>, Obstacle>,
    /// Overview, for the services that callers don't reach.
    pub(super) outages: Result<v1::GetOverviewResponse, Obstacle>,
    /// Syncs of Kubernetes' services.
    pub(super) syncs: Result<Vec<spine_kubernetes::Status>, Obstacle>,
    /// State of the cluster's CA.
    pub(super) ca: Result<v1::GetClusterCaResponse, Obstacle>,
    /// End of the mesh's active root, in milliseconds since 1970. `None` if there is none, or it wasn't told.
    pub(super) mesh_root_expires_ms: Option<u64>,
    /// Settings of access control.
    pub(super) governance: Result<v1::GovernanceStatusResponse, Obstacle>,
    /// Number of stored secrets that everybody can read because of a dry run.
    pub(super) exposed_secrets: Result<usize, Obstacle>,
    /// Grants and tokens that the servers have seen.
    pub(super) used: Result<UsedCredentials, Obstacle>,
}

/// Facts about a member.
#[derive(Debug)]
pub(crate) struct ServerFacts {
    /// The member's row in the cluster's state.
    pub(crate) member: v1::Member,
    /// Address at which this machine reaches it: the advertised one, or one of `--addr`. Empty if only another server
    /// does.
    pub(crate) address: String,
    /// The member's own status, which needs no credential. `None` if it didn't answer.
    pub(super) status: Option<v1::ServerStatusResponse>,
    /// The member's own diagnosis.
    pub(crate) answer: Result<Diagnosis, Obstacle>,
    /// Addresses that the member advertises to clients like this machine.
    pub(super) ports: Vec<AdvertisedAddress>,
}

/// Diagnosis of a member.
#[derive(Clone, Debug)]
pub(crate) struct Diagnosis {
    /// Response of the member.
    pub(crate) answer: v1::DiagnoseResponse,
    /// Round trip of the call, without the server's processing time.
    pub(super) round_trip: Duration,
    /// Difference of its wall clock to this machine's, in milliseconds. Positive: its clock is ahead. The
    /// error is up to half of the round trip.
    pub(super) ahead_ms: i64,
}

/// An address that a member advertises, with the result of connecting to it.
#[derive(Clone, Debug)]
pub(super) struct AdvertisedAddress {
    /// Kind of the address: "gRPC", "HTTP" or "HTTPS".
    pub(super) name: &'static str,
    /// `HOST:PORT`.
    pub(super) address: String,
    /// `None`: it can be reached from this machine.
    pub(super) problem: Option<Obstacle>,
}

/// Host of `HOST:PORT`, if that is a loopback address.
pub(super) fn loopback_host(address: &str) -> Option<String> {
    address.parse().ok().filter(HostPort::is_loopback).map(|address| address.host)
}
