//! Locks with a queue, and Consul's locks of keys. A holder writes to the resource that its lock guards, and
//! shows its fencing number. Now and then a holder acts like a process that was paused: it stops its renewals
//! and continues to write.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rand::RngExt;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Context, NATIVE_AND_CONSUL, NATIVE_AND_ETCD, Worker,
    owned_lease::{OwnedLease, register_lease_node},
};
use crate::history::{Call, Dialect, Observation, Recorder, Response, Workload};

const CLIENTS: u64 = 8;
/// The locks, and whether each has a queue.
const LOCKS: [(&str, bool); 4] = [("q/1", true), ("q/2", true), ("k/1", false), ("k/2", false)];
/// Longest wait for a lock with a queue, in milliseconds.
const WAIT_MS: std::ops::Range<u64> = 200..3_000;
/// Attempts to take the lock of a key.
const ATTEMPTS: u32 = 12;
/// Time for which a lock is held, in milliseconds.
const HOLD_MS: std::ops::Range<u64> = 100..1_200;
/// Time for which a late holder continues after the end of its lease.
const LATE: Duration = Duration::from_secs(2);
/// Lock delays, in milliseconds.
const DELAY_MS: std::ops::Range<u64> = 0..500;
/// Pause between two writes or two attempts, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 40..150;
/// Time at the end of a run in which every lock must become free. Leases live for a shorter time, and
/// elections have ended.
const FREE_WITHIN: Duration = Duration::from_secs(20);
/// Pause between two final attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Resources that the locks guard, with the greatest fencing number that each has seen.
#[derive(Debug)]
struct GuardedResources {
    shown: Mutex<BTreeMap<&'static str, u64>>,
    recorder: Recorder,
}

impl GuardedResources {
    /// Writes to a resource. The write is recorded before the next one can begin.
    fn write(&self, lock: &'static str, lease: &str, fence: u64) {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let greatest = shown.entry(lock).or_default();
        let accepted = fence >= *greatest;
        *greatest = fence.max(*greatest);
        let observation =
            Observation::Guarded { lock: lock.to_owned(), lease: lease.to_owned(), fence, accepted };
        self.recorder.saw(Workload::Lock, "", observation);
    }
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let guarded = Arc::new(GuardedResources { shown: Mutex::default(), recorder: context.recorder.clone() });
    for client in 0..CLIENTS {
        let worker = Worker::new(context, Workload::Lock, client);
        let guarded = Arc::clone(&guarded);
        workers.spawn(async move { Holder { worker, guarded }.work().await });
    }
}

/// Returns the dialects that have locks with a queue, or locks of keys.
fn dialects(queue: bool) -> &'static [Dialect] {
    if queue { NATIVE_AND_ETCD } else { NATIVE_AND_CONSUL }
}

/// Returns the locks that the dialects of the run can take.
fn locks(context: &Context) -> Vec<(&'static str, bool)> {
    let mut locks = LOCKS.to_vec();
    locks.retain(|(_, queue)| !context.used_of(dialects(*queue)).is_empty());
    locks
}

/// Draws a dialect that has this kind of lock, and can name the lease.
fn dialect_for(worker: &mut Worker, queue: bool, owned: &OwnedLease) -> Dialect {
    let mut able = owned.dialects.clone();
    able.retain(|dialect| dialects(queue).contains(dialect));
    worker.one_of(&able)
}

struct Holder {
    worker: Worker,
    guarded: Arc<GuardedResources>,
}

impl Holder {
    async fn work(mut self) {
        let context = self.worker.context.clone();
        if !register_lease_node(&context).await {
            return;
        }
        let locks = locks(&context);
        while context.rest(self.pause()).await {
            let (lock, queue) = locks[self.worker.rng.random_range(0..locks.len())];
            let delay = self.worker.rng.random_range(DELAY_MS);
            let Some(mut owned) = self.worker.grant_lease(dialects(queue), delay, false).await else {
                continue;
            };
            if let Some(fence) = self.acquire(lock, queue, &mut owned).await {
                self.hold(lock, fence, &mut owned).await;
                if self.worker.rng.random_bool(0.6) {
                    self.release(lock, queue, &owned).await;
                }
            }
            // Otherwise the lease expires, and releases the lock.
            if context.is_stopped() || self.worker.rng.random_bool(0.7) {
                self.worker.revoke(owned).await;
            }
        }
    }

    async fn acquire(&mut self, lock: &str, queue: bool, owned: &mut OwnedLease) -> Option<u64> {
        let context = self.worker.context.clone();
        let attempts = if queue { 1 } else { ATTEMPTS };
        for _ in 0..attempts {
            let dialect = dialect_for(&mut self.worker, queue, owned);
            let call = Call::Acquire {
                lock: lock.to_owned(),
                lease: owned.lease.clone(),
                queue,
                wait_ms: if queue { self.worker.rng.random_range(WAIT_MS) } else { 0 },
            };
            match self.worker.call(dialect, call).await? {
                Response::Acquired { fence: Some(fence), .. } => return Some(fence),
                _ if queue => {}
                _ => {
                    let is_due = owned.confirmed.elapsed() > owned.ttl / 3;
                    if !context.rest(self.pause()).await || (is_due && !self.worker.renew(owned).await) {
                        return None;
                    }
                }
            }
        }
        None
    }

    async fn hold(&mut self, lock: &'static str, fence: u64, owned: &mut OwnedLease) {
        let context = self.worker.context.clone();
        let is_late = self.worker.rng.random_bool(0.15);
        let until = if is_late {
            owned.confirmed + owned.ttl + LATE
        } else {
            Instant::now() + Duration::from_millis(self.worker.rng.random_range(HOLD_MS))
        };
        while Instant::now() < until {
            if !is_late {
                if owned.confirmed.elapsed() > owned.ttl / 3 && !self.worker.renew(owned).await {
                    return;
                }
                if owned.confirmed.elapsed() >= owned.ttl {
                    return;
                }
            }
            self.guarded.write(lock, &owned.lease, fence);
            if !context.rest(self.pause()).await {
                return;
            }
        }
    }

    async fn release(&mut self, lock: &str, queue: bool, owned: &OwnedLease) {
        let dialect = dialect_for(&mut self.worker, queue, owned);
        let call = Call::Release { lock: lock.to_owned(), lease: owned.lease.clone(), queue };
        self.worker.call(dialect, call).await;
    }

    fn pause(&mut self) -> Duration {
        Duration::from_millis(self.worker.rng.random_range(PAUSE_MS))
    }
}

/// Takes every lock once more: none may still be held by a client that is gone.
pub(super) async fn finish(context: &Context) {
    let mut worker = Worker::new(context, Workload::Lock, CLIENTS);
    for (lock, queue) in locks(context) {
        let until = Instant::now() + FREE_WITHIN;
        let mut owned: Option<OwnedLease> = None;
        while Instant::now() < until {
            let Some(held) = &mut owned else {
                owned = worker.grant_lease(dialects(queue), 0, false).await;
                if owned.is_none() {
                    sleep(RETRY_PAUSE).await;
                }
                continue;
            };
            if held.confirmed.elapsed() > held.ttl / 3 && !worker.renew(held).await {
                owned = None;
                continue;
            }
            let call = Call::Acquire {
                lock: lock.to_owned(),
                lease: held.lease.clone(),
                queue,
                wait_ms: if queue { 500 } else { 0 },
            };
            let dialect = dialect_for(&mut worker, queue, held);
            if let Some(Response::Acquired { fence: Some(_), .. }) = worker.call(dialect, call).await {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        if let Some(owned) = owned {
            worker.revoke(owned).await;
        }
    }
}
