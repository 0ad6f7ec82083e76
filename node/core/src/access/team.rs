//! Teams: owners of names, with credentials and a quota of their own.
//!
//! A team adds no kind of credential. Its rights are a policy `team/NAME` and a role `team-NAME`, which are generated
//! from its row and have its id.
//!
//! | the team has | it owns |
//! |---|---|
//! | the name `pay` | keys and secrets below `pay/`; keys below `spine/apply/pay/` |
//! | the service `bank` | that service and its sidecar; the key `services/bank`; keys and secrets below `bank/` |
//! | the services `tax-*` | services, keys and secrets that begin with `tax-`; keys that begin with `services/tax-` |
//! | the prefix `config/pay/` | keys below it |

use std::{fmt::Write as _, sync::Arc};

use bytes::Bytes;

use super::{Access, NamePattern, Policy, PolicyLinks, Resource, Role, Rule, RuleSet, consul::for_all};
use crate::{
    ByteSize, limits, mesh::SIDECAR_SUFFIX, outcome::Rejection, tagged::tagged_fields, validate::check_count,
};

/// Folder of the keys with the URLs of services.
const URLS: &str = "services/";
/// Folder of Spine's own keys and secrets.
const OWN: &str = "spine/";
/// Service of the servers.
const SERVERS: &str = "consul";

tagged_fields! {
    /// Team. Since level 11.
    pub Team encoded as TeamField {
        /// Id. A later team of the same name has another, so it gets none of the former members.
        id: Arc<str> => Id,
        /// Unique name. It never changes.
        name: Arc<str> => Name,
        /// Description for display.
        description: Arc<str> => Description,
        /// Names of its services, and prefixes with `*` at their end.
        services: Vec<Arc<str>> => Services,
        /// Prefixes of further keys.
        prefixes: Vec<Arc<str>> => Prefixes,
        /// Ids of policies with further rights.
        policies: Vec<Arc<str>> => Policies,
        /// Bytes that its rows may take.
        quota: u64 => Quota,
    }
}

/// Services, keys or secrets that a team owns.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnedNames {
    pub(crate) resource: Resource,
    /// One name or a prefix. Those of services are in lower case.
    pub(crate) names: NamePattern,
}

impl OwnedNames {
    /// True if the name is one of these.
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.matches(name, self.resource.ignores_case())
    }

    fn matches(&self, name: &[u8], ignores_case: bool) -> bool {
        let own = self.names.first();
        let compared =
            if matches!(self.names, NamePattern::Exact(_)) { Some(name) } else { name.get(..own.len()) };
        compared.is_some_and(|name| if ignores_case { name.eq_ignore_ascii_case(own) } else { name == own })
    }

    fn covers(&self, other: &Self) -> bool {
        let is_wide_enough = matches!(self.names, NamePattern::Prefix(_)) || self == other;
        self.resource == other.resource && is_wide_enough && self.contains(other.names.first())
    }

    /// True if both have a name in common, whatever the case of its letters.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| one.matches(other.names.first(), true);
        self.resource == other.resource && (reaches(self, other) || reaches(other, self))
    }

    /// Names as in `the services "tax-*"`.
    pub(super) fn described(&self) -> String {
        let (resource, name) = (self.resource.as_str(), String::from_utf8_lossy(self.names.first()));
        match self.names {
            NamePattern::Exact(_) => format!("the {resource} \"{name}\""),
            NamePattern::Prefix(_) | NamePattern::Range(_) => format!("the {resource}s \"{name}*\""),
        }
    }
}

impl Team {
    /// Beginning of the name of a team's policy.
    pub const POLICY_PREFIX: &str = "team/";

    /// Names that it owns, in order. None of them includes another one.
    pub(crate) fn owned(&self) -> Vec<OwnedNames> {
        use Resource::{Key, Secret, Service};

        let exact = |resource, name: String| OwnedNames { resource, names: NamePattern::Exact(name.into()) };
        let prefix =
            |resource, name: String| OwnedNames { resource, names: NamePattern::Prefix(name.into()) };
        let data = |start: String| [prefix(Key, start.clone()), prefix(Secret, start)];
        let mut all = vec![prefix(Key, format!("{OWN}apply/{}/", self.name))];
        all.extend(data(format!("{}/", self.name)));
        all.extend(self.prefixes.iter().map(|start| prefix(Key, start.to_string())));
        for name in &self.services {
            if let Some(start) = name.strip_suffix('*') {
                all.extend([
                    prefix(Service, start.to_ascii_lowercase()),
                    prefix(Key, format!("{URLS}{start}")),
                ]);
                all.extend(data(start.to_owned()));
            } else {
                let service = name.to_ascii_lowercase();
                all.extend([exact(Service, format!("{service}{SIDECAR_SUFFIX}")), exact(Service, service)]);
                all.push(exact(Key, format!("{URLS}{name}")));
                all.extend(data(format!("{name}/")));
            }
        }
        // In this order, the names that a prefix includes follow it directly.
        all.sort_by_cached_key(|own| {
            (own.resource, own.names.first().clone(), matches!(own.names, NamePattern::Exact(_)))
        });
        all.dedup_by(|next, kept| kept.covers(next));
        all.sort_unstable();
        all
    }

