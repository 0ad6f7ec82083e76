//! Calls of etcd's API that several parts make, with the checks of their responses.

use std::sync::LazyLock;

use bytes::Bytes;
use spine_etcd_proto::{
    etcdserverpb::{
        CompactionRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    mvccpb::KeyValue,
};

use super::grpc::{Channel, Stream};
use crate::{
    BenchResult,
    paired::{ensure, loads::VALUE_BYTES},
};

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const LARGE_VALUE_BYTES: usize = 64 << 10;
/// Number of different values of each size.
const VALUES: usize = 1 << 16;

/// Pseudo-random bytes, of which each value is a slice.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let states = std::iter::successors(Some(1_u64), |state| {
        Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    states.map(|state| state.to_be_bytes()[0]).take(VALUES + LARGE_VALUE_BYTES).collect()
});

/// Value for the key with this number.
pub(crate) fn value(number: usize, bytes: usize) -> Bytes {
    Bytes::from_static(&NOISE[number % VALUES..][..bytes])
}

/// Numbered keys under `bench/NAME/`.
#[derive(Clone, Copy)]
pub(crate) struct KeySet(pub(super) &'static str);

impl KeySet {
    pub(crate) fn key(self, number: usize) -> Bytes {
        format!("bench/{}/{number:010}", self.0).into()
    }

    /// Length of a key and its value.
    pub(crate) fn payload_bytes(self) -> usize {
        self.key(0).len() + VALUE_BYTES
    }

    /// Request for all keys.
    pub(crate) fn range(self) -> RangeRequest {
        RangeRequest {
            key: self.key(0),
            range_end: format!("bench/{}0", self.0).into(),
            ..RangeRequest::default()
        }
    }

    /// Request that gives a key its value.
    pub(crate) fn put(self, number: usize) -> PutRequest {
        PutRequest { key: self.key(number), value: value(number, VALUE_BYTES), ..PutRequest::default() }
    }

    /// Checks that `found` are exactly the keys with these numbers, with their values.
    pub(crate) fn check(self, found: &[KeyValue], numbers: std::ops::Range<usize>) -> BenchResult {
        ensure(found.len() == numbers.len(), || {
            format!("{} keys in place of {}", found.len(), numbers.len())
        })?;
        found.iter().zip(numbers).try_for_each(|(found, number)| {
            let is_right = found.key == self.key(number) && found.value == value(number, VALUE_BYTES);
            ensure(is_right, || format!("key {number} was read as {found:?}"))
        })
    }
}

/// Revision in the header of a response.
pub(crate) fn revision(header: Option<ResponseHeader>) -> BenchResult<i64> {
    let revision = header.map(|header| header.revision).filter(|revision| *revision > 0);
    Ok(revision.ok_or("a response has no revision")?)
}

impl Channel {
    /// Puts a key, and returns the revision.
    pub(crate) async fn put(&self, request: &PutRequest) -> BenchResult<i64> {
        revision(self.call::<PutResponse>(PUT, request).await?.header)
    }

    pub(crate) async fn range(&self, request: &RangeRequest) -> BenchResult<RangeResponse> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    /// Reads one key, which must have its value.
    pub(crate) async fn get(&self, keys: KeySet, number: usize, serializable: bool) -> BenchResult {
        let request = RangeRequest { key: keys.key(number), serializable, ..RangeRequest::default() };
        keys.check(&self.range(&request).await?.kvs, number..number + 1)
    }

    pub(crate) async fn count(&self, keys: KeySet) -> BenchResult<usize> {
        let request = RangeRequest { count_only: true, ..keys.range() };
        Ok(self.range(&request).await?.count.try_into()?)
    }

    /// Removes the history before a revision. etcd answers before it has done so.
    pub(crate) async fn compact(&self, revision: i64) -> BenchResult {
        self.call("/etcdserverpb.KV/Compact", &CompactionRequest { revision, physical: false }).await
    }

    /// Grants a lease for `ttl` seconds, and returns its id.
    pub(crate) async fn grant(&self, ttl: i64) -> BenchResult<i64> {
        let request = LeaseGrantRequest { ttl, id: 0 };
        let lease: LeaseGrantResponse = self.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
        ensure(lease.id != 0 && lease.ttl == ttl, || format!("a lease of {ttl} s was granted as {lease:?}"))?;
        Ok(lease.id)
    }

    /// Opens a stream with a watcher for each key, and waits until all are created. Their ids count from 0.
    pub(crate) async fn watch(&self, keys: &[Bytes], range_end: Bytes) -> BenchResult<Stream> {
        let requests = keys.iter().map(|key| WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                ..WatchCreateRequest::default()
            })),
        });
        let mut stream = self.stream("/etcdserverpb.Watch/Watch").await?;
        stream.send(&requests.collect::<Vec<_>>())?;
        for id in 0..i64::try_from(keys.len())? {
            let response: WatchResponse = stream.must_receive().await?;
            let is_created = response.created && !response.canceled && response.watch_id == id;
            ensure(is_created, || format!("watcher {id} was answered with {response:?}"))?;
        }
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::{KeySet, KeyValue};

    #[test]
    fn wrong_keys_and_values_are_found() {
        let keys = KeySet("a");
        let row =
            |key, value| KeyValue { key: keys.key(key), value: keys.put(value).value, ..KeyValue::default() };
        assert!(keys.check(&[row(1, 1), row(2, 2)], 1..3).is_ok());
        assert!(keys.check(&[row(1, 1)], 1..3).is_err());
        assert!(keys.check(&[row(1, 1), row(2, 1)], 1..3).is_err());
        assert!(keys.check(&[row(1, 1), row(3, 2)], 1..3).is_err());
    }
}
