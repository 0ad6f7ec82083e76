//! Transactions of one to four steps on a few lists, through all dialects. At the end all lists are read.
//!
//! Each append stores the whole list again. So a long list is abandoned, and a new key takes its place.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use tokio::{task::JoinSet, time::sleep};

use super::{Context, Worker};
use crate::{
    client::RecordingClient,
    history::{Call, ConflictCheck, Response, Step, Transaction, Workload},
};

const CLIENTS: u32 = 6;
/// Lists in use at the same time. There are few, so that transactions conflict.
const LISTS: usize = 5;
/// Length at which a list is abandoned.
const LIST_LENGTH_MAX: usize = 40;
/// Most steps of a transaction.
const STEPS: usize = 4;
/// Lists in one final read.
const LISTS_AT_ONCE: usize = 10;
/// Attempts for each final read.
const LAST_READS: usize = 10;
const PAUSE: Duration = Duration::from_secs(1);

/// Lists in use. Each slot holds the number of its current list, and all lists before it were abandoned.
#[derive(Debug, Default)]
pub(super) struct Lists {
    slots: [AtomicU64; LISTS],
    appended: AtomicU64,
}

impl Lists {
    fn key(&self, slot: usize) -> String {
        key(slot, self.slots[slot].load(Ordering::Relaxed))
    }

    /// Abandons a list if the read shows that it is long enough.
    fn saw(&self, read: &str, list: &[u64]) {
        for (slot, generation) in self.slots.iter().enumerate() {
            let present = generation.load(Ordering::Relaxed);
            if list.len() >= LIST_LENGTH_MAX && key(slot, present) == read {
                // Another client may have abandoned it already.
                let _ =
                    generation.compare_exchange(present, present + 1, Ordering::Relaxed, Ordering::Relaxed);
            }
        }
    }

    fn element(&self) -> u64 {
        self.appended.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the keys of all lists that were ever used.
    fn all(&self) -> Vec<String> {
        let slots = self.slots.iter().enumerate();
        let keys = slots.flat_map(|(slot, generation)| {
            let newest = generation.load(Ordering::Relaxed);
            (0..=newest).map(move |generation| key(slot, generation))
        });
        keys.collect()
    }
}

fn key(slot: usize, generation: u64) -> String {
    format!("a/{slot}/{generation}")
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<Lists> {
    let lists = Arc::new(Lists::default());
    for client in 0..CLIENTS {
        let worker = Worker::new(context, Workload::Append, client.into());
        workers.spawn(work(worker, Arc::clone(&lists)));
    }
    lists
}

async fn work(mut worker: Worker, lists: Arc<Lists>) {
    let context = worker.context.clone();
    while context.pace(&mut worker.rng, CLIENTS).await {
        let dialect = worker.any_dialect();
        let transaction = transaction(&mut worker.rng, |slot| lists.key(slot), || lists.element());
        let answer = worker.call(dialect, Call::Transact(transaction.clone())).await;
        if let Some(Response::Transacted { lists: read, .. }) = answer {
            for (key, list) in transaction.reads().zip(&read) {
                lists.saw(key, list);
            }
        }
    }
}

/// Draws the next transaction of a client. `list` returns the key of the list in a slot, and `element` a
/// number that nobody has appended.
pub(crate) fn transaction(
    rng: &mut StdRng,
    list: impl Fn(usize) -> String,
    mut element: impl FnMut() -> u64,
) -> Transaction {
    let mut appended = [false; LISTS];
    let steps = (0..rng.random_range(1..=STEPS)).map(|_| {
        let slot = rng.random_range(0..LISTS);
        let key = list(slot);
        if rng.random_bool(0.5) && !appended[slot] {
            appended[slot] = true;
            let some = if rng.random_bool(0.2) { 2 } else { 1 };
            let elements = (0..some).map(|_| element()).collect();
            Step::Append { key, elements }
        } else {
            Step::Read { key }
        }
    });
    let steps = steps.collect();
    let checks = [ConflictCheck::Index, ConflictCheck::Value, ConflictCheck::Guard];
    let expecting = *checks.choose(rng).expect("the list isn't empty");
    Transaction { steps, expecting }
}

/// Reads all lists, several at once, through one server after another.
pub(super) async fn finish(context: &Context, lists: &Lists) {
    let mut client = RecordingClient::new(&context.recorder, Workload::Append);
    let nodes = context.clients();
    for (round, keys) in lists.all().chunks(LISTS_AT_ONCE).enumerate() {
        let steps = keys.iter().map(|key| Step::Read { key: key.clone() });
        let transaction = Transaction { steps: steps.collect(), expecting: ConflictCheck::Index };
        for attempt in 0..LAST_READS {
            let node = &nodes[(round + attempt) % nodes.len()];
            let call = Call::Transact(transaction.clone());
            if client.call(node, context.dialect_in_turn(round), call).await.is_some() {
                break;
            }
            sleep(PAUSE).await;
        }
    }
}
