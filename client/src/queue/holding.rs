//! First place of a queue, and the two ways to lose it: its lease runs out, or its key is deleted.

use std::time::Duration;

use spine_proto::v1::{self, event::Change};
use tokio::{sync::watch, time::sleep};

use super::{
    QueuePlace,
    requests::{PlaceRequests, READ_WITHIN},
};
use crate::{
    error::Result,
    lease::LeaseLost,
    pool::{Caller, jittered},
    runtime::OwnedTask,
    watch::{Topic, Watch},
};

/// Interval of the signs of life on the watch of a key. A server that misses two is left.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Pause after a read or a watch has failed.
const READ_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Lock or leadership that is held.
#[derive(Debug)]
pub(crate) struct Holding {
    _key_watch: OwnedTask,
    pub(crate) place: QueuePlace,
    /// Identity of the place in requests, whose field for it is `fence`.
    pub(crate) create_revision: u64,
    pub(crate) fencing_number: u64,
    /// Loss that the holder may have seen. It stays, even if the lease is renewed within its margin.
    loss: watch::Sender<Option<LeaseLost>>,
}

impl Holding {
    pub(super) fn new(place: QueuePlace, first: v1::Place) -> Self {
        let loss = watch::Sender::new(None);
        let v1::Place { fence: create_revision, fencing_number, .. } = first;
        let requests = place.requests.within(READ_WITHIN);
        let deleted = loss.clone();
        let key_watch = place.lease.status().background().spawn(async move {
            while watch_until_deleted(&requests, &first).await.is_err() {
                sleep(jittered(READ_AGAIN_AFTER)).await;
            }
            deleted.send_replace(Some(LeaseLost::Ended));
        });
        Self { _key_watch: OwnedTask(key_watch), place, create_revision, fencing_number, loss }
    }

    pub(crate) fn is_lost(&self) -> Option<LeaseLost> {
        match self.place.lease.status().remaining() {
            Ok(remaining) if remaining > self.place.margin => *self.loss.borrow(),
            Ok(_) => Some(self.record(LeaseLost::Unsure)),
            Err(lost) => Some(self.record(lost)),
        }
    }

    pub(crate) async fn lost(&self) -> LeaseLost {
        let mut loss = self.loss.subscribe();
        loop {
            if let Some(lost) = self.is_lost() {
                return lost;
            }
            tokio::select! {
                lost = self.place.lease.status().runs_out(self.place.margin) => return self.record(lost),
                _ = loss.changed() => {}
            }
        }
    }

    pub(crate) fn remaining(&self) -> Duration {
        let is_deleted = *self.loss.borrow() == Some(LeaseLost::Ended);
        if is_deleted { Duration::ZERO } else { self.place.lease.remaining() }
    }

    /// The lock, as the guard of a transaction.
    pub(crate) fn held(&self) -> v1::HeldLock {
        let (name, lease) = (self.place.name().clone(), self.place.lease().id().into());
        v1::HeldLock {
            lock: Some(v1::held_lock::Lock::Place(v1::HeldPlace {
                name,
                lease,
                fence: self.create_revision,
            })),
        }
    }

    /// Records a loss, unless there is one. Returns the recorded one.
    fn record(&self, lost: LeaseLost) -> LeaseLost {
        self.loss.send_if_modified(|loss| {
            let is_first = loss.is_none();
            loss.get_or_insert(lost);
            is_first
        });
        self.loss.borrow().unwrap_or(lost)
    }
}

/// Waits until the key of the first place is gone. An error says nothing about the key, so it demotes nobody.
async fn watch_until_deleted(requests: &PlaceRequests, first: &v1::Place) -> Result<()> {
    let read = requests.holder().await?;
    // A place that was the first stays the first as long as it exists.
    if read.holder.is_none_or(|holder| holder.fence != first.fence) {
        return Ok(());
    }
    let caller = Caller { pool: requests.pool.clone(), consistency: v1::Consistency::Linearizable };
    let watch = Watch::new(caller).topics([Topic::key(first.key.clone())]);
    let watch = watch.after(read.header.unwrap_or_default().applied_index);
    let mut watch = watch.progress_every(PROGRESS_EVERY).without_grace().start().await?;
    let is_deletion =
        |event: &v1::Event| matches!(&event.change, Some(Change::Key(key)) if key.after.is_none());
    while !watch.next().await?.events.iter().any(is_deletion) {}
    Ok(())
}
