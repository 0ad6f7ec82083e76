//! Clusters whose servers are far from each other, or have different timeouts.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use spine_core::{Command, LeaseGrant, LeaseId, State, Ttl};
use spine_fixtures::{
    cluster::Cluster,
    far,
    node::{cx, write},
};
use spine_registry::AdminCommand;
use spine_replica::{NodeSettings, raft::Timing};

/// Writes nothing for three seconds, until a lease ends, so that only heartbeats keep the leader. Returns the
/// terms before and after.
async fn terms_over_a_rest(cluster: &Cluster) -> [u64; 2] {
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let registry = cluster.registry(leader);
    let before = registry.status().term;
    let lease = LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(3) };
    registry.propose(&cx(), Command::LeaseGrant(lease)).await.unwrap();
    let is_over = |state: &State| state.counts().contains(&("leases", 0));
    cluster.until_state(leader, is_over).await;
    [before, registry.status().term]
}

#[tokio::test]
async fn servers_with_a_round_trip_of_300_ms_keep_their_leader() {
    let round_trip = Duration::from_millis(300);
    let change = |settings: &mut NodeSettings| {
        settings.timing = Timing::for_round_trip(round_trip).expect("it is less than a second");
    };
    let cluster = Cluster::start_in(&far::world(round_trip), change).await;
    let [before, after] = terms_over_a_rest(&cluster).await;
    assert_eq!(before, after);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    for number in 0..3 {
        write(&*cluster.registry(number), &format!("from {number}"), "far").await;
    }
    assert_eq!(cluster.registry(leader).status().term, after);
    cluster.stop().await;
}

/// Each response to a heartbeat arrives after the next one is due.
#[tokio::test]
async fn by_default_servers_with_a_round_trip_of_250_ms_keep_their_leader_and_take_writes() {
    let cluster = Cluster::start_in(&far::world(Duration::from_millis(250)), |_| {}).await;
    let [before, after] = terms_over_a_rest(&cluster).await;
    for number in 0..3 {
        write(&*cluster.registry(number), &format!("from {number}"), "far").await;
    }
    assert_eq!([after, cluster.registry(0).status().term], [before; 2]);
    cluster.stop().await;
}

/// Servers that were started with a shorter distance, or run release 0.3.0, expect heartbeats at the usual
/// interval.
#[tokio::test]
async fn a_leader_sends_heartbeats_as_often_as_the_others_want() {
    let change = |settings: &mut NodeSettings| {
        if settings.name.as_str() == "n0" {
            settings.timing =
                Timing::for_round_trip(Duration::from_millis(600)).expect("it is less than a second");
        }
    };
    let cluster = Cluster::start_with(change).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (registry, name) = (cluster.registry(leader), Some("n0".into()));
    registry.admin(&cx(), AdminCommand::Transfer { name }).await.unwrap();
    let [before, after] = terms_over_a_rest(&cluster).await;
    assert_eq!(before, after);
    assert_eq!(cluster.leader_among(&[0, 1, 2]).await, 0);
    cluster.stop().await;
}
