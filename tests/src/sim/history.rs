//! Operations of the clients and their results, by time. The oracle checks them.
//!
//! An operation is *failed* only if it certainly had no effect. An operation that ended without a response is
//! *unknown*: it may take effect once, now or later.

use std::{
    cell::{Ref, RefCell},
    fmt,
    rc::Rc,
    time::Duration,
};

use spine_tests::trace::Trace;

use crate::world;

/// Number of an operation. A write stores its operation's number, so no two writes store the same value.
pub(crate) type OpId = u64;

/// Operation that a client requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Store the operation's number under a key, if the guard holds.
    Put { key: String, guard: Guard },
    /// Delete a key.
    Delete { key: String },
    /// Read one key.
    Get { key: String, stale: bool },
    /// Read all keys with a prefix.
    List { prefix: String, stale: bool },
    /// Register the client's instance with its TTL check, which passes from then on.
    Register,
    /// Renew the TTL check of the client's instance.
    Report,
    /// Read the status of the client's instance.
    ReadStatus,
}

/// Condition of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// No condition.
    Always,
    /// The key doesn't exist.
    Absent,
    /// The key's row was last changed at this index.
    Index(u64),
}

/// A key and its value, as a client read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) key: String,
    /// Operation that wrote the value.
    pub(crate) value: OpId,
    /// Index of that write.
    pub(crate) index: u64,
}

/// Result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// No result yet.
    Open,
    /// Applied at this index.
    Written { index: u64 },
    /// Rejected at this index, because the guard did not hold.
    GuardFailed { index: u64 },
    /// Rows in the state at this index.
    Rows { at: u64, rows: Vec<Row> },
    /// Status of the instance in the state at this index: `Some(true)` if it passes, `None` if there is no
    /// instance.
    InstanceStatus { at: u64, passes: Option<bool> },
    /// Certainly without effect.
    Failed,
    /// Possibly applied: there was no response.
    Unknown,
}

/// One operation of a client.
#[derive(Clone, Debug)]
pub(crate) struct Op {
    pub(crate) id: OpId,
    pub(crate) client: usize,
    /// Server that received the request.
    pub(crate) node: usize,
    pub(crate) action: Action,
    pub(crate) invoked: Duration,
    pub(crate) returned: Duration,
    pub(crate) outcome: Outcome,
}

impl Op {
    /// Returns whether it may have changed something.
    pub(crate) fn may_write(&self) -> bool {
        let writes = matches!(
            self.action,
            Action::Put { .. } | Action::Delete { .. } | Action::Register | Action::Report
        );
        writes && matches!(self.outcome, Outcome::Open | Outcome::Unknown | Outcome::Written { .. })
    }

    /// Index of the state that the response stands for, if there was one.
    pub(crate) fn index(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Written { index } | Outcome::GuardFailed { index } => Some(index),
            Outcome::Rows { at, .. } | Outcome::InstanceStatus { at, .. } => Some(at),
            Outcome::Open | Outcome::Failed | Outcome::Unknown => None,
        }
    }

    /// Returns whether the response must include everything that was acknowledged before the operation began.
    pub(crate) fn is_linearizable(&self) -> bool {
        !matches!(self.action, Action::Get { stale: true, .. } | Action::List { stale: true, .. })
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, client, node, action, invoked, returned, outcome } = self;
        write!(
            f,
            "op {id} of client {client} at n{node}, {}..{} ms: {action:?} -> {outcome:?}",
            invoked.as_millis(),
            returned.as_millis()
        )
    }
}

/// A change of a key, as a watch sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyChange {
    pub(crate) index: u64,
    pub(crate) key: String,
    /// Operation that wrote the previous value; `None` if the key did not exist.
    pub(crate) before: Option<OpId>,
    /// Operation that wrote the new value; `None` if the key was deleted.
    pub(crate) after: Option<OpId>,
}

/// Changes that one watch sent, from its beginning to its end.
#[derive(Clone, Debug)]
pub(crate) struct WatchRecord {
    pub(crate) node: usize,
    pub(crate) prefix: String,
    /// Index after which the watch began.
    pub(crate) from: u64,
    /// Index up to which all changes were received.
    pub(crate) through: u64,
    pub(crate) changes: Vec<KeyChange>,
}

/// The history. Clones share it.
#[derive(Clone)]
pub(crate) struct History(Rc<RefCell<Inner>>);

struct Inner {
    ops: Vec<Op>,
    streams: Vec<WatchRecord>,
    trace: Trace,
}

impl History {
    /// Creates an empty history, which also records to `trace`.
    pub(crate) fn new(trace: Trace) -> Self {
        Self(Rc::new(RefCell::new(Inner { ops: Vec::new(), streams: Vec::new(), trace })))
    }

    /// Records the beginning of an operation.
    pub(crate) fn invoke(&self, client: usize, node: usize, action: Action) -> OpId {
        let mut inner = self.0.borrow_mut();
        let id = inner.ops.len() as OpId;
        let now = world::now();
        inner.ops.push(Op {
            id,
            client,
            node,
            action,
            invoked: now,
            returned: Duration::MAX,
            outcome: Outcome::Open,
        });
        id
    }

    /// Records the result of an operation.
    pub(crate) fn finish(&self, id: OpId, outcome: Outcome) {
        let mut inner = self.0.borrow_mut();
        let at = usize::try_from(id).expect("operation numbers are indexes of the list");
        inner.ops[at].returned = world::now();
        inner.ops[at].outcome = outcome;
        let line = inner.ops[at].to_string();
        inner.trace.record("client", format_args!("{line}"));
    }

    /// Records the beginning of a watch, and returns the watch's number.
    pub(crate) fn open_stream(&self, node: usize, prefix: &str, from: u64) -> usize {
        let mut inner = self.0.borrow_mut();
        inner.streams.push(WatchRecord {
            node,
            prefix: prefix.to_owned(),
            from,
            through: from,
            changes: Vec::new(),
        });
        inner.streams.len() - 1
    }

    /// Records changes that a watch received.
    pub(crate) fn receive(&self, stream: usize, changes: Vec<KeyChange>, through: u64) {
        let mut inner = self.0.borrow_mut();
        let (events, node) = (changes.len(), inner.streams[stream].node);
        inner.streams[stream].changes.extend(changes);
        inner.streams[stream].through = through;
        let line = format!("stream {stream} at n{node}: {events} events through {through}");
        inner.trace.record("client", format_args!("{line}"));
    }

    /// The operations so far.
    pub(crate) fn ops(&self) -> Ref<'_, [Op]> {
        Ref::map(self.0.borrow(), |inner| inner.ops.as_slice())
    }

    /// The watches so far.
    pub(crate) fn streams(&self) -> Ref<'_, [WatchRecord]> {
        Ref::map(self.0.borrow(), |inner| inner.streams.as_slice())
    }
}
