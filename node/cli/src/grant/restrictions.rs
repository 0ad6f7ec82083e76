//! Options for the rights, times and conditions of a grant.

use std::{
    net::IpAddr,
    time::{Duration, UNIX_EPOCH},
};

use clap::Args;
use ipnet::IpNet;
use spine_core::{
    Dialect, Ttl, WallTime,
    access::{Access, NamePattern, Resource, Rule, RuleSet},
};
use spine_grant::{Caveats, DIALECTS, Networks, Restrictions};

use crate::{duration, exit::Failure};

/// Rights of a grant, as RESOURCE:NAME.
#[derive(Args, Debug)]
pub(crate) struct Rights {
    /// Allow reading and writing, as in service:photo or key:app/photo/. A name that ends in / or * is a
    /// prefix
    #[arg(long, value_parser = right, value_name = "RESOURCE:NAME")]
    write: Vec<Right>,
    /// Allow reading
    #[arg(long, value_parser = right, value_name = "RESOURCE:NAME")]
    read: Vec<Right>,
    /// Allow listing names. For keys that includes reading their values, and for secrets it doesn't
    #[arg(long, value_parser = right, value_name = "RESOURCE:NAME")]
    list: Vec<Right>,
    /// Deny access, as an exception to a shorter prefix
    #[arg(long, value_parser = right, value_name = "RESOURCE:NAME")]
    deny: Vec<Right>,
    /// Treat every name as a prefix
    #[arg(long)]
    prefix: bool,
}

/// Resource with the names to which a right applies.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Right {
    resource: Resource,
    names: NamePattern,
}

/// Conditions under which a grant can be used.
#[derive(Args, Debug)]
pub(super) struct Conditions {
    /// Register only instances whose address lies in one of these ranges, such as 10.0.0.0/8
    #[arg(long, value_parser = range, value_name = "RANGE,…", value_delimiter = ',')]
    address: Vec<IpNet>,
    /// Accept requests only from these ranges
    #[arg(long, value_parser = range, value_name = "RANGE,…", value_delimiter = ',')]
    source: Vec<IpNet>,
    /// Accept requests only through these APIs: native, consul, etcd
    #[arg(long, value_parser = dialect, value_name = "API,…", value_delimiter = ',')]
    dialect: Vec<Dialect>,
    /// Time from which the grant is valid, such as 2026-12-24T08:00:00Z [default: now]
    #[arg(long, value_parser = time, value_name = "TIME")]
    not_before: Option<WallTime>,
}

impl Rights {
    /// Rules for the named rights. `None` if there are none.
    pub(crate) fn rules(self) -> Result<Option<RuleSet>, Failure> {
        let accesses = [
            (Access::Write, self.write),
            (Access::Read, self.read),
            (Access::List, self.list),
            (Access::Deny, self.deny),
        ];
        let rules = accesses.into_iter().flat_map(|(access, rights)| {
            rights.into_iter().map(move |Right { resource, names }| Rule {
                resource,
                names: match names {
                    NamePattern::Exact(name) if self.prefix => NamePattern::Prefix(name),
                    names => names,
                },
                access,
            })
        });
        let all: Vec<Rule> = rules.collect();
        // A set has one rule for each pattern, and would keep the one that only lists secrets.
        let is_included = |rule: &&Rule| {
            (rule.resource, rule.access) == (Resource::Secret, Access::List)
                && all.contains(&Rule { access: Access::Read, ..Rule::clone(rule) })
        };
        let rules: Vec<Rule> = all.iter().filter(|rule| !is_included(rule)).cloned().collect();
        if rules.is_empty() {
            return Ok(None);
        }
        let rules = RuleSet::new(rules).map_err(|rejection| Failure::Usage(rejection.to_string()))?;
        Ok(Some(rules))
    }
}

impl Conditions {
    /// Adds rules and a lifetime to the conditions. The lifetime begins when the grant becomes valid.
    pub(super) fn restrictions(
        self,
        rules: Option<RuleSet>,
        ttl: Option<Duration>,
        now: WallTime,
    ) -> Restrictions {
        let start = self.not_before.unwrap_or(now);
        let networks = |ranges: Vec<IpNet>| (!ranges.is_empty()).then(|| Networks::new(ranges));
        Restrictions {
            rules,
            not_before: self.not_before,
            expires: ttl.map(|ttl| WallTime(start.0.saturating_add(Ttl::from(ttl).0))),
            caveats: Caveats {
                addresses: networks(self.address),
                sources: networks(self.source),
                dialects: (!self.dialect.is_empty()).then(|| self.dialect.into_iter().collect()),
            },
        }
    }
}