    /// Validates the team, regardless of other rows.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let invalid = |text: String| Err(Rejection::invalid(text));
        let is_lower_case = !self.name.bytes().any(|byte| byte.is_ascii_uppercase() || byte == b'.');
        if !is_plain_name(&self.name) || !is_lower_case {
            return invalid("the name of a team has 1 to 64 small letters, digits, - and _".into());
        }
        check_count("services of a team", self.services.len(), limits::TEAM_NAMES_MAX)?;
        check_count("prefixes of a team", self.prefixes.len(), limits::TEAM_NAMES_MAX)?;
        if !(limits::TEAM_QUOTA_MIN..=limits::STATE_BYTES_MAX).contains(&self.quota) {
            let [least, most] = [limits::TEAM_QUOTA_MIN, limits::STATE_BYTES_MAX].map(ByteSize);
            return invalid(format!("the quota of a team is from {least} to {most}"));
        }
        for service in &self.services {
            if !is_plain_name(service.strip_suffix('*').unwrap_or(service)) {
                return invalid(format!(
                    "service {service:?}: write a name of letters, digits and . - _, or such a prefix with * at its end"
                ));
            }
            if service.to_ascii_lowercase().ends_with(SIDECAR_SUFFIX) {
                return invalid(format!(
                    "service {service:?}: a sidecar belongs to the owner of its service"
                ));
            }
        }
        for prefix in &self.prefixes {
            let is_odd = |c: char| c.is_control() || "*\"\\$".contains(c);
            if !(1..=limits::NAME_BYTES_MAX).contains(&prefix.len()) || prefix.contains(is_odd) {
                return invalid(format!(
                    "prefix {prefix:?}: write the beginning of the keys, such as config/pay/, without * \" \\ and $"
                ));
            }
        }
        self.check_reserved()
    }

    /// Refuses the names that no team owns as a whole.
    fn check_reserved(&self) -> Result<(), Rejection> {
        let pattern = |text: &str| NamePattern::Prefix(Bytes::copy_from_slice(text.as_bytes()));
        let folder = |name: &str| name.strip_suffix('*').map_or_else(|| format!("{name}/"), str::to_owned);
        let folders = self.services.iter().chain([&self.name]).map(|name| folder(name));
        for start in folders.chain(self.prefixes.iter().map(ToString::to_string)) {
            let keys = OwnedNames { resource: Resource::Key, names: pattern(&start) };
            let overlaps = |reserved: &&str| keys.overlaps(&OwnedNames { names: pattern(reserved), ..keys });
            if let Some(reserved) = [OWN, URLS].into_iter().find(overlaps) {
                return Err(Rejection::invalid(format!(
                    "no team can own {}, because the keys below {reserved} are shared",
                    keys.described()
                )));
            }
        }
        let has_servers =
            |own: &OwnedNames| own.resource == Resource::Service && own.contains(SERVERS.as_bytes());
        if self.owned().iter().any(has_servers) {
            return Err(Rejection::invalid(format!(
                "no team can own {SERVERS:?}, the service of the servers"
            )));
        }
        Ok(())
    }

    /// Policy that allows writing the team's names, and reading the catalog and the mesh.
    pub(super) fn policy(&self) -> Result<Policy, Rejection> {
        let read = [Resource::Service, Resource::Intention, Resource::Node, Resource::Mesh];
        let mut rules: Vec<_> = read.map(|resource| for_all(resource, Access::Read)).into();
        let mut text = String::from(
            "mesh = \"read\"\nnode_prefix \"\" { policy = \"read\" }\nservice_prefix \"\" { policy = \"read\" }\n",
        );
        for OwnedNames { resource, names } in self.owned() {
            let is_service = resource == Resource::Service;
            let named_alike = [Resource::Query, Resource::Event].into_iter().filter(|_| is_service);
            let suffix = if matches!(names, NamePattern::Exact(_)) { "" } else { "_prefix" };
            let name = String::from_utf8_lossy(names.first());
            let write = |resource| Rule { resource, names: names.clone(), access: Access::Write };
            for resource in [resource].into_iter().chain(named_alike) {
                let (word, more) = (
                    resource.as_str(),
                    if resource == Resource::Service { ", intentions = \"write\"" } else { "" },
                );
                let _ = writeln!(text, "{word}{suffix} \"{name}\" {{ policy = \"write\"{more} }}");
                rules.push(write(resource));
            }
            rules.extend(is_service.then(|| write(Resource::Intention)));
        }
        Ok(Policy {
            id: self.id.clone(),
            name: format!("{}{}", Self::POLICY_PREFIX, self.name).into(),
            description: format!("Names of the team {}", self.name).into(),
            text: text.into(),
            rules: RuleSet::new(rules)?,
            ..Policy::default()
        })
    }

    /// Role with all of the team's rights. A person who has it is a member.
    pub(super) fn role(&self) -> Role {
        let policies = [&self.id].into_iter().chain(&self.policies).cloned().collect();
        Role {
            id: self.id.clone(),
            name: format!("team-{}", self.name).into(),
            description: format!("Members of the team {}", self.name).into(),
            links: PolicyLinks { policies, ..PolicyLinks::default() },
        }
    }

    /// Rule for finding the URLs of other services, where public discovery doesn't show them.
    pub(super) fn rule_for_urls() -> Rule {
        Rule { resource: Resource::Key, names: NamePattern::Prefix(URLS.into()), access: Access::Read }
    }
}

fn is_plain_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
