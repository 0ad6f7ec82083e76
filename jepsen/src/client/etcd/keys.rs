//! Keys and transactions through etcd's API.
//!
//! A request that changes nothing has no revision of its own, so its response is recorded without one.

use bytes::Bytes;
use spine_etcd_proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        kv_client::KvClient,
        request_op::Request as Op,
        response_op::Response as OpResult,
    },
    mvccpb::KeyValue,
};
use tonic::transport::Channel;

use super::{Etcd, message, prefix_end, revision, row, stored};
use crate::{
    client::{Failure, lease::written, members, text},
    history::{ConflictCheck, Response, Step, Transaction, list_of, list_text},
};

impl Etcd {
    pub(super) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        message(self.kv().range(self.request(request)).await)
    }

    /// Reads a key as a part of another operation. The caller decides whether an error leaves that in doubt.
    pub(super) async fn get(&self, key: &str) -> Result<Option<KeyValue>, String> {
        let answer = self.range(one_key(key, false)).await;
        Ok(answer.map_err(Failure::into_text)?.kvs.pop())
    }

    pub(super) async fn read(&self, key: &str, stale: bool) -> Result<Response, Failure> {
        let answer = self.range(one_key(key, stale)).await?;
        Ok(Response::Row { row: answer.kvs.first().map(row), applied: Some(revision(answer.header)) })
    }

    pub(super) async fn list(&self, prefix: &str, stale: bool) -> Result<Response, Failure> {
        let answer = self.range(below(prefix, stale)).await?;
        Ok(Response::Rows {
            rows: answer.kvs.iter().map(row).collect(),
            applied: Some(revision(answer.header)),
        })
    }

    pub(super) async fn members(&self, set: &str, stale: bool) -> Result<Response, Failure> {
        let request = RangeRequest { keys_only: true, ..below(set, stale) };
        let answer = self.range(request).await?;
        Ok(Response::Members {
            members: members(set, answer.kvs.iter().map(|kv| text(&kv.key))),
            applied: Some(revision(answer.header)),
        })
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> Result<Response, Failure> {
        let answer = message(self.kv().put(self.request(put(key, value))).await)?;
        Ok(written(true, Some(revision(answer.header))))
    }

    pub(super) async fn compare_and_set(
        &self,
        key: &str,
        expected: u64,
        value: &str,
    ) -> Result<Response, Failure> {
        let unchanged = equals(key, TargetUnion::ModRevision(expected.cast_signed()));
        let request = txn(vec![unchanged], [Op::RequestPut(put(key, value))]);
        let answer = message(self.kv().txn(self.request(request)).await)?;
        let done = answer.succeeded;
        Ok(written(done, done.then(|| revision(answer.header))))
    }

    pub(super) async fn delete(&self, key: &str, range_end: Bytes) -> Result<Response, Failure> {
        let request = DeleteRangeRequest { key: key.to_owned().into(), range_end, prev_kv: false };
        let answer = message(self.kv().delete_range(self.request(request)).await)?;
        Ok(Response::Deleted {
            count: Some(answer.deleted.cast_unsigned()),
            index: (answer.deleted > 0).then(|| revision(answer.header)),
        })
    }

    /// Reads the lists to append to, and then sends a transaction on the condition that they are unchanged.
    pub(super) async fn transact(&self, transaction: &Transaction) -> Result<Response, Failure> {
        let (mut conditions, mut ops) = (Vec::new(), Vec::new());
        for step in &transaction.steps {
            ops.push(match step {
                Step::Read { key } => Op::RequestRange(one_key(key, false)),
                Step::Append { key, elements } => {
                    let before = self.get(key).await.map_err(Failure::Fail)?;
                    let mut longer = list(before.as_ref());
                    longer.extend(elements);
                    conditions.push(equals(key, expected(before, transaction.expecting)));
                    Op::RequestPut(put(key, &list_text(&longer)))
                }
            });
        }
        let answer = message(self.kv().txn(self.request(txn(conditions, ops))).await)?;
        if !answer.succeeded {
            return Err(Failure::Fail("a list was changed meanwhile".to_owned()));
        }
        let lists = answer.responses.iter().filter_map(|op| match &op.response {
            Some(OpResult::ResponseRange(range)) => Some(list(range.kvs.first())),
            _ => None,
        });
        let lists: Vec<_> = lists.collect();
        if lists.len() != transaction.reads().count() {
            return Err(Failure::Unknown("the response doesn't match the transaction".to_owned()));
        }
        Ok(Response::Transacted { lists, index: Some(revision(answer.header)) })
    }
}

fn list(kv: Option<&KeyValue>) -> Vec<u64> {
    kv.map_or_default(|kv| list_of(&text(&kv.value)))
}

/// Returns the property by which a transaction detects a change of a list.
fn expected(before: Option<KeyValue>, check: ConflictCheck) -> TargetUnion {
    match (before, check) {
        (None, _) => TargetUnion::CreateRevision(0),
        (Some(kv), ConflictCheck::Index) => TargetUnion::ModRevision(kv.mod_revision),
        (Some(kv), ConflictCheck::Value) => TargetUnion::Value(kv.value),
        // etcd has no guards. No list is deleted, so its version identifies its content.
        (Some(kv), ConflictCheck::Guard) => TargetUnion::Version(kv.version),
    }
}

fn equals(key: &str, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.to_owned().into(),
        target_union: Some(operand),
        range_end: Bytes::new(),
    }
}

fn one_key(key: &str, serializable: bool) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), serializable, ..RangeRequest::default() }
}

fn below(prefix: &str, serializable: bool) -> RangeRequest {
    RangeRequest { range_end: prefix_end(prefix), ..one_key(prefix, serializable) }
}

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: stored(value), ..PutRequest::default() }
}

pub(super) fn txn(compare: Vec<Compare>, ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let ops = ops.into_iter().map(|op| RequestOp { request: Some(op) });
    TxnRequest { compare, success: ops.collect(), failure: Vec::new() }
}
