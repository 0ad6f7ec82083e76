//! Programs that cancel calls, drop things, and end or pause their runtimes.

use std::{
    net::{Ipv4Addr, SocketAddr},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::FutureExt;
use spine_client::Topic;
use spine_core::{Command, LeaseId, LeaseOpen, LeaseTerms, Put, Ttl};
use spine_fixtures::{
    node::{self, read, write},
    wait::until_true,
};
use spine_node::{
    Node, NodeSettings, Options, PeerPort, PeerSettings, ServeError, Server, Uncounted, World,
    setup::{Founding, Setup},
};
use spine_registry::Registry;
use spine_replica::{
    startup::StartError,
    world::net::{Net, OsNet},
};
use spine_tests::spine_process::free_address;
use tokio::{net::TcpStream, runtime::Runtime, time::timeout};

use crate::hosts::{self, Host, WITHIN, config, options, remote};

/// Sets a server up and starts it, as the manual does.
async fn found(setup: &Setup, directory: &Path) -> Server {
    let founding = Founding { recovery_file: Some(directory.join("recovery")), ..Founding::default() };
    let prepared = setup.clone().found(&founding, &World::real()).await.unwrap();
    Server::start(prepared.config().unwrap(), World::real()).await.unwrap()
}

fn setup(directory: &Path) -> Setup {
    let options = Options { governance: None, ..options(directory, "n1") };
    Setup { advertise: Some("127.0.0.1".into()), options, ..Setup::default() }
}

fn node_with_port(directory: &Path) -> NodeSettings {
    let address = free_address();
    let port = PeerPort::At(address);
    NodeSettings {
        peer_address: address.to_string().into(),
        peers: Some(PeerSettings { port, founders: Vec::new(), join: Vec::new(), replace: None }),
        ..node::settings(directory)
    }
}

async fn start_node(settings: &NodeSettings) -> Result<Node, StartError> {
    Node::start(settings.clone(), World::real(), Arc::new(Uncounted)).await
}

fn drop_in_panic<T>(value: T) {
    let panics = move || {
        let _held = value;
        panic!("the program has a fault");
    };
    catch_unwind(AssertUnwindSafe(panics)).unwrap_err();
}

#[test]
fn a_server_starts_right_after_its_predecessor_was_dropped_anywhere() {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let setup = setup(directory.path());
    let start = || runtime.block_on(found(&setup, directory.path()));
    let ends: [&dyn Fn(Server); 4] = [
        &drop,
        &|server| runtime.block_on(async { drop(server) }),
        &|server| runtime.block_on(async { drop_in_panic(server) }),
        &|server| runtime.block_on(async { drop(server.stop().now_or_never()) }),
    ];
    let mut server = start();
    for (round, end) in ends.into_iter().enumerate() {
        // The program keeps both beyond the end.
        let (client, _registry) = runtime.block_on(async { (server.client().unwrap(), server.registry()) });
        runtime.block_on(client.kv.put("round", round.to_string())).unwrap();
        end(server);
        server = start();
        let found = runtime.block_on(async { server.client().unwrap().kv.get("round").await });
        assert_eq!(found.unwrap().unwrap().value, round.to_string());
    }
    runtime.block_on(server.stop()).unwrap();
}

#[tokio::test]
async fn a_node_starts_right_after_its_predecessor_was_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let settings = node_with_port(directory.path());
    let ends: [fn(Node); 3] = [drop, drop_in_panic, |node| drop(node.stop().now_or_never())];
    let mut registries = Vec::new();
    for (round, end) in ends.into_iter().cycle().take(9).enumerate() {
        let node = start_node(&settings).await.unwrap();
        node.ready().await.unwrap();
        let registry = node.registry();
        assert_eq!(read(&*registry, "round").await, round.checked_sub(1).map(|last| last.to_string()));
        write(&*registry, "round", round.to_string()).await;
        registries.push(registry);
        end(node);
    }
}

#[tokio::test]
async fn a_start_may_be_cancelled_at_any_point() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(options(directory.path(), "n1"));
    let mut patience = Duration::ZERO;
    let server = loop {
        if let Ok(started) = timeout(patience, Server::start(config.clone(), World::real())).await {
            break started.unwrap();
        }
        patience = patience * 3 / 2 + Duration::from_millis(1);
        assert!(patience < WITHIN);
    };
    write(&*server.registry(), "key", "value").await;
    server.stop().await.unwrap();
}

