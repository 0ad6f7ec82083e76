//! Hashes of the keys and their history, by which operators compare members.

use prost::Message;
use spine_core::{
    ChangesFrom, KeyRange, Rejection, Revision, StoreStatus,
    kv::{KeyChange, RangeRead},
};
use spine_etcd_proto::etcdserverpb as pb;
use spine_registry::{View, workers::Effort};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::{
    call::Call,
    decode, encode,
    kv::RangePieces,
    limits,
    status::{self, Result},
};

/// Start of every hash, as in etcd. With it the hash of an empty store isn't 0, which JSON would leave out.
const SEED: &[u8] = b"key";

/// Queue of the calls that hash the whole store.
pub(crate) struct HashTurns(Semaphore);

impl HashTurns {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(limits::HASHES_MAX))
    }

    async fn take(&self) -> Result<SemaphorePermit<'_>> {
        let turn = timeout(limits::HASH_WAIT_MAX, self.0.acquire()).await;
        Ok(turn.map_err(|_| status::too_many_requests())?.expect("it is never closed"))
    }
}

/// Hashes the keys of this server as they were at a revision, and their changes since the last compaction.
/// Two servers give the same hash for the same revision and the same compacted revision.
pub(crate) async fn hash_kv(call: Call, request: pb::HashKvRequest) -> Result<pb::HashKvResponse> {
    call.require_operator()?;
    let api = call.api.clone();
    let _turn = api.hashes.take().await?;
    // A server that has just restarted may not have its keys yet.
    let call = call.serializable(true);
    let mut view = call.consistent_view().await?;
    let held = view.hold(api.memory());
    let compacted = view.ask(&StoreStatus)?.value.compacted;
    let revision = decode::revision(request.revision).unwrap_or(view.revision());
    let mut response = pb::HashKvResponse {
        hash: crc32c::crc32c(SEED),
        compact_revision: match compacted.0 {
            0 => -1,
            compacted => compacted.cast_signed(),
        },
        hash_revision: revision.0.cast_signed(),
        ..Default::default()
    };
    if revision > view.revision() {
        return Err(Rejection::FutureRevision { asked: revision, newest: view.revision() }.into());
    }

    let read = RangeRead { revision: Some(revision), ..RangeRead::of(KeyRange::all()) };
    let client = call.client();
    let mut pieces = RangePieces::select(&call, &view, read).await?;
    let encode = |mut piece: pb::RangeResponse| (piece.header.take(), piece.encode_to_vec());
    while let Some(((header, bytes), rest)) = pieces.next_in_turn(&api, &client, encode).await {
        held.check()?;
        pieces = rest;
        response.header = header;
        response.hash = crc32c::crc32c_append(response.hash, &bytes);
    }

    let mut hashed = compacted;
    while hashed < revision {
        let step = move || (next_changes(&view, hashed.next(), revision), view);
        let (next, same) = api.workers().make(&client, Effort::Brief, step).await;
        held.check()?;
        let (sum, through) = next?;
        response.hash = response.hash.wrapping_add(sum);
        (hashed, view) = (through, same);
    }
    Ok(response)
}

pub(crate) async fn hash(call: Call, _: pb::HashRequest) -> Result<pb::HashResponse> {
    let pb::HashKvResponse { header, hash, .. } = hash_kv(call, pb::HashKvRequest::default()).await?;
    Ok(pb::HashResponse { header, hash })
}

/// Hash of the next batch of changes up to the revision `last`, and the revision at which the batch ends. It
/// is a sum, so it doesn't depend on where a server's batches end.
fn next_changes(view: &View, from: Revision, last: Revision) -> Result<(u32, Revision)> {
    let batch = view.ask(&ChangesFrom { from, is_wanted: &|_| true })?.value?;
    let changes = batch.changes.iter().filter(|change| change.revision <= last);
    Ok((changes.map(of_change).fold(0, u32::wrapping_add), batch.through))
}

/// Hash of a change. The row after it is left out: it is the row before the next change, or the key's newest.
fn of_change(KeyChange { revision, key, before, .. }: &KeyChange) -> u32 {
    let row = before.as_ref().map(|row| encode::key_value(key, row).encode_to_vec());
    [&revision.0.to_be_bytes()[..], key, &row.unwrap_or_default()].into_iter().fold(0, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hash_waits_for_its_turn_but_not_for_long() {
        let (turns, began) = (HashTurns::new(), Instant::now());
        let running = join_all((0..limits::HASHES_MAX).map(|_| turns.take())).await;
        assert_eq!(turns.take().await.unwrap_err().0.message(), "etcdserver: too many requests");
        assert_eq!(began.elapsed(), limits::HASH_WAIT_MAX);
        let (next, ()) = tokio::join!(turns.take(), async { drop(running) });
        assert!(next.is_ok());
    }
}
