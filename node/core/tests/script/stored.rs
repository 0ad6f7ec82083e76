//! Prepared queries and user events in scripts.

use std::{collections::BTreeMap, error::Error, sync::Arc};

use goldenscript::ArgumentConsumer;
use spine_core::{
    AllPreparedQueries, CheckId, ExecutePreparedQuery, Execution, LeaseId, NewestUserEvents,
    OnePreparedQuery, PreparedQuery, PreparedQueryUpdate, Query, ResolvePreparedQuery, State, StoredDone,
    StoredRow, WallTime,
    stored::{NameTemplate, QueryTarget, UserEvent},
};

use super::{
    access::DATACENTER,
    parse::{expand, pos, ttl},
    show,
};

pub(super) fn done(done: &StoredDone) -> String {
    match done {
        StoredDone::Stored => "stored".into(),
        StoredDone::Removed => "removed".into(),
        StoredDone::Missing => "no such item".into(),
        StoredDone::GuardFailed => "guard failed".into(),
        StoredDone::Needed(reason) => format!("needed: {reason}"),
    }
}

/// `create|replace ID [FIELDS]`, or `remove ID`.
pub(super) fn query_update(args: &mut ArgumentConsumer<'_>) -> Result<PreparedQueryUpdate, Box<dyn Error>> {
    let change = pos(args)?;
    Ok(match change {
        "create" => PreparedQueryUpdate::Create(query(args)?),
        "replace" => PreparedQueryUpdate::Replace(query(args)?),
        "remove" => PreparedQueryUpdate::Remove(pos(args)?.into()),
        "replace_at" => {
            let index = spine_core::Index(pos(args)?.parse()?);
            PreparedQueryUpdate::ReplaceAt(query(args)?, index)
        }
        "remove_at" => {
            let index = spine_core::Index(pos(args)?.parse()?);
            PreparedQueryUpdate::RemoveAt(pos(args)?.into(), index)
        }
        other => return Err(format!("no change {other:?}").into()),
    })
}

fn query(args: &mut ArgumentConsumer<'_>) -> Result<PreparedQuery, Box<dyn Error>> {
    let text = |args: &mut ArgumentConsumer<'_>, key| expand(args.take_key(key).unwrap_or_default()).into();
    let mut query = PreparedQuery::default();
    query.id = pos(args)?.into();
    query.name = text(args, "name");
    query.session = args.take_key("ends-with").map(str::parse).transpose()?.map(LeaseId);
    query.token = args.take_key("token").map(super::access::secret);
    query.dns_ttl = args.take_key("dns-ttl").map(ttl).transpose()?;
    if let Some(regex) = args.take_key("template") {
        let mut template = NameTemplate::default();
        template.regex = regex.into();
        template.removes_empty_tags = args.take_key("strip") == Some("yes");
        query.template = Some(template);
    }
    let mut target = QueryTarget::default();
    target.service = text(args, "service");
    target.near = text(args, "near");
    target.tags = words(args, "tags").collect();
    target.node_meta = meta(args, "node-meta");
    target.service_meta = meta(args, "service-meta");
    target.only_passing = args.take_key("passing") == Some("yes");
    let ids = words(args, "ignore").map(|id| CheckId::parse(&id));
    target.ignored_checks = ids.collect::<Result<_, _>>()?;
    target.failover.datacenters = words(args, "failover").collect();
    target.failover.nearest = args.take_key("nearest").unwrap_or("0").parse()?;
    query.target = target;
    Ok(query)
}

fn words<'a>(args: &mut ArgumentConsumer<'a>, key: &str) -> impl Iterator<Item = Arc<str>> + use<'a> {
    let words = args.take_key(key).into_iter();
    words.flat_map(|text| text.split(',')).map(Arc::from)
}

