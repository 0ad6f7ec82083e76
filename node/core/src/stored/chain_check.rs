//! Check that the discovery chains still compile after a change of a config entry, and the count of its work.
//!
//! The removal of an entry checks all chains with its service, and is never refused for that work. So the
//! work is bounded when it is stored: a write that makes a large chain also counts all chains that share a
//! service with the changed ones. The number of entries bounds the work of the small chains, and their
//! authors needn't care what others have stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::config_entry::{ConfigChange, ConfigEntries, ConfigKey, ConfigKind, ServiceTarget};
use crate::{
    limits,
    outcome::Rejection,
    work::{self, LOOKUP},
};

/// Kinds of entries that send requests to other services.
const SENDERS: [ConfigKind; 3] =
    [ConfigKind::ServiceRouter, ConfigKind::ServiceSplitter, ConfigKind::ServiceResolver];

/// Names of services, in lower case.
pub(super) type Services = BTreeSet<Arc<str>>;

/// State of the check of several chains.
#[derive(Default)]
pub(super) struct ChainCheck {
    /// True if the limits on work and targets hold. Feature levels before 8 have none.
    is_bounded: bool,
    /// True for chains that the change leaves as they are. Only their work counts: their defects aren't its
    /// author's.
    counts_only: bool,
    steps: u64,
    /// Refusal for a limit, which has ended the check.
    exceeded: Option<Rejection>,
    /// Target at which the redirects of a target end, for those that were followed.
    pub(super) redirects: BTreeMap<ServiceTarget, ServiceTarget>,
    /// Lists of failover targets that are known to compile.
    pub(super) valid_failovers: BTreeSet<FailoverUse>,
}

/// Everything that decides whether the failover targets of a resolver compile.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FailoverUse {
    /// Target that is replaced, with the name of the list as its subset.
    pub(super) list: ServiceTarget,
    /// Subset that is replaced, if it is a peer's. Others are defined, so a replacement may inherit any of
    /// them.
    pub(super) peer_subset: Option<Arc<str>>,
    pub(super) protocol: Arc<str>,
}

impl ChainCheck {
    /// Counts steps before they are done.
    pub(super) fn add(&mut self, steps: u64) -> Result<(), String> {
        self.steps += steps;
        if !self.is_bounded || self.steps <= limits::COMMAND_WORK_MAX {
            return Ok(());
        }
        self.refuse(work::too_much(
            limits::COMMAND_WORK_MAX,
            "the discovery chains with this service or its destinations have too many routes, splits and failover targets in all",
        ))
    }

    /// Checks the number of targets of a service's chain.
    pub(super) fn check_targets(&mut self, service: &str, targets: usize) -> Result<(), String> {
        let limit = limits::CHAIN_TARGETS_MAX;
        if !self.is_bounded || self.counts_only || targets <= limit {
            return Ok(());
        }
        self.refuse(Rejection::invalid(format!(
            "the resolvers of discovery chain {service:?} have more than {limit} targets in all, failover included"
        )))
    }

    fn refuse(&mut self, rejection: Rejection) -> Result<(), String> {
        Err(self.exceeded.insert(rejection).to_string())
    }
}

impl ConfigEntries {
    /// True if a change may change a chain. Otherwise all chains compile as before.
    pub(crate) fn changes_chains(&self, change: &ConfigChange) -> bool {
        let key = change.key();
        let after = change.entry().map(|entry| &entry.part);
        key.kind.is_in_chains() && self.part(key.kind, &key.name) != after
    }

    /// Compiles all chains that a changed entry is part of, however much work that is.
    ///
    /// # Errors
    /// The first chain that doesn't compile.
    pub(crate) fn check_chains(&self, changed: &ConfigKey) -> Result<(), String> {
        self.run_check(changed, &mut ChainCheck::default())
    }

    /// The same within the limits on work and targets.
    pub(crate) fn check_bounded_chains(&self, changed: &ConfigKey) -> Result<(), Rejection> {
        let (check, result) = self.run_bounded_check(changed);
        result.map_err(|reason| check.exceeded.unwrap_or_else(|| Rejection::invalid(reason)))
    }

    /// Steps of that check. A chain that doesn't compile is no error here, because entries on their way may
    /// mend it.
    pub(crate) fn count_chains(&self, changed: &ConfigKey) -> Result<u64, Rejection> {
        let (check, _) = self.run_bounded_check(changed);
        check.exceeded.map_or(Ok(check.steps), Err)
    }

