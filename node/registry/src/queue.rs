//! Queues of locks and elections: taking a place, and waiting until it is the first.
//!
//! A place is a key below the name of the queue that is attached to a lease. The place with the lowest create
//! revision holds the lock. This server stores nothing itself: the order is in the replicated state, and a
//! client whose server fails finds its place through another server. A waiting call is only woken by the
//! place directly before it, so a released lock wakes one call, not all.
//!
//! # Repeated and concurrent calls
//! A lease has one place in a queue. Its client may repeat a call any number of times, at several servers,
//! while earlier calls are still running. So each attempt writes the row of the place when it enters, even if
//! the content is unchanged. The create revision stays the same and is the fencing number; the mod revision
//! identifies the attempt. When an attempt releases the place on its own, it only deletes a row with its own
//! mod revision. So it never removes a place that a later attempt has reported to the client. These are the
//! possible cases, with attempt 1 before attempt 2:
//!
//! - *The holder repeats its call, and the call fails or is cancelled.* The attempt did not create the place,
//!   so it keeps it. An attempt without a response to its own write also keeps the place, because it doesn't
//!   know the revision.
//! - *1 times out and releases its place; 2 entered before that.* The row has the mod revision of 2, so the
//!   deletion has no effect. *2 enters afterwards:* there is no place, so 2 creates one with a greater
//!   fencing number. Besides, 1 only responds after its deletion, so consecutive calls never conflict.
//! - *1 is cancelled while it waits, and 2 starts immediately.* Same as above. *1 is cancelled while it
//!   enters:* entering is completed, and the place is then released if 1 created it and 2 has not entered
//!   since. If 2 was first, 1 found the place of 2 and keeps it.
//! - *Both wait, and 1 gives up.* The place belongs to 2, as above. *2 gives up:* the place is released, and
//!   1 reports that it has none.
//! - *Both wait, the place becomes the first, and 1 is about to report that while 2 gives up.* An attempt
//!   only reports that it holds the lock if it was the last one to write the row. 1 finds that it was not,
//!   and writes the row again. If the deletion of 2 came first, 1 finds no place; otherwise the deletion
//!   finds another revision.
//! - *1 has reported that it holds the lock, and 2 enters.* The place stays the first until it is deleted,
//!   and 2 sees this as soon as it sees its own write. It reports the same, or fails and keeps the place,
//!   which it did not create.
//! - *The leader proclaims a value, or another client writes the row.* The mod revision belongs to no
//!   attempt, so none deletes it.
//!
//! In doubt, a place is kept although no call waits for it. The next call finds it, `Release` removes it, and
//! it ends with its lease. The opposite error would be two holders of one lock. A place that is kept will
//! hold the lock, so its client is never told that nothing was applied: see [`PlaceFailure`].
//!
//! The end of a lease deletes its keys, but a holder's key stays for the lease's lock delay, so that clients which
//! read the queue themselves wait, too. A fencing number is a revision, so each later holder has a greater one.

use std::{fmt::Display, sync::Arc};

use bytes::Bytes;
use spine_core::{
    Applied, Command, Compare, Delete, Dialect, GetKey, Guard, Interest, Key, KeyQueue, KeyRange, KvRow,
    LeaseId, Locking, NoDataKeyAhead, OneLease, OpDone, Operand, Outcome, PlaceInQueue, Put, QueuePlace,
    QueuePosition, ReadKeys, Rejection, Relation, Repeat, Revision, RoomInQueue, Topic, Ttl, Txn, TxnOp,
};
use tokio::{task::JoinHandle, time::Instant};

use crate::{
    limits,
    read::Read,
    registry::{Context, Error, Registry},
    view::View,
};

/// Queue of one lock or election.
#[derive(Clone, Debug)]
pub struct Queue {
    /// Name of the queue and a slash: the prefix of the keys of its places.
    prefix: Key,
    includes_deeper: bool,
}

impl Queue {
    /// Creates the queue with this name.
    pub fn new(name: &[u8]) -> Result<Self, Error> {
        if name.is_empty() {
            return Err(Rejection::Invalid("a lock needs a name".into()).into());
        }
        if name.len() > limits::LOCK_NAME_BYTES_MAX {
            return Err(Error::from(Rejection::TooLarge {
                what: "name of the lock".into(),
                size: name.len() as u64,
                limit: limits::LOCK_NAME_BYTES_MAX as u64,
            }));
        }
        Ok(Self { prefix: [name, b"/"].concat().into(), includes_deeper: false })
    }

    /// Returns the same queue, with all keys below its name as places, however many slashes they have.
    #[must_use]
    pub fn with_deeper_keys(self) -> Self {
        Self { includes_deeper: true, ..self }
    }

    /// Key of a lease's place.
    pub fn key(&self, lease: LeaseId) -> Key {
        [&self.prefix[..], lease.to_string().as_bytes()].concat().into()
    }