fn meta(args: &mut ArgumentConsumer<'_>, key: &str) -> BTreeMap<Arc<str>, Arc<str>> {
    let pairs = words(args, key);
    let pairs = pairs.filter_map(|pair| {
        let (key, value) = pair.split_once(':')?;
        Some((key.into(), value.into()))
    });
    pairs.collect()
}

/// `NAME [id=ID] [payload=TEXT] [node=REGEX]`
pub(super) fn event(args: &mut ArgumentConsumer<'_>) -> Result<UserEvent, Box<dyn Error>> {
    let mut event = UserEvent::default();
    event.name = expand(pos(args)?).into();
    event.id = args.take_key("id").unwrap_or("e").into();
    event.payload = expand(args.take_key("payload").unwrap_or_default()).into();
    event.node_filter = args.take_key("node").unwrap_or_default().into();
    Ok(event)
}

/// Answers questions about stored items. Returns `None` for other questions.
pub(super) fn ask(
    state: &State,
    question: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<String>, Box<dyn Error>> {
    Ok(Some(match question {
        "prepared_queries" => {
            show::answer(&AllPreparedQueries.ask(state), |rows| show::lines(rows, |row| show_query(row)))
        }
        "one_prepared_query" => show::answer(&OnePreparedQuery(pos(args)?.into()).ask(state), |row| {
            row.as_ref().map_or("none".into(), |row| show_query(row))
        }),
        "resolve" => show::answer(&ResolvePreparedQuery(pos(args)?.into()).ask(state), |row| {
            row.as_ref().map_or("none".into(), show_query)
        }),
        "execute" => {
            show::answer(&execution(state, args)?.ask(state), |found| show_execution(found.as_ref()))
        }
        "user_events" => {
            let name = args.take_key("name").unwrap_or_default().into();
            show::answer(&NewestUserEvents { name }.ask(state), |rows| {
                show::lines(rows, |row| {
                    let UserEvent { name, payload, .. } = &row.content;
                    format!("{} {name} {payload:?}", row.create_index)
                })
            })
        }
        _ => match super::config_entry::ask(state, question, args)? {
            Some(answer) => answer,
            None => return super::secret::ask(state, question, args),
        },
    }))
}

pub(super) fn execution(
    state: &State,
    args: &mut ArgumentConsumer<'_>,
) -> Result<ExecutePreparedQuery, Box<dyn Error>> {
    let text = |args: &mut ArgumentConsumer<'_>, key| args.take_key(key).unwrap_or_default().into();
    Ok(ExecutePreparedQuery {
        name: pos(args)?.into(),
        near: text(args, "near"),
        only_passing: args.take_key("passing") == Some("yes"),
        agent: spine_core::NodeName::parse(args.take_key("agent").unwrap_or("n1"))?,
        client: text(args, "client"),
        seed: args.take_key("seed").unwrap_or("0").parse()?,
        datacenter: DATACENTER.into(),
        wall: WallTime(state.time().0),
    })
}

pub(super) fn show_execution(found: Option<&Execution>) -> String {
    let Some(Execution { endpoints, link, failovers, .. }) = found else { return "none".into() };
    let rows = show::lines(endpoints, show::endpoint);
    let source = link.as_ref().map_or("nowhere", |link| &link.name);
    if *failovers == 0 { rows } else { format!("from {source} after {failovers} links\n{rows}") }
}

fn show_query(row: &StoredRow<PreparedQuery>) -> String {
    let query = &row.content;
    let target = &query.target;
    let session = query.session.map_or_default(|session| format!(" session={session}"));
    let meta = |meta: &BTreeMap<Arc<str>, Arc<str>>| {
        let pairs = meta.iter().map(|(key, value)| format!(" {key}:{value}"));
        pairs.collect::<String>()
    };
    format!(
        "{} {:?}{session}: {} near={:?} tags={:?}{}{} created={} modified={}",
        query.id,
        query.name,
        target.service,
        target.near,
        target.tags,
        meta(&target.node_meta),
        meta(&target.service_meta),
        row.create_index,
        row.modify_index
    )
}
