//! Queries of etcd's API. They never leave out rows: the reader may read all that it asks for, or gets
//! nothing. Nothing waits for a change of their answers, so each has the index of the state.

use std::sync::Arc;

use super::{Answer, LARGE_STEPS, Query};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy, SecretHash, UserLogin},
    etcd::{EtcdCluster, KeyOp, NestedTxn, TxnResult},
    event::Topic,
    id::{Key, LeaseId, Revision},
    kv::{KeyChanges, Kv, RangeRead, ReadContent, Selection},
    limits,
    outcome::Rejection,
    state::State,
    time::{Time, Ttl},
};

/// Number of keys above which looking at each takes so long that it delays other requests.
const MANY_KEYS: u64 = 10_000;

fn answer<T>(state: &State, value: T) -> Answer<T> {
    Answer::new(state, vec![Topic::All], value)
}

impl Query for RangeRead {
    type Value = Result<Selection, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        answer(state, state.check_not_corrupt().and_then(|()| state.kv().select(self)))
    }

    fn is_large(&self, state: &State) -> bool {
        state.kv().past_steps(self) > MANY_KEYS
            || self.visits_all() && state.kv().count(&self.range) > MANY_KEYS
    }

    fn restrict(&self, selection: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::keys(Access::Read, &self.range))?;
        Ok(selection)
    }
}

/// A transaction without writes is a query.
impl Query for NestedTxn {
    type Value = Result<TxnResult, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        answer(state, state.check_not_corrupt().and_then(|()| state.read_nested_txn(self)))
    }

    fn is_large(&self, state: &State) -> bool {
        state.nested_txn_exceeds(self, LARGE_STEPS)
    }

    fn restrict(&self, result: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        require_reads(self, reader).map(|()| result)
    }
}

/// Greatest number of rows that a transaction without writes may return, found without reading them.
#[derive(Clone, Copy, Debug)]
pub struct RowsOfTxn<'a>(pub &'a NestedTxn);

impl Query for RowsOfTxn<'_> {
    type Value = u64;

    fn ask(&self, state: &State) -> Answer<u64> {
        answer(state, rows_at_most(self.0, state.kv()).min(limits::READ_TXN_ROWS_MAX as u64))
    }

    fn restrict(&self, rows: u64, reader: &Reader<'_>) -> Result<u64, Need> {
        require_reads(self.0, reader).map(|()| rows)
    }
}

fn rows_at_most(txn: &NestedTxn, kv: &Kv) -> u64 {
    let rows = |op: &KeyOp| match op {
        KeyOp::Read(read) if read.content == ReadContent::Count => 0,
        KeyOp::Read(read) if read.range.single_key().is_some() => 1,
        KeyOp::Read(read) => {
            let deleted_since = if read.revision.is_some() { kv.old_versions() } else { 0 };
            (kv.count(&read.range) + deleted_since).min(read.limit.unwrap_or(u64::MAX))
        }
        KeyOp::Txn(inner) => rows_at_most(inner, kv),
        KeyOp::Put(_) | KeyOp::Delete(_) => 0,
    };
    txn.then.iter().map(rows).sum::<u64>().max(txn.otherwise.iter().map(rows).sum())
}

fn require_reads(txn: &NestedTxn, reader: &Reader<'_>) -> Result<(), Need> {
    for compare in &txn.when {
        reader.require(Need::keys(Access::Read, &compare.range))?;
    }
    txn.ops().try_for_each(|op| match op {
        KeyOp::Read(read) => reader.require(Need::keys(Access::Read, &read.range)),
        KeyOp::Txn(inner) => require_reads(inner, reader),
        KeyOp::Put(_) | KeyOp::Delete(_) => Ok(()),
    })
}

fn require_key(key: &Key, reader: &Reader<'_>) -> Result<(), Need> {
    reader.require(Need::one(Access::Read, Resource::Key, key.clone()))
}

/// Next changes of keys from a revision on.
pub struct ChangesFrom<'a> {
    /// First revision.
    pub from: Revision,
    /// Selects the keys.
    pub is_wanted: &'a (dyn Fn(&Key) -> bool + Sync),
}

impl Query for ChangesFrom<'_> {
    type Value = Result<KeyChanges, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        answer(state, state.kv().changes_from(self.from, self.is_wanted))
    }

    fn restrict(&self, batch: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        for change in batch.iter().flat_map(|batch| &batch.changes) {
            require_key(&change.key, reader)?;
        }
        Ok(batch)
    }
}

/// Leases with a time to live whose ids have at most 64 bits.
#[derive(Clone, Copy, Debug)]
pub struct TimedLeases {
    /// Returns only this lease.
    pub only: Option<LeaseId>,
    /// True if the answer has the keys of the leases. That needs the right to read them.
    pub with_keys: bool,
}

/// Lease with its deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedLease {
    /// Id of the lease.
    pub id: LeaseId,
    /// Time to live, counted from the last renewal.
    pub ttl: Ttl,
    /// Cluster time at which it ends if it is not renewed.
    pub deadline: Time,
    /// Keys that end with it.
    pub keys: Vec<Key>,
}

impl Query for TimedLeases {
    type Value = Vec<TimedLease>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let timed = |id| {
            let keys = state.kv().of_lease(id).take_while(|_| self.with_keys);
            Some(TimedLease {
                id,
                ttl: state.leases().get(id)?.lives()?,
                deadline: state.lease_deadline(id)?,
                keys: keys.cloned().collect(),
            })
        };
        let all = state.leases().ids_after(None).take_while(|id| u64::try_from(id.0).is_ok());
        let leases = match self.only {
            Some(id) => timed(id).into_iter().collect(),
            None => all.filter_map(timed).collect(),
        };
        answer(state, leases)
    }

    fn is_large(&self, _state: &State) -> bool {
        self.only.is_none()
    }

    fn restrict(&self, leases: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        for key in leases.iter().flat_map(|lease| &lease.keys) {
            require_key(key, reader)?;
        }
        Ok(leases)
    }
}

/// Figures of the store, announced members and alarms.
#[derive(Clone, Copy, Debug)]
pub struct StoreStatus;

/// Figures of the store, announced members and alarms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStatusView {
    /// Number of keys.
    pub keys: usize,
    /// Oldest readable revision.
    pub compacted: Revision,
    /// True if the memory of all compacted versions is free.
    pub is_swept: bool,
    /// True if the state exceeds its quota.
    pub is_full: bool,
    /// See [`Governance::auth_revision`](crate::access::Governance::auth_revision).
    pub auth_revision: u64,
    /// Announced members and alarms.
    pub cluster: Arc<EtcdCluster>,
}

impl Query for StoreStatus {
    type Value = StoreStatusView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let view = StoreStatusView {
            keys: state.kv().len(),
            compacted: state.kv().compacted(),
            is_swept: state.kv().is_swept(),
            is_full: state.bytes() > state.quota(),
            auth_revision: state.governance().auth_revision(),
            cluster: state.etcd_cluster().clone(),
        };
        answer(state, view)
    }

    fn restrict(&self, status: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(status)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

/// Holder of a user's token, and the cluster time at which the token ends. Whoever has the token may know
/// both.
#[derive(Clone, Copy, Debug)]
pub struct UserToken(pub SecretHash);

impl Query for UserToken {
    type Value = Option<(UserLogin, Time)>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        answer(state, state.user_token(self.0))
    }

    fn restrict(&self, holder: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(holder)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}
