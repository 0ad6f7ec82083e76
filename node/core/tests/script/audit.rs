//! Audit trail in scripts.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{
    AuditFilter, AuditPage, AuditRecords, Index, KeyRange, NodeName, Operation, Query, State,
    audit::{AuditRecord, AuditRetention, ChainVerifier},
};

use super::{
    CommandOutput,
    access::time,
    parse::{pos, ttl},
    show,
};

/// `RECORDS AGE`
pub(super) fn retention(args: &mut ArgumentConsumer<'_>) -> Result<AuditRetention, Box<dyn Error>> {
    Ok(AuditRetention { records: pos(args)?.parse()?, age: ttl(pos(args)?)? })
}

/// `trail [key=K|prefix=P] [service=S] [principal=P] [since=TIME] [until=TIME] [from=INDEX] [limit=N]`: a
/// page of records, and whether their hash chain holds.
pub(super) fn trail(state: &State, args: &mut ArgumentConsumer<'_>, limit: Option<usize>) -> CommandOutput {
    let key = args.take_key("key").map(|key| KeyRange::one(key.to_owned().into()));
    let prefix = args.take_key("prefix").map(|prefix| KeyRange::prefix(prefix.to_owned().into()));
    let query = AuditRecords {
        filter: AuditFilter {
            keys: key.or(prefix),
            service: args.take_key("service").map(spine_core::ServiceName::parse).transpose()?,
            principal: args.take_key("principal").map(Into::into),
            since: args.take_key("since").map(time).transpose()?,
            until: args.take_key("until").map(time).transpose()?,
        },
        from: Index(args.take_key("from").unwrap_or("0").parse()?),
        limit: limit.unwrap_or(usize::MAX),
    };
    let has_gaps = query.filter != AuditFilter::default();
    Ok(show::answer(&query.ask(state), |found| page(found, has_gaps)))
}

fn page(page: &AuditPage, has_gaps: bool) -> String {
    let mut lines: Vec<_> = page.records.iter().map(|linked| record(&linked.record)).collect();
    let mut verifier = ChainVerifier::default();
    let broken = page.records.iter().find_map(|linked| verifier.verify(linked).err());
    lines.extend(broken.filter(|_| !has_gaps).map(|broken| broken.to_string()));
    if page.more {
        lines.push(format!("more from {}", page.next));
    }
    lines.join("\n")
}

fn record(record: &AuditRecord) -> String {
    let author = &record.author;
    let principal: &str = if author.is_cluster { "the cluster" } else { &author.principal };
    let items: Vec<_> = record.items.iter().map(ToString::to_string).collect();
    format!("{} at {} {principal}: {} {}", record.index, record.wall.0, record.command, items.join(", "))
}

/// Parses `remove|force_remove|leave|agent_leave NAME`, `transfer [NAME]` and `rotate_seal`.
pub(super) fn operation(args: &mut ArgumentConsumer<'_>) -> Result<Operation, Box<dyn Error>> {
    let kind = args.next_pos().ok_or("operation not given")?.to_owned();
    let server = args.next_pos().map(NodeName::parse).transpose()?;
    Ok(match (&*kind, server) {
        ("remove", Some(name)) => Operation::Remove(name),
        ("force_remove", Some(name)) => Operation::ForceRemove(name),
        ("leave", Some(name)) => Operation::Leave(name),
        ("agent_leave", Some(name)) => Operation::AgentLeave(name),
        ("rotate_seal", None) => Operation::RotateSeal,
        ("transfer", name) => Operation::Transfer(name),
        _ => return Err(format!("no operation {kind:?} with these arguments").into()),
    })
}