    /// All places, up to the read limit.
    pub fn places(&self) -> KeyQueue {
        self.places_up_to(limits::LOCK_PLACES_READ_MAX)
    }

    fn places_up_to(&self, places_max: usize) -> KeyQueue {
        KeyQueue { prefix: self.prefix.clone(), places_max, includes_deeper: self.includes_deeper }
    }

    /// Takes a place for a lease. If the lease has one already, its row is written again, with `value` if one
    /// is given.
    async fn enter(
        &self,
        registry: &Arc<dyn Registry>,
        cx: &Context,
        lease: LeaseId,
        value: Option<Bytes>,
    ) -> Result<QueuePlace, Error> {
        let key = self.key(lease);
        while Instant::now() < cx.deadline {
            let view = registry.newest_view(cx);
            let seen = view.ask(&GetKey(key.clone()))?.value;
            if seen.is_none() {
                let places = self.places_up_to(limits::LOCK_PLACES_MAX);
                view.ask(&RoomInQueue(places))?.value?;
            }
            drop(view);
            if seen.as_ref().is_some_and(|row| row.is_delayed_place()) {
                let exists = own_view(registry).ask(&OneLease(lease))?.value.is_some();
                return Err(if exists { place_is_locked() } else { Rejection::UnknownLease(lease).into() });
            }
            // If another attempt was faster, this server has applied its write by now.
            let touched = touch(&key, lease, value.as_ref(), seen.as_deref());
            if let Some(place) = self.write(registry, cx, touched).await? {
                return Ok(place);
            }
        }
        Err(Error::Deadline("taking a place in the queue".into()))
    }

    /// Writes the row of a place; `None` if it has changed since it was read.
    async fn write(
        &self,
        registry: &Arc<dyn Registry>,
        cx: &Context,
        touched: Txn,
    ) -> Result<Option<QueuePlace>, Error> {
        let outcome = registry.propose(cx, Command::Txn(touched)).await?.result?;
        match outcome {
            Outcome::Txn { held: false, .. } => Ok(None),
            Outcome::TxnUnmet { .. } => Err(place_is_locked()),
            Outcome::Txn { mut done, .. } => match done.pop() {
                Some(OpDone::Read { mut rows, .. }) if rows.len() == 1 => {
                    let (key, row) = rows.remove(0);
                    Ok(Some(QueuePlace { key, row }))
                }
                other => Err(Error::Unknown(format!("the registry answered with {other:?}").into())),
            },
            other => Err(Error::unexpected(&other)),
        }
    }

    /// Waits until a place is the first, or until the timeout. `None` if the place was released in the
    /// meantime.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if this server is cut off from its cluster, because it would not learn that the
    /// place has become the first.
    async fn wait(
        &self,
        registry: &Arc<dyn Registry>,
        cx: &Context,
        (place, lease): (&QueuePlace, LeaseId),
        until: Instant,
    ) -> Result<Option<QueuePosition>, Error> {
        let query =
            PlaceInQueue { queue: self.places(), key: place.key.clone(), created: place.row.create_revision };
        let position = |view: &View| -> Result<Option<QueuePosition>, Error> {
            let position = view.ask(&query)?.value?;
            if position.is_none() && view.ask(&OneLease(lease))?.value.is_none() {
                return Err(Rejection::UnknownLease(lease).into());
            }
            Ok(position)
        };
        // Only the place directly before this one is awaited, so that a released lock wakes one call.
        let is_behind = |view: &View| -> Result<Option<Interest>, Error> {
            let before = position(view)?.and_then(|position| position.before);
            let of = |key: &Key| Topic::Keys(KeyRange::one(key.clone()));
            Ok(before.map(|before| vec![of(&before), of(&place.key)]))
        };
        let reached = registry.view_when(registry.newest_view(cx), until, &is_behind).await?;
        let view = reached.unwrap_or_else(|| registry.newest_view(cx));
        match position(&view)? {
            // This server may lag behind, and a command that it has not applied yet may have ended the lease.
            Some(first) if first.is_first() => {
                position(&registry.consistent_view(&cx.with_default_deadline()).await?)
            }
            position => Ok(position),
        }
    }

