//! Audit record of the command line: a row of a table, or a line of JSON that can be verified later.

use serde::Serialize;
use spine_client::proto as v1;
use spine_core::{
    WallTime,
    audit::{ReadableItem, ReadableRecord},
};

use crate::print::Row;

/// Record as a row, with the name of its author. That is no part of the record, whose hash covers all its fields.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct RecordRow(pub(super) ReadableRecord, #[serde(skip)] String);

impl From<v1::AuditRecord> for RecordRow {
    fn from(record: v1::AuditRecord) -> Self {
        Self(
            ReadableRecord {
                index: record.index,
                time: WallTime(record.time_ms).to_string(),
                time_ms: record.time_ms,
                principal: record.principal,
                credentials: record.credentials,
                authority: record.authority,
                expires_ms: record.expires_ms,
                api: record.api,
                address: record.address,
                by_cluster: record.by_cluster,
                command: record.command,
                items: record.items.into_iter().map(item).collect(),
                previous: hex::encode(record.previous_hash),
                hash: hex::encode(record.hash),
            },
            record.author_name,
        )
    }
}

fn item(item: v1::AuditedItem) -> ReadableItem {
    ReadableItem {
        kind: item.kind,
        name: (&*item.name).into(),
        last: item.last_name.map(|last| (&*last).into()),
        count: item.count,
        removed: item.is_removed,
    }
}

impl Row for RecordRow {
    const HEADER: &'static [&'static str] =
        &["INDEX", "TIME", "PRINCIPAL", "CREDENTIAL", "COMMAND", "CHANGED"];
    const OPTIONAL: &'static [&'static str] = &["CREDENTIAL", "INDEX", "COMMAND"];

    fn cells(&self) -> Vec<String> {
        let record = &self.0;
        let principal = match &*record.principal {
            _ if record.by_cluster => "the cluster",
            // `--principal` takes the name of an operator, but not the description of a token.
            _ if record.authority.is_none() && self.1.starts_with("operator ") => &self.1,
            "" => "unknown",
            principal => principal,
        };
        let kind = |id: &String| id.split(':').next().unwrap_or_default().to_owned();
        let credential = record.credentials.first().map_or_default(kind);
        let items: Vec<_> = record.items.iter().map(ToString::to_string).collect();
        vec![
            record.index.to_string(),
            record.time.clone(),
            principal.to_owned(),
            match &record.authority {
                Some(authority) => format!("{credential} of {authority}"),
                None => credential,
            },
            record.command.clone(),
            items.join(", "),
        ]
    }
}
