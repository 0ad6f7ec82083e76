//! Writers that share a credential, which is revoked while they write.
//!
//! The workload goes from round to round. Each round has a set of its own, and a credential that allows
//! additions to this set only. Many writers use it through all servers. Then the credential is revoked
//! through one server, and as soon as that is acknowledged, the set is read. Some writers go on with the
//! revoked credential during the next round. At the end every set is read again: it must not have changed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::RngExt;
use tokio::{sync::watch as channel, task::JoinSet};

use super::{Context, NATIVE_AND_CONSUL, Worker, set};
use crate::{
    client::{Credential, NodeClient},
    history::{Call, Dialect, Workload},
};

const WRITERS: u32 = 50;
/// Additions to one set. So a read fits into one page.
const MEMBERS_MAX: u64 = 400;
/// Time from the first use of a credential to its revocation, in milliseconds.
const USED_MS: std::ops::Range<u64> = 1_000..3_000;
/// Pause before a failed step of a round is repeated.
const PAUSE: Duration = Duration::from_millis(200);
/// Share of the additions that use the credential of the previous round.
const LATE: f64 = 0.2;

/// Number of rounds that have begun.
#[derive(Debug, Default)]
pub(super) struct Rounds(AtomicU64);

/// Set with the clients that may add to it.
#[derive(Debug)]
struct Round {
    set: String,
    members: AtomicU64,
    /// Clients of all servers that send the credential.
    clients: Vec<NodeClient>,
}

/// The newest round and the one before it, whose credential is revoked.
#[derive(Clone, Debug, Default)]
struct Newest {
    current: Option<Arc<Round>>,
    previous: Option<Arc<Round>>,
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<Rounds> {
    let rounds = Arc::new(Rounds::default());
    let (sender, newest) = channel::channel(Newest::default());
    for writer in 0..WRITERS {
        let worker = Worker::new(context, Workload::Revocation, writer.into());
        workers.spawn(write(worker, newest.clone()));
    }
    let worker = Worker::new(context, Workload::Revocation, WRITERS.into());
    workers.spawn(revoke_repeatedly(worker, sender, Arc::clone(&rounds)));
    rounds
}

fn set_of(round: u64) -> String {
    format!("c/{round}/")
}

/// Adds members with the credential of the current round, and now and then with that of the previous one.
async fn write(mut worker: Worker, newest: channel::Receiver<Newest>) {
    let context = worker.context.clone();
    while context.pace(&mut worker.rng, WRITERS).await {
        let Newest { current, previous } = newest.borrow().clone();
        let is_late = worker.rng.random_bool(LATE);
        let Some(round) = (if is_late { previous } else { current }) else {
            continue;
        };
        let member = round.members.fetch_add(1, Ordering::Relaxed);
        if member < MEMBERS_MAX {
            let node = &round.clients[worker.rng.random_range(0..round.clients.len())];
            let (dialect, set) = (worker.any_dialect(), round.set.clone());
            worker.client.call(node, dialect, Call::Add { set, member }).await;
        }
    }
}

/// Begins one round after another: creates a credential, lets the writers use it, revokes it, and reads the
/// set.
async fn revoke_repeatedly(mut worker: Worker, sender: channel::Sender<Newest>, rounds: Arc<Rounds>) {
    let context = worker.context.clone();
    while !context.is_stopped() {
        let set = set_of(rounds.0.fetch_add(1, Ordering::Relaxed));
        let node = worker.rng.random_range(0..worker.nodes.len());
        // Tokens and grants are valid in every dialect, whichever the writers use.
        let dialect = worker.one_of(NATIVE_AND_CONSUL);
        let Ok(credential) = Credential::create(&worker.nodes[node], dialect, &set, &context.directory).await
        else {
            context.rest(PAUSE).await;
            continue;
        };
        let round = Arc::new(Round {
            clients: context.clients_with(&credential.secret),
            members: AtomicU64::new(0),
            set: set.clone(),
        });
        sender.send_modify(|newest| {
            newest.previous = newest.current.take();
            newest.current = Some(round);
        });
        let used = worker.between(USED_MS);
        if !context.rest(used).await || !revoke(&mut worker, dialect, &set, credential.id).await {
            return;
        }
        let call = Call::Members { set, stale: false, last: false };
        let reader = worker.any_dialect();
        worker.call(reader, call).await;
    }
}

/// Revokes a credential through one server after another, until one acknowledges it. Returns false if the
/// worker must stop before that.
async fn revoke(worker: &mut Worker, dialect: Dialect, set: &str, credential: String) -> bool {
    let context = worker.context.clone();
    let call = Call::RevokeCredential { set: set.to_owned(), credential };
    while worker.call(dialect, call.clone()).await.is_none() {
        if !context.rest(PAUSE).await {
            return false;
        }
    }
    true
}

/// Reads the set of every round through every server.
pub(super) async fn finish(context: &Context, rounds: &Rounds) {
    let sets: Vec<String> = (0..rounds.0.load(Ordering::Relaxed)).map(set_of).collect();
    set::read_last(context, Workload::Revocation, &sets).await;
}
