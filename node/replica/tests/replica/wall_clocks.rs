//! Certificates of the mesh from a server whose wall clock is wrong.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use spine_core::{Command, MeshCa, RULES_KNOWN, WallTime, limits::LEAF_TTL_DEFAULT};
use spine_fixtures::{cluster::Cluster, consul::seal_keys, node::cx, wait::until_true};
use spine_registry::{
    Read, Registry,
    mesh::ca::{self, Leaves},
    seal::Sealed,
};
use spine_replica::{
    World,
    world::clock::{Clock, OsClock},
};

const DAY_MS: i64 = 86_400_000;

/// Clocks of this machine, with an error in the wall clock.
#[derive(Debug, Default)]
struct WrongClock {
    ahead_ms: AtomicI64,
}

impl Clock for WrongClock {
    fn monotonic(&self) -> Duration {
        OsClock.monotonic()
    }

    fn wall(&self) -> WallTime {
        WallTime(OsClock.wall().0.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }
}

/// Restarts the first server with `clock`, waits until it has polled its `peers`, and gives the cluster a CA.
async fn prepare(mut cluster: Cluster, peers: usize, clock: Arc<WrongClock>) -> Cluster {
    cluster.halt(0).await;
    cluster.revive_in(0, World { clock, ..World::real() }).await;
    cluster.until_ready(0).await;
    cluster.node(0).condition().set_seal_keys(seal_keys());
    let (registry, keys) = (cluster.registry(0), seal_keys());
    until_true("it has polled the others", Duration::from_secs(30), async || {
        let answers = cluster.node(0).condition().peers().into_iter().filter_map(|(_, peer, _)| peer.answer);
        let prompt = answers.filter(|answer| answer.round_trip < Duration::from_secs(1));
        registry.status().rules == RULES_KNOWN && prompt.count() == peers
    })
    .await;
    let seal = |id: &str, plain: &[u8]| Some(keys.seal(keys.newest().unwrap(), Sealed::CaKey(id), plain));
    let root = ca::first_root("0123456789", OsClock.wall(), seal).unwrap();
    registry.propose(&cx(), Command::CaRootSet(root)).await.unwrap().result.unwrap();
    cluster
}

/// Checks that a new leaf and the active root are valid by the right clock, and that the leaf is renewed in time.
fn assert_valid(registry: &dyn Registry) {
    let view = registry.newest_view(&cx());
    let leaf = Leaves::default().get(registry, &view, "web").unwrap();
    let root = view.ask(&MeshCa).unwrap().value.active().unwrap().root.clone();
    let now = OsClock.wall();
    assert!(root.not_before <= now, "the root is valid from {}", root.not_before);
    assert!(leaf.not_before <= now, "the leaf is valid from {}", leaf.not_before);
    assert!(leaf.not_after.0 > now.0 + LEAF_TTL_DEFAULT.0 / 2, "the leaf is valid until {}", leaf.not_after);
    assert!((leaf.not_before..leaf.not_after).contains(&leaf.term.renew_at), "{:?}", leaf.term);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_valid_after_a_jump_of_the_clock_also_without_the_other_servers() {
    let clock = Arc::new(WrongClock::default());
    let mut cluster = prepare(Cluster::start().await, 2, clock.clone()).await;
    let registry = cluster.registry(0);
    clock.ahead_ms.store(DAY_MS, Ordering::Relaxed);
    assert_valid(&*registry);
    ca::rotate(&*registry, &cx()).await.unwrap();
    assert_valid(&*registry);

    cluster.halt(1).await;
    cluster.halt(2).await;
    for days in [-7, 7] {
        clock.ahead_ms.store(days * DAY_MS, Ordering::Relaxed);
        assert_valid(&*registry);
    }
    cluster.halt(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_valid_after_a_start_with_a_wrong_clock() {
    let clock = Arc::new(WrongClock { ahead_ms: DAY_MS.into() });
    let cluster = prepare(Cluster::start().await, 2, clock).await;
    assert_valid(&*cluster.registry(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_server_replaces_a_leaf_that_is_not_valid_yet_once_its_clock_is_corrected() {
    let clock = Arc::new(WrongClock { ahead_ms: 600_000.into() });
    let cluster = prepare(Cluster::start_one().await, 0, clock.clone()).await;
    let (registry, leaves) = (cluster.registry(0), Leaves::default());
    let begins = || leaves.get(&*registry, &registry.newest_view(&cx()), "web").unwrap().not_before;
    assert!(begins() > OsClock.wall());
    clock.ahead_ms.store(0, Ordering::Relaxed);
    assert!(begins() <= OsClock.wall());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_from_a_clock_that_nobody_outvotes_is_valid() {
    let clock = Arc::new(WrongClock { ahead_ms: DAY_MS.into() });
    let cluster = prepare(Cluster::start_one().await, 0, clock.clone()).await;
    ca::rotate(&*cluster.registry(0), &cx()).await.unwrap();
    clock.ahead_ms.store(0, Ordering::Relaxed);
    assert_valid(&*cluster.registry(0));
    cluster.stop().await;
}
