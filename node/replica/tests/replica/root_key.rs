//! Replacement of a lost root authority by requests in the data directories of three nodes.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use spine_core::{State, WallTime, access::Reason};
use spine_fixtures::{cluster::Cluster, node::put, wait::until_true};
use spine_grant::SigningKey;
use spine_registry::Registry;
use spine_replica::{World, condition::root_key::RootKeyFile};

use crate::{
    governance::{ALL, client, now, refusal},
    grants::{grant, photo, start},
};

/// Time limit for a condition. Requests are reported once a second.
const PATIENCE: Duration = Duration::from_secs(30);

fn request_file(cluster: &Cluster, node: usize) -> RootKeyFile {
    let world = World::real();
    RootKeyFile::new(world.files, cluster.directory(node), world.raft_home)
}

fn request(cluster: &Cluster, node: usize, key: &SigningKey) {
    request_file(cluster, node).write(key.public().to_bytes()).unwrap();
}

/// Waits until a node knows the requests of these others.
async fn until_reported(cluster: &Cluster, node: usize, expected: &[(usize, &SigningKey)]) {
    let mut expected: Vec<_> = expected
        .iter()
        .map(|(other, key)| (cluster.node(*other).identity().node, key.public().to_bytes()))
        .collect();
    expected.sort_unstable();
    let own = cluster.node(node).identity().node;
    until_true("the requests are reported", PATIENCE, async || {
        let requests = cluster.node(node).condition().root_key_requests(own);
        requests.iter().map(|(id, request)| (*id, request.key)).eq(expected.iter().copied())
    })
    .await;
}

fn has_root(state: &State, key: &SigningKey) -> bool {
    let root = state.governance().root_authority();
    root.is_some_and(|root| root.content.key == key.public().to_bytes()[..])
}

async fn write(registry: &dyn Registry, held: &str) -> Result<spine_core::Applied, spine_registry::Error> {
    registry.propose(&client(Some(held)), put("app/photo/a", "x")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn most_servers_replace_the_root_key_and_a_minority_cannot() {
    let [lost, first, second] = [(); 3].map(|()| SigningKey::generate());
    let mut cluster = start(&lost).await;
    let issued = WallTime(now().0 - 1_000);
    let old = grant(&lost, issued, photo());
    write(&*cluster.registry(0), &old).await.unwrap().result.unwrap();

    // One server, and then two with different keys, change nothing.
    request(&cluster, 0, &first);
    request(&cluster, 1, &second);
    for node in ALL {
        until_reported(&cluster, node, &[(0, &first), (1, &second)]).await;
    }
    write(&*cluster.registry(2), &old).await.unwrap().result.unwrap();
    assert!(has_root(&cluster.state(2), &lost));

    // The requests survive a restart. The second server changes its mind while it is down.
    cluster.stop_one(0).await;
    cluster.revive(0).await;
    cluster.until_ready(0).await;
    cluster.stop_one(1).await;
    request(&cluster, 1, &first);
    cluster.revive(1).await;
    for node in ALL {
        cluster.until_state(node, |state| has_root(state, &first)).await;
    }
    let new = grant(&first, issued, photo());
    for node in ALL {
        let registry = cluster.registry(node);
        assert_eq!(refusal(write(&*registry, &old).await).0, Reason::UnknownAuthority);
        write(&*registry, &new).await.unwrap().result.unwrap();
    }
    for node in [0, 1] {
        let file = request_file(&cluster, node);
        until_true("the request is removed", PATIENCE, async || file.read().unwrap().is_none()).await;
    }
    cluster.stop().await;
}
