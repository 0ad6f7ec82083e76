//! An apply loop that doesn't go on, and clients that don't read.

#![expect(clippy::disallowed_methods, reason = "clients are part of the world outside")]

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use parking_lot::Mutex;
use spine_fixtures::{clock::ManualClock, node};
use spine_replica::{Node, World, limits, metrics_sink::NodeMetrics};
use spine_server::{
    config::{Config, HostPort, Mode, Options, OrOff},
    server::Server,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::server::ask;

/// Keeps the apply loop's thread in the next entry, until the sender of the channel is dropped.
#[derive(Default)]
struct Brake(Mutex<Option<mpsc::Receiver<()>>>);

impl NodeMetrics for Brake {
    fn applied(&self, _requests: usize) {
        let held = self.0.lock().take();
        let _ = held.map(|held| held.recv());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_ready_while_its_apply_loop_is_stuck() {
    let (directory, brake) = (tempfile::tempdir().unwrap(), Arc::new(Brake::default()));
    let node = Node::start(node::settings(directory.path()), World::real(), brake.clone());
    let node = node.await.unwrap();
    node.ready().await.unwrap();
    let registry = node.registry();
    let becomes = async |wanted| {
        let mut ready = registry.ready();
        let changed = timeout(6 * limits::APPLY_PAUSE_MAX, ready.wait_for(|ready| *ready == wanted));
        changed.await.unwrap().unwrap();
        assert_eq!(registry.status().ready, wanted);
    };
    // Raft's thread applies the first entry, and the thread for long entries the second.
    for bytes in [1, limits::SHORT_APPLY_BYTES_MAX] {
        let (holds, held) = mpsc::channel();
        *brake.0.lock() = Some(held);
        let cx = node::cx();
        let (written, ()) =
            tokio::join!(registry.propose(&cx, node::put("k", vec![0; bytes])), becomes(false));
        assert!(written.is_err());
        drop(holds);
        becomes(true).await;
    }
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_client_that_stops_reading_is_cut_off_and_a_slow_one_is_not() {
    const VALUES: usize = 20;
    const VALUE_BYTES: usize = 400_000;
    let options = Options {
        name: Some("n1".into()),
        http_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
        grpc_addr: Some(OrOff::Off),
        ..Options::default()
    };
    let config = Config::resolve(Mode::Dev, options, None).unwrap();
    let server = Server::start(config, World::real().on_callers_runtime()).await.unwrap();
    for number in 0..VALUES {
        node::write(&*server.registry(), &format!("big/{number}"), vec![0; VALUE_BYTES]).await;
    }
    let address = server.locations().http.unwrap();
    let begin = async || {
        let mut client = TcpStream::connect(address).await.unwrap();
        let request = b"GET /v1/kv/big?recurse&stale HTTP/1.1\r\nhost: spine\r\nconnection: close\r\n\r\n";
        client.write_all(request).await.unwrap();
        client.read_u8().await.unwrap();
        client
    };
    let (mut stopped, mut slow) = (begin().await, begin().await);
    // Far less than the kernel would keep for a reader without a limit.
    let reading = async {
        for _ in 0..8 {
            slow.read_exact(&mut vec![0; 100_000]).await.unwrap();
            sleep(spine_server::limits::UNREAD_TIME_MAX / 8 + Duration::from_millis(500)).await;
        }
    };
    ManualClock::start().took(reading).await;
    for (client, is_complete) in [(&mut stopped, false), (&mut slow, true)] {
        let mut rest = Vec::new();
        let _ = client.read_to_end(&mut rest).await;
        assert_eq!(rest.ends_with(b"]\r\n0\r\n\r\n"), is_complete);
    }
    let metrics = ask(address, "GET /metrics").await;
    assert!(metrics.contains("spine_client_refusals_total{limit=\"unread_time\"} 1\n"), "{metrics}");
    server.stop().await.unwrap();
}
