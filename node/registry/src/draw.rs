//! Ids of leases for which the client chooses none.

use std::sync::atomic::{AtomicU64, Ordering};

use spine_core::LeaseId;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use crate::registry::NodeStatus;

/// Generates lease ids. They must be unique but not secret, and a simulation must generate the same ones each
/// time. So they are a hash of the server's identity and progress and of a counter. If an id is in use
/// nevertheless, the grant is rejected and another one is generated.
#[derive(Debug, Default)]
pub struct LeaseIdGenerator {
    count: AtomicU64,
}

/// Number of ids that are tried before the request fails.
pub const LEASE_ID_ATTEMPTS: usize = 3;

impl LeaseIdGenerator {
    /// Generates an id in the form of a random UUID, which Consul clients use.
    pub fn lease_id(&self, status: &NodeStatus) -> LeaseId {
        LeaseId(self.uuid(status).as_u128())
    }

    /// Generates a UUID for something else that needs no secret id.
    pub fn uuid(&self, status: &NodeStatus) -> Uuid {
        uuid::Builder::from_random_bytes(self.bits(status).to_be_bytes()).into_uuid()
    }

    /// Generates an evenly distributed number, such as the seed of a shuffle.
    pub fn number(&self, status: &NodeStatus) -> u64 {
        (self.bits(status) >> 64) as u64
    }

    fn bits(&self, status: &NodeStatus) -> u128 {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let made_of = (&*status.cluster_id, status.node_id, status.term, status.index.0, number);
        xxh3_128(&spine_core::codec::encode_row(&made_of))
    }
}
