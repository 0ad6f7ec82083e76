//! State machine of openraft: passes committed entries and received states to the [`Applier`].
//!
//! openraft calls it on Raft's thread. Short work is done right there, because a change of threads takes
//! longer than a put. Everything else goes to another runtime, so that it delays no heartbeat.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use futures::{Stream, StreamExt};
use openraft::{
    OptionalSend,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use spine_core::{Entry, RULES_KNOWN, State, codec};
use spine_storage::log::Position;
use tokio::{runtime::Handle, sync::watch};

use super::{
    WriteBrake,
    applier::{Applier, CommittedEntries},
    log_store::RaftLog,
    read_ahead::command_bytes,
    snapshot::{self, ExistingSnapshot, SnapshotData, SnapshotOffers},
    types::{LogId, Membership, Peer, SnapshotMeta, StoredMembership, Types},
    wire,
};
use crate::{limits::SHORT_APPLY_STEPS_MAX, startup::StartError, world::RaftHome};

/// Maximum number of entries that are applied between two publications.
const BATCH_ENTRIES: usize = 64;

/// State, with its position in the log.
#[derive(Clone)]
pub struct Applied {
    /// Position of the last applied entry.
    pub position: Option<LogId>,
    /// Newest applied membership. Shared, because this struct is cloned for each publication.
    pub membership: Arc<StoredMembership>,
    /// State after that entry.
    pub state: State,
}

impl Applied {
    /// Returns true if the entry at `index` is applied.
    pub fn reaches(&self, index: u64) -> bool {
        self.position.is_some_and(|position| position.index >= index)
    }

    /// Returns true if clients may read this state with the read index `index`.
    pub(crate) fn serves(&self, index: u64) -> bool {
        self.reaches(index) && !self.state.awaits_migration()
    }

    /// Returns true if the entry at `position` is applied, or one of a later term at its index.
    pub(crate) fn includes(&self, position: Position) -> bool {
        self.position >= Some(wire::log_id(position))
    }

    /// Creates the state of a cluster with one voter, whose log continues after `position`.
    pub(crate) fn with_one_voter(
        position: Position,
        node: u64,
        peer: Peer,
        state: State,
    ) -> Result<Self, StartError> {
        let id = Some(wire::log_id(position));
        let membership = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]))
            .map_err(|error| StartError::Raft(error.to_string()))?;
        Ok(Self { position: id, membership: Arc::new(StoredMembership::new(id, membership)), state })
    }

    pub(super) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.position, last_membership: (*self.membership).clone() }
    }
}

/// Interface of the state machine for openraft.
pub(super) struct StateMachine {
    /// `None` while it works on another runtime, and after it has failed there.
    applier: Option<Applier>,
    /// Steps of work that this task may still do before it lets Raft's other tasks run.
    steps_left: u64,
    brake: WriteBrake,
    main: Handle,
    /// Runtime for long entries.
    apply: Handle,
    applied: watch::Receiver<Applied>,
    checkpointed: watch::Receiver<Option<SnapshotMeta>>,
    offers: Arc<SnapshotOffers>,
    log: RaftLog,
    home: RaftHome,
}

impl StateMachine {
    /// Creates the state machine. `checkpointed` has the newest checkpoint. To be called on the node's main
    /// runtime.
    pub(super) fn new(
        applier: Applier,
        checkpointed: watch::Receiver<Option<SnapshotMeta>>,
        offers: Arc<SnapshotOffers>,
        log: RaftLog,
        home: RaftHome,
        apply: Handle,
    ) -> Self {
        Self {
            applied: applier.applied(),
            brake: WriteBrake::new(applier.memory().clone()),
            applier: Some(applier),
            steps_left: SHORT_APPLY_STEPS_MAX,
            main: Handle::current(),
            apply,
            checkpointed,
            offers,
            log,
            home,
        }
    }

    /// Applies entries of which some may lack their commands: see [`super::read_ahead`].
    async fn apply_read_ahead(&mut self, mut entries: CommittedEntries) -> io::Result<()> {
        let bytes = bytes_of(&entries);
        let first_lacking = |entries: &CommittedEntries| {
            entries.iter().position(|(entry, _)| command_bytes(entry) == Some(0))
        };
        while let Some(first) = first_lacking(&entries) {
            let from = entries[first].0.log_id.index;
            let read = self.log.read(from..from + (entries.len() - first) as u64).await?;
            if read.first().is_none_or(|entry| entry.log_id != entries[first].0.log_id) {
                return Err(io::Error::other(format!("the log has lost the committed entry {from}")));
            }
            let rest = entries.split_off(first + read.len());
            for ((entry, _), whole) in entries.range_mut(first..).zip(read) {
                *entry = whole;
            }
            self.apply_batch(std::mem::replace(&mut entries, rest)).await?;
        }
        if !entries.is_empty() {
            self.apply_batch(entries).await?;
        }
        self.log.read_ahead().release(bytes);
        Ok(())
    }

