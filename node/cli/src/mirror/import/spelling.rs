//! Names that differ only in case. Consul's rules and intentions tell them apart, and Spine's don't.
//!
//! Every name has other spellings, so only those count that Consul has: in its catalog, or in an item.

use std::collections::{BTreeMap, BTreeSet};

use spine_core::access::{Access, BindingKind, NamePattern, PolicyTemplate, Resource, Rule};
use spine_model::objects::Definition;

use super::{
    item::{Item, list, may_bind, text},
    rules,
};
use crate::items::Kind;

/// Spellings of names, by the name in lower case.
#[derive(Default)]
struct Spellings(BTreeMap<String, BTreeSet<String>>);

impl Spellings {
    fn add(&mut self, name: &str) {
        self.0.entry(name.to_ascii_lowercase()).or_default().insert(name.to_owned());
    }

    /// Another spelling of a name.
    fn other(&self, name: &str) -> Option<&String> {
        self.0.get(&name.to_ascii_lowercase())?.iter().find(|other| *other != name)
    }

    /// Spellings in which the names have a name or a prefix.
    fn of(&self, name: &str, is_prefix: bool) -> impl Iterator<Item = &str> {
        let folded = name.to_ascii_lowercase();
        let rows = self.0.range(folded.clone()..);
        let rows =
            rows.take_while(move |(key, _)| key.starts_with(&folded) && (is_prefix || **key == folded));
        let length = name.len();
        rows.flat_map(|(_, spellings)| spellings).map(move |spelling| &spelling[..length])
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Family {
    Services,
    Nodes,
    /// Config entries of one kind.
    Entries(Kind),
}

type Known = BTreeMap<Family, Spellings>;

/// Refuses the items that would become one in Spine, and those that would allow something to another name.
pub(super) fn refuse_ambiguous(items: &mut [Item], services: &[String], nodes: &[String]) {
    let rules: Vec<_> = items.iter().map(rules::of).collect();
    let mut known = Known::new();
    let mut add = |family, name: &str| known.entry(family).or_default().add(name);
    for (family, names) in [(Family::Services, services), (Family::Nodes, nodes)] {
        for name in names {
            add(family, name);
        }
    }
    for (family, name, _) in rules.iter().flatten().filter_map(named) {
        add(family, name);
    }
    for item in items.iter() {
        if matches!(item.id.kind, Kind::Config(_)) {
            add(Family::Entries(item.id.kind), &item.id.name);
        }
        if item.id.kind == Kind::INTENTIONS {
            add(Family::Services, &item.id.name);
            for source in list(&item.body["Sources"]) {
                add(Family::Services, text(&source["Name"]));
            }
        }
        if let Some((family, pattern)) = bound_identity(item) {
            add(family, pattern);
        }
    }
    for (item, rules) in items.iter_mut().zip(&rules) {
        let pair = in_entry(item, &known)
            .or_else(|| in_rules(rules, &known))
            .or_else(|| in_binding_rule(item, &known));
        if let Some((own, other)) = pair {
            let reason = format!("Consul has {own:?} and {other:?}, which are the same name in Spine");
            item.refuse(reason);
        }
    }
}

/// Name of a config entry or in its intentions, with the spelling that it must not be confused with.
fn in_entry<'a>(item: &'a Item, known: &'a Known) -> Option<(&'a str, &'a str)> {
    let pair = |family, name: &'a str| Some((name, known.get(&family)?.other(name)?.as_str()));
    let collision = pair(Family::Entries(item.id.kind), &item.id.name);
    if collision.is_some() || item.id.kind != Kind::INTENTIONS {
        return collision;
    }
    let mut seen = BTreeMap::new();
    list(&item.body["Sources"]).iter().find_map(|source| {
        let name = text(&source["Name"]);
        let twin = seen.insert(name.to_ascii_lowercase(), name).filter(|twin| *twin != name);
        if let Some(twin) = twin {
            Some((name, twin))
        } else if source["Action"] == "deny" {
            None
        } else {
            pair(Family::Services, name).or_else(|| pair(Family::Services, &item.id.name))
        }
    })
}

/// Name or prefix of a rule that allows something, with a spelling for which there isn't the same rule.
fn in_rules<'a>(rules: &'a [Rule], known: &'a Known) -> Option<(&'a str, &'a str)> {
    let allowing = rules.iter().filter(|rule| rule.access != Access::Deny);
    let allowed: BTreeSet<_> =
        allowing.filter_map(|rule| Some((rule.resource, rule.access, named(rule)?))).collect();
    allowed.iter().find_map(|&(resource, access, (family, name, is_prefix))| {
        let lacks = |other: &&str| !allowed.contains(&(resource, access, (family, *other, is_prefix)));
        Some((name, known.get(&family)?.of(name, is_prefix).find(lacks)?))
    })
}

/// Two spellings of a name for which a binding rule may give an identity.
fn in_binding_rule<'a>(item: &Item, known: &'a Known) -> Option<(&'a str, &'a str)> {
    let (family, pattern) = bound_identity(item)?;
    let mut names = known.get(&family)?.0.iter();
    let (_, spellings) = names.find(|(name, spellings)| spellings.len() > 1 && may_bind(pattern, name))?;
    Some((spellings.first()?.as_str(), spellings.last()?.as_str()))
}

/// Name in a rule for services or nodes, and whether it is a prefix. The empty prefix has one spelling.
fn named(rule: &Rule) -> Option<(Family, &str, bool)> {
    let family = match rule.resource {
        Resource::Service | Resource::Intention => Family::Services,
        resource if resource.ignores_case() => Family::Nodes,
        _ => return None,
    };
    let (name, is_prefix) = match &rule.names {
        NamePattern::Exact(name) => (name, false),
        NamePattern::Prefix(prefix) => (prefix, true),
        NamePattern::Range(_) => return None,
    };
    Some((family, str::from_utf8(name).ok().filter(|name| !name.is_empty())?, is_prefix))
}

/// Pattern of the service or node as which a binding rule lets a login register.
fn bound_identity(item: &Item) -> Option<(Family, &str)> {
    let Some(Definition::BindingRule(rule)) = &item.object else { return None };
    match rule.kind()? {
        BindingKind::Service => Some((Family::Services, &rule.bind_name)),
        BindingKind::Node => Some((Family::Nodes, &rule.bind_name)),
        BindingKind::Template if !rule.bind_vars.is_empty() => {
            let is_node = rule.bind_name == PolicyTemplate::Node.as_str();
            Some((if is_node { Family::Nodes } else { Family::Services }, &rule.bind_vars.name))
        }
        BindingKind::Template | BindingKind::Role | BindingKind::Policy => None,
    }
}
