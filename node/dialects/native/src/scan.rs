//! Scan: streams a range of keys as pages of one revision. Between two pages it keeps only the position, not
//! the state.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, stream};
use prost::Message;
use spine_core::{FirstKeysAt, Key, Revision};
use spine_proto::v1;
use spine_registry::{
    fair::Client,
    read::Read,
    registry::{Context, Error, Registry},
    workers::Effort,
};
use tokio::task::JoinSet;
use tonic::Status;

use super::{Api, decode, encode, page};
use crate::limits;

/// Response stream of a scan.
pub(super) type Pages = Pin<Box<dyn Stream<Item = Result<v1::ScanResponse, Status>> + Send>>;

/// State of a scan between two pages.
pub(super) struct Scan {
    registry: Arc<dyn Registry>,
    cx: Context,
    /// Query for the next page.
    rest: FirstKeysAt,
    keys_only: bool,
    /// Header for the first page; `None` once it was sent.
    header: Option<v1::ReadHeader>,
}

impl Scan {
    pub(super) async fn begin(api: &Api, cx: Context, request: v1::ScanRequest) -> Result<Self, Error> {
        let range = decode::key_range(request.range)?;
        let view = api.registry.consistent_view(&cx).await?;
        let revision = request.revision.map_or(view.revision(), Revision);
        let mut rest = FirstKeysAt { range, revision, limit: 0 };
        // An unreadable revision must be reported before the stream begins.
        let (_, header) = api.ask_at(&view, revision, &rest)?;
        // One row more than a page has shows where the next page begins.
        rest.limit = limits::PAGE_ROWS_MAX + 1;
        Ok(Self {
            registry: api.registry.clone(),
            cx,
            rest,
            keys_only: request.keys_only,
            header: Some(header),
        })
    }

    pub(super) fn pages(self) -> Pages {
        Box::pin(stream::unfold(Some(self), |scan| async {
            match scan?.next_in_turn().await {
                Ok((scan, (page, more))) => {
                    scan.registry.memory().wait_to_send(page.encoded_len() as u64).await;
                    Some((Ok(page), more.then_some(scan)))
                }
                Err(error) => Some((Err(error.into()), None)),
            }
        }))
    }

    /// Reads the first page at once, because most scans have no other. Later ones wait for the client's turn.
    async fn next_in_turn(mut self) -> Result<(Self, (v1::ScanResponse, bool)), Error> {
        let is_first = self.header.is_some();
        let registry = self.registry.clone();
        let client = Client::of(&*registry, &self.cx);
        let read = move || self.next_page().map(|page| (self, page));
        if is_first {
            return read();
        }
        // A stream isn't polled while its client doesn't read, and would keep its turn from all others.
        let mut task = JoinSet::new();
        task.spawn(async move { registry.workers().make(&client, Effort::Brief, read).await });
        task.join_next().await.and_then(Result::ok).unwrap_or(Err(Error::ShuttingDown))
    }

    /// Reads the next page, and whether more follow. Each later state returns the same rows for a revision
    /// that this server has applied.
    fn next_page(&mut self) -> Result<(v1::ScanResponse, bool), Error> {
        let rows = self.registry.newest_view(&self.cx).ask(&self.rest)?.value?;
        let names: Vec<_> = rows.iter().map(|(key, _)| key.clone()).collect();
        let encoded = rows.into_iter().map(|(key, row)| {
            let mut kv = encode::key_value(key, &row);
            if self.keys_only {
                kv.value.clear();
            }
            kv
        });
        let (kvs, more) = page::cut(encoded, limits::PAGE_ROWS_MAX);
        if more {
            self.rest.range.start = Key::clone(&names[kvs.len()]);
        }
        let response = v1::ScanResponse { header: self.header.take(), kvs, revision: self.rest.revision.0 };
        Ok((response, more))
    }
}
