//! Decides whether a Service may have a name in the catalog. Whoever can annotate a Service uses the sync's token, and
//! must not get the traffic of another team with it.
//!
//! A name is admitted if `--allow-name` gives it to the namespace. Otherwise it must be the Service's default name, and
//! nobody else may use it: default names collide too, as those of `a-b` in `c` and of `a` in `b-c`.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Memory,
    form::{Form, default_name},
};
use crate::{
    Settings,
    objects::{Metadata, Service},
    rows::{Rows, namespace_of},
};

/// Name in the catalog, in lower case, with the namespace that uses it or wants to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    pub(crate) name: String,
    pub(crate) namespace: String,
}

/// Answers to a plan's questions: a description of other instances with that name, or `None` if it has none.
pub(crate) type Neighbours = BTreeMap<Claim, Option<String>>;

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Admitted,
    Refused(String),
    /// It depends on instances on other nodes.
    Unknown(Claim),
}

pub(super) struct Names<'a> {
    settings: &'a Settings,
    /// Namespaces that have rows with each name, or a Service that had some and has no pods now.
    holders: BTreeMap<String, BTreeSet<&'a str>>,
    /// Service that gets each name if nobody has rows with it: one that is allowed to have it, or else the oldest.
    first: BTreeMap<String, &'a Metadata>,
    neighbours: &'a Neighbours,
}

impl<'a> Names<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        claims: impl Iterator<Item = (&'a Service, &'a Form)>,
        rows: &'a Rows,
        memory: &'a Memory,
    ) -> Self {
        let mut holders: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for row in rows.values() {
            holders
                .entry(row.service.name.to_ascii_lowercase())
                .or_default()
                .extend(namespace_of(&row.service));
        }
        let mut first = BTreeMap::<String, &Metadata>::new();
        for (Service { metadata, .. }, form) in claims {
            let name = form.name.to_ascii_lowercase();
            let rank = |of: &'a Metadata| (!settings.allows(&of.namespace, &name), &of.creation_timestamp);
            if name == default_name(metadata) && memory.idle.contains(&metadata.key().to_string()) {
                holders.entry(name.clone()).or_default().insert(&metadata.namespace);
            }
            let is_valid = name == default_name(metadata) || settings.allows(&metadata.namespace, &name);
            if is_valid && first.get(&name).is_none_or(|other| rank(metadata) < rank(other)) {
                first.insert(name, metadata);
            }
        }
        Self { settings, holders, first, neighbours: &memory.neighbours }
    }

    pub(super) fn judge(&self, Service { metadata, .. }: &Service, name: &str) -> Verdict {
        let (name, namespace) = (name.to_ascii_lowercase(), metadata.namespace.as_str());
        if self.settings.allows(namespace, &name) {
            return Verdict::Admitted;
        }
        let option = format!("--allow-name {namespace}={name}");
        if name != default_name(metadata) {
            return Verdict::Refused(format!("the name {name} needs {option}"));
        }
        let holders = self.holders.get(&name);
        // Living instances don't leave because somebody else begins to use their name.
        if holders.is_some_and(|holders| holders.contains(namespace)) {
            return Verdict::Admitted;
        }
        let first = self.first.get(&name).map(|first| first.namespace.as_str());
        let owner = holders.and_then(|holders| holders.first().copied()).or(first);
        let taken = |by: &str| Verdict::Refused(format!("the name {name} {by}; joining it needs {option}"));
        if let Some(owner) = owner.filter(|owner| *owner != namespace) {
            return taken(&format!("belongs to the namespace {owner}"));
        }
        let claim = Claim { name: name.clone(), namespace: namespace.to_owned() };
        match self.neighbours.get(&claim) {
            Some(None) => Verdict::Admitted,
            Some(Some(others)) => taken(&format!("has {others}")),
            None => Verdict::Unknown(claim),
        }
    }
}
