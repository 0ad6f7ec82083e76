//! Public discovery: the part of a cluster in the mode `all` that everybody may read, with any credential or none.
//!
//! It has services, nodes, prepared queries, splitters and resolvers, and the keys directly below `services/`, where
//! clients keep a service's URL. A rule `deny` of the reader or of the anonymous token hides a name.
//!
//! *Invariant: it applies only to queries that declare [`Secrecy::Discovery`]. For all others, the right to read a
//! service is that of the reader's own rules.*

use super::{Access, NamePattern, Need, Resource, RuleSet, Secrecy};
use crate::{event::Topic, kv::KeyRange};

/// Folder whose keys are public, without those of its subfolders.
const PUBLIC_FOLDER: &str = "services";

/// Rules that may hide a name from public discovery.
#[derive(Clone, Copy, Debug)]
pub struct PublicDiscovery<'a> {
    /// Rules of the anonymous token.
    pub anonymous: &'a RuleSet,
    /// Rules of the reader's credential. `None` if it isn't valid.
    pub own: Option<&'a RuleSet>,
}

impl PublicDiscovery<'_> {
    /// True if a need is met without a right.
    pub fn meets(self, need: &Need) -> bool {
        let is_public = match (need.resource, &need.names) {
            (Resource::Key, NamePattern::Exact(key)) => is_public_key(key),
            (resource, _) => is_catalog(resource),
        };
        is_public && need.access == Access::Read && !self.rule_sets().any(|rules| rules.denies_any(need))
    }

    /// True if one item may be read without a right. Copies nothing.
    pub(super) fn shows(self, resource: Resource, name: &[u8]) -> bool {
        let is_public = is_catalog(resource) || resource == Resource::Key && is_public_key(name);
        is_public && !self.rule_sets().any(|rules| rules.denies(resource, name))
    }

    fn rule_sets(&self) -> impl Iterator<Item = &RuleSet> {
        self.own.into_iter().chain([self.anonymous])
    }
}

impl Secrecy {
    /// Secrecy of a key's present value.
    pub(crate) fn of_key(key: &[u8]) -> Self {
        if is_public_key(key) { Self::Discovery } else { Self::Governed }
    }

    /// Secrecy of the present keys of an interval. Of the public folder, only single keys and the list up to its end are
    /// public. A list of `services/NAME` is meant for the keys below that, and would silently lack them.
    pub(crate) fn of_keys(range: &KeyRange) -> Self {
        if let Some(key) = range.single_key() {
            return Self::of_key(key);
        }
        let begins_in_folder = match range.start.strip_prefix(PUBLIC_FOLDER.as_bytes()) {
            Some(b"" | b"/") => true,
            Some(_) | None => is_public_key(&range.start),
        };
        let ends_with_folder = || {
            [PUBLIC_FOLDER.into(), format!("{PUBLIC_FOLDER}/").into()]
                .map(|prefix| KeyRange::prefix(prefix).end)
                .contains(&range.end)
        };
        if begins_in_folder && ends_with_folder() { Self::Discovery } else { Self::Governed }
    }

    /// Secrecy of the events that touch some topics.
    pub(crate) fn of_topics(topics: &[Topic]) -> Self {
        let is_public = |topic: &Topic| topic.private_need().is_none();
        if topics.iter().all(is_public) { Self::Discovery } else { Self::Governed }
    }
}

impl Topic {
    /// Right that the rows of a topic need under public discovery. `None` if it shows them.
    pub fn private_need(&self) -> Option<Need> {
        let all = |resource| Some(Need::all(Access::Read, resource));
        let unnamed = |resource| Some(Need::unnamed(Access::Read, resource));
        match self {
            Self::Nodes
            | Self::Node(_)
            | Self::NodeServices(_)
            | Self::Services
            | Self::Service(_)
            | Self::Checks
            | Self::Instances
            | Self::Endpoints(_)
            | Self::Proxies(_)
            | Self::Callers(_)
            | Self::PreparedQueries
            | Self::Members
            | Self::CaRoots
            | Self::Links
            | Self::Copy(..)
            | Self::Rights(_) => None,
            Self::Keys(range) => {
                (Secrecy::of_keys(range) != Secrecy::Discovery).then(|| Need::keys(Access::Read, range))
            }
            Self::All => all(Resource::Key),
            Self::Leases => all(Resource::Session),
            Self::UserEvents => all(Resource::Event),
            Self::Secrets => all(Resource::Secret),
            Self::Secret(name) => Some(Need::named(Access::Read, Resource::Secret, name)),
            Self::Governance | Self::Audit => unnamed(Resource::Governance),
            Self::ConfigEntry(key) if key.kind.is_public() => None,
            Self::ConfigKind(kind) if kind.is_public() => None,
            Self::ConfigEntry(key) => key.read_need().or_else(|| unnamed(Resource::Mesh)),
            Self::ConfigKind(_) | Self::ConfigEntries => all(Resource::Service),
        }
    }
}

fn is_catalog(resource: Resource) -> bool {
    matches!(resource, Resource::Service | Resource::Node | Resource::Query)
}

fn is_public_key(key: &[u8]) -> bool {
    let name = key.strip_prefix(PUBLIC_FOLDER.as_bytes()).and_then(|rest| rest.strip_prefix(b"/"));
    name.is_some_and(|name| !name.is_empty() && !name.contains(&b'/'))
}
