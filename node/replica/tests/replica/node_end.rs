//! End of a node that is stopped, halted or dropped: no task remains, and another node can use the directory.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use spine_fixtures::{
    cluster::{Cluster, own_host},
    node::{cx, put, read, settings, start, try_start, write},
    stall::Stall,
    wait::until_true,
};
use spine_registry::{AdminCommand, Error};
use spine_replica::{
    Node, World,
    metrics_sink::Uncounted,
    node::{PeerPort, PeerSettings},
    startup::StartError,
};
use tokio::{
    runtime::{Builder, Runtime},
    time::timeout,
};

const PATIENCE: Duration = Duration::from_secs(30);

fn runtime() -> Runtime {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().unwrap()
}

/// Waits until no task is left on a runtime.
fn until_still(runtime: &Runtime) {
    let metrics = runtime.handle().metrics();
    runtime.block_on(until_true("no task is left", PATIENCE, async || metrics.num_alive_tasks() == 0));
}

#[test]
fn nodes_that_are_dropped_leave_no_task_behind_whoever_still_has_their_registries() {
    let runtime = runtime();
    let (mut cluster, registries) = runtime.block_on(async {
        let cluster = Cluster::start_in(&World::real().on_callers_runtime(), |_| {}).await;
        cluster.leader_among(&[0, 1, 2]).await;
        let mut registries = Vec::new();
        for number in 0..3 {
            let registry = cluster.registry(number);
            cluster.until_ready(number).await;
            write(&*registry, &format!("k{number}"), "v").await;
            assert_eq!(read(&*registry, &format!("k{number}")).await.as_deref(), Some("v"));
            registries.push(registry);
        }
        (cluster, registries)
    });
    // Outside of any runtime, as at the end of a program.
    for number in 0..3 {
        cluster.drop_one(number);
    }
    until_still(&runtime);
    runtime.block_on(async {
        for registry in registries {
            let written = registry.propose(&cx(), put("late", "v")).await;
            assert_eq!(written.unwrap_err(), Error::ShuttingDown);
            assert_eq!(registry.view(&cx()).await.err(), Some(Error::ShuttingDown));
        }
    });
}

#[test]
fn the_directory_of_a_node_that_was_dropped_is_taken_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = runtime();
    runtime.block_on(async {
        for round in 0..5 {
            let node = start(directory.path()).await;
            assert_eq!(node.boot_number(), round + 1);
            write(&*node.registry(), &format!("k{round}"), "v").await;
        }
        let node = start(directory.path()).await;
        assert_eq!(read(&*node.registry(), "k4").await.as_deref(), Some("v"));
        node.stop().await.unwrap();
    });
}

#[tokio::test]
async fn a_start_that_fails_has_freed_the_port_for_peers() {
    let no_directory = tempfile::NamedTempFile::new().unwrap();
    let address = SocketAddr::from((own_host(), 8300));
    let mut settings = settings(no_directory.path());
    settings.peer_address = address.to_string().into();
    let port = PeerPort::At(address);
    settings.peers = Some(PeerSettings { port, founders: Vec::new(), join: Vec::new(), replace: None });
    let world = World::real();
    // Another thread closes the port. One attempt might be slower than that thread by chance.
    for _ in 0..50 {
        let started = Node::start(settings.clone(), world.clone(), Arc::new(Uncounted)).await;
        assert!(started.is_err());
        drop(world.net.listen(address).await.expect("the port is free"));
    }
}

/// Starts a node that writes a checkpoint to a disk that doesn't report the end of the write.
async fn stalled(directory: &Path) -> (Arc<Stall>, Node) {
    let node = start(directory).await;
    write(&*node.registry(), "a", "1").await;
    node.halt().await.unwrap();
    let stall = Arc::new(Stall::default());
    let node = Node::start(settings(directory), stall.world(), Arc::new(Uncounted)).await;
    let node = node.unwrap();
    node.ready().await.unwrap();
    let registry = node.registry();
    tokio::spawn(async move { registry.admin(&cx(), AdminCommand::Checkpoint).await });
    timeout(PATIENCE, stall.reached()).await.unwrap();
    (stall, node)
}

async fn is_held(directory: &Path) {
    let started = timeout(PATIENCE, try_start(directory)).await.unwrap();
    assert!(matches!(started, Err(StartError::InUse(_))), "{:?}", started.err());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_is_held_while_a_checkpoint_is_written_there_though_its_node_is_gone() {
    let dropped = async {
        let directory = tempfile::tempdir().unwrap();
        let (stall, node) = stalled(directory.path()).await;
        drop(node);
        is_held(directory.path()).await;
        stall.end();
        start(directory.path()).await.stop().await.unwrap();
    };
    let halted = async {
        let directory = tempfile::tempdir().unwrap();
        let (stall, node) = stalled(directory.path()).await;
        // `halt` doesn't wait for the disk, because nothing is known about when it will respond.
        timeout(PATIENCE, node.halt()).await.unwrap().unwrap();
        is_held(directory.path()).await;
        // A node that starts shortly before the disk responds waits for it.
        let starts = tokio::spawn({
            let directory = directory.path().to_owned();
            async move { try_start(&directory).await }
        });
        stall.end();
        starts.await.unwrap().unwrap().stop().await.unwrap();
    };
    tokio::join!(dropped, halted);
}
