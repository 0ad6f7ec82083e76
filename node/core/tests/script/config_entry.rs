//! Config entries and discovery chains in scripts.

use std::{error::Error, sync::Arc};

use goldenscript::ArgumentConsumer;
use spine_core::{
    ChainOf, ConfigEntriesOfKind, Query, State,
    stored::{
        ChainNode, ChainOptions, ChainPart, ConfigChange, ConfigEntry, ConfigKey, ConfigKind, ConfigUpdate,
        DiscoveryChain, ServiceResolver, ServiceSplit, ServiceSubset, ServiceTarget, SubsetDefinition,
    },
};

use super::{
    parse::{expand, guard, pos, ttl},
    show,
};

/// `set|restore KIND NAME [text=TEXT] [PART]`, or `remove KIND NAME`, with a guard. The parts are
/// `protocol=P`, `routes=TO,…`, `splits=WEIGHT:TO,…`, and for a resolver `subsets=NAME:FILTER,…`,
/// `default=SUBSET`, `redirect=TO`, `failover=SUBSET:TO,…` and `connect=D`. `TO` is
/// `SERVICE/SUBSET@DATACENTER`.
pub(super) fn update(args: &mut ArgumentConsumer<'_>) -> Result<ConfigUpdate, Box<dyn Error>> {
    let change = pos(args)?;
    let kind = kind(args)?;
    let name = expand(pos(args)?);
    let guard = guard(args)?;
    let change = match change {
        "set" | "restore" => {
            let mut entry = ConfigEntry::default();
            (entry.kind, entry.name) = (kind, name.into());
            entry.text = expand(args.take_key("text").unwrap_or("{}")).into();
            entry.part = part(kind, args)?;
            entry.intentions = super::mesh::intentions(args);
            if change == "set" { ConfigChange::Set(entry) } else { ConfigChange::Restore(entry) }
        }
        "remove" => ConfigChange::Remove(ConfigKey::new(kind, &name)),
        "discard" => ConfigChange::Discard(ConfigKey::new(kind, &name)),
        other => return Err(format!("no change {other:?}").into()),
    };
    Ok(ConfigUpdate { change, guard })
}

fn kind(args: &mut ArgumentConsumer<'_>) -> Result<ConfigKind, Box<dyn Error>> {
    ConfigKind::parse(pos(args)?).ok_or_else(|| "no such kind".into())
}

fn part(kind: ConfigKind, args: &mut ArgumentConsumer<'_>) -> Result<ChainPart, Box<dyn Error>> {
    if args.take_key("part") == Some("none") {
        return Ok(ChainPart::None);
    }
    Ok(match kind {
        ConfigKind::ServiceDefaults | ConfigKind::ProxyDefaults => {
            ChainPart::Protocol(args.take_key("protocol").unwrap_or_default().into())
        }
        ConfigKind::ServiceRouter => {
            ChainPart::Router(words(args, "routes").map(|text| target(text).to).collect())
        }
        ConfigKind::ServiceSplitter => {
            let splits = words(args, "splits").map(|text| {
                let (weight, to) = text.split_once(':').ok_or("WEIGHT:TO")?;
                Ok::<_, Box<dyn Error>>(ServiceSplit { weight: weight.parse()?, to: target(to).to })
            });
            ChainPart::Splitter(splits.collect::<Result<_, _>>()?)
        }
        ConfigKind::ServiceResolver => ChainPart::Resolver(resolver(args)?),
        _ => ChainPart::None,
    })
}

fn resolver(args: &mut ArgumentConsumer<'_>) -> Result<ServiceResolver, Box<dyn Error>> {
    let mut resolver = ServiceResolver::default();
    resolver.default_subset = args.take_key("default").unwrap_or_default().into();
    for text in words(args, "subsets") {
        let (name, filter) = text.split_once(':').unwrap_or((text, ""));
        let definition = SubsetDefinition { filter: filter.into(), only_passing: false };
        resolver.subsets.insert(name.into(), definition);
    }
    resolver.redirect = args.take_key("redirect").map(target);
    for text in words(args, "failover") {
        let (subset, to) = text.split_once(':').unwrap_or((text, ""));
        let targets = resolver.failover.entry(subset.into()).or_default();
        targets.extend((!to.is_empty()).then(|| target(to)));
    }
    resolver.connect_timeout = args.take_key("connect").map(ttl).transpose()?;
    Ok(resolver)
}

pub(super) fn words<'a>(
    args: &mut ArgumentConsumer<'a>,
    key: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    args.take_key(key).into_iter().flat_map(|text| text.split(','))
}

fn target(text: &str) -> ServiceTarget {
    let (to, datacenter) = text.split_once('@').unwrap_or((text, ""));
    let (service, subset) = to.split_once('/').unwrap_or((to, ""));
    ServiceTarget {
        to: ServiceSubset { service: service.into(), subset: subset.into() },
        datacenter: datacenter.into(),
        peer: "".into(),
    }
}

/// Answers `config KIND` and `chain SERVICE [dc=DC] [protocol=P] [connect=D]`. Returns `None` for other
/// questions.
pub(super) fn ask(
    state: &State,
    question: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<String>, Box<dyn Error>> {
    Ok(Some(match question {
        "config" => show::answer(&ConfigEntriesOfKind(kind(args)?).ask(state), |rows| {
            show::lines(rows, |row| {
                let ConfigEntry { name, text, .. } = &row.content;
                format!("{name} {text} created={} modified={}", row.create_index, row.modify_index)
            })
        }),
        "chain" => {
            let options = ChainOptions {
                service: pos(args)?.into(),
                datacenter: args.take_key("dc").unwrap_or("dc1").into(),
                protocol: args.take_key("protocol").map(Arc::from),
                connect_timeout: args.take_key("connect").map(ttl).transpose()?,
            };
            show::answer(&ChainOf(options).ask(state), |view| match &view.chain {
                Ok(chain) => show_chain(chain),
                Err(reason) => reason.clone(),
            })
        }
        _ => return super::mesh::ask(state, question, args),
    }))
}

fn show_chain(chain: &DiscoveryChain) -> String {
    let is_default = if chain.is_default() { " default" } else { "" };
    let mut lines = vec![format!("{}{is_default} from {}", chain.protocol, chain.start)];
    for (id, node) in &chain.nodes {
        let next: Vec<_> = match node {
            ChainNode::Router { routes, .. } => {
                let route =
                    |position: Option<usize>| position.map_or("*".into(), |position| position.to_string());
                routes.iter().map(|next| format!("{}={}", route(next.definition), next.next)).collect()
            }
            ChainNode::Splitter { splits, .. } => {
                splits.iter().map(|split| format!("{}={}", split.weight, split.next)).collect()
            }
            ChainNode::Resolver(resolver) => {
                let failover = resolver.failover.iter().map(|target| format!("else {target}"));
                std::iter::once(resolver.connect_timeout.to_string()).chain(failover).collect()
            }
        };
        lines.push(format!("{id}: {}", next.join(" ")));
    }
    let targets = chain.targets.iter().map(|(id, target)| format!("{id} {:?}", target.subset.filter));
    lines.extend(targets);
    lines.join("\n")
}
