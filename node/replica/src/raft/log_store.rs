//! Stores openraft's log and vote in a [`LogStore`].
//!
//! Writes reach the log in the order in which openraft submits them. Only a vote and a truncation are awaited
//! here. Entries are acknowledged by a callback, which the log's own thread calls after the flush. Raft's
//! thread never waits for a disk: it reads the newest entries from the log's memory, and older ones on a
//! blocking thread.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::Mutex;
use spine_storage::log::{LogEntry as StoredEntry, LogError, LogStore, Write};
use tokio::sync::oneshot;

use super::{
    campaign_pause::CampaignPause,
    read_ahead::ReadAhead,
    read_index::Submitted,
    types::{LogId, RaftEntry, RaftVote, Types},
    wire,
};
use crate::world::RaftHome;

/// Maximum payload bytes that are read from the log at a time.
const READ_BYTES: usize = 1 << 20;

/// Interface of the log for openraft. Clones share their data.
#[derive(Clone, Debug)]
pub(super) struct RaftLog {
    store: Arc<dyn LogStore>,
    /// Index after the last entry that openraft has appended since the start. The log has that entry, unless
    /// it has refused it.
    appended_end: Arc<Mutex<u64>>,
    submitted: Arc<Submitted>,
    campaign_pause: Arc<CampaignPause>,
    read_ahead: Arc<ReadAhead>,
    home: RaftHome,
}

impl RaftLog {
    /// Creates the interface for `store`.
    pub(super) fn new(
        store: Arc<dyn LogStore>,
        submitted: Arc<Submitted>,
        campaign_pause: Arc<CampaignPause>,
        home: RaftHome,
    ) -> Self {
        Self {
            store,
            appended_end: Arc::default(),
            submitted,
            campaign_pause,
            read_ahead: Arc::default(),
            home,
        }
    }

    /// Entries that were read to be applied.
    pub(super) fn read_ahead(&self) -> &ReadAhead {
        &self.read_ahead
    }

    /// Index of the last purged entry.
    pub(super) fn purged(&self) -> Option<u64> {
        self.store.state().purged.map(|purged| purged.index)
    }

    async fn submit(&self, write: Write, done: impl FnOnce(Result<(), LogError>) + Send + 'static) {
        let (ready, room) = oneshot::channel();
        self.store.when_room(Box::new(move || {
            let _ = ready.send(());
        }));
        // A log that has ended drops the sender. Then the submit below fails and gives the reason.
        let _ = room.await;
        self.store.submit(write, Box::new(done));
    }

    /// Submits a write without waiting until it is durable. Only its order matters. If it fails, the log's
    /// fatal hook ends the node.
    async fn submit_in_order(&self, write: Write) {
        self.submit(write, |result| {
            if let Err(error) = result {
                tracing::error!(%error, "the log refused a write");
            }
        })
        .await;
    }

    async fn submit_and_wait(&self, write: Write) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        self.submit(write, move |result| {
            let _ = done.send(result);
        })
        .await;
        match durable.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the log ended before the write was durable")),
        }
    }

    /// Reads the existing entries of `range`: about [`READ_BYTES`] at most, but at least one entry if
    /// there is one.
    pub(super) async fn read(&self, range: Range<u64>) -> io::Result<Vec<RaftEntry>> {
        let entries = if let Some(entries) = self.store.read_recent(range.clone(), READ_BYTES) {
            entries
        } else {
            let store = self.store.clone();
            let read = self.home.blocking(move || store.read(range, READ_BYTES));
            read.await?.map_err(io::Error::other)?
        };
        entries.into_iter().map(|entry| wire::decode_entry(entry).map_err(io::Error::other)).collect()
    }

    /// Limits `range` to the entries that the log has at this moment.
    ///
    /// Returns an error if the log has refused entries. openraft learns of the refusal only later, and would
    /// treat the missing entries as applied.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> io::Result<Range<u64>> {
        // Reads both under one lock. An append changes the log first and then `appended_end`, a truncation
        // the other way round.
        let appended_end = self.appended_end.lock();
        let appended = *appended_end;
        let state = self.store.state();
        drop(appended_end);
        let first = state.purged.map_or(0, |purged| purged.index + 1);
        let end = state.last.map_or(0, |last| last.index + 1);
        if appended > end {
            return Err(io::Error::other("the log has refused entries"));
        }
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        Ok(from.max(first)..to.min(end))
    }

    /// Returns a stream of the entries of `range`, which are read on demand.
    fn stream(&self, range: Range<u64>) -> impl Stream<Item = io::Result<RaftEntry>> + Send + 'static {
        let chunks = stream::unfold((self.clone(), range), |(log, range)| async move {
            if range.is_empty() {
                return None;
            }
            let chunk = log.read(range.clone()).await;
            let next = match chunk.as_ref().map(|entries| entries.last()) {
                Ok(Some(last)) => last.log_id.index + 1..range.end,
                // An empty chunk or an error is the last item.
                Ok(None) | Err(_) => range.end..range.end,
            };
            Some((chunk, (log, next)))
        });
        chunks.flat_map(|chunk| {
            let items = match chunk {
                Ok(entries) => entries.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            stream::iter(items)
        })
    }
}

impl RaftLogReader<Types> for RaftLog {
    /// openraft collects these entries, and passes them to the state machine.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let read_ahead = self.read_ahead.clone();
        match self.clamp(&range) {
            Ok(range) => self.stream(range).map_ok(move |entry| read_ahead.admit(entry)).left_stream(),
            Err(error) => stream::once(future::ready(Err(error))).right_stream(),
        }
    }

    /// openraft calls this at a start, to replay entries and to find memberships. It drops the entries of one
    /// call before the next.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let read_ahead = ReadAhead::default();
        self.stream(self.clamp(&range)?).map_ok(|entry| read_ahead.admit(entry)).try_collect().await
    }

    /// Entries for followers. Only these always have their commands.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read(start..end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        let vote = self.store.state().vote;
        let vote = vote.map(|bytes| wire::decode_vote(&bytes).map_err(io::Error::other)).transpose()?;
        Ok(vote.inspect(|vote| self.submitted.record_vote(vote)))
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.store.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(wire::log_id),
            last_log_id: state.last.map(wire::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.submitted.record_vote(vote);
        self.campaign_pause.time_write(self.submit_and_wait(Write::Vote(wire::encode_vote(vote)))).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.submitted.record_commit(committed);
        if let Some(committed) = committed {
            self.submit_in_order(Write::Committed(wire::position(&committed))).await;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.store.state().committed.map(wire::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().inspect(|entry| self.submitted.record_entry(entry));
        let entries = entries.map(|entry| StoredEntry {
            position: wire::position(&entry.log_id),
            payload: wire::encode_payload(&entry.payload),
        });
        let entries: Vec<_> = entries.collect();
        let end = entries.last().map(|last| last.position.index + 1);
        let write = Write::Append(entries);
        self.submit(write, move |result| {
            callback.io_completed(result.map_err(io::Error::other));
        })
        .await;
        if let Some(end) = end {
            *self.appended_end.lock() = end;
        }
        Ok(())
    }

    /// Waits until the truncation is durable, which is acceptable because it is rare. A follower's response
    /// may depend on the removed entries being gone, so they must not reappear after a crash.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let end = last.map_or(0, |last| last.index + 1);
        {
            let mut appended_end = self.appended_end.lock();
            *appended_end = end.min(*appended_end);
        }
        let after = last.as_ref().map(wire::position);
        self.submit_and_wait(Write::Truncate { after }).await
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.submit_in_order(Write::Purge { up_to: wire::position(&up_to) }).await;
        Ok(())
    }
}
