//! The services `Lock` and `Election`. Both are [queues](spine_registry::queue) with the keys that etcd's
//! client libraries use, so their own locks and these exclude each other.

use bytes::Bytes;
use prost::Message;
use spine_core::{
    ChangesFrom, Compare, KeyRange, Operand, QueuePlace, Rejection, Relation, Revision,
    etcd::{KeyDelete, KeyOp, KeyPut, LeaseChoice, NestedTxn, TxnResult},
    kv::{RangeRead, Selection, SortField},
};
use spine_etcd_proto::{etcdserverpb::LeaseGrantRequest, mvccpb::KeyValue, v3electionpb as pb, v3lockpb};
use spine_registry::{
    Read,
    limits::LOCK_WAIT_MAX,
    memory::{SHORT_MESSAGE_BYTES, Use},
    queue::{PlaceAttempt, Queue},
};
use tokio::time::Instant;
use tonic::Status;

use crate::{call::Call, decode, encode, kv, lease, messages::Outbox, status::Result};

/// Time to live of the lease for a client that names none. Nobody renews it.
const DEFAULT_TTL_SECONDS: i64 = 60;

/// Takes a place in a queue, and waits until it is the first. If the client gives up, the place is released.
async fn become_first(call: &Call, name: &[u8], lease: i64, value: Option<Bytes>) -> Result<QueuePlace> {
    let queue = Queue::new(name)?.with_deeper_keys();
    let lease = decode::lease_id(match lease {
        0 => lease::grant(call.clone(), LeaseGrantRequest { ttl: DEFAULT_TTL_SECONDS, id: 0 }).await?.id,
        id => id,
    });
    let mut attempt =
        PlaceAttempt::begin(&call.api.registry, &call.cx, (&queue, lease), value, false).await?;
    loop {
        match attempt.wait(Instant::now() + LOCK_WAIT_MAX).await {
            Ok(Some(position)) if position.is_first() => {
                attempt.stay();
                return Ok(position.place);
            }
            Ok(Some(_)) => {}
            Ok(None) | Err(spine_registry::Error::Refused(Rejection::UnknownLease(_))) => {
                return Err(Status::unknown("mutex: session is expired").into());
            }
            Err(error) => return Err(attempt.fail(error).await.into_error().into()),
        }
    }
}

fn deletion(key: Bytes) -> KeyOp {
    KeyOp::Delete(KeyDelete { range: KeyRange::one(key), returns_previous: false })
}

pub(crate) async fn lock(call: Call, request: v3lockpb::LockRequest) -> Result<v3lockpb::LockResponse> {
    let QueuePlace { key, .. } = become_first(&call, &request.name, request.lease, None).await?;
    Ok(v3lockpb::LockResponse { header: call.header(), key })
}

pub(crate) async fn unlock(call: Call, request: v3lockpb::UnlockRequest) -> Result<v3lockpb::UnlockResponse> {
    let result = kv::execute(&call, deletion(decode::key(request.key)?).into()).await?;
    Ok(v3lockpb::UnlockResponse { header: call.header_at(result.revision) })
}

pub(crate) async fn campaign(call: Call, request: pb::CampaignRequest) -> Result<pb::CampaignResponse> {
    let QueuePlace { key, row } =
        become_first(&call, &request.name, request.lease, Some(request.value)).await?;
    let leader = Some(pb::LeaderKey {
        name: request.name,
        key,
        rev: row.create_revision.0.cast_signed(),
        lease: row.lease.map_or(0, encode::lease_id),
    });
    Ok(pb::CampaignResponse { header: call.header(), leader })
}

