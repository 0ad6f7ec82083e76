//! Settings of the cluster, and other single values of the state that are not in a table.

use std::{collections::BTreeMap, sync::Arc};

use super::hold::HeldService;
use crate::{
    command::{Addresses, StoredAutopilot},
    etcd::EtcdCluster,
    id::{Index, NodeName, Revision},
    mesh::CaState,
    mirror::{Mirror, Safeguards},
    tagged::tagged_fields,
    time::{Time, Ttl},
};

tagged_fields! {
    /// Settings of the cluster, and the state of its hold and its mirror. New single values go here, because
    /// `Scalars` can't get more fields. No value is set before feature level 3.
    pub(crate) ClusterSettings encoded as ClusterSetting {
        /// Index of the request that raised the feature level to 3 or more.
        level_3_since: Index => Level3Since,
        /// Longest hold of a mass failure, if it isn't the default. 0 disables holding.
        hold_limit: Option<Ttl> => HoldLimit,
        /// Time at which the present hold of a mass failure began.
        held_since: Option<Time> => HeldSince,
        /// Further addresses of servers.
        member_addresses: Arc<BTreeMap<NodeName, Addresses>> => MemberAddresses,
        /// Settings of the autopilot, if they were ever changed.
        autopilot: Option<StoredAutopilot> => Autopilot,
        /// Settings of the mesh's CA, and the links between its roots.
        ca: CaState => Ca,
        /// Record of the mirror, while another registry is mirrored.
        mirror: Option<Arc<Mirror>> => Mirror,
        /// Announced members and alarms of etcd's API.
        etcd: Arc<EtcdCluster> => Etcd,
        /// Service to which the present hold is limited. Since level 8.
        held_service: Option<HeldService> => HeldService,
        /// Safeguards of the mirror.
        mirror_safeguards: Arc<Safeguards> => MirrorSafeguards,
        /// Index at which the indexes of a mirrored registry were last skipped. Since level 8.
        index_floor: Index => IndexFloor,
        /// Revision at which the revisions of a mirrored registry were last skipped. Since level 8.
        revision_floor: Revision => RevisionFloor,
        /// Time of the last compaction that a client asked for. Since level 8.
        client_compacted: Option<Time> => ClientCompacted,
    }
}