#[test]
fn a_directory_in_which_a_server_or_a_node_runs_is_refused_at_once() {
    // Alone, because a start waits for what other tests have dropped.
    crate::manners::alone(
        "habits::a_directory_in_which_a_server_or_a_node_runs_is_refused_at_once",
        &[],
        async {
            let directory = tempfile::tempdir().unwrap();
            let _server =
                Server::start(config(options(directory.path(), "n1")), World::real()).await.unwrap();
            let began = Instant::now();
            let second = Server::start(config(options(directory.path(), "n1")), World::real()).await.err();
            assert!(matches!(second, Some(ServeError::Node(StartError::InUse(_)))), "{second:?}");
            let node = start_node(&node::settings(&directory.path().join("n1/../n1"))).await.err();
            assert!(matches!(node, Some(StartError::InUse(_))), "{node:?}");
            assert!(began.elapsed() < Duration::from_secs(5));
        },
    );
}

#[test]
fn a_server_outlives_the_runtime_that_has_started_it() {
    let directory = tempfile::tempdir().unwrap();
    let start = Server::start(config(options(directory.path(), "n1")), World::real());
    let server = Host::current_thread().run(start).unwrap();
    Runtime::new().unwrap().block_on(async {
        remote([&server]).build().unwrap().kv.put("key", "value").await.unwrap();
        assert!(server.client().unwrap().kv.get("key").await.unwrap().is_some());
        server.stop().await.unwrap();
    });
}

#[test]
fn nodes_outlive_the_runtimes_that_have_started_them() {
    let directory = tempfile::tempdir().unwrap();
    let nodes = hosts::nodes(directory.path(), &[(); 3].map(|()| Host::current_thread()));
    hosts::leader(nodes.iter().map(Node::registry));
    for node in &nodes {
        Runtime::new().unwrap().block_on(write(&*node.registry(), "key", format!("{:?}", node.identity())));
    }
}

#[test]
fn a_port_that_the_program_has_bound_outlives_its_runtime() {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = Host::current_thread().run(async move { OsNet.listen(any).await.unwrap() });
    Host::current_thread().run(async move {
        let _client = TcpStream::connect(listener.address().unwrap()).await.unwrap();
        assert!(timeout(WITHIN, listener.accept()).await.unwrap().is_ok());
    });
}

#[tokio::test(start_paused = true)]
async fn a_paused_clock_of_the_program_is_not_that_of_its_server() {
    let directory = tempfile::tempdir().unwrap();
    let server = found(&setup(directory.path()), directory.path()).await;
    tokio::time::advance(Duration::from_hours(24)).await;
    server.invite_servers(1, WITHIN).await.unwrap();
    let registry = server.registry();
    let lease_expires = async |registry: Arc<dyn Registry>| {
        let open = LeaseOpen { id: LeaseId(7), ttl: Some(Ttl(1_000)), terms: LeaseTerms::default() };
        registry.propose(&node::cx(), Command::LeaseOpen(open.into())).await.unwrap().result.unwrap();
        let Command::Put(put) = node::put("key", "value") else { unreachable!() };
        // It is refused if the lease has expired already.
        registry.propose(&node::cx(), Command::Put(Put { lease: Some(LeaseId(7)), ..put })).await.unwrap();
        until_true("the lease expires", WITHIN, async || read(&*registry, "key").await.is_none()).await;
    };
    // The paused clock stands still while a blocking task runs.
    tokio::task::spawn_blocking(move || Runtime::new().unwrap().block_on(lease_expires(registry)))
        .await
        .unwrap();
    server.stop().await.unwrap();
}

#[test]
fn a_watch_that_the_program_does_not_read_holds_up_neither_others_nor_the_stop() {
    let (directory, host) = (tempfile::tempdir().unwrap(), Host::current_thread());
    let server = host.run(Server::start(config(options(directory.path(), "n1")), World::real())).unwrap();
    let builder = server.client_builder().deadline(WITHIN);
    let _unread =
        host.run(
            async move { builder.build().unwrap().watch.topics([Topic::prefix("")]).start().await.unwrap() },
        );
    host.blocked(|| {
        Runtime::new().unwrap().block_on(async {
            let client = remote([&server]).build().unwrap();
            // More than the pipe and the windows of HTTP/2 hold.
            for number in 0..40 {
                client.kv.put(format!("key{number}"), vec![number; 400 << 10]).await.unwrap();
            }
            timeout(WITHIN, server.stop()).await.unwrap().unwrap();
        });
    });
}
