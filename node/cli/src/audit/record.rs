//! Audit record of the command line: a row of a table, or a line of JSON that can be verified later.

use serde::Serialize;
use spine_client::proto as v1;
use spine_core::{
    WallTime,
    audit::{ReadableItem, ReadableRecord},
};

use crate::print::Row;

/// Record as a row, with its sentence. That is no part of the record, whose hash covers all its fields.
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
                principal_name: record.principal_name,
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
            record.text,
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
    const HEADER: &'static [&'static str] = &["INDEX", "TIME", "CREDENTIAL", "COMMAND", "CHANGE"];
    const OPTIONAL: &'static [&'static str] = &["COMMAND", "CREDENTIAL", "INDEX"];

    fn cells(&self) -> Vec<String> {
        let Self(record, sentence) = self;
        // Several credentials may have the same name. The beginning of the id tells them apart.
        let credential = record.credentials.first().and_then(|id| id.split_once(':'));
        let credential = credential.map_or_default(|(kind, id)| match &record.authority {
            Some(authority) => format!("{kind} of {authority}"),
            None => format!("{kind} {}", &id[..id.floor_char_boundary(8)]),
        });
        // A server of release 0.7 sends no sentence.
        let items = || record.items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let change =
            if sentence.is_empty() { format!("{}: {}", record.principal, items()) } else { sentence.clone() };
        vec![record.index.to_string(), record.time.clone(), credential, record.command.clone(), change]
    }
}
