//! Requests on keys, as commands and queries of the core.

use std::ops::RangeInclusive;

use bytes::Bytes;
use spine_core::{
    Compare, Key, KeyRange, LeaseId, Operand, Relation, Revision,
    etcd::{EtcdRejection, KeyDelete, KeyOp, KeyPut, LeaseChoice, NestedTxn},
    kv::{RangeRead, ReadContent, SortField, SortOrder},
};
use spine_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{self, SortTarget},
    request_op::Request,
};

use crate::status::{self, Result};

/// Interval from `start`. An empty end means that key alone, and a zero byte means no end.
pub(crate) fn interval(start: Key, end: Key) -> KeyRange {
    match &end[..] {
        [] => KeyRange::one(start),
        [0] => KeyRange { start, end: None },
        _ => KeyRange { start, end: Some(end) },
    }
}

pub(crate) fn key(key: Key) -> Result<Key> {
    if key.is_empty() {
        return Err(status::invalid("key is not provided"));
    }
    Ok(key)
}

pub(crate) fn lease_id(id: i64) -> LeaseId {
    LeaseId(id.cast_unsigned().into())
}

/// Lease of a key. 0 means none.
pub(crate) fn lease(id: i64) -> Option<LeaseId> {
    (id != 0).then(|| lease_id(id))
}

/// Revision, unless the number is 0 or negative.
pub(crate) fn revision(number: i64) -> Option<Revision> {
    (number > 0).then_some(Revision(number.cast_unsigned()))
}

/// Filter on revisions. A bound of 0 is none.
fn revisions(min: i64, max: i64) -> Option<RangeInclusive<Revision>> {
    let last = if max == 0 { Revision(u64::MAX) } else { revision(max).unwrap_or_default() };
    (min != 0 || max != 0).then(|| revision(min).unwrap_or_default()..=last)
}

pub(crate) fn range(request: pb::RangeRequest) -> Result<RangeRead> {
    let invalid = |_| status::invalid("invalid sort option");
    let range = interval(key(request.key)?, request.range_end);
    let direction = range_request::SortOrder::try_from(request.sort_order).map_err(invalid)?;
    let order = SortOrder {
        by: match SortTarget::try_from(request.sort_target).map_err(invalid)? {
            SortTarget::Key => SortField::Key,
            SortTarget::Version => SortField::Version,
            SortTarget::Create => SortField::Created,
            SortTarget::Mod => SortField::Modified,
            SortTarget::Value => SortField::Value,
        },
        descending: direction == range_request::SortOrder::Descend,
    };
    Ok(RangeRead {
        range,
        revision: revision(request.revision),
        created: revisions(request.min_create_revision, request.max_create_revision),
        modified: revisions(request.min_mod_revision, request.max_mod_revision),
        order,
        limit: (request.limit > 0).then_some(request.limit.cast_unsigned()),
        content: match (request.count_only, request.keys_only) {
            (true, _) => ReadContent::Count,
            (false, true) => ReadContent::Keys,
            (false, false) => ReadContent::Rows,
        },
    })
}

pub(crate) fn put(request: pb::PutRequest) -> Result<KeyPut> {
    let key = key(request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::invalid("value is provided"));
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::invalid("lease is provided"));
    }
    Ok(KeyPut {
        key,
        value: (!request.ignore_value).then_some(request.value),
        lease: if request.ignore_lease { LeaseChoice::Keep } else { LeaseChoice::Set(lease(request.lease)) },
        returns_previous: request.prev_kv,
    })
}

pub(crate) fn delete(request: pb::DeleteRangeRequest) -> Result<KeyDelete> {
    Ok(KeyDelete { range: interval(key(request.key)?, request.range_end), returns_previous: request.prev_kv })
}

pub(crate) fn txn(request: pb::TxnRequest) -> Result<NestedTxn> {
    Ok(NestedTxn {
        when: request.compare.into_iter().map(compare).collect::<Result<_>>()?,
        then: request.success.into_iter().map(op).collect::<Result<_>>()?,
        otherwise: request.failure.into_iter().map(op).collect::<Result<_>>()?,
    })
}

/// True if a server at the revision `applied` answers a read without the leader. A client may know a later
/// revision from another server, as the STM of clientv3 does; then this one must catch up first.
pub(crate) fn is_local(read: &pb::RangeRequest, applied: impl FnOnce() -> Revision) -> bool {
    read.serializable && revision(read.revision).is_none_or(|wanted| wanted <= applied())
}

/// True if a transaction only has such reads, and at least one.
pub(crate) fn has_only_local_reads(request: &pb::TxnRequest, applied: impl Fn() -> Revision) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(Request::RequestRange(read)) if is_local(read, &applied)))
}

fn op(op: pb::RequestOp) -> Result<KeyOp> {
    match op.request.ok_or(EtcdRejection::KeyNotFound)? {
        Request::RequestRange(request) => range(request).map(KeyOp::Read),
        Request::RequestPut(request) => put(request).map(KeyOp::Put),
        Request::RequestDeleteRange(request) => delete(request).map(KeyOp::Delete),
        Request::RequestTxn(request) => txn(request).map(KeyOp::Txn),
    }
}

fn compare(compare: pb::Compare) -> Result<Compare> {
    let unknown = |error| status::invalid(&format!("invalid comparison: {error}"));
    let range = interval(key(compare.key)?, compare.range_end);
    let mut relation = match CompareResult::try_from(compare.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
    };
    // Every counter is greater than a negative number, and none has reached the greatest one.
    let mut counter = |number: i64| {
        u64::try_from(number).unwrap_or_else(|_| {
            relation = match relation {
                Relation::Greater | Relation::NotEqual => Relation::NotEqual,
                Relation::Less | Relation::Equal => Relation::Equal,
            };
            u64::MAX
        })
    };
    // An operand that is missing or of another target counts as zero.
    let operand = match (CompareTarget::try_from(compare.target).map_err(unknown)?, compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(counter(version)),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(at))) => {
            Operand::CreateRevision(Revision(counter(at)))
        }
        (CompareTarget::Create, _) => Operand::CreateRevision(Revision(0)),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(at))) => {
            Operand::ModRevision(Revision(counter(at)))
        }
        (CompareTarget::Mod, _) => Operand::ModRevision(Revision(0)),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(id))) => Operand::Lease(lease(id)),
        (CompareTarget::Lease, _) => Operand::Lease(None),
    };
    Ok(Compare { range, relation, operand })
}
