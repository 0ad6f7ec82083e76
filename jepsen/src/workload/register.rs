//! Reads, writes, deletions and compare-and-set of single keys, by several clients at once and through all
//! dialects.
//!
//! The search for a linearization is short where few operations overlap. So only a few clients share a key,
//! and a key is abandoned after some hundreds of operations.

use rand::RngExt;
use tokio::task::JoinSet;

use super::{Context, Worker};
use crate::history::{Call, Dialect, Expect, Response, Workload};

/// Keys in use at the same time.
const GROUPS: u64 = 4;
/// Clients that share a key.
const CLIENTS: u64 = 5;
/// Operations of one client on one key.
const OPERATIONS: u64 = 50;

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    for group in 0..GROUPS {
        workers.spawn(work(context.clone(), group));
    }
}

/// Lets a group of clients use one key after another.
async fn work(context: Context, group: u64) {
    let mut clients =
        (0..CLIENTS).map(|client| Client::new(&context, group * CLIENTS + client)).collect::<Vec<_>>();
    for round in 0.. {
        let mut at_work = JoinSet::new();
        for mut client in clients.drain(..) {
            let key = format!("r/{group}/{round}");
            at_work.spawn(async move {
                client.use_key(&key).await;
                client
            });
        }
        clients = at_work.join_all().await;
        if context.is_stopped() {
            return;
        }
    }
}

struct Client {
    worker: Worker,
    number: u64,
    written: u64,
    /// Dialect and result of its last read of the current key.
    known: Option<(Dialect, Expect)>,
}

impl Client {
    fn new(context: &Context, number: u64) -> Self {
        Self { worker: Worker::new(context, Workload::Register, number), number, written: 0, known: None }
    }

    async fn use_key(&mut self, key: &str) {
        self.known = None;
        let context = self.worker.context.clone();
        let workers = u32::try_from(GROUPS * CLIENTS).unwrap_or(u32::MAX);
        for _ in 0..OPERATIONS {
            if !context.pace(&mut self.worker.rng, workers).await {
                return;
            }
            let (dialect, call) = self.next(key.to_owned());
            if let Some(Response::Row { row, .. }) = self.worker.call(dialect, call).await {
                let expect = Expect {
                    index: row.as_ref().map_or(0, |row| row.modify),
                    value: row.map(|row| row.value),
                };
                self.known = Some((dialect, expect));
            }
        }
    }

    fn next(&mut self, key: String) -> (Dialect, Call) {
        let dialect = self.worker.any_dialect();
        match self.worker.rng.random_range(0..100) {
            0..35 => (dialect, Call::Read { key, stale: false }),
            35..40 => (dialect, Call::Read { key, stale: true }),
            // Consul's API tells neither whether a deletion found a key nor its index. So few deletions use
            // it.
            40..44 => (self.worker.seldom_consul(), Call::Delete { key }),
            44..72 => match self.known.take() {
                Some((reader, expect)) => {
                    // The condition needs a dialect that numbers changes as the read did.
                    let is_alike = dialect.counter() == reader.counter();
                    let dialect = if is_alike { dialect } else { reader };
                    let value = self.value();
                    (dialect, Call::Cas { key, expect, value })
                }
                None => (dialect, self.write(key)),
            },
            _ => (dialect, self.write(key)),
        }
    }

    fn write(&mut self, key: String) -> Call {
        let value = self.value();
        Call::Write { key, value }
    }

    /// Returns a value that nobody else writes.
    fn value(&mut self) -> String {
        self.written += 1;
        format!("{}.{}", self.number, self.written)
    }
}
