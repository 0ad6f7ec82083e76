//! Rows and results of the core, as messages.

use std::sync::Arc;

use spine_core::{
    Key, KvRow, LeaseId, Revision,
    etcd::{KeyOpResult, TxnResult},
    kv::KeyChange,
};
use spine_etcd_proto::{
    etcdserverpb::{self as pb, ResponseHeader, response_op::Response},
    mvccpb::{Event, KeyValue, event::EventType},
};

#[expect(clippy::cast_possible_truncation, reason = "leases of other APIs have longer ids")]
pub(crate) fn lease_id(id: LeaseId) -> i64 {
    (id.0 as u64).cast_signed()
}

pub(crate) fn key_value(key: &Key, row: &KvRow) -> KeyValue {
    KeyValue {
        key: key.clone(),
        create_revision: row.create_revision.0.cast_signed(),
        mod_revision: row.mod_revision.0.cast_signed(),
        version: row.version.cast_signed(),
        value: row.value.clone(),
        lease: row.lease.map_or(0, lease_id),
    }
}

fn key_values(rows: &[(Key, Arc<KvRow>)]) -> Vec<KeyValue> {
    rows.iter().map(|(key, row)| key_value(key, row)).collect()
}

pub(crate) fn event(change: &KeyChange, with_previous: bool) -> Event {
    let KeyChange { revision, key, before, after } = change;
    let tombstone =
        || KeyValue { key: key.clone(), mod_revision: revision.0.cast_signed(), ..KeyValue::default() };
    Event {
        r#type: if after.is_some() { EventType::Put } else { EventType::Delete }.into(),
        kv: Some(after.as_ref().map_or_else(tombstone, |row| key_value(key, row))),
        prev_kv: before.as_ref().filter(|_| with_previous).map(|row| key_value(key, row)),
    }
}

pub(crate) fn txn(header: Option<ResponseHeader>, result: &TxnResult) -> pb::TxnResponse {
    let inner = |(revision, result): &(Revision, KeyOpResult)| {
        let header = ResponseHeader { revision: revision.0.cast_signed(), ..ResponseHeader::default() };
        let response = Some(op(Some(header), result));
        pb::ResponseOp { response }
    };
    pb::TxnResponse { header, succeeded: result.held, responses: result.results.iter().map(inner).collect() }
}

pub(crate) fn op(header: Option<ResponseHeader>, result: &KeyOpResult) -> Response {
    match result {
        KeyOpResult::Read { rows, count, more } => Response::ResponseRange(pb::RangeResponse {
            header,
            kvs: key_values(rows),
            more: *more,
            count: count.cast_signed(),
        }),
        KeyOpResult::Put(previous) => Response::ResponsePut(pb::PutResponse {
            header,
            prev_kv: previous.as_ref().map(|(key, row)| key_value(key, row)),
        }),
        KeyOpResult::Deleted { count, previous } => Response::ResponseDeleteRange(pb::DeleteRangeResponse {
            header,
            deleted: count.cast_signed(),
            prev_kvs: key_values(previous),
        }),
        KeyOpResult::Txn(inner) => Response::ResponseTxn(txn(header, inner)),
    }
}
