//! Leases that are renewed through several servers for a while, and then expire or are revoked. Clients read
//! each lease and its keys until it has ended, and watch streams report the deletion of the keys.

use std::{sync::Arc, time::Duration};

use rand::RngExt;
use tokio::{task::JoinSet, time::Instant};

use super::{
    Context, Worker,
    owned_lease::{OwnedLease, register_lease_node},
    watch::{self, WatchProgress},
};
use crate::history::{Call, Dialect, Response, Workload};

const PREFIX: &str = "l/";
const CLIENTS: u64 = 8;
/// Keys attached to a lease.
const KEYS: usize = 3;
/// Pause between two reads, in milliseconds.
const READ_PAUSE_MS: std::ops::Range<u64> = 60..250;
/// Time for which a lease without renewals is read after its time to live.
const READ_AFTER_TTL: Duration = Duration::from_secs(15);

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<WatchProgress> {
    for client in 0..CLIENTS {
        let worker = Worker::new(context, Workload::Lease, client);
        workers.spawn(work(worker));
    }
    watch::follow(context, workers, Workload::Lease, PREFIX)
}

async fn work(mut worker: Worker) {
    let context = worker.context.clone();
    if !register_lease_node(&context).await {
        return;
    }
    while context.rest(pause(&mut worker, 0..500)).await {
        let Some(owned) = worker.grant_lease(&Dialect::ALL, 0, true).await else {
            continue;
        };
        let (lease, dialect) = (owned.lease.clone(), worker.one_of(&owned.dialects));
        let keys = (0..KEYS).map(|key| format!("{}{key}", below(&lease))).collect();
        worker.call(dialect, Call::Attach { lease, keys }).await;
        if !live(&mut worker, owned).await {
            return;
        }
    }
}

/// Uses a lease from the creation of its keys to its end. Returns false if the workload must stop.
async fn live(worker: &mut Worker, mut owned: OwnedLease) -> bool {
    let context = worker.context.clone();
    for _ in 0..worker.rng.random_range(0..5) {
        let share = worker.rng.random_range(0.2..0.6);
        let renewal = owned.confirmed + owned.ttl.mul_f64(share);
        while Instant::now() < renewal {
            read_lease(worker, &owned).await;
            let pause = pause(worker, READ_PAUSE_MS);
            if !context.rest(pause).await {
                return false;
            }
        }
        if !worker.renew(&mut owned).await {
            break;
        }
    }
    if worker.rng.random_bool(0.15) {
        let lease = owned.lease.clone();
        let dialect = worker.one_of(&owned.dialects);
        worker.call(dialect, Call::Revoke { lease }).await;
    }
    let until = owned.confirmed + owned.ttl + READ_AFTER_TTL;
    let mut gone = 0;
    // Several reads must show the end, because the lease might come back.
    while gone < 3 && Instant::now() < until {
        gone += u32::from(read_lease(worker, &owned).await);
        let pause = pause(worker, READ_PAUSE_MS);
        if !context.rest(pause).await {
            return false;
        }
    }
    true
}

/// Reads a lease, or its keys. Returns true if the lease itself was read and has ended.
async fn read_lease(worker: &mut Worker, owned: &OwnedLease) -> bool {
    let dialect = worker.one_of(&owned.dialects);
    let call = match worker.rng.random_range(0..10) {
        0..5 => Call::Alive { lease: owned.lease.clone(), stale: false },
        chance => Call::List { prefix: below(&owned.lease), stale: chance == 9 },
    };
    match worker.call(dialect, call).await {
        Some(Response::Lives { alive }) => !alive,
        _ => false,
    }
}

/// Returns the prefix of a lease's keys.
fn below(lease: &str) -> String {
    format!("{PREFIX}{lease}/")
}

fn pause(worker: &mut Worker, ms: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(worker.rng.random_range(ms))
}
