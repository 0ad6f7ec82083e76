//! Keys in Spine.

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream::BoxStream};
use spine_client::{
    Batch, KeyRange, Topic, WatchStream,
    proto::{self as v1, event::Change, txn_op::Op, update_mirror_request},
};
use spine_core::{
    Key, KvRow, limits,
    mirror::{Cutover, OldPosition},
};

use super::{Spine, encode};
use crate::{
    Result, condition,
    keys::{Content, Entry, KeyStore, Keys, Listing, SpineKeyStore, Update, Write, probe},
};

#[async_trait]
impl KeyStore for Spine {
    async fn list(&self, prefix: &Key) -> Result<Listing> {
        let mut scan = self.client.kv.scan(KeyRange::Prefix(prefix.clone())).await?;
        let mut keys = Keys::new();
        let mut header = None;
        while let Some(page) = scan.next().await? {
            header = header.or(page.header);
            keys.extend(page.kvs.iter().map(|kv| (detached(&kv.key), entry(kv))));
        }
        Ok(Listing { keys, position: header.unwrap_or_default().applied_index })
    }

    async fn check_reads(&self, prefixes: &[Key]) -> Result<()> {
        for prefix in prefixes {
            // Spine refuses a page of a range unless the rules allow all of it.
            self.first_page(KeyRange::Prefix(prefix.clone())).await?;
        }
        Ok(())
    }

    async fn get(&self, key: &Key) -> Result<Option<Entry>> {
        Ok(self.client.kv.get(key.clone()).await?.as_ref().map(entry))
    }

    async fn is_public(&self, key: &Key) -> Result<bool> {
        match self.client.anonymous().kv.get(key.clone()).await {
            Ok(_) => Ok(true),
            Err(spine_client::Error::Refused(refusal))
                if matches!(&*refusal.code, "no_credential" | "no_rule" | "denied") =>
            {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn follow<'a>(&'a self, prefix: &'a Key, position: u64) -> BoxStream<'a, Result<Update>> {
        // A right may be lost and come back between two checks of the inspector.
        let watch = self.client.watch.topics([Topic::prefix(prefix.clone())]).all_keys().after(position);
        let batches = watch.start().map_ok(WatchStream::into_stream).try_flatten_stream();
        batches.map_ok(update).err_into().boxed()
    }

    fn objection(&self, key: &Key, content: &Content) -> Option<&'static str> {
        let (value_bytes_max, reason) = if self.has_etcds_clients {
            (limits::LARGE_VALUE_BYTES_MAX, "Spine stores keys of up to 4 KiB and values of up to 1.5 MiB")
        } else {
            (limits::VALUE_BYTES_MAX, "Spine stores keys of up to 4 KiB and values of up to 512 KiB")
        };
        (key.len() > limits::KEY_BYTES_MAX || content.value.len() > value_bytes_max).then_some(reason)
    }

    async fn write(&self, batch: &[Write]) -> Result<()> {
        let op = |(key, content): Write| match content {
            Some(Content { value, flags }) => {
                Op::Put(v1::PutRequest { key, value, flags, ..Default::default() })
            }
            None => Op::Delete(v1::DeleteRequest { range: Some(KeyRange::Key(key).into()), guard: None }),
        };
        let txn = v1::TxnRequest {
            then: batch.iter().map(|write| v1::TxnOp { op: Some(op(write.clone())) }).collect(),
            ..Default::default()
        };
        self.update(update_mirror_request::Update::Copy(txn)).await
    }
}

#[async_trait]
impl SpineKeyStore for Spine {
    async fn cluster_id(&self) -> Result<String> {
        Ok(self.client.members.server_status().await?.cluster_id)
    }

    async fn revision(&self, prefix: &Key) -> Result<u64> {
        Ok(self.first_page(KeyRange::Key(probe(prefix))).await?.revision)
    }

    async fn had(&self, key: &Key, revision: u64) -> Result<bool> {
        match self.client.kv.get_at(key.clone(), Some(revision)).await {
            Err(spine_client::Error::Compacted { .. }) => Ok(false),
            Err(spine_client::Error::Refused(refusal))
                if matches!(&*refusal.code, "compacted" | "future_revision") =>
            {
                Ok(false)
            }
            found => Ok(found?.kv.is_some()),
        }
    }

    async fn skip(&self, position: OldPosition) -> Result<()> {
        let request = match position {
            OldPosition::Index(index) => update_mirror_request::Update::SkipIndex(index.0),
            OldPosition::Revision(revision) => update_mirror_request::Update::SkipRevision(revision.0),
        };
        self.update(request).await
    }

    async fn finish_cutover(&self, cutover: &Cutover, completes: bool, notes: Vec<String>) -> Result<()> {
        let result = v1::CutoverResult {
            cutover: Some(encode(cutover)),
            equal: completes,
            notes: condition::bounded(notes),
        };
        self.update(update_mirror_request::Update::FinishCutover(result)).await
    }
}

impl Spine {
    async fn first_page(&self, range: KeyRange) -> Result<v1::ListResponse> {
        let request =
            v1::ListRequest { range: Some(range.into()), limit: 1, keys_only: true, ..Default::default() };
        Ok(self.client.kv.page(request).await?)
    }
}

fn update(batch: Batch) -> Update {
    let changes = batch.events.into_iter().filter_map(|event| match event.change? {
        Change::Key(change) => Some((detached(&change.key), change.after.as_ref().map(entry))),
        _ => None,
    });
    Update::Changed(changes.collect())
}

fn entry(kv: &v1::KeyValue) -> Entry {
    Entry::new(detached(&kv.value), kv.flags, is_held(kv))
}

/// True if a key ends or is released without a write: with its lease, its session or its lock delay. Nothing would end a
/// copy of it.
pub fn is_held(kv: &v1::KeyValue) -> bool {
    kv.lease.is_some() || kv.lock.is_some() || kv.flags == KvRow::DELAYED_PLACE_FLAGS
}

/// Copies bytes out of their message, which would otherwise stay in memory with them.
fn detached(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_in_its_lock_delay_is_not_copied() {
        let with_flags = |flags| entry(&v1::KeyValue { flags, ..Default::default() });
        assert_eq!(with_flags(KvRow::DELAYED_PLACE_FLAGS), Entry::Held);
        assert_ne!(with_flags(7), Entry::Held);
    }
}
