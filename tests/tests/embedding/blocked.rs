//! Cluster whose leader is in a program with blocked workers.

use std::time::{Duration, Instant};

use spine_fixtures::node::{cx, put};
use spine_node::{Node, Server};
use tokio::{runtime::Runtime, time::timeout};

use crate::hosts::{self, Host, leader, remote};

/// Also the longest gap that counts as none: a machine that compiles stalls a cluster for seconds.
const LOCK_TTL: Duration = Duration::from_secs(6);
const BLOCKED_FOR: Duration = Duration::from_secs(8);

/// Writes without a pause for [`BLOCKED_FOR`], and returns the longest time without a success.
async fn longest_gap(write: impl AsyncFn() -> bool) -> Duration {
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    let writing = async {
        loop {
            if write().await {
                longest = longest.max(last.elapsed());
                last = Instant::now();
            }
            tokio::task::yield_now().await;
        }
    };
    let _ = timeout(BLOCKED_FOR, writing).await;
    longest.max(last.elapsed())
}

fn others_write_and_keep_their_locks(host: fn() -> Host) {
    let (directory, hosts) = (tempfile::tempdir().unwrap(), [host(), host(), host()]);
    let servers = hosts::servers(directory.path(), &hosts);
    let other = Runtime::new().unwrap();
    let client = other.block_on(async { remote(&servers).build().unwrap() });
    let lock = other.block_on(client.lock("job").ttl(LOCK_TTL).acquire()).unwrap();
    let leads = leader(servers.iter().map(Server::registry));

    let write = async || client.kv.put("key", "value").await.is_ok();
    let gap = hosts[leads].blocked(|| other.block_on(longest_gap(write)));
    assert!(gap < LOCK_TTL, "{gap:?}");
    assert!(lock.is_lost().is_none(), "{:?}", lock.is_lost());
}

#[test]
fn a_server_serves_while_all_workers_are_blocked() {
    others_write_and_keep_their_locks(Host::multi_thread);
}

#[test]
fn a_server_serves_while_the_only_thread_is_blocked() {
    others_write_and_keep_their_locks(Host::current_thread);
}

#[test]
fn a_node_alone_serves_while_its_program_is_blocked() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = [Host::multi_thread(), Host::current_thread(), Host::multi_thread()];
    let nodes = hosts::nodes(directory.path(), &hosts);
    let leads = leader(nodes.iter().map(Node::registry));
    let follower = nodes[(leads + 1) % 3].registry();

    let write = async || follower.propose(&cx(), put("key", "value")).await.is_ok();
    let gap = hosts[leads].blocked(|| Runtime::new().unwrap().block_on(longest_gap(write)));
    assert!(gap < LOCK_TTL, "{gap:?}");
}
