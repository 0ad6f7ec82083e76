//! `/v1/spine/audit`: the audit trail. Consul has no such endpoint.

use serde::Serialize;
use spine_core::{
    AuditFilter, AuditRecords, Index, KeyRange, Rejection, ServiceName, WallTime, audit::ReadableRecord,
};

use super::{
    call::{Call, HandlerResult},
    error::Failure,
    moment,
};
use crate::limits;

/// Page of records.
#[derive(Serialize)]
struct PageWire {
    records: Vec<ReadableRecord>,
    /// Index from which the next page is read.
    next_index: u64,
    /// True if there are records after this page.
    more: bool,
}

/// Reads a page of records. With `?index`, it waits for a record with a greater index.
pub(crate) async fn list(call: Call) -> HandlerResult {
    if call.params.has("index") {
        // A page is large, so the wait itself doesn't check the right to it. This one is empty.
        let none = AuditRecords { from: Index(u64::MAX), ..AuditRecords::default() };
        call.query_local(&none).await?;
    }
    let found = call.query(&query(&call)?).await?;
    let page = PageWire {
        records: found.value.records.iter().map(ReadableRecord::from).collect(),
        next_index: found.value.next.0,
        more: found.value.more,
    };
    Ok(call.json(&page).with_all(found.headers))
}

/// Query of `?key`, `?prefix`, `?secret`, `?reads`, `?service`, `?principal`, `?since`, `?until`, `?from` and `?limit`.
fn query(call: &Call) -> Result<AuditRecords, Failure> {
    let params = &call.params;
    params.at_most_one_of(&["key", "prefix"])?;
    let key = params.text("key").map(|key| KeyRange::one(key.to_owned().into()));
    let prefix = params.text("prefix").map(|prefix| KeyRange::prefix(prefix.to_owned().into()));
    let service = params.text("service").map(ServiceName::parse);
    let limit = params.number("limit")?.map(usize::try_from);
    Ok(AuditRecords {
        filter: AuditFilter {
            of_reads: params.has("reads"),
            keys: key.or(prefix),
            secret: params.text("secret").map(Into::into),
            service: service.transpose().map_err(Rejection::from)?,
            principal: params.text("principal").map(Into::into),
            since: time(call, "since")?,
            until: time(call, "until")?,
        },
        from: Index(params.number("from")?.unwrap_or(0)),
        limit: match limit {
            None | Some(Err(_)) => limits::PAGE_ROWS_MAX,
            Some(Ok(limit)) => limit.clamp(1, limits::PAGE_ROWS_MAX),
        },
    })
}

fn time(call: &Call, name: &'static str) -> Result<Option<WallTime>, Failure> {
    let parse = |text| moment::parse(text).ok_or(Failure::InvalidParameter { name });
    call.params.text(name).map(parse).transpose()
}