    fn run_bounded_check(&self, changed: &ConfigKey) -> (ChainCheck, Result<(), String>) {
        let mut check = ChainCheck {
            // The protocol of all services belongs to the operators, who must be able to set it whatever
            // others have stored.
            is_bounded: changed.kind != ConfigKind::ProxyDefaults,
            ..ChainCheck::default()
        };
        let result = self.run_check(changed, &mut check);
        (check, result)
    }

    fn run_check(&self, changed: &ConfigKey, check: &mut ChainCheck) -> Result<(), String> {
        let chains = if changed.kind == ConfigKind::ProxyDefaults {
            let entries = SENDERS.into_iter().flat_map(|kind| self.of_kind(kind));
            entries.map(|row| row.content.key().name).collect()
        } else {
            self.with_senders([changed.name.clone()].into(), check)?
        };
        // The search for chains also follows destinations that no chain uses.
        let mut largest = LOOKUP * self.destinations_of(changed).count() as u64;
        for service in &chains {
            let before = check.steps;
            self.check_chain(service.clone(), check)?;
            largest = largest.max(check.steps - before);
        }
        if check.is_bounded && SENDERS.contains(&changed.kind) && largest > limits::SMALL_CHAIN_WORK_MAX {
            let reached = self.with_destinations(chains.clone(), check)?;
            check.counts_only = true;
            for service in self.with_senders(reached, check)?.difference(&chains) {
                if SENDERS.iter().any(|kind| self.part(*kind, service).is_some()) {
                    self.check_chain(service.clone(), check)?;
                }
            }
        }
        Ok(())
    }

    /// Services whose entries the check of a changed entry may read. `None` if that is all of them.
    pub(super) fn services_read_for(&self, changed: &ConfigKey) -> Option<Services> {
        if changed.kind == ConfigKind::ProxyDefaults {
            return None;
        }
        let check = &mut ChainCheck::default();
        let chains = self.with_senders([changed.name.clone()].into(), check).ok()?;
        self.with_destinations(chains, check).ok()
    }

    /// Adds the services in whose chains the given ones may be.
    fn with_senders(&self, mut found: Services, check: &mut ChainCheck) -> Result<Services, String> {
        let mut open: Vec<_> = found.iter().cloned().collect();
        while let Some(service) = open.pop() {
            for sender in SENDERS.into_iter().flat_map(|kind| self.referring_to(&service, kind)) {
                check.add(LOOKUP / 2)?;
                if found.insert(sender.name.clone()) {
                    open.push(sender.name.clone());
                }
            }
        }
        Ok(found)
    }

    /// Adds the services that may be in the chains of the given ones.
    fn with_destinations(&self, mut found: Services, check: &mut ChainCheck) -> Result<Services, String> {
        let mut open: Vec<_> = found.iter().cloned().collect();
        while let Some(service) = open.pop() {
            // The searches for its entries here, and for its senders later.
            check.add(2 * LOOKUP)?;
            for kind in SENDERS {
                for destination in self.destinations_of(&ConfigKey::new(kind, &service)) {
                    check.add(1)?;
                    let name = Arc::<str>::from(destination.to_ascii_lowercase());
                    if found.insert(name.clone()) {
                        open.push(name);
                    }
                }
            }
        }
        Ok(found)
    }

    fn destinations_of(&self, key: &ConfigKey) -> impl Iterator<Item = &Arc<str>> {
        self.get(key).into_iter().flat_map(|row| row.content.destinations())
    }
}

#[cfg(test)]
mod tests {
    use crate::id::Index;
    use proptest::{prelude::*, sample::select};

    use super::*;
    use crate::{
        stored::{
            ChainOptions, ChainPart, ConfigEntry, ServiceResolver, ServiceSplit, ServiceSubset,
            SubsetDefinition,
        },
        work::visits,
    };

    const SERVICES: [&str; 4] = ["a", "b", "c", "d"];

    fn entry(name: &str, part: ChainPart) -> ConfigEntry {
        let kind = match part {
            ChainPart::Router(_) => ConfigKind::ServiceRouter,
            ChainPart::Splitter(_) => ConfigKind::ServiceSplitter,
            ChainPart::Resolver(_) => ConfigKind::ServiceResolver,
            _ if name == "global" => ConfigKind::ProxyDefaults,
            _ => ConfigKind::ServiceDefaults,
        };
        ConfigEntry { kind, name: name.into(), part, ..ConfigEntry::default() }
    }

    fn with_http(entries: impl IntoIterator<Item = ConfigEntry>) -> ConfigEntries {
        let mut config = ConfigEntries::default();
        for entry in entries.into_iter().chain([entry("global", ChainPart::Protocol("http".into()))]) {
            config.put(&entry, Index(1));
        }
        config
    }

