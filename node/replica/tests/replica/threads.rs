//! The replication goes on while the runtime of a server's clients gets no time.

use std::time::Duration;

use spine_core::{Command, LeaseGrant, LeaseId, Renewal, Renewed, Ttl};
use spine_fixtures::{
    cluster::Cluster,
    node::{cx, read, write},
    wait::until_true,
};
use spine_replica::{World, limits::SHORT_APPLY_BYTES_MAX};
use tokio::runtime::Builder;

#[test]
fn renewals_reads_long_entries_and_cluster_time_need_no_main_runtime() {
    // Each runs only within its `block_on`.
    let [main, outside] = [(); 2].map(|()| Builder::new_current_thread().enable_all().build().unwrap());
    let (cluster, leader) = main.block_on(async {
        let cluster = Cluster::start_in(&World::real().on_callers_runtime(), |_| {}).await;
        for number in 0..3 {
            cluster.until_ready(number).await;
        }
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        (cluster, leader)
    });
    let (leader, follower) = (cluster.registry(leader), cluster.registry((leader + 1) % 3));
    outside.block_on(async {
        let long = "x".repeat(SHORT_APPLY_BYTES_MAX);
        write(&*leader, "long", long.clone()).await;
        assert_eq!(read(&*follower, "long").await, Some(long));

        let id = LeaseId(7);
        let grant = Command::LeaseGrant(LeaseGrant { id, ttl: Ttl::seconds(5) });
        leader.propose(&cx(), grant).await.unwrap().result.unwrap();
        let renewed = follower.renew(&cx(), Renewal::Lease(id)).await;
        assert!(matches!(renewed, Ok(Renewed::Until(Some(_)))), "{renewed:?}");
        let has_ended = async || leader.hub().newest().lease_deadline(id).is_none();
        until_true("the lease ends", Duration::from_secs(30), has_ended).await;
    });
    main.block_on(cluster.stop());
}
