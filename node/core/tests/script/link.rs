//! Links and their copies in scripts.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{
    AllEndpoints, EncryptedValue, Entry, Index, InstanceId, InstanceKey, NodeName, Query, RULES_KNOWN,
    Request, ServiceHealth, ServiceName, State, Time, Ttl, WallTime,
    link::{AllLinks, CopyKey, Import, InLink, LinkChange, LinkReport, LinkView, NewLink, exported},
};

use super::{
    parse::{expand, pos, service, ttl},
    requests_of, show,
};

/// Parses `add NAME [keep=TIME] [replace=yes]`, `remove NAME`, `identity NAME ADDED`, `report NAME [problem=TEXT]
/// [round-trip=TIME]` or `import NAME …`.
pub(super) fn change(args: &mut ArgumentConsumer<'_>) -> Result<LinkChange, Box<dyn Error>> {
    let (change, link) = (pos(args)?, pos(args)?.into());
    let identity =
        EncryptedValue { data_key: args.take_key("key").unwrap_or("k1").into(), bytes: "i".into() };
    Ok(match change {
        "add" => LinkChange::Add(NewLink {
            name: link,
            keep: ttl(args.take_key("keep").unwrap_or("600s"))?,
            uses_wan_addresses: false,
            identity,
            replaces: args.take_key("replace") == Some("yes"),
        }),
        "remove" => LinkChange::Remove(link),
        "identity" => LinkChange::SetIdentity { link, added: Index(pos(args)?.parse()?), identity },
        "report" => LinkChange::Report(LinkReport {
            link,
            problem: args.take_key("problem").map(|text| expand(text).into()),
            contact: args.take_key("round-trip").map(ttl).transpose()?.map(|time| (WallTime(0), time)),
        }),
        "import" => LinkChange::Import(Import { link, ..import(args)? }),
        other => return Err(format!("a link has no change {other:?}").into()),
    })
}

/// `VERSION [from=CLUSTER] [completes=yes] [gone=SERVICE/NODE/ID] "COMMAND"…`. The rows are those that the commands make
/// in an empty exporter.
fn import(args: &mut ArgumentConsumer<'_>) -> Result<Import, Box<dyn Error>> {
    let follows = Index(pos(args)?.parse()?);
    let mut requests = vec![Request::internal(spine_core::Command::RulesRaise(RULES_KNOWN))];
    while let Some(line) = args.next_pos() {
        requests.extend(requests_of(line)?);
    }
    let mut exporter = State::default();
    for request in requests {
        exporter.apply(&Entry { time: Time(0), wall: WallTime(0), requests: vec![request] });
    }
    let rows = AllEndpoints.ask(&exporter).value;
    Ok(Import {
        follows,
        cluster_id: args.take_key("from").unwrap_or("c1").into(),
        puts: rows.iter().filter_map(exported).map(Into::into).collect(),
        removals: args.take_key("gone").map(key).into_iter().collect::<Result<_, _>>()?,
        completes: args.take_key("completes") == Some("yes"),
        ..Import::default()
    })
}

fn key(text: &str) -> Result<CopyKey, Box<dyn Error>> {
    let [service, node, id] = text.split('/').collect::<Vec<_>>()[..] else {
        return Err("give SERVICE/NODE/ID".into());
    };
    let instance = InstanceKey { node: NodeName::parse(node)?, id: InstanceId::parse(id)? };
    Ok(CopyKey { service: ServiceName::parse(service)?, instance })
}

/// Answers `links` and `copied LINK SERVICE`. Returns `None` for other questions.
pub(super) fn ask(
    state: &State,
    question: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<String>, Box<dyn Error>> {
    let show_link = |LinkView { link, instances }: &LinkView| {
        let age = link.age(WallTime(state.time().0)).map(|Ttl(ms)| ms);
        let (name, status, former) = (&link.name, link.status().as_str(), &link.former_cluster_ids);
        format!(
            "{name} {status} version={} instances={instances} age={age:?} former={former:?}",
            link.version
        )
    };
    Ok(Some(match question {
        "links" => show::lines(&AllLinks.ask(state).value, show_link),
        "copied" => match (state.links().readable(pos(args)?), service(args)?) {
            (Ok(link), service) => {
                let answer = InLink { link: &link.name, query: &ServiceHealth(service) }.ask(state);
                show::answer(&answer, |rows| show::lines(rows, show::endpoint))
            }
            (Err(rejection), _) => rejection.to_string(),
        },
        _ => return super::stored::ask(state, question, args),
    }))
}
