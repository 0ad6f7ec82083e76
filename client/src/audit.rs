//! The audit trail: who changed what, when, and with which credential.

use std::{sync::Arc, time::Duration};

use futures::{Stream, stream};
use spine_proto::v1::{self, audit_client::AuditClient};
use tokio::time::{timeout, timeout_at};
use tonic::{Request, transport::Channel};

use crate::{
    error::{Failure, Kind, Result, Retry},
    pool::{Caller, MESSAGE_BYTES_MAX, OpenStream, ServerRotation},
    runtime::anywhere,
};

/// Silence of a server after which another one is asked. Servers send a message every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(25);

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
            rotation: ServerRotation::new(self.0.pool.clone()),
            caller: self.0.clone(),
            request: v1::WatchAuditRecordsRequest { filter: Some(filter), from_index },
            open: None,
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
    caller: Caller,
    /// Request for the records that were not delivered yet.
    request: v1::WatchAuditRecordsRequest,
    rotation: ServerRotation,
    open: Option<OpenStream<v1::WatchAuditRecordsResponse>>,
}

impl AuditStream {
    /// Waits for the next records. Retries while no server can be reached. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused), which a retry can't resolve.
    pub async fn next(&mut self) -> Result<Vec<v1::AuditRecord>> {
        anywhere(async {
            self.open.take_if(|open| open.is_foreign());
            loop {
                match self.step().await {
                    Ok(records) if records.is_empty() => {}
                    Ok(records) => return Ok(records),
                    Err(failure) => {
                        self.open = None;
                        if failure.retry != Retry::Safe {
                            return Err(failure.error);
                        }
                        self.rotation.failed();
                        self.rotation.pause().await;
                    }
                }
            }
        })
        .await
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

    /// Receives one message, or opens a stream if there is none.
    async fn step(&mut self) -> Result<Vec<v1::AuditRecord>, Failure> {
        let Some(OpenStream { messages, server, .. }) = &mut self.open else {
            self.begin().await?;
            return Ok(Vec::new());
        };
        match timeout(SILENCE_MAX, messages.message()).await {
            Ok(Ok(Some(message))) => {
                self.request.from_index = message.next_index;
                Ok(message.records)
            }
            Ok(Ok(None)) | Err(_) => Err(Failure::silence(Kind::Read, server)),
            Ok(Err(status)) => Err(Failure::of(&status, Kind::Read, server)),
        }
    }

    async fn begin(&mut self) -> Result<(), Failure> {
        let (connection, server, end): (Arc<Channel>, _, _) = self.rotation.take();
        let mut request = Request::new(self.request.clone());
        self.caller.pool.authorize(&mut request);
        let mut client =
            AuditClient::new(Channel::clone(&connection)).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let opened = match timeout_at(end, client.watch_audit_records(request)).await {
            Ok(Ok(opened)) => opened.into_inner(),
            Ok(Err(status)) => return Err(self.caller.pool.failure(&server, &status).await),
            Err(_) => return Err(Failure::silence(Kind::Read, &server)),
        };
        self.open = Some(OpenStream::new(opened, server, connection));
        self.rotation.served();
        Ok(())
    }
}
