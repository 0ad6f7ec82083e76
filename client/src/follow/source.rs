//! List of a range, then its changes as whole requests, and a new list when the watch can't continue.
//!
//! The watch starts before the list is read, and the changes that the list contains are skipped. A watch that
//! started afterwards could attach to a cluster that was restored in between, where the list's index means
//! something else.

use std::time::{Duration, Instant};

use futures::FutureExt;
use spine_proto::v1::{self, event::Change};
use tokio::{
    task::unconstrained,
    time::{sleep, timeout},
};

use super::Update;
use crate::{
    error::{Error, Result},
    kv::{self, KeyRange, Kv, Listing},
    pool::{Caller, jittered, longer},
    watch::{Batch, Topic, Watch, WatchStream},
};

/// Longest time between two messages of the watch. Without changes, the server sends an empty one.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Time without a message after which a copy may be outdated.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Source of the updates of a range.
pub(super) struct UpdateSource {
    /// Reads linearizably, so that a new list is never older than the changes before it.
    caller: Caller,
    range: KeyRange,
    /// `None` if a new list is needed.
    watch: Option<WatchStream>,
    requests: Requests,
    /// Pause before the last list; `None` if a watch has worked since.
    pause: Option<Duration>,
    /// Reason for which the first list is a stale read, until it is reported.
    pub(super) unconfirmed: Option<Error>,
    /// Arrival of the newest list or batch that was returned.
    pub(super) arrived: Instant,
}

impl UpdateSource {
    /// Reads the first list.
    pub(super) async fn start(kv: &Kv, range: KeyRange) -> Result<(Self, Listing)> {
        let given = kv.caller();
        let mut source = Self {
            caller: Caller { consistency: v1::Consistency::Linearizable, ..given.clone() },
            range,
            watch: None,
            requests: Requests::default(),
            pause: None,
            unconfirmed: None,
            arrived: Instant::now(),
        };
        let may_be_stale = given.consistency == v1::Consistency::Stale;
        let pool = given.pool.within(given.pool.deadline() / if may_be_stale { 2 } else { 1 });
        let listing = match source.list(Caller { pool: pool.clone(), ..source.caller.clone() }).await {
            Err(error) if may_be_stale && is_interruption(&error) => {
                source.unconfirmed = Some(error);
                Kv::new(Caller { pool, ..given.clone() }).list_with_index(source.range.clone()).await?
            }
            listing => listing?,
        };
        Ok((source, listing))
    }

    /// Index up to which all changes were returned.
    pub(super) fn index(&self) -> u64 {
        self.requests.index
    }

    /// Waits for lists and changes. None mean that a server has confirmed the copy. After an error, the copy
    /// may be outdated, and the next call tries again.
    pub(super) async fn next(&mut self) -> Result<Vec<Update>> {
        if let Some(error) = self.unconfirmed.take() {
            return Err(error);
        }
        if let Some(watch) = &mut self.watch {
            match timeout(SILENCE_MAX, watch.next()).await.map_err(|_| silence())? {
                Ok(batch) => {
                    self.pause = None;
                    let mut updates = self.requests.completed_by(batch);
                    // A slow reader catches up in one step. The watch's task shares this thread, so its buffer limits
                    // the loop. An error occurs again in the next call.
                    while let Some(Ok(batch)) = unconstrained(watch.next()).now_or_never() {
                        updates.extend(self.requests.completed_by(batch));
                    }
                    self.arrived = self.arrived.max(watch.arrived());
                    return Ok(updates);
                }
                Err(error) => {
                    self.watch = None;
                    if !matches!(error, Error::Compacted { .. }) {
                        return Err(error);
                    }
                    tracing::debug!(range = ?self.range, "changes were missed; listing the keys again");
                }
            }
        }
        let pause = *self.pause.insert(longer(self.pause));
        sleep(jittered(pause)).await;
        Ok(vec![Update::Listed(self.list(self.caller.clone()).await?)])
    }

    async fn list(&mut self, caller: Caller) -> Result<Listing> {
        let watch = Watch::new(caller.clone()).topics([Topic::Keys(self.range.clone())]);
        let watch = watch.all_keys().progress_every(PROGRESS_EVERY).start().await?;
        let listing = Kv::new(caller).list_with_index(self.range.clone()).await?;
        if listing.index < watch.index() {
            return Err(Error::BrokenOff("the cluster's data were replaced while keys were listed".into()));
        }
        self.requests = Requests { index: listing.index, incomplete: Vec::new() };
        self.watch = Some(watch);
        self.arrived = Instant::now();
        Ok(listing)
    }
}

/// Returns true if the error may end without anybody's help.
pub(super) fn is_interruption(error: &Error) -> bool {
    error.is_transient() || kv::is_revision_gone(error) || matches!(error, Error::BrokenOff(_))
}

pub(super) fn silence() -> Error {
    Error::Unreachable(format!("the keys were not confirmed for {} s", SILENCE_MAX.as_secs()).into())
}

/// Groups the events of a watch by request. A large request arrives in several batches.
#[derive(Default)]
struct Requests {
    /// Index up to which all changes were listed or returned.
    index: u64,
    /// Changes of a request whose remaining ones are still to come, each with its index.
    incomplete: Vec<(u64, v1::KeyChange)>,
}

impl Requests {
    fn completed_by(&mut self, batch: Batch) -> Vec<Update> {
        for event in batch.events {
            if let Some(Change::Key(change)) = event.change
                && event.index > self.index
            {
                self.incomplete.push((event.index, change));
            }
        }
        self.index = self.index.max(batch.index);
        let complete = self.incomplete.partition_point(|(index, _)| *index <= self.index);
        let mut updates = Vec::new();
        for (at, change) in self.incomplete.drain(..complete) {
            match updates.last_mut() {
                Some(Update::Changed { changes, index }) if *index == at => changes.push(change),
                _ => updates.push(Update::Changed { changes: vec![change], index: at }),
            }
        }
        updates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_changes_are_skipped_and_a_request_is_returned_whole() {
        let mut requests = Requests { index: 5, incomplete: Vec::new() };
        let mut sizes = |index, events: &[u64]| -> Vec<(u64, usize)> {
            let event = |&index| v1::Event { index, change: Some(Change::Key(v1::KeyChange::default())) };
            let updates = requests.completed_by(Batch { index, events: events.iter().map(event).collect() });
            let size = |update| match update {
                Update::Changed { changes, index } => (index, changes.len()),
                other => panic!("{other:?}"),
            };
            updates.into_iter().map(size).collect()
        };
        assert_eq!(sizes(4, &[4, 5]), []);
        assert_eq!(sizes(7, &[5, 6, 7, 7, 8]), [(6, 1), (7, 2)]);
        assert_eq!(sizes(7, &[8]), []);
        assert_eq!(sizes(9, &[8]), [(8, 3)]);
    }
}
