//! Queries on leases.

use super::{Answer, LARGE_ROWS, Query, has_many_rows};
use crate::{
    access::{Access, Need, Reader, Resource, Secrecy},
    command::LeaseTerms,
    event::Topic,
    id::{Index, Key, LeaseId, NodeName},
    kv::KeyRange,
    lease::TtlText,
    state::State,
    table::Table,
    time::Ttl,
};

/// Lease as queries return it. The deadline is not included, because renewals move it without raising any
/// index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// Id of the lease.
    pub id: LeaseId,
    /// Time to live, counted from the last renewal. `None` if the lease ends with its node or a check.
    pub ttl: Option<Ttl>,
    /// Terms of the lease. `None` for a plain lease.
    pub terms: Option<LeaseTerms>,
    /// Index at which the lease was created.
    pub create_index: Index,
}

impl LeaseView {
    /// Node with which the lease ends.
    fn node(&self) -> Option<&NodeName> {
        self.terms.as_ref()?.node.as_ref()
    }

    fn of(state: &State, id: LeaseId) -> Option<Self> {
        let row = state.leases().get(id)?;
        Some(Self {
            id,
            ttl: row.lives(),
            terms: state.leases().terms(id).cloned(),
            create_index: row.create_index,
        })
    }
}

/// One lease.
#[derive(Clone, Copy, Debug)]
pub struct OneLease(pub LeaseId);

impl Query for OneLease {
    type Value = Option<LeaseView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Leases], LeaseView::of(state, self.0))
    }

    fn restrict(&self, lease: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        // Whoever knows the id of a plain lease has made it, or got it from its owner.
        if let Some(node) = lease.as_ref().and_then(LeaseView::node) {
            reader.require(Need::named(Access::Read, Resource::Session, node.as_str()))?;
        }
        Ok(lease)
    }
}

/// Remaining time of a lease, and the keys that depend on it.
#[derive(Clone, Copy, Debug)]
pub struct LeaseUsage {
    /// Id of the lease.
    pub lease: LeaseId,
    /// Greatest number of keys, and of locked keys, in the answer.
    pub limit: usize,
}

/// Remaining time of a lease, and the first of the keys that depend on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseUsageView {
    /// Time until the lease ends if it is not renewed. Renewals change it without raising any index. `None`
    /// if the lease has no time to live, or doesn't exist.
    pub remaining: Option<Ttl>,
    /// Keys that end with the lease, in byte order.
    pub keys: Vec<Key>,
    /// Number of keys that end with the lease, regardless of the limit.
    pub keys_count: usize,
    /// Keys whose lock the lease holds, in byte order.
    pub locks: Vec<Key>,
    /// Number of locks that the lease holds, regardless of the limit.
    pub locks_count: usize,
}

impl Query for LeaseUsage {
    type Value = LeaseUsageView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let kv = state.kv();
        let lease = self.lease;
        let deadline = state.lease_deadline(lease);
        let usage = LeaseUsageView {
            remaining: deadline.map(|deadline| deadline.since(state.time())),
            keys: kv.of_lease(lease).take(self.limit).cloned().collect(),
            keys_count: kv.count_of_lease(lease),
            locks: kv.locked_by(lease).take(self.limit).cloned().collect(),
            locks_count: kv.count_locked_by(lease),
        };
        // Any key may depend on the lease.
        Answer::new(state, vec![Topic::Leases, Topic::Keys(KeyRange::all())], usage)
    }

    fn restrict(&self, mut usage: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        usage.keys.retain(|key| reader.sees(reader.may_read_key(key)));
        usage.locks.retain(|key| reader.sees(reader.may_read_key(key)));
        Ok(usage)
    }
}

/// Leases by id, optionally filtered and limited.
#[derive(Clone, Debug, Default)]
pub struct AllLeases {
    /// Returns only leases that end with this node.
    pub node: Option<NodeName>,
    /// Returns only leases with an id greater than this one.
    pub after: Option<LeaseId>,
    /// Greatest number of leases in the answer. `None` gives all.
    pub limit: Option<usize>,
}

impl Query for AllLeases {
    type Value = Vec<LeaseView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let ids: Box<dyn Iterator<Item = LeaseId>> = match &self.node {
            Some(node) => {
                let of_node = state.leases().on_node(node);
                Box::new(of_node.filter(|id| self.after.is_none_or(|after| *id > after)))
            }
            None => Box::new(state.leases().ids_after(self.after)),
        };
        let found =
            ids.take(self.limit.unwrap_or(usize::MAX)).filter_map(|id| LeaseView::of(state, id)).collect();
        self.head(state).with(found)
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Leases], ())
    }

    fn is_large(&self, state: &State) -> bool {
        self.limit.is_none_or(|limit| limit > LARGE_ROWS)
            && has_many_rows(state.leases().ids_after(self.after))
    }

    fn restrict(&self, mut leases: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        if self.limit.is_some() {
            reader.require(Need::all(Access::Read, Resource::Session))?;
        }
        leases.retain(|lease| {
            let node = lease.node().map_or("", NodeName::as_str);
            reader.sees(reader.may_read(Resource::Session, node.as_bytes()))
        });
        Ok(leases)
    }
}

/// Query on leases, with the texts in which clients wrote their times to live.
#[derive(Clone, Copy, Debug)]
pub struct WithTtlTexts<Q>(pub Q);

/// Texts of times to live, for the leases of an answer.
#[derive(Clone, Debug)]
pub struct TtlTexts(Table<LeaseId, TtlText>);

impl TtlTexts {
    /// Text of a lease's time to live. `None` if it was created without one.
    pub fn of(&self, lease: &LeaseView) -> Option<&str> {
        self.0.get(&lease.id).map(|text| &*text.0)
    }
}

impl<Q: Query> Query for WithTtlTexts<Q> {
    type Value = (Q::Value, TtlTexts);

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let Answer { value, index, interest, is_restricted } = self.0.ask(state);
        // The clone shares all rows.
        let texts = TtlTexts(state.leases().ttl_texts.clone());
        Answer { value: (value, texts), index, interest, is_restricted }
    }

    fn head(&self, state: &State) -> Answer<()> {
        self.0.head(state)
    }

    fn is_large(&self, state: &State) -> bool {
        self.0.is_large(state)
    }

    // A text is found only through a lease that the reader has got.
    fn restrict(&self, (leases, texts): Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok((self.0.restrict(leases, reader)?, texts))
    }

    fn secrecy(&self) -> Secrecy {
        self.0.secrecy()
    }
}
