//! Checks that every request of a peer must pass.
//!
//! [`admit`] compares the cluster id, and the node id that the request is addressed to. A [`Gate`] checks the
//! sender: whether it is known, and whether its boot number shows that it runs on an old copy of its disk.

use std::fmt::Debug;

use spine_proto::internal::v1 as proto;
use tonic::Status;

use super::roster::Rosters;
use crate::startup::identity::Identity;

/// Reason for refusing a request of a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PeerRefusal(pub String);

/// Decides which peers are accepted. Also receives the current members and feature level, which may exclude a
/// peer or this node.
pub trait Gate: Send + Sync + Debug {
    /// Accepts a sender that is known, unless its boot number is lower than the last one received. Called for
    /// each unary call and at the start of each stream. Must not block.
    fn admit(&self, header: &proto::Header) -> Result<(), PeerRefusal>;

    /// Receives the members after this node's log has changed them. Must not block.
    fn members_are(&self, rosters: Rosters);

    /// Receives the feature level in force. A server that doesn't support it can't take part. Must not block.
    fn rules_are(&self, rules: u32);
}

/// Creates the header of a request: cluster, sender with its boot number, and receiver. The receiver checks
/// it with [`admit`].
pub fn header(own: Identity, boot_number: u64, to: u64) -> proto::Header {
    proto::Header { cluster_id: own.cluster.to_bytes(), from: own.node, to, boot: boot_number }
}

/// One start of a node. It is the sender of the node's requests to peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeBoot {
    pub(crate) identity: Identity,
    /// Number of starts on the node's data, this one included.
    pub(crate) boot_number: u64,
}

impl NodeBoot {
    /// Creates the header of a request to the node `to`.
    pub(crate) fn header(self, to: u64) -> proto::Header {
        header(self.identity, self.boot_number, to)
    }
}

/// Checks that a request is addressed to `identity` and that `gate` accepts its sender.
pub fn admit(identity: Identity, gate: &dyn Gate, header: Option<&proto::Header>) -> Result<(), Status> {
    let header = header.ok_or_else(|| Status::invalid_argument("a request without a header"))?;
    let Identity { cluster, node } = identity;
    if *header.cluster_id != cluster.0.to_be_bytes() {
        return Err(Status::failed_precondition(format!(
            "this server is of cluster {cluster}, the request is for another"
        )));
    }
    if header.to != node {
        return Err(Status::failed_precondition(format!(
            "this is node {node:016x}, the request is for {:016x}",
            header.to
        )));
    }
    gate.admit(header).map_err(|refusal| Status::failed_precondition(refusal.to_string()))
}

/// Gate that accepts every sender. For a node that has no peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenGate;

impl Gate for OpenGate {
    fn admit(&self, _: &proto::Header) -> Result<(), PeerRefusal> {
        Ok(())
    }

    fn members_are(&self, _: Rosters) {}

    fn rules_are(&self, _: u32) {}
}