    fn options(service: &str) -> ChainOptions {
        ChainOptions { service: service.into(), ..ChainOptions::default() }
    }

    fn resolver(name: &str, targets: usize) -> ConfigEntry {
        let target =
            |number| ServiceTarget { datacenter: format!("d{number}").into(), ..ServiceTarget::default() };
        let resolver = ServiceResolver {
            failover: [("*".into(), (0..targets).map(target).collect())].into(),
            ..ServiceResolver::default()
        };
        entry(name, ChainPart::Resolver(resolver))
    }

    #[test]
    fn a_resolver_is_compiled_once_for_all_routes_and_chains() {
        let to_web = ServiceSubset { service: "web".into(), subset: "".into() };
        let routers = (0..50).map(|n| entry(&format!("r{n}"), ChainPart::Router(vec![to_web.clone(); 100])));
        let config = with_http(routers.chain([resolver("web", 200)]));
        let (chain, visited) = visits::during(|| config.compile(&options("r0")));
        assert_eq!(chain.unwrap().targets.len(), 202);
        assert!(visited < 700, "{visited}");
        let (checked, visited) = visits::during(|| config.check_chains(&resolver("web", 0).key()));
        assert!(checked.is_ok() && visited < 2_000, "{visited}");
    }

    #[test]
    fn a_change_of_a_resolver_reads_no_unrelated_entry() {
        let visited = |others: usize| {
            let config = with_http((0..=others).map(|n| resolver(&format!("s{n}"), 1)));
            visits::during(|| config.check_chains(&resolver("s0", 1).key())).1
        };
        assert_eq!(visited(500), visited(5));
    }

    fn subset() -> impl Strategy<Value = ServiceSubset> {
        let services = select(&["", "a", "b", "c", "d", "B"][..]);
        (services, select(&["", "", "", "", "v1", "v2"][..]))
            .prop_map(|(service, subset)| ServiceSubset { service: service.into(), subset: subset.into() })
    }

    fn target() -> impl Strategy<Value = ServiceTarget> {
        let place = || select(&["", "", "", "x"][..]).prop_map(Arc::from);
        (subset(), place(), place()).prop_map(|(to, datacenter, peer)| ServiceTarget { to, datacenter, peer })
    }

    fn change() -> impl Strategy<Value = ConfigChange> {
        use prop::collection::{btree_map, vec};

        let splits = |mut all: Vec<ServiceSubset>| {
            all.dedup();
            let weight = 10_000 / u32::try_from(all.len()).unwrap();
            ChainPart::Splitter(all.into_iter().map(|to| ServiceSplit { weight, to }).collect())
        };
        let names = |names: &'static [&'static str]| select(names).prop_map(Arc::from);
        let subsets = btree_map(names(&["v1", "v2"]), Just(SubsetDefinition::default()), 0..3);
        let failover = btree_map(names(&["*", "v1"]), vec(target(), 1..3), 0..2);
        let part = prop_oneof![
            1 => names(&["http", "grpc", "tcp"]).prop_map(ChainPart::Protocol),
            2 => vec(subset(), 0..4).prop_map(ChainPart::Router),
            4 => vec(subset(), 1..3).prop_map(splits),
            2 => target().prop_map(|to| ChainPart::Resolver(ServiceResolver { redirect: Some(to), ..ServiceResolver::default() })),
            4 => (subsets, failover).prop_map(|(subsets, failover)| {
                ChainPart::Resolver(ServiceResolver { subsets, failover, ..ServiceResolver::default() })
            }),
        ];
        (select(&SERVICES[..]), part, 0..6).prop_map(|(name, part, choice)| match (choice, part) {
            (0, part) => ConfigChange::Remove(entry(name, part).key()),
            (1, part @ ChainPart::Protocol(_)) => ConfigChange::Set(entry("global", part)),
            (_, part) => ConfigChange::Set(entry(name, part)),
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_check_finds_the_first_of_all_chains_that_fails(changes in prop::collection::vec(change(), 1..40)) {
            let mut config = with_http([]);
            for change in changes {
                let mut next = config.clone();
                match &change {
                    ConfigChange::Set(entry) | ConfigChange::Restore(entry) => next.put(entry, Index(1)),
                    ConfigChange::Remove(key) | ConfigChange::Discard(key) => drop(next.remove(key)),
                }
                let compiled = SERVICES.iter().try_for_each(|service| next.compile(&options(service)).map(drop));
                let checked = config.changes_chains(&change).then(|| next.check_chains(&change.key()));
                assert_eq!(checked.unwrap_or(Ok(())), compiled);
                if compiled.is_ok() {
                    config = next;
                }
            }
        }
    }
}
