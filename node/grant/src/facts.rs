//! Restrictions as Datalog facts, the language of Biscuit.
//!
//! ```text
//! subject("deploy");                            first block only
//! issued(2026-12-21T13:00:00Z);                 first block only
//! not_before(2026-12-21T13:00:00Z);
//! expires(2026-12-21T14:00:00Z);
//! right("service", "photo", "write");
//! right_prefix("key", "app/photo/", "write");
//! address("10.0.0.0/8");                        address of an instance
//! source("192.168.0.0/16");                     address of a client
//! dialect("consul");
//! ```
//!
//! Names that aren't UTF-8 are bytes. Other tools can write these facts, too. Everything else is refused,
//! because to ignore it could allow more than its author meant.

use std::{collections::BTreeSet, sync::Arc};

use biscuit_auth::{
    PublicKey,
    builder::{BlockBuilder, Fact, Term},
    datalog::{self, SymbolTable},
    format::{convert::proto_block_to_token_block, schema},
};
use bytes::Bytes;
use ipnet::IpNet;
use prost::Message;
use spine_core::{
    Dialect, WallTime,
    access::{Access, NamePattern, Resource, Rule, RuleSet},
};

use crate::{
    issue::IssueError,
    networks::Networks,
    restrictions::{Caveats, Restrictions},
};

/// APIs that a grant can name.
pub const DIALECTS: [Dialect; 3] = [Dialect::Native, Dialect::Consul, Dialect::Etcd];

/// Facts of one block.
#[derive(Debug, Default)]
pub(crate) struct BlockFacts {
    pub(crate) subject: Option<Arc<str>>,
    pub(crate) issued: Option<WallTime>,
    not_before: Option<WallTime>,
    expires: Option<WallTime>,
    rules: Vec<Rule>,
    addresses: Vec<IpNet>,
    sources: Vec<IpNet>,
    dialects: BTreeSet<Dialect>,
}

impl BlockFacts {
    /// Reads a block. `symbols` has the strings of the blocks before it, and gets those of this one. `None`
    /// if the block is damaged or says something else than these facts.
    pub(crate) fn read(block: &[u8], symbols: &mut SymbolTable) -> Option<Self> {
        let block = schema::Block::decode(block).ok()?;
        // Refuses versions of the format that are newer than the crate.
        let block = proto_block_to_token_block::<PublicKey>(&block, None, Some(symbols), None).ok()?;
        if !(block.rules.is_empty() && block.checks.is_empty() && block.scopes.is_empty()) {
            return None;
        }
        let mut facts = Self::default();
        for fact in &block.facts {
            facts.add(&fact.predicate, symbols)?;
        }
        Some(facts)
    }

    fn add(&mut self, fact: &datalog::Predicate, symbols: &SymbolTable) -> Option<()> {
        use datalog::Term::{Date, Str};
        let text = |symbol: &u64| symbols.get_symbol(*symbol);
        match (text(&fact.name)?, &fact.terms[..]) {
            ("subject", [Str(subject)]) => set(&mut self.subject, text(subject)?.into()),
            ("issued", [Date(seconds)]) => set(&mut self.issued, time(*seconds)?),
            ("not_before", [Date(seconds)]) => set(&mut self.not_before, time(*seconds)?),
            ("expires", [Date(seconds)]) => set(&mut self.expires, time(*seconds)?),
            ("address", [Str(range)]) => {
                self.addresses.push(text(range)?.parse().ok()?);
                Some(())
            }
            ("source", [Str(range)]) => {
                self.sources.push(text(range)?.parse().ok()?);
                Some(())
            }
            ("dialect", [Str(dialect)]) => {
                let dialect = text(dialect)?;
                let known = DIALECTS.into_iter().find(|known| known.as_str() == dialect);
                self.dialects.insert(known?);
                Some(())
            }
            (kind @ ("right" | "right_prefix"), [Str(resource), name, Str(access)]) => {
                let name = match name {
                    Str(name) => Bytes::copy_from_slice(text(name)?.as_bytes()),
                    datalog::Term::Bytes(name) => Bytes::copy_from_slice(name),
                    _ => return None,
                };
                self.rules.push(Rule {
                    resource: Resource::parse(text(resource)?)?,
                    names: if kind == "right" { NamePattern::Exact(name) } else { NamePattern::Prefix(name) },
                    access: Access::parse(text(access)?)?,
                });
                Some(())
            }
            _ => None,
        }
    }

