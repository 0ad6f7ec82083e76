//! Reasons why a server must not create a cluster, or take part in one. The texts say what to do.

use spine_core::RULES_MIN;

use super::{founders::Founders, identity::ClusterId};

/// Reason why a server can't create a cluster or take part in one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// Two servers have different lists of founders.
    #[error(
        "the lists of founders differ: this server was given --initial-cluster {own}, and {other} was given {theirs}; \
         give all of them the same list, and start those again that have ended"
    )]
    ListsDiffer {
        /// List of this server.
        own: Founders,
        /// Server with the other list.
        other: String,
        /// List of the other server.
        theirs: Founders,
    },
    /// This directory has already agreed to create a cluster with another list of founders.
    #[error(
        "this directory has agreed to found cluster {cluster} with {agreed}, and is now given --initial-cluster {own}; \
         start it with the list that was agreed on"
    )]
    AgreedOtherwise {
        /// Cluster id.
        cluster: ClusterId,
        /// List that was agreed on.
        agreed: Founders,
        /// List of this server.
        own: Founders,
    },
    /// The cluster has a founder with the name of this server, but with another directory.
    #[error(
        "{name} is a member of cluster {cluster}, but not with this directory: it is node {founded:016x} there, and this \
         directory is new (node {own:016x}); what {name} had acknowledged and voted is not here, so it must not take part: \
         {REJOIN}"
    )]
    Wiped {
        /// Name of this server.
        name: String,
        /// Cluster id.
        cluster: ClusterId,
        /// Node id of the founder.
        founded: u64,
        /// Node id of this directory.
        own: u64,
    },
    /// The cluster was founded without this server.
    #[error(
        "{other} is a member of cluster {cluster}, which was founded by {members}, without this server; give this server \
         a list of its own cluster's founders, or let it join that cluster: `spine join` with the peer address of {other}"
    )]
    FoundedWithout {
        /// Server that reported it.
        other: String,
        /// Cluster id.
        cluster: ClusterId,
        /// Founders of the cluster.
        members: Founders,
    },
    /// The listed founders belong to two clusters.
    #[error(
        "the founders listed are in two clusters: {first} in {cluster}, {second} in {other}; list only servers of one \
         cluster"
    )]
    TwoClusters {
        /// Server in the first cluster.
        first: String,
        /// First cluster.
        cluster: ClusterId,
        /// Server in the second cluster.
        second: String,
        /// Second cluster.
        other: ClusterId,
    },
    /// Two servers run on copies of one directory.
    #[error(
        "{first} and {second} have the same node id {node:016x}: one directory was copied; give one of them an empty \
         directory"
    )]
    SameDirectory {
        /// First server.
        first: String,
        /// Second server.
        second: String,
        /// Node id of both.
        node: u64,
    },
    /// This server was removed from its cluster, and the removal is committed.
    #[error(
        "{name} was removed from cluster {cluster}, whose members are {members}: the data in this directory is not part \
         of it any more; to bring this server back, move the directory away and let an empty one join: `spine join` \
         with an invitation, or the peer address of one of them"
    )]
    Removed {
        /// Name of this server.
        name: String,
        /// Cluster id.
        cluster: ClusterId,
        /// Current members of the cluster.
        members: String,
    },
    /// The cluster refused this server's request to join.
    #[error("this server can't join: {why} (said by the server at {at})")]
    NotTakenIn {
        /// Address of the server that was asked.
        at: String,
        /// Reason, and what to do.
        why: String,
    },
    /// An address in `--join` belongs to another cluster than this directory.
    #[error(
        "this directory belongs to cluster {cluster}, but the server at {at} (--join) belongs to {other}; give --join \
         addresses of servers in the same cluster, or use an empty directory to join the other one"
    )]
    OtherCluster {
        /// Cluster of this directory.
        cluster: ClusterId,
        /// Address of the server in the other cluster.
        at: String,
        /// Other cluster.
        other: ClusterId,
    },
    /// The cluster of this directory was abandoned, and a new cluster was recovered from one of its servers.
    #[error(
        "cluster {cluster}, which this directory is of, was given up and goes on as cluster {successor}, as {other} at {at} \
         says: what this directory holds is not part of that; move the directory away and let an empty one join: \
         `spine join` with the peer address of {other}"
    )]
    GivenUp {
        /// Cluster of this directory.
        cluster: ClusterId,
        /// New cluster.
        successor: ClusterId,
        /// Server that reported it.
        other: String,
        /// Address of that server.
        at: String,
    },
    /// The cluster is below the lowest feature level that this release serves, and an older release runs in it.
    #[error(
        "{other} runs an older release, and this release can't run beside it before the cluster has rules {RULES_MIN}; \
         either start this server with its former release, upgrade all servers to 0.7.0 and run `spine upgrade finalize`, \
         or stop all servers and then start them with this release"
    )]
    BesideOlderRelease {
        /// Server with the older release.
        other: String,
    },
    /// The directory belongs to a server with another name.
    #[error("this directory belongs to the server {founded:?}, but this server is {own:?} (--name)")]
    Renamed {
        /// Name of the server in its cluster.
        founded: String,
        /// Name given now.
        own: String,
    },
}

/// Instructions for a member whose directory is lost or outdated.
pub(super) const REJOIN: &str = "restore this server's own newest directory if it still exists; if it is lost, replace \
                                 this server in the cluster by one with an empty directory: `spine join` with the peer \
                                 address of a server that runs, or in a secure cluster with an invitation from \
                                 `spine invite server --name NAME --replace`";
