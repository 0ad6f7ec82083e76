//! Leases outlast the loss of the quorum, with and without the leader.

#![expect(clippy::unwrap_used, reason = "a test ends at what it did not expect")]

use std::time::Duration;

use spine_core::{Command, LeaseGrant, LeaseId, Time, Ttl};
use spine_fixtures::{
    cluster::Cluster,
    node::{cx, write},
    wait::until_true,
};
use tokio::time::Instant;

const SHORT: LeaseId = LeaseId(1);
const SHORT_TTL: Ttl = Ttl::seconds(3);
const LONG: LeaseId = LeaseId(2);
/// Longer than the short lease.
const OUTAGE: Duration = Duration::from_secs(4);
const PATIENCE: Duration = Duration::from_secs(30);

/// A cluster whose leader has been without its followers for [`OUTAGE`].
struct Outage {
    cluster: Cluster,
    leader: usize,
    followers: Vec<usize>,
    deadlines: [Time; 2],
}

impl Outage {
    async fn begin() -> Self {
        let mut cluster = Cluster::start().await;
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        let registry = cluster.registry(leader);
        for (id, ttl) in [(LONG, Ttl::seconds(60)), (SHORT, SHORT_TTL)] {
            registry.propose(&cx(), Command::LeaseGrant(LeaseGrant { id, ttl })).await.unwrap();
        }
        let state = cluster.state(leader);
        let deadlines = [SHORT, LONG].map(|id| state.lease_deadline(id).unwrap());
        until_true("the log has a later time than the grant", PATIENCE, async || {
            write(&*registry, "tick", format!("{:?}", Instant::now())).await;
            cluster.state(leader).time() > state.time()
        })
        .await;
        let followers: Vec<_> = (0..3).filter(|number| *number != leader).collect();
        for follower in &followers {
            cluster.halt(*follower).await;
        }
        let began = Instant::now();
        until_true("the outage outlasts the lease", PATIENCE, async || began.elapsed() > OUTAGE).await;
        Self { cluster, leader, followers, deadlines }
    }

    /// Checks that the short lease gets its full time and then ends, and that the long one keeps its time.
    async fn check(self, at: usize) {
        let Self { cluster, deadlines: [short, long], .. } = self;
        cluster.until_state(at, |state| state.lease_deadline(SHORT).is_some_and(|at| at > short)).await;
        let extended = cluster.state(at).lease_deadline(SHORT).unwrap();
        assert!(extended.since(short).duration() < OUTAGE, "the outage has counted: {short:?}, {extended:?}");
        cluster.until_state(at, |state| state.lease_deadline(SHORT).is_none()).await;
        assert_eq!(cluster.state(at).lease_deadline(LONG), Some(long));
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_outlives_its_quorum_ends_no_lease_for_that_time() {
    let mut outage = Outage::begin().await;
    outage.cluster.revive(outage.followers[0]).await;
    let at = outage.leader;
    outage.check(at).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_gives_time_to_reconnect_if_the_leader_dies_in_the_outage() {
    let mut outage = Outage::begin().await;
    outage.cluster.halt(outage.leader).await;
    outage.cluster.revive_together(&[outage.leader, outage.followers[0]]).await;
    let at = outage.leader;
    outage.check(at).await;
}
