//! The key/value store.

use bytes::Bytes;
use spine_proto::v1::{self, key_range::Range};

use crate::{
    error::{Error, Failure, Kind, Result},
    into_bytes::IntoBytes,
    limits::LIST_ATTEMPTS_MAX,
    pool::Caller,
};

/// Reads and writes keys and values.
#[derive(Clone, Debug)]
pub struct Kv(Caller);

/// Stream of the keys of a range, page by page.
#[derive(Debug)]
pub struct Scan(crate::pool::Download<v1::ScanResponse>);

impl Scan {
    /// Receives the next page; `None` after the last one. An empty range yields one empty page.
    ///
    /// # Errors
    /// [`Error::Unreachable`](crate::Error::Unreachable) if the connection to the server was lost: start a
    /// new scan.
    pub async fn next(&mut self) -> Result<Option<v1::ScanResponse>> {
        let message = self.0.message().await;
        message.map_err(|status| Failure::of(&status, Kind::Read, "the server").error)
    }
}

/// Keys of a range as of one moment.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// Keys with their values, in byte order.
    pub kvs: Vec<v1::KeyValue>,
    /// Index of that moment. A watch [after](crate::WatchRequest::after) it misses nothing.
    pub index: u64,
    /// Revision of that moment.
    pub revision: u64,
}

/// Range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// One key.
    Key(Bytes),
    /// All keys that begin with these bytes. An empty prefix selects all keys.
    Prefix(Bytes),
    /// Keys from the first bound, inclusive, to the second, exclusive. Without a second bound, up to the last
    /// key.
    Interval(Bytes, Option<Bytes>),
}

/// Condition on a key that must hold for a write to take effect (check-and-set).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guard {
    /// The key doesn't exist.
    Absent,
    /// The key was last changed at this index (`modify_index`).
    ModifyIndex(u64),
    /// The key was last changed at this revision (`mod_revision`).
    ModRevision(u64),
}

