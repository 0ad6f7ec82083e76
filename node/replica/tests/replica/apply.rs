//! Choice of the thread that applies an entry.

use std::{sync::Arc, thread};

use parking_lot::Mutex;
use spine_core::{
    CheckId, Command, Delete, Deregister, Guard, KeyRange, LeaseId, LeaseOpen, LeaseTerms, Scope, Target, Ttl,
};
use spine_fixtures::node::{self, cx, write};
use spine_replica::{
    Node, World,
    limits::{SHORT_APPLY_BYTES_MAX, SHORT_APPLY_STEPS_MAX},
    metrics_sink::NodeMetrics,
};

/// Says for each entry with requests whether Raft's thread has applied it.
#[derive(Default)]
struct OnRaftsThread(Mutex<Vec<bool>>);

impl NodeMetrics for OnRaftsThread {
    fn applied(&self, requests: usize) {
        if requests > 0 {
            self.0.lock().push(thread::current().name().is_some_and(|name| name.starts_with("raft-")));
        }
    }
}

impl OnRaftsThread {
    /// Threads of the entries that `work` makes. The node makes none by itself once it has announced itself.
    async fn of<T>(&self, work: impl Future<Output = T>) -> Vec<bool> {
        self.0.lock().clear();
        work.await;
        self.0.lock().clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_thread_that_sends_heartbeats_applies_only_short_entries() {
    let (directory, threads) = (tempfile::tempdir().unwrap(), Arc::new(OnRaftsThread::default()));
    let node = Node::start(node::settings(directory.path()), World::real(), threads.clone()).await.unwrap();
    node.ready().await.unwrap();
    let registry = node.registry();
    // Deleting a key takes more than 100 steps.
    for number in 0..SHORT_APPLY_STEPS_MAX / 100 {
        write(&*registry, &format!("many/{number}"), "v").await;
    }

    assert_eq!(threads.of(write(&*registry, "small", "v")).await, [true]);
    assert_eq!(threads.of(write(&*registry, "large", vec![0; SHORT_APPLY_BYTES_MAX])).await, [false]);
    let delete = Command::Delete(Delete { range: KeyRange::prefix("many/".into()), guard: Guard::default() });
    assert_eq!(threads.of(async { registry.propose(&cx(), delete).await.unwrap() }).await, [false]);
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_check_that_may_end_many_sessions_is_no_short_entry() {
    let (directory, threads) = (tempfile::tempdir().unwrap(), Arc::new(OnRaftsThread::default()));
    let node = Node::start(node::settings(directory.path()), World::real(), threads.clone()).await.unwrap();
    node.ready().await.unwrap();
    let registry = node.registry();
    let host = registry.status().name;
    let propose = async |command| registry.propose(&cx(), command).await.unwrap().result;
    let removal = || {
        let target = Target::Check(CheckId::parse("disk").unwrap());
        Command::Deregister(Deregister { node: host.clone(), target, scope: Scope::Node })
    };
    for (first, on_node) in [(1, None), (1_000_000, Some(host.clone()))] {
        // Ending a session takes more than 100 steps.
        for number in first..first + SHORT_APPLY_STEPS_MAX / 100 {
            let terms = LeaseTerms { node: on_node.clone(), ..LeaseTerms::default() };
            let open = LeaseOpen { id: LeaseId(number.into()), ttl: Some(Ttl(3_600_000)), terms };
            propose(Command::LeaseOpen(open.into())).await.unwrap();
        }
        assert_eq!(threads.of(propose(removal())).await, [on_node.is_none()]);
    }
    node.stop().await.unwrap();
}
