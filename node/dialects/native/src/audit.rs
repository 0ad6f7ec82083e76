//! Audit trail: pages and a stream of its records, and which of them are kept.

use std::{pin::Pin, sync::Arc};

use futures::{Stream, stream};
use spine_core::{
    AuditFilter, AuditRecords, Command, Index, KeyRange, NewestAuditRecords, Outcome, ServiceName, Ttl,
    WallTime,
    audit::{AuditRetention, LinkedRecord, ReadableItem, ReadableRecord},
};
use spine_proto::v1::{self, audit_server::Audit};
use spine_registry::workers::Effort;
use spine_registry::{
    history,
    memory::with_priority,
    read::Read,
    registry::{Context, Error, Registry},
    view::View,
};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Api, consistency, page, unless_cut_off};
use crate::limits;

#[tonic::async_trait]
impl Audit for Api {
    type WatchAuditRecordsStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchAuditRecordsResponse, Status>> + Send>>;

    async fn list_audit_records(
        &self,
        request: Request<v1::ListAuditRecordsRequest>,
    ) -> Result<Response<v1::ListAuditRecordsResponse>, Status> {
        let (mut cx, request) = self.open(request);
        cx.consistency = consistency(request.consistency);
        let query = AuditRecords {
            filter: filter(request.filter)?,
            from: Index(request.from_index),
            limit: page::limit(request.limit),
        };
        let (page, header) =
            self.answer_with(Effort::Costly, &cx, query, |page, header| (page, header)).await?;
        let view = self.registry.newest_view(&cx);
        Ok(Response::new(v1::ListAuditRecordsResponse {
            header: Some(header),
            restricted: !view.allows_protected(&NewestAuditRecords::need()),
            records: records(&view, &page.records),
            next_index: page.next.0,
            more: page.more,
        }))
    }

    async fn watch_audit_records(
        &self,
        request: Request<v1::WatchAuditRecordsRequest>,
    ) -> Result<Response<Self::WatchAuditRecordsStream>, Status> {
        let (cx, request) = self.open(request);
        let rest = AuditRecords {
            filter: filter(request.filter)?,
            from: Index(request.from_index),
            limit: limits::PAGE_ROWS_MAX,
        };
        // The stream begins with every record that was made before the request. A missing right ends it here.
        self.registry.consistent_view(&cx).await?.ask(&rest)?;
        // Refused now, if at all: the waits of a running stream have priority.
        self.registry.memory().try_reserve_waiter()?;
        let sender = RecordSender { registry: self.registry.clone(), cx, rest };
        Ok(Response::new(Box::pin(stream::unfold(Some(sender), next_message))))
    }

    async fn keep_audit_records(
        &self,
        request: Request<v1::KeepAuditRecordsRequest>,
    ) -> Result<Response<v1::KeepAuditRecordsResponse>, Status> {
        let (cx, request) = self.open(request);
        // The query alone would answer everybody who may write something.
        self.registry.newest_view(&cx).require(NewestAuditRecords::need())?;
        let newest = AuditRecords { from: Index(u64::MAX), ..AuditRecords::default() };
        let before = self.ask(&cx, &newest).await?.0.retention;
        let retention = AuditRetention {
            records: request.records.unwrap_or(before.records),
            age: request.age_ms.map_or(before.age, Ttl),
        };
        if retention != before {
            let command = Command::AuditKeep(retention);
            match self.propose(&cx, command).await? {
                (_, Outcome::AuditKept) => {}
                (_, other) => return Err(Error::unexpected(&other).into()),
            }
        }
        Ok(Response::new(v1::KeepAuditRecordsResponse {
            records: retention.records,
            age_ms: retention.age.0,
        }))
    }
}

/// State of a stream between two messages. It holds a position and no records.
struct RecordSender {
    registry: Arc<dyn Registry>,
    cx: Context,
    /// Query for the next records.
    rest: AuditRecords,
}

async fn next_message(
    sender: Option<RecordSender>,
) -> Option<(Result<v1::WatchAuditRecordsResponse, Status>, Option<RecordSender>)> {
    let mut sender = sender?;
    let registry = sender.registry.clone();
    let next = async { sender.next().await.map_err(Status::from) };
    match unless_cut_off(&*registry, next).await {
        Ok(message) => Some((Ok(message), Some(sender))),
        Err(status) => Some((Err(status), None)),
    }
}

impl RecordSender {
    /// Waits for the next records, or for the time of a message without any.
    async fn next(&mut self) -> Result<v1::WatchAuditRecordsResponse, Error> {
        let until = Instant::now() + limits::OBSERVE_PROGRESS;
        loop {
            let view = self.registry.newest_view(&self.cx);
            let page = view.ask(&self.rest)?.value;
            self.rest.from = page.next;
            if !page.records.is_empty() {
                return Ok(self.message(records(&view, &page.records)));
            }
            if page.more {
                // Other requests of this thread come first.
                tokio::task::yield_now().await;
                continue;
            }
            let awaits = |view: &View| {
                let head = view.head(&self.rest)?;
                // An answer's index is at least 1, also that of an empty trail.
                Ok((head.index < self.rest.from.max(Index(2))).then_some(head.interest))
            };
            if with_priority(true, self.registry.view_when(view, until, &awaits)).await?.is_none() {
                return Ok(self.message(Vec::new()));
            }
        }
    }

    fn message(&self, records: Vec<v1::AuditRecord>) -> v1::WatchAuditRecordsResponse {
        v1::WatchAuditRecordsResponse { records, next_index: self.rest.from.0 }
    }
}

fn filter(wire: Option<v1::AuditFilter>) -> Result<AuditFilter, Error> {
    let wire = wire.unwrap_or_default();
    let keys = |key| {
        if wire.is_prefix { KeyRange::prefix(key) } else { KeyRange::one(key) }
    };
    let service = wire.service.as_deref().map(ServiceName::parse);
    Ok(AuditFilter {
        of_reads: wire.reads,
        keys: wire.key.map(keys),
        secret: wire.secret.map(Into::into),
        service: service.transpose().map_err(spine_core::Rejection::from)?,
        principal: wire.principal.map(Into::into),
        since: wire.since_ms.map(WallTime),
        until: wire.until_ms.map(WallTime),
    })
}

fn records(view: &View, linked: &[LinkedRecord]) -> Vec<v1::AuditRecord> {
    linked.iter().map(|linked| record(view, linked)).collect()
}

fn record(view: &View, linked: &LinkedRecord) -> v1::AuditRecord {
    let described = history::of_record(view, &linked.record);
    let readable = ReadableRecord::from(linked);
    let items = linked.record.items.iter().zip(readable.items);
    v1::AuditRecord {
        author_name: described.author.filter(|_| !readable.credentials.is_empty()).unwrap_or_default(),
        text: described.sentence.to_string(),
        principal_name: readable.principal_name,
        index: readable.index,
        time_ms: readable.time_ms,
        principal: readable.principal,
        credentials: readable.credentials,
        authority: readable.authority,
        expires_ms: readable.expires_ms,
        api: readable.api,
        address: readable.address,
        by_cluster: readable.by_cluster,
        command: readable.command,
        items: items
            .map(|(item, ReadableItem { kind, count, .. })| v1::AuditedItem {
                kind,
                name: item.name.clone(),
                last_name: item.range.as_ref().map(|range| range.last.clone()),
                count,
                is_removed: item.is_removed,
            })
            .collect(),
        previous_hash: linked.previous.0.to_vec().into(),
        hash: linked.hash.0.to_vec().into(),
    }
}