impl Kv {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.0
    }

    /// Reads a key; `None` if it doesn't exist.
    pub async fn get<M>(&self, key: impl IntoBytes<M>) -> Result<Option<v1::KeyValue>> {
        Ok(self.get_at(key, None).await?.kv)
    }

    /// Reads a key at a past revision, or its current value with `None`. The response includes the index and
    /// the revision of the read.
    pub async fn get_at<M>(&self, key: impl IntoBytes<M>, revision: Option<u64>) -> Result<v1::GetResponse> {
        let request = v1::GetRequest { key: key.convert(), revision, consistency: self.0.consistency() };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Reads all keys of a range with their values, as of one moment. All of them are held in memory: for a
    /// large range use [`Kv::page`], which reads it in parts.
    pub async fn list(&self, range: KeyRange) -> Result<Vec<v1::KeyValue>> {
        Ok(self.all(range, false).await?.kvs)
    }

    /// Reads the same as [`Kv::list`], with the index to watch from. [`Kv::follow`] does both.
    pub async fn list_with_index(&self, range: KeyRange) -> Result<Listing> {
        self.all(range, false).await
    }

    /// Reads all keys of a range without their values, as of one moment.
    pub async fn keys(&self, range: KeyRange) -> Result<Vec<v1::KeyValue>> {
        Ok(self.all(range, true).await?.kvs)
    }

    async fn all(&self, range: KeyRange, keys_only: bool) -> Result<Listing> {
        for _ in 1..LIST_ATTEMPTS_MAX {
            match self.all_pages(&range, keys_only).await {
                Err(error) if is_revision_gone(&error) => {}
                listed => return listed,
            }
        }
        self.all_pages(&range, keys_only).await
    }

    async fn all_pages(&self, range: &KeyRange, keys_only: bool) -> Result<Listing> {
        let request = |range: KeyRange, revision| v1::ListRequest {
            range: Some(range.into()),
            keys_only,
            revision,
            ..v1::ListRequest::default()
        };
        let v1::ListResponse { header, mut kvs, mut next, revision } =
            self.page(request(range.clone(), None)).await?;
        while let Some(start) = next {
            let page = self.page(request(KeyRange::Interval(start, range.end()), Some(revision))).await?;
            kvs.extend(page.kvs);
            next = page.next;
        }
        Ok(Listing { kvs, index: header.unwrap_or_default().applied_index, revision })
    }

    /// Reads one page of a range. Uses the client's consistency unless the request sets one.
    pub async fn page(&self, mut request: v1::ListRequest) -> Result<v1::ListResponse> {
        if request.consistency == 0 {
            request.consistency = self.0.consistency();
        }
        self.0.pool.call(Kind::Read, request).await
    }

    /// Reads the keys of a range page by page, all as of one moment.
    ///
    /// # Errors
    /// Those of every read.
    pub async fn scan(&self, range: KeyRange) -> Result<Scan> {
        let request = v1::ScanRequest {
            range: Some(range.into()),
            consistency: self.0.consistency(),
            ..v1::ScanRequest::default()
        };
        self.0.pool.call(Kind::Read, request).await.map(Scan)
    }

    /// Reads a page of the revisions that have changed a range, the oldest first. 0 begins with the oldest that is kept.
    pub async fn history(&self, range: KeyRange, from_revision: u64) -> Result<v1::HistoryResponse> {
        let request = v1::HistoryRequest {
            range: Some(range.into()),
            from_revision,
            consistency: self.0.consistency(),
        };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Counts the keys of a range.
    pub async fn count(&self, range: KeyRange) -> Result<u64> {
        let request = v1::CountRequest { range: Some(range.into()), consistency: self.0.consistency() };
        let answer: v1::CountResponse = self.0.pool.call(Kind::Read, request).await?;
        Ok(answer.count)
    }

    /// Stores a value.
    pub async fn put<M, N>(
        &self,
        key: impl IntoBytes<M>,
        value: impl IntoBytes<N>,
    ) -> Result<v1::PutResponse> {
        let key = key.convert();
        let value = value.convert();
        self.put_with(v1::PutRequest { key, value, ..v1::PutRequest::default() }).await
    }

    /// Stores a value if a condition holds. The response's `outcome` says whether it held.
    pub async fn put_if<M, N>(
        &self,
        key: impl IntoBytes<M>,
        value: impl IntoBytes<N>,
        guard: Guard,
    ) -> Result<v1::PutResponse> {
        let key = key.convert();
        let value = value.convert();
        let guard = Some(guard.into());
        self.put_with(v1::PutRequest { key, value, guard, ..v1::PutRequest::default() }).await
    }

    /// Stores a value, with all options of the request message.
    pub async fn put_with(&self, request: v1::PutRequest) -> Result<v1::PutResponse> {
        self.0.pool.call_numbered(request).await
    }

    /// Deletes the keys of a range.
    pub async fn delete(&self, range: KeyRange) -> Result<v1::DeleteResponse> {
        self.delete_with(v1::DeleteRequest { range: Some(range.into()), guard: None }).await
    }

    /// Deletes a key if a condition holds. The response's `guard_failed` says whether it failed.
    pub async fn delete_if<M>(&self, key: impl IntoBytes<M>, guard: Guard) -> Result<v1::DeleteResponse> {
        let range = Some(KeyRange::Key(key.convert()).into());
        self.delete_with(v1::DeleteRequest { range, guard: Some(guard.into()) }).await
    }

    /// Discards the history of all keys before a revision. Returns the index of the request. Old history is
    /// discarded automatically; this call discards it at once.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) with the code `compacted` if the history before this revision was
    /// discarded already.
    pub async fn compact(&self, revision: u64) -> Result<u64> {
        let request = v1::CompactRequest { revision };
        let answer: v1::CompactResponse = self.0.pool.call(Kind::Write, request).await?;
        Ok(answer.index)
    }

    async fn delete_with(&self, request: v1::DeleteRequest) -> Result<v1::DeleteResponse> {
        self.0.pool.call_numbered(request).await
    }
}

/// Returns true if a server can't read at the revision of a list's first page: it was compacted, or the server
/// of a stale read lags behind.
pub(crate) fn is_revision_gone(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if matches!(&*refusal.code, "compacted" | "future_revision"))
}

impl KeyRange {
    /// One key.
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::Key(Bytes::copy_from_slice(key.as_ref()))
    }

    /// All keys that begin with these bytes.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::Prefix(Bytes::copy_from_slice(prefix.as_ref()))
    }

    /// First key of the range.
    pub(crate) fn start(&self) -> Bytes {
        let (Self::Key(start) | Self::Prefix(start) | Self::Interval(start, _)) = self;
        start.clone()
    }

    /// First key after the range; `None` if the range extends to the last key.
    fn end(&self) -> Option<Bytes> {
        match self {
            Self::Key(key) => Some([key, &b"\0"[..]].concat().into()),
            Self::Prefix(prefix) => prefix.iter().rposition(|&byte| byte != 0xff).map(|last| {
                let mut end = prefix[..=last].to_vec();
                end[last] += 1;
                end.into()
            }),
            Self::Interval(_, end) => end.clone(),
        }
    }
}

impl From<KeyRange> for v1::KeyRange {
    fn from(range: KeyRange) -> Self {
        let range = match range {
            KeyRange::Key(key) => Range::Key(key),
            KeyRange::Prefix(prefix) => Range::Prefix(prefix),
            KeyRange::Interval(start, end) => Range::Interval(v1::KeyInterval { start, end }),
        };
        Self { range: Some(range) }
    }
}

impl From<Guard> for v1::Guard {
    fn from(guard: Guard) -> Self {
        let condition = match guard {
            Guard::Absent => v1::guard::Condition::Absent(v1::Absent {}),
            Guard::ModifyIndex(index) => v1::guard::Condition::ModifyIndex(index),
            Guard::ModRevision(revision) => v1::guard::Condition::ModRevision(revision),
        };
        Self { condition: Some(condition) }
    }
}
