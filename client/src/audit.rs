//! The audit trail: who changed what, when, and with which credential.

use std::time::Duration;

use futures::{Stream, stream};
use spine_proto::v1;

use crate::{
    error::{Kind, Result},
    pool::{Caller, MessageTiming, Received, ResumedStream},
};

/// Servers send a message every 10 s.
const TIMING: MessageTiming = MessageTiming { begins_at_once: false, silence_max: Duration::from_secs(25) };

/// Reads the audit trail. This needs the right to read the governance tables.
#[derive(Clone, Debug)]
pub struct Audit(Caller);

impl Audit {
    pub(crate) fn new(caller: Caller) -> Self {
        Self(caller)
    }

    /// Reads a page of records from an index on, the oldest first. The next page begins at `next_index` of
    /// the response.
    pub async fn page(
        &self,
        filter: v1::AuditFilter,
        from_index: u64,
    ) -> Result<v1::ListAuditRecordsResponse> {
        let request = v1::ListAuditRecordsRequest {
            filter: Some(filter),
            from_index,
            limit: 0,
            consistency: self.0.consistency(),
        };
        self.0.pool.call(Kind::Read, request).await
    }

    /// Follows the records from an index on. If the server fails, the stream continues at another one.
    pub fn follow(&self, filter: v1::AuditFilter, from_index: u64) -> AuditStream {
        AuditStream {
            request: v1::WatchAuditRecordsRequest { filter: Some(filter), from_index },
            messages: ResumedStream::new(self.0.pool.clone(), TIMING),
        }
    }

    /// Sets how many records are kept, and for how many milliseconds. `None` changes nothing. Returns what is
    /// in force.
    pub async fn keep(
        &self,
        records: Option<u64>,
        age_ms: Option<u64>,
    ) -> Result<v1::KeepAuditRecordsResponse> {
        let request = v1::KeepAuditRecordsRequest { records, age_ms };
        self.0.pool.call(Kind::Write, request).await
    }
}

/// Stream of audit records, the oldest first.
#[derive(Debug)]
pub struct AuditStream {
    /// Request for the records that were not delivered yet.
    request: v1::WatchAuditRecordsRequest,
    messages: ResumedStream<v1::WatchAuditRecordsResponse>,
}

impl AuditStream {
    /// Waits for the next records. Retries while no server can be reached. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused), which a retry can't resolve.
    pub async fn next(&mut self) -> Result<Vec<v1::AuditRecord>> {
        loop {
            let (Received::First(message) | Received::Further(message)) =
                self.messages.next(|| self.request.clone()).await?;
            self.request.from_index = message.next_index;
            if !message.records.is_empty() {
                return Ok(message.records);
            }
        }
    }

    /// Converts this into a [`Stream`], which ends with its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Vec<v1::AuditRecord>>> {
        stream::unfold(Some(self), |this| async move {
            let mut this = this?;
            match this.next().await {
                Ok(records) => Some((Ok(records), Some(this))),
                Err(error) => Some((Err(error), None)),
            }
        })
    }
}
