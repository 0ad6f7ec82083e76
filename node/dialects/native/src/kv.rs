//! The key/value store.

use spine_core::{
    Command, CountKeys, Delete, FirstKeysAt, GetKey, KeyRange, KeyRevisions, ListKeys, ListKeysAt, Outcome,
    ReadTxn, Revision, RevisionSummary,
    access::Mode,
    access::{Access, Need, Resource},
};
use spine_proto::v1::{self, kv_server::Kv};
use spine_registry::{read::Read, registry::Error, workers::Effort};
use tonic::{Request, Response, Status};

use super::{
    Api, consistency, decode, encode, page,
    scan::{Pages, Scan},
    txn,
};

#[tonic::async_trait]
impl Kv for Api {
    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::GetResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let key = request.key;
        let (row, header) = if let Some(revision) = request.revision.map(Revision) {
            let query = ListKeysAt { range: KeyRange::one(key.clone()), revision, limit: None };
            let view = self.registry.consistent_view(&cx).await?;
            let (mut found, header) = self.ask_at(&view, revision, &query)?;
            (found.rows.pop().map(|(_, row)| row), header)
        } else {
            self.ask(&cx, &GetKey(key.clone())).await?
        };
        Ok(Response::new(v1::GetResponse {
            header: Some(header),
            kv: row.map(|row| encode::key_value(key, &row)),
        }))
    }

    async fn list(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let range = decode::key_range(request.range)?;
        let page_limit = page::limit(request.limit);
        // One row more than requested shows where the next page begins.
        let limit = page_limit + 1;
        let (rows, revision, header) = if let Some(revision) = request.revision.map(Revision) {
            let query = FirstKeysAt { range, revision, limit };
            let view = self.registry.consistent_view(&cx).await?;
            let (rows, header) = self.ask_at(&view, revision, &query)?;
            (rows, revision, header)
        } else {
            let limit = Some(limit);
            let (page, header) = self.ask(&cx, &ListKeys { range, limit }).await?;
            (page.rows, page.revision, header)
        };
        let names: Vec<_> = rows.iter().map(|(key, _)| key.clone()).collect();
        let encoded = rows.into_iter().map(|(key, row)| {
            let mut kv = encode::key_value(key, &row);
            if request.keys_only {
                kv.value.clear();
            }
            kv
        });
        let (kvs, more) = page::cut(encoded, page_limit);
        Ok(Response::new(v1::ListResponse {
            header: Some(header),
            next: more.then(|| names[kvs.len()].clone()),
            kvs,
            revision: revision.0,
        }))
    }

    async fn count(&self, request: Request<v1::CountRequest>) -> Result<Response<v1::CountResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query = CountKeys(decode::key_range(request.range)?);
        let (count, header) = self.ask(&cx, &query).await?;
        Ok(Response::new(v1::CountResponse { header: Some(header), count }))
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query =
            KeyRevisions { range: decode::key_range(request.range)?, from: Revision(request.from_revision) };
        let (page, header) =
            self.answer_with(Effort::Costly, &cx, query, |page, header| (page, header)).await?;
        let page = page.map_err(Error::from)?;
        // In the mode `writes` the history is open to everybody, but its authors aren't.
        let view = self.registry.newest_view(&cx);
        let may_audit = view.access_settings().mode == Mode::All
            || view.allows_protected(&Need::unnamed(Access::Read, Resource::Governance));
        let revisions = page
            .revisions
            .into_iter()
            .map(|it| RevisionSummary { author: it.author.filter(|_| may_audit), ..it });
        let revisions = revisions.map(|summary| v1::KeyRevision {
            text: spine_registry::history::of_revision(&summary).to_string(),
            revision: summary.revision.0,
            time_ms: summary.wall.map(|wall| wall.0),
            author: summary.author.as_deref().unwrap_or_default().to_owned(),
            written: summary.written,
            deleted: summary.deleted,
            first_key: summary.first_key,
        });
        Ok(Response::new(v1::HistoryResponse {
            header: Some(header),
            revisions: revisions.collect(),
            next_revision: page.next.map(|next| next.0),
            compacted_revision: page.compacted.0,
            complete_since_ms: page.complete_since.map(|wall| wall.0),
        }))
    }

    async fn put(&self, request: Request<v1::PutRequest>) -> Result<Response<v1::PutResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let command = Command::Put(txn::put(request)?);
        let (index, outcome) = self.propose(&cx, command).await?;
        let (outcome, revision) = match outcome {
            Outcome::Put { revision, written: true } => (v1::PutOutcome::Written, revision),
            Outcome::Put { revision, written: false } => (v1::PutOutcome::Unchanged, revision),
            Outcome::GuardFailed { revision } => (v1::PutOutcome::GuardFailed, revision),
            other => return Err(Error::unexpected(&other).into()),
        };
        Ok(Response::new(v1::PutResponse { index: index.0, outcome: outcome.into(), revision: revision.0 }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        let (cx, request) = self.open_numbered(request);
        let command = Command::Delete(Delete {
            range: decode::key_range(request.range)?,
            guard: decode::guard(request.guard)?,
        });
        let (index, outcome) = self.propose(&cx, command).await?;
        let (deleted, guard_failed, revision) = match outcome {
            Outcome::Deleted { count, revision } => (count, false, revision),
            Outcome::GuardFailed { revision } => (0, true, revision),
            other => return Err(Error::unexpected(&other).into()),
        };
        Ok(Response::new(v1::DeleteResponse { index: index.0, deleted, guard_failed, revision: revision.0 }))
    }

    async fn compact(
        &self,
        request: Request<v1::CompactRequest>,
    ) -> Result<Response<v1::CompactResponse>, Status> {
        let (cx, request) = self.open(request);
        let command = Command::Compact(Revision(request.revision));
        match self.propose(&cx, command).await? {
            (index, Outcome::Compacted) => Ok(Response::new(v1::CompactResponse { index: index.0 })),
            (_, other) => Err(Error::unexpected(&other).into()),
        }
    }

    type ScanStream = Pages;

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Result<Response<Pages>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let scan = Scan::begin(self, cx, request).await?;
        Ok(Response::new(scan.pages()))
    }

    async fn txn(&self, request: Request<v1::TxnRequest>) -> Result<Response<v1::TxnResponse>, Status> {
        let (mut cx, request) = self.open_numbered(request);
        cx.consistency = consistency(request.consistency);
        let txn = txn::decode(request)?;
        let (index, outcome) = if txn.is_read_only() {
            let (outcome, header) = self
                .answer_with(Effort::Costly, &cx, ReadTxn(txn), |outcome, header| (outcome, header))
                .await?;
            (header.applied_index, outcome.map_err(Error::from)?)
        } else {
            let (index, outcome) = self.propose(&cx, Command::Txn(txn)).await?;
            (index.0, outcome)
        };
        Ok(Response::new(txn::encode(index, outcome)?))
    }
}
