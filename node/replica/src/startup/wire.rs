//! Messages about a server's start and its cluster, for other servers and for the files in the data
//! directory.
//!
//! Functions named `…_message` create a message, those named `message_…` read one.

use spine_proto::internal::v1 as proto;

use super::{
    boot_history::Boot,
    bootstrap::ClusterBootstrap,
    identity::ClusterId,
    old_disk::{DurabilityReport, VoteRecord},
};
use crate::raft::wire::{
    Malformed, log_position_message, message_log_position, message_server, server_message,
};

/// Creates the message of a cluster's bootstrap.
pub(super) fn bootstrap_message(bootstrap: &ClusterBootstrap) -> proto::Founding {
    let members = bootstrap.members.iter();
    proto::Founding {
        cluster_id: bootstrap.cluster.to_bytes(),
        members: members.map(|(id, peer)| (*id, server_message(peer))).collect(),
        rules: bootstrap.rules,
    }
}

/// Reads a cluster's bootstrap.
pub(super) fn message_bootstrap(message: proto::Founding) -> Result<ClusterBootstrap, Malformed> {
    let cluster = ClusterId::from_bytes(&message.cluster_id).ok_or(Malformed("founding"))?;
    let members = message.members.into_iter();
    Ok(ClusterBootstrap {
        cluster,
        members: members.map(|(id, server)| (id, message_server(server))).collect(),
        rules: message.rules,
    })
}

/// Creates the message of a server's start.
pub(super) fn boot_message(boot: Boot) -> proto::Boot {
    proto::Boot { number: boot.number, start: boot.nonce }
}

/// Reads a server's start.
pub(super) fn message_boot(message: proto::Boot) -> Boot {
    Boot { number: message.number, nonce: message.start }
}

/// Creates the message of a durability report.
pub(super) fn report_message(report: &DurabilityReport) -> proto::Durable {
    proto::Durable {
        boot: Some(boot_message(report.boot)),
        vote: report.vote.map(|vote| proto::LeaderId { term: vote.term, node_id: vote.node }),
        vote_won: report.vote.is_some_and(|vote| vote.elected),
        committed: report.committed.map(log_position_message),
    }
}

/// Reads a durability report.
pub(super) fn message_report(message: proto::Durable) -> Result<DurabilityReport, Malformed> {
    Ok(DurabilityReport {
        boot: message.boot.map(message_boot).ok_or(Malformed("boot"))?,
        vote: message.vote.map(|proto::LeaderId { term, node_id }| VoteRecord {
            term,
            elected: message.vote_won,
            node: node_id,
        }),
        committed: message.committed.map(message_log_position).transpose()?,
    })
}
