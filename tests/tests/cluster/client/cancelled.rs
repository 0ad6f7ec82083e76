//! Calls that their caller cancels, at real servers.

use std::time::{Duration, Instant};

use futures::future::join_all;
use spine_client::Client;
use spine_tests::cluster::Cluster;
use tokio::{task::block_in_place, time::timeout};

use super::relayed::{SOON, Site};

#[tokio::test(flavor = "multi_thread")]
async fn calls_with_a_timeout_of_their_own_leave_a_paused_server() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = block_in_place(|| Cluster::start(place.path()));
    for offset in [1, 0] {
        let paused = (block_in_place(|| cluster.leader()) + offset) % 3;
        // A client begins with the first address of a name.
        let addresses: Vec<_> = (0..3).map(|at| cluster.grpc((paused + at) % 3)).collect();
        let mut clients = Vec::new();
        for (limit, follows) in [(200, false), (2_000, false), (2_000, true)] {
            let addresses = addresses.clone();
            let builder = Client::builder("spine.test").follow_members(follows);
            let client =
                builder.name_lookup(move |_| std::future::ready(Ok(addresses.clone()))).build().unwrap();
            client.within(SOON).kv.get("k").await.unwrap();
            clients.push((client, Duration::from_millis(limit)));
        }
        cluster.pause(paused);
        let began = Instant::now();
        join_all(clients.iter().map(async |(client, limit)| {
            while !matches!(timeout(*limit, client.kv.get("k")).await, Ok(Ok(_))) {
                assert!(began.elapsed() < SOON, "calls of {limit:?} stay at the paused server");
            }
            println!("leader + {offset}, calls of {limit:?}: {:?}", began.elapsed());
        }))
        .await;
        cluster.resume(paused);
    }
}

#[tokio::test]
async fn a_cancelled_numbered_write_is_applied_at_most_once_and_frees_its_number() {
    // More than a session has numbers in use.
    const WRITES: u64 = 1_100;
    let site = Site::start().await;
    let client = site.relayed().exactly_once(true).deadline(SOON).build().unwrap();
    for key in 0..WRITES {
        let put = timeout(Duration::from_millis(key % 3), client.kv.put(key.to_string(), "v"));
        assert!(!matches!(put.await, Ok(Err(ref error)) if error.is_not_applied()), "key {key}");
    }
    // Without a number, some of these would end as unknown.
    site.relay.break_connections(12, 1);
    for key in WRITES..WRITES + 40 {
        client.kv.put(key.to_string(), "v").await.unwrap();
    }
    for key in 0..WRITES + 40 {
        let version = site.direct.kv.get(key.to_string()).await.unwrap().map_or(0, |row| row.version);
        assert!(version == 1 || (version == 0 && key < WRITES), "key {key} has version {version}");
    }
}
