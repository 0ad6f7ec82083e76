//! Audit trail in scripts.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{
    AuditFilter, AuditPage, AuditRecords, Index, KeyRange, NodeName, Operation, Query, State, TeamUses,
    WallTime,
    access::{CredentialId, Mode, Reader, RequestAuthor},
    audit::{AuditRecord, AuditRetention, AuditUpdate, ChainVerifier, SecretRead},
};

use super::{
    CommandOutput,
    access::{DATACENTER, time},
    parse::{pos, ttl},
    show,
};

/// `RECORDS AGE`
pub(super) fn retention(args: &mut ArgumentConsumer<'_>) -> Result<AuditRetention, Box<dyn Error>> {
    Ok(AuditRetention { records: pos(args)?.parse()?, age: ttl(pos(args)?)? })
}

/// `trail [as=TOKEN] [of=reads] [secret=S] [key=K|prefix=P] [service=S] [principal=P] [since=TIME] [until=TIME] [from=INDEX] [limit=N]`: a
/// page of records, and whether their hash chain holds.
pub(super) fn trail(state: &State, args: &mut ArgumentConsumer<'_>, limit: Option<usize>) -> CommandOutput {
    let key = args.take_key("key").map(|key| KeyRange::one(key.to_owned().into()));
    let prefix = args.take_key("prefix").map(|prefix| KeyRange::prefix(prefix.to_owned().into()));
    let query = AuditRecords {
        filter: AuditFilter {
            of_reads: args.take_key("of") == Some("reads"),
            keys: key.or(prefix),
            secret: args.take_key("secret").map(Into::into),
            service: args.take_key("service").map(spine_core::ServiceName::parse).transpose()?,
            principal: args.take_key("principal").map(Into::into),
            since: args.take_key("since").map(time).transpose()?,
            until: args.take_key("until").map(time).transpose()?,
        },
        from: Index(args.take_key("from").unwrap_or("0").parse()?),
        limit: limit.unwrap_or(usize::MAX),
    };
    let has_gaps = query.filter != AuditFilter::default();
    let Some(token) = args.take_key("as") else {
        return Ok(show::answer(&query.ask(state), |found| page(found, has_gaps)));
    };
    let holder = state.governance().tokens().get(&token.into()).ok_or("no such token")?;
    let holder =
        state.governance().token_principal(&holder.content, DATACENTER).map_err(|_| "too many rules")?;
    let reader = Reader::new(Mode::All, Some(&holder.rules)).with_credential(&holder.credentials);
    Ok(query
        .ask_as(state, &reader)
        .map_or_else(|need| format!("needs {need}"), |found| page(&found.value, true)))
}

/// `bound BYTES`, or `read SECRET VERSION CREDENTIAL… [written=INDEX]` with a token's id, or the blocks of a grant.
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<AuditUpdate, Box<dyn Error>> {
    if pos(args)? == "bound" {
        return Ok(AuditUpdate::Bound(pos(args)?.parse()?));
    }
    let (name, version) = (pos(args)?.into(), pos(args)?.parse()?);
    let id = |text: &str| match text.strip_prefix("grant/") {
        Some(block) => CredentialId::Grant(block.to_owned().into()),
        None => CredentialId::Token(text.into()),
    };
    let ids: Vec<_> = std::iter::from_fn(|| args.next_pos()).collect();
    let mut reader = RequestAuthor::default();
    (reader.principal, reader.credentials) = (ids[0].into(), ids.into_iter().map(id).collect());
    let written = Index(args.take_key("written").unwrap_or("0").parse()?);
    Ok(AuditUpdate::Read(SecretRead { name, version, written, reader, wall: WallTime(0) }))
}

/// `team_use`: a line for each team, with the rows and bytes of each part.
pub(super) fn team_use(state: &State) -> String {
    show::lines(&TeamUses.ask(state).value, |team| {
        let parts: Vec<_> =
            team.parts.iter().map(|(part, it)| format!("; {part} {} rows {}", it.rows, it.bytes)).collect();
        format!("{} uses {} of {}{}", team.name, team.used, team.quota, parts.concat())
    })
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
    let name = if author.name.is_empty() { String::new() } else { format!(" ({})", author.name) };
    let items: Vec<_> = record.items.iter().map(ToString::to_string).collect();
    format!(
        "{} at {} {principal}{name}: {} {}",
        record.index,
        record.wall.0,
        record.command,
        items.join(", ")
    )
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
