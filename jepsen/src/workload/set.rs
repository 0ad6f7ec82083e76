//! Additions of unique members by several clients, and reads of whole sets. At the end every set is read
//! through every server, with linearizable and with stale reads.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::RngExt;
use tokio::{task::JoinSet, time::sleep};

use super::{Context, Worker};
use crate::{
    client::{NodeClient, RecordingClient},
    history::{Call, Dialect, Workload},
};

const CLIENTS: u32 = 6;
/// Members after which a new set is started. So a read fits into one page, and a line of the history stays
/// readable.
const MEMBERS: u64 = 400;
/// Attempts for each final read.
const LAST_READS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

/// Number of added members, over all sets.
#[derive(Debug, Default)]
pub(super) struct AddedMembers(AtomicU64);

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<AddedMembers> {
    let added_members = Arc::new(AddedMembers::default());
    for client in 0..CLIENTS {
        let mut worker = Worker::new(context, Workload::Set, client.into());
        // The connections of two clients break, and one of them numbers its writes.
        if client < 2 {
            for node in &mut worker.nodes {
                node.native = node.native.with_breaking_connections(worker.rng.random(), client == 0);
            }
        }
        workers.spawn(work(worker, Arc::clone(&added_members)));
    }
    added_members
}

fn set(member: u64) -> String {
    format!("s/{}/", member / MEMBERS)
}

async fn work(mut worker: Worker, added_members: Arc<AddedMembers>) {
    let context = worker.context.clone();
    while context.pace(&mut worker.rng, CLIENTS).await {
        let dialect = worker.any_dialect();
        let call = match worker.rng.random_range(0..100) {
            0..85 => {
                let member = added_members.0.fetch_add(1, Ordering::Relaxed);
                let set = set(member);
                Call::Add { set, member }
            }
            chance => Call::Members {
                set: set(added_members.0.load(Ordering::Relaxed)),
                stale: chance >= 95,
                last: false,
            },
        };
        worker.call(dialect, call).await;
    }
}

/// Reads every set through every server, with linearizable and with stale reads.
pub(super) async fn finish(context: &Context, added_members: &AddedMembers) {
    let added = added_members.0.load(Ordering::Relaxed);
    let sets: Vec<String> = (0..added.div_ceil(MEMBERS)).map(|number| set(number * MEMBERS)).collect();
    read_last(context, Workload::Set, &sets).await;
}

/// Reads sets through every server for the last time.
pub(super) async fn read_last(context: &Context, workload: Workload, sets: &[String]) {
    let mut client = RecordingClient::new(&context.recorder, workload);
    let mut turn = 0;
    for node in context.clients().into_iter().chain(context.agents(workload)) {
        for set in sets {
            for stale in [false, true] {
                let call = Call::Members { set: set.clone(), stale, last: true };
                let dialect = match context.dialect_in_turn(turn) {
                    Dialect::Etcd if node.etcd.is_none() => Dialect::Native,
                    dialect => dialect,
                };
                turn += 1;
                read_until_answered(&mut client, &node, dialect, &call).await;
            }
        }
    }
}

/// Sends a final read, again if it fails. Returns false if no attempt had a response.
pub(super) async fn read_until_answered(
    client: &mut RecordingClient,
    node: &NodeClient,
    dialect: Dialect,
    call: &Call,
) -> bool {
    for _ in 0..LAST_READS {
        if client.call(node, dialect, call.clone()).await.is_some() {
            return true;
        }
        sleep(PAUSE).await;
    }
    false
}