    /// Number of rules before equal patterns are joined.
    pub(crate) fn rules(&self) -> usize {
        self.rules.len()
    }

    /// Converts the facts to restrictions. `None` if they have more rules than a rule set can hold.
    pub(crate) fn restrictions(self) -> Option<Restrictions> {
        let rules = if self.rules.is_empty() { None } else { Some(RuleSet::new(self.rules).ok()?) };
        let networks = |ranges: Vec<IpNet>| (!ranges.is_empty()).then(|| Networks::new(ranges));
        Some(Restrictions {
            rules,
            not_before: self.not_before,
            expires: self.expires,
            caveats: Caveats {
                addresses: networks(self.addresses),
                sources: networks(self.sources),
                dialects: (!self.dialects.is_empty()).then_some(self.dialects),
            },
        })
    }
}

/// Sets a value that may be given only once.
fn set<T>(slot: &mut Option<T>, value: T) -> Option<()> {
    slot.replace(value).is_none().then_some(())
}

fn time(seconds: u64) -> Option<WallTime> {
    seconds.checked_mul(1_000).map(WallTime)
}

/// Converts restrictions to a block.
///
/// # Errors
/// A list is empty, or a rule has an interval of names. Without facts the list would allow everything.
pub(crate) fn block(restrictions: &Restrictions) -> Result<BlockBuilder, IssueError> {
    let Restrictions { rules, not_before, expires, caveats: Caveats { addresses, sources, dialects } } =
        restrictions;
    let mut facts = Vec::new();
    if let Some(rules) = rules {
        let rules = rules.rules().iter().map(right).collect::<Result<Vec<_>, _>>()?;
        facts.extend(filled("rules", rules)?);
    }
    facts.extend(not_before.map(|time| fact("not_before", vec![date(time)])));
    facts.extend(expires.map(|time| fact("expires", vec![date(time)])));
    for (name, networks) in [("address", addresses), ("source", sources)] {
        if let Some(networks) = networks {
            let ranges = networks.ranges().iter();
            let ranges = ranges.map(|range| fact(name, vec![Term::Str(range.to_string())]));
            facts.extend(filled("address ranges", ranges.collect())?);
        }
    }
    if let Some(dialects) = dialects {
        let names = dialects.iter().map(|dialect| Term::Str(dialect.as_str().to_owned()));
        facts.extend(filled("dialects", names.map(|name| fact("dialect", vec![name])).collect())?);
    }
    Ok(BlockBuilder { facts, ..BlockBuilder::default() })
}

/// Facts of the first block that others don't have.
pub(crate) fn origin(subject: &str, issued: WallTime) -> [Fact; 2] {
    [fact("subject", vec![Term::Str(subject.to_owned())]), fact("issued", vec![date(issued)])]
}

fn right(rule: &Rule) -> Result<Fact, IssueError> {
    let (kind, name) = match &rule.names {
        NamePattern::Exact(name) => ("right", name),
        NamePattern::Prefix(prefix) => ("right_prefix", prefix),
        NamePattern::Range(_) => return Err(IssueError::Interval),
    };
    let name = match str::from_utf8(name) {
        Ok(name) => Term::Str(name.to_owned()),
        Err(_) => Term::Bytes(name.to_vec()),
    };
    let [resource, access] =
        [rule.resource.as_str(), rule.access.as_str()].map(|word| Term::Str(word.to_owned()));
    Ok(fact(kind, vec![resource, name, access]))
}

fn filled(what: &'static str, facts: Vec<Fact>) -> Result<Vec<Fact>, IssueError> {
    if facts.is_empty() {
        return Err(IssueError::Empty(what));
    }
    Ok(facts)
}

fn fact(name: &str, terms: Vec<Term>) -> Fact {
    Fact::new(name.to_owned(), terms)
}

fn date(time: WallTime) -> Term {
    Term::Date(time.0 / 1_000)
}