/// Executes an operation on the leader's key if that still exists. The first place stays the first until
/// then.
async fn as_leader(
    call: &Call,
    leader: Option<pb::LeaderKey>,
    op: impl FnOnce(Bytes) -> KeyOp,
) -> Result<TxnResult> {
    let leader = leader.ok_or_else(|| Status::unknown(r#""leader" field must be provided"#))?;
    let key = decode::key(leader.key)?;
    let op = op(key.clone());
    let is_put = matches!(op, KeyOp::Put(_));
    let mut txn = NestedTxn::from(op);
    // A place without its lease is in its lock delay. A new value would make it stay for ever.
    if is_put {
        let range = KeyRange::one(key.clone());
        txn.when.push(Compare { range, relation: Relation::NotEqual, operand: Operand::Lease(None) });
    }
    txn.when.push(Compare {
        range: KeyRange::one(key),
        relation: Relation::Equal,
        operand: Operand::CreateRevision(decode::revision(leader.rev).unwrap_or(Revision(u64::MAX))),
    });
    kv::execute(call, txn).await
}

pub(crate) async fn proclaim(call: Call, request: pb::ProclaimRequest) -> Result<pb::ProclaimResponse> {
    let put = |key| {
        KeyOp::Put(KeyPut {
            key,
            value: Some(request.value),
            lease: LeaseChoice::Keep,
            returns_previous: false,
        })
    };
    let result = as_leader(&call, request.leader, put).await?;
    if !result.held {
        return Err(Status::unknown("election: not leader").into());
    }
    Ok(pb::ProclaimResponse { header: call.header_at(result.revision) })
}

pub(crate) async fn resign(call: Call, request: pb::ResignRequest) -> Result<pb::ResignResponse> {
    let result = as_leader(&call, request.leader, deletion).await?;
    Ok(pb::ResignResponse { header: call.header_at(result.revision) })
}

/// Read of the oldest key of an election.
fn leader_of(name: &[u8]) -> RangeRead {
    let mut read = RangeRead::of(KeyRange::prefix([name, b"/"].concat().into()));
    read.order.by = SortField::Created;
    read.limit = Some(1);
    read
}

fn first(mut selection: Selection) -> Option<KeyValue> {
    let mut first = None;
    selection.take_rows(|key, row| {
        first = Some(encode::key_value(key, row));
        false
    });
    first
}

pub(crate) async fn leader(call: Call, request: pb::LeaderRequest) -> Result<pb::LeaderResponse> {
    let (selection, revision) = call.read(leader_of(&request.name)).await?;
    Ok(pb::LeaderResponse {
        header: call.header_at(revision),
        kv: Some(first(selection?).ok_or_else(|| Status::unknown("election: no leader"))?),
    })
}

/// Sends the leader, and then looks at each revision that changes the election, so that no value is left out.
pub(crate) async fn observe(call: Call, request: pb::LeaderRequest, mut out: Outbox) -> Result<()> {
    let mut read = leader_of(&request.name);
    let mut subscription = call.api.registry.subscribe(&call.cx)?;
    subscription.add(0, &read.range);
    let mut at = call.consistent_view().await?.revision();
    let mut sent = None;
    loop {
        let (view, _) = subscription.newest();
        // An election that was quiet for long continues at the oldest revision that is left.
        at = at.max(view.ask(&spine_core::StoreStatus)?.value.compacted);
        read.revision = Some(at);
        let kv = first(view.ask(&read)?.value?);
        let header = call.header_at(at);
        let is_wanted = &|key: &Bytes| read.range.contains(key);
        let next = view.ask(&ChangesFrom { from: at.next(), is_wanted })?.value?;
        let is_newest = at >= view.revision();
        at = next.changes.first().map_or(next.through, |change| change.revision);
        drop(view);
        if kv.is_some() && kv != sent {
            sent.clone_from(&kv);
            send_leader(&call, &mut out, &pb::LeaderResponse { header, kv }).await?;
        }
        if is_newest {
            subscription.changed().await?;
        }
        tokio::task::yield_now().await;
    }
}

/// Sends a response to an observer. A long one waits for room, because each observer gets a copy of its own.
async fn send_leader(call: &Call, out: &mut Outbox, response: &pb::LeaderResponse) -> Result<()> {
    let _reserved = match call.encoding.memory(response.encoded_len()) {
        ..=SHORT_MESSAGE_BYTES => None,
        bytes => Some(call.api.memory().reserve(&call.client(), Use::Responses, bytes).await?),
    };
    out.push(response).await?;
    out.flush().await
}