    /// Releases the place of a lease, if it is the selected one.
    pub async fn leave(
        &self,
        registry: &Arc<dyn Registry>,
        cx: &Context,
        lease: LeaseId,
        which: PlaceSelector,
    ) -> Result<(u64, bool), Error> {
        let key = KeyRange::one(self.key(lease));
        let delete = |guard| Delete { range: key.clone(), guard };
        let command = match which {
            PlaceSelector::Any => Command::Delete(delete(Guard::Always)),
            PlaceSelector::Touched(revision) => Command::Delete(delete(Guard::ModRevision(revision))),
            PlaceSelector::Made(revision) => Command::Txn(Txn {
                when: vec![Compare {
                    range: key.clone(),
                    relation: Relation::Equal,
                    operand: Operand::CreateRevision(revision),
                }],
                then: vec![TxnOp::Delete(delete(Guard::Always))],
                otherwise: Vec::new(),
            }),
        };
        let Applied { index, result } = registry.propose(cx, command).await?;
        match result? {
            Outcome::Deleted { count, .. } => Ok((index.0, count > 0)),
            Outcome::GuardFailed { .. } => Ok((index.0, false)),
            Outcome::Txn { held, .. } => Ok((index.0, held)),
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// Condition on the place of a lease for its release.
#[derive(Clone, Copy, Debug)]
pub enum PlaceSelector {
    /// Any place.
    Any,
    /// The place with this fencing number.
    Made(Revision),
    /// The place if no call has entered it since this revision.
    Touched(Revision),
}

impl PlaceSelector {
    /// Selector for a client's request: a fencing number, or 0 for any place.
    pub fn fenced(fence: u64) -> Self {
        if fence == 0 { Self::Any } else { Self::Made(Revision(fence)) }
    }
}

/// Builds a transaction that writes and reads the row of a place, existing or not, if it has not changed
/// since `seen` was read.
fn touch(key: &Key, lease: LeaseId, value: Option<&Bytes>, seen: Option<&KvRow>) -> Txn {
    let value = value.or(seen.map(|row| &row.value)).cloned().unwrap_or_default();
    let put = Put {
        key: key.clone(),
        value,
        flags: seen.map_or(0, |row| row.flags),
        lease: Some(lease),
        guard: Guard::Always,
        repeat: Repeat::Write,
    };
    write_if_unchanged(key, seen, TxnOp::Put(put))
}

fn write_if_unchanged(key: &Key, seen: Option<&KvRow>, write: TxnOp) -> Txn {
    let read = ReadKeys { range: KeyRange::one(key.clone()), revision: None, limit: None, required: false };
    Txn {
        when: vec![Compare {
            range: KeyRange::one(key.clone()),
            relation: Relation::Equal,
            operand: Operand::ModRevision(seen.map_or(Revision(0), |row| row.mod_revision)),
        }],
        then: vec![write, TxnOp::Read(read)],
        otherwise: Vec::new(),
    }
}

/// View for this server's own decisions, which don't depend on the client's rights.
fn own_view(registry: &Arc<dyn Registry>) -> View {
    registry.newest_view(&Context::new(Dialect::Internal))
}

fn place_is_locked() -> Error {
    let text = "the key of this lease's place is locked, or in the lock delay of an earlier lease with the same \
                id: use a lease with another id";
    Rejection::Invalid(text.into()).into()
}

fn place_may_remain(why: &dyn Display) -> Error {
    let text =
        format!("the place may still be in the queue and get the lock: call again, or release it ({why})");
    Error::Unknown(text.into())
}

/// Failure of a call that has entered a queue.
#[derive(Debug)]
pub enum PlaceFailure {
    /// The error tells the outcome: the place is gone, or the error is [`Error::Unknown`].
    Plain(Error),
    /// The place is kept on purpose, although the error says that nothing was written.
    Kept(Error),
}

impl From<Error> for PlaceFailure {
    fn from(error: Error) -> Self {
        Self::Plain(error)
    }
}

impl PlaceFailure {
    /// Converts it for an API that can't tell a client that its place is kept.
    pub fn into_error(self) -> Error {
        match self {
            Self::Plain(error) => error,
            Self::Kept(error) => place_may_remain(&error),
        }
    }
}

/// Attempt of one call to take a place. Contains the place as this call wrote it, and releases it when the
/// call ends, unless it must be kept; see the module documentation.
pub struct PlaceAttempt {
    registry: Arc<dyn Registry>,
    cx: Context,
    queue: Queue,
    lease: LeaseId,
    place: QueuePlace,
    /// This attempt created the place.
    is_made: bool,
    /// Release the place when this value is dropped.
    leaves: bool,
}

impl PlaceAttempt {
    /// Enters a queue. This continues after the client cancels the call, because only its result shows which
    /// place to release.
    pub async fn begin(
        registry: &Arc<dyn Registry>,
        cx: &Context,
        (queue, lease): (&Queue, LeaseId),
        value: Option<Bytes>,
        keep: bool,
    ) -> Result<Self, Error> {
        let registry = registry.clone();
        let cx = cx.clone();
        let queue = queue.clone();
        // One task per call, which ends at the call's deadline. A result that nothing receives is dropped and
        // releases the place.
        let entering = tokio::spawn(async move {
            let place = queue.enter(&registry, &cx, lease, value).await?;
            let is_made = place.row.create_revision == place.row.mod_revision;
            Ok(Self { registry, cx, queue, lease, place, is_made, leaves: is_made && !keep })
        });
        match entering.await {
            Ok(entered) => entered,
            Err(ended) => match ended.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(place_may_remain(&Error::ShuttingDown)),
            },
        }
    }

    /// Waits until the place is the first, or until the timeout. `None` if the place was released in the
    /// meantime.
    pub async fn wait(&mut self, until: Instant) -> Result<Option<QueuePosition>, Error> {
        loop {
            let entry = (&self.place, self.lease);
            let waited = self.queue.wait(&self.registry, &self.cx, entry, until).await?;
            let Some(position) = waited else {
                return Ok(None);
            };
            let seen = &position.place.row;
            let key = &self.place.key;
            let claim = if !position.is_first() {
                return Ok(Some(position));
            } else if seen.lock != Some(self.lease) && self.has_lock_delay()? {
                // Tells the core that this place holds the lock, so that the delay applies to it.
                let locking = Locking { key: key.clone(), lease: self.lease, content: None };
                write_if_unchanged(key, Some(seen), TxnOp::Lock(locking))
            } else if seen.mod_revision != self.place.row.mod_revision {
                // Another attempt has entered since and might release the place.
                touch(key, self.lease, None, Some(seen))
            } else {
                return Ok(Some(position));
            };
            if let Some(place) =
                self.queue.write(&self.registry, &self.cx.with_default_deadline(), claim).await?
            {
                self.place = place.clone();
                return Ok(Some(QueuePosition { place, ..position }));
            }
        }
    }

    fn has_lock_delay(&self) -> Result<bool, Error> {
        let terms = own_view(&self.registry).ask(&OneLease(self.lease))?.value.and_then(|lease| lease.terms);
        Ok(terms.is_some_and(|terms| terms.lock_delay > Ttl(0)))
    }

    /// Returns the rejection that names a data key before the place, which would never become the first.
    pub fn data_key_ahead(&self) -> Option<Rejection> {
        // This server has applied the write of the place, and so everything before it. A client that may not
        // read the queue is refused when it waits.
        let query = NoDataKeyAhead { queue: self.queue.places(), place: self.place.clone() };
        self.registry.newest_view(&self.cx).ask(&query).ok()?.value.err()
    }

    /// Keeps the place.
    pub fn stay(mut self) {
        self.leaves = false;
    }

    /// Releases the place, even if another call created it, unless another call has entered it since.
    ///
    /// # Errors
    /// [`Error::Unknown`] if the place may still exist.
    pub async fn give_up(mut self) -> Result<(), Error> {
        self.leaves = false;
        self.leaving().await.unwrap_or_else(|_| Err(place_may_remain(&Error::ShuttingDown)))
    }

    /// Ends an attempt whose wait has failed. Releases the place unless it must be kept.
    pub async fn fail(mut self, error: Error) -> PlaceFailure {
        if matches!(error, Error::Refused(Rejection::UnknownLease(_))) {
            return PlaceFailure::Plain(error);
        }
        // A client that is refused doesn't call again, and knows no fencing number to release a new place with.
        self.leaves |= self.is_made && matches!(error, Error::Refused(_));
        if !self.leaves {
            return PlaceFailure::Kept(error);
        }
        // The release would only time out. It is tried when the attempt is dropped, and the client can
        // continue at another server meanwhile.
        if !*self.registry.ready().borrow() {
            return PlaceFailure::Plain(place_may_remain(&error));
        }
        PlaceFailure::Plain(self.give_up().await.err().unwrap_or(error))
    }

    /// Starts the release in a task. There is at most one for each call that waited.
    fn leaving(&self) -> JoinHandle<Result<(), Error>> {
        let registry = self.registry.clone();
        // Only this server knows of the release, so it waits for a leader as long as it may.
        let cx = Context { fails_fast: false, ..self.cx.with_default_deadline() };
        let (queue, lease, place) = (self.queue.clone(), self.lease, self.place.clone());
        let touched = PlaceSelector::Touched(place.row.mod_revision);
        tokio::spawn(async move {
            let left = match queue.leave(&registry, &cx, lease, touched).await {
                // The credential has ended during the wait. The server takes back what it wrote for this call.
                Err(Error::Refused(Rejection::Forbidden(_))) => {
                    let own = Context { dialect: Dialect::Internal, credential: None, ..cx };
                    queue.leave(&registry, &own, lease, touched).await
                }
                left => left,
            };
            left.map_err(|error| place_may_remain(&error))?;
            let row = own_view(&registry).ask(&GetKey(place.key))?.value;
            if row.is_some_and(|row| row.create_revision == place.row.create_revision) {
                return Err(place_may_remain(&"another call has written it"));
            }
            Ok(())
        })
    }
}

impl Drop for PlaceAttempt {
    fn drop(&mut self) {
        if self.leaves {
            drop(self.leaving());
        }
    }
}
