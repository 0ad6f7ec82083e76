//! Elections while the disks of all servers are slow.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use spine_fixtures::{
    cluster::Cluster,
    node::{cx, put},
    wait,
};
use spine_registry::{AdminCommand, Error};

use crate::flush_hook::before_each_flush;

/// Four candidates would interrupt each other again and again if they didn't pause. Two often get by without that.
#[tokio::test]
async fn a_leader_is_elected_although_each_flush_outlasts_a_campaign() {
    let (mut cluster, leader) = slow_cluster(5, Duration::from_millis(900)).await;
    cluster.halt(leader).await;
    let survivor = cluster.registry((leader + 1) % 5);
    let write = async || survivor.propose(&cx(), put("key", "slow")).await.ok();
    assert!(wait::until(Duration::from_mins(1), write).await.is_some(), "no write succeeds");
    cluster.stop().await;
}

#[tokio::test]
async fn the_result_of_a_transfer_that_outlasts_its_time_limit_is_unknown() {
    let (cluster, leader) = slow_cluster(3, Duration::from_millis(600)).await;
    let follower = cluster.registry((leader + 1) % 3);
    let result = follower.admin(&cx(), AdminCommand::Transfer { name: None }).await;
    let Err(Error::Unknown(why)) = result else { panic!("{result:?}") };
    assert!(why.contains("may still") && !why.contains("outcome unknown"), "{why}");
    cluster.stop().await;
}

/// Starts the servers, and then delays each of their flushes. Also returns the number of the leader.
#[expect(clippy::disallowed_methods, reason = "the delay is the fault under test")]
async fn slow_cluster(servers: usize, flush: Duration) -> (Cluster, usize) {
    let delay = Arc::new(OnceLock::new());
    let world = before_each_flush({
        let delay = delay.clone();
        move || std::thread::sleep(delay.get().copied().unwrap_or_default())
    });
    let cluster = Cluster::start_many(servers, &world, |_| {}).await;
    let all: Vec<_> = (0..servers).collect();
    cluster.until_equal(&all).await;
    let leader = cluster.leader_among(&all).await;
    delay.set(flush).expect("it is new");
    (cluster, leader)
}