/// Lists the resources, for the help of a command with [`Rights`].
pub(super) fn resources_help() -> String {
    let list = |has_names| {
        let resources = Resource::ALL.into_iter().filter(|resource| resource.has_names() == has_names);
        resources.map(Resource::as_str).collect::<Vec<_>>().join(", ")
    };
    format!(
        "Resources with names, as in --write service:photo or --read 'key:*':\n  {}\n\n\
         Resources without names, as in --read operator:\n  {}",
        list(true),
        list(false)
    )
}

// The errors of these functions don't repeat the text: it may be a grant in the wrong place.

/// Parses the lifetime of a grant.
pub(crate) fn lifetime(text: &str) -> Result<Duration, &'static str> {
    duration(text).map_err(|_| "expected a duration such as 10m, 1h or 30d")
}

fn right(text: &str) -> Result<Right, String> {
    let (resource, name) = match text.split_once(':') {
        Some((resource, name)) => (resource, Some(name)),
        None => (text, None),
    };
    let Some(resource) = Resource::parse(resource) else {
        let known = Resource::ALL.map(Resource::as_str).join(", ");
        return Err(format!("expected RESOURCE:NAME, where RESOURCE is one of {known}"));
    };
    let word = resource.as_str();
    let names = match name {
        None if !resource.has_names() => NamePattern::ALL,
        Some(_) if !resource.has_names() => return Err(format!("{word} has no names: leave out the colon")),
        None | Some("") => return Err(format!("expected {word}:NAME, or {word}:* for all names")),
        Some(name) => pattern(name),
    };
    Ok(Right { resource, names })
}

/// Pattern for a name as people write it: a prefix if it ends in `/` or `*`.
fn pattern(name: &str) -> NamePattern {
    if let Some(prefix) = name.strip_suffix('*') {
        NamePattern::Prefix(prefix.to_owned().into())
    } else if name.ends_with('/') {
        NamePattern::Prefix(name.to_owned().into())
    } else {
        NamePattern::Exact(name.to_owned().into())
    }
}

fn range(text: &str) -> Result<IpNet, &'static str> {
    let address = || text.parse::<IpAddr>().map(IpNet::from);
    text.parse().or_else(|_| address()).map_err(|_| "expected an address range such as 10.0.0.0/8")
}

fn dialect(text: &str) -> Result<Dialect, &'static str> {
    let found = DIALECTS.into_iter().find(|dialect| dialect.as_str() == text);
    found.ok_or("expected native, consul or etcd")
}

/// Parses a time in UTC.
pub(crate) fn time(text: &str) -> Result<WallTime, &'static str> {
    let time = humantime::parse_rfc3339_weak(text).ok();
    let since_epoch = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let since_epoch = since_epoch.ok_or("expected a time such as 2026-12-24T08:00:00Z")?;
    Ok(WallTime(Ttl::from(since_epoch).0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_parsed() {
        for (text, expected) in [
            ("service:photo", "service \"photo\""),
            ("key:app/photo/", "key prefix \"app/photo/\""),
            ("key:app/photo*", "key prefix \"app/photo\""),
            ("service:*", "service prefix \"\""),
            ("config:service-defaults/web", "config \"service-defaults/web\""),
            ("key:a:b", "key \"a:b\""),
            ("operator", "operator prefix \"\""),
        ] {
            let Right { resource, names } = right(text).unwrap();
            assert_eq!(format!("{} {names}", resource.as_str()), expected, "{text}");
        }
        for text in ["photo", "service", "service:", "operator:photo", "services:photo", ""] {
            assert!(right(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_single_address_is_a_range() {
        assert_eq!(range("10.0.0.7").unwrap().to_string(), "10.0.0.7/32");
        assert!(range("10.0.0.0/33").is_err());
    }

    #[test]
    fn times_are_in_utc() {
        assert_eq!(time("2026-12-24T08:00:00Z").unwrap().to_string(), "2026-12-24T08:00:00Z");
        assert_eq!(time("2026-12-24 08:00:00").unwrap().to_string(), "2026-12-24T08:00:00Z");
        assert!(time("tomorrow").is_err());
    }
}