    async fn apply_batch(&mut self, mut entries: CommittedEntries) -> io::Result<()> {
        if self.steps_left < SHORT_APPLY_STEPS_MAX / 2 {
            tokio::task::yield_now().await;
            self.steps_left = SHORT_APPLY_STEPS_MAX;
        }
        // Entries that were proposed here have passed the leader's brake, and renewals wait behind them.
        if entries.iter().all(|(_, responder)| responder.is_none()) {
            self.brake.pass(bytes_of(&entries)).await;
        }
        let applier = self.applier.as_mut().ok_or_else(ended)?;
        let apply = || applier.apply_short(&mut entries, &mut self.steps_left, &self.main);
        // openraft would notice a panic only with the next entry.
        let decoded = catch_unwind(AssertUnwindSafe(apply)).map_err(|_| ended())??;
        if !entries.is_empty() {
            self.lend_applier(self.apply.clone(), |mut applier| async move {
                applier.apply_all(entries, decoded).await.map(|()| applier)
            })
            .await?;
        }
        Ok(())
    }

    /// Lends the applier to a task on `runtime`.
    async fn lend_applier<F>(&mut self, runtime: Handle, work: impl FnOnce(Applier) -> F) -> io::Result<()>
    where
        F: Future<Output = io::Result<Applier>> + Send + 'static,
    {
        let applier = self.applier.take().ok_or_else(ended)?;
        let progress = applier.progress();
        // The time in which the task gets no thread counts, too.
        progress.advance();
        let returned = runtime.spawn(work(applier)).await;
        progress.rest();
        self.applier = Some(returned.map_err(|_| ended())??);
        Ok(())
    }
}

fn bytes_of(entries: &CommittedEntries) -> usize {
    entries.iter().filter_map(|(entry, _)| command_bytes(entry)).sum()
}

fn ended() -> io::Error {
    io::Error::other("the state machine has ended")
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = ExistingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied.borrow();
        Ok((applied.position, (*applied.membership).clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES);
        while let Some(batch) = batches.next().await {
            self.apply_read_ahead(batch.into_iter().collect::<io::Result<_>>()?).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<ExistingSnapshot> {
        let checkpointed = self.checkpointed.borrow().clone();
        match checkpointed {
            Some(meta) => Some(ExistingSnapshot(meta)),
            None if force => Some(self.get_snapshot_builder().await),
            None => None,
        }
    }

    async fn get_snapshot_builder(&mut self) -> ExistingSnapshot {
        ExistingSnapshot(self.applied.borrow().meta())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let SnapshotData::Received(checkpoints) = snapshot else {
            return Err(io::Error::other("a snapshot must be durable before it is installed"));
        };
        let (position, home, offers) = (meta.last_log_id, self.home, self.offers.clone());
        self.lend_applier(self.main.clone(), |applier| async move {
            // This node may have led until a moment ago.
            offers.withdraw();
            snapshot::install(applier, checkpoints, position, home).await
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        let newest = self.applied.borrow().clone();
        if newest.position.is_none() {
            return Ok(None);
        }
        Ok(Some(match self.offers.offer(&newest, self.log.purged()) {
            Some(kept) => {
                openraft::Snapshot { meta: kept.applied.meta(), snapshot: SnapshotData::Offered(kept) }
            }
            None => openraft::Snapshot { meta: newest.meta(), snapshot: SnapshotData::Omitted },
        }))
    }
}

/// Decodes the log entry at `position`, and checks that this release supports it. To be called for each entry
/// before it is applied: an unsupported entry would lead to another state than on the other servers.
///
/// # Errors
/// The reason why it can't be applied, and what to do.
pub(super) fn decode_supported(payload: &[u8], position: impl fmt::Display) -> Result<Entry, String> {
    let impossible = |why: String| format!("the log entry at {position} can't be applied: {why}");
    let entry = codec::decode_entry(payload).map_err(|error| {
        impossible(format!("{error}; if this server ran a newer release before, use that one again"))
    })?;
    match entry.unknown_rules() {
        Some(rules) => Err(impossible(format!(
            "it raises the rules to {rules}, and this release knows up to {RULES_KNOWN}: take the release that the servers of \
             this cluster run"
        ))),
        None => Ok(entry),
    }
}
