//! Services whose callers reach no instance although failing checks aren't the whole cause: the config entries lead
//! past the healthy instances, or all instances are in maintenance.

use std::{collections::BTreeMap, fmt};

use spine_core::{
    Endpoint, MeshEndpoints, OneConfigEntry, Query, ServiceHealth, ServiceList, ServiceName, Severity,
    Status,
    stored::{ChainNode, ChainResolver, ConfigKey, ConfigKind},
};
use spine_proto::split::SharedVersions;

use super::{Calls, Division, Instances};
use crate::{View, internal::shell, shares};

/// Service that callers don't reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Name of the service.
    pub service: ServiceName,
    /// Cause, in lower case.
    pub cause: String,
    /// Command that mends it.
    pub remedy: String,
    /// Number of the service's instances.
    pub registered: usize,
}

/// Outages of all services that the sender may read.
#[derive(Clone, Debug, Default)]
pub struct Outages {
    /// By the services' names in lower case.
    pub found: BTreeMap<ServiceName, Outage>,
    /// Number of services with a split or a resolver that were too many or too large to examine.
    pub unexamined: usize,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is down: {}; run: {}", self.service, self.cause, self.remedy)
    }
}

/// Examines the listed services, as long as their instances fit into `budget`.
pub fn all(view: &View, datacenter: &str, list: &ServiceList, mut budget: usize) -> Outages {
    let mut outages = Outages::default();
    for summary in &list.services {
        let name = &summary.name;
        let serving = summary.count(Status::Passing) + summary.count(Status::Warning);
        let registered = serving + summary.count(Status::Critical);
        let is_drained = serving == 0 && list.severity(summary, None) == Some(Severity::Maintenance);
        if !is_drained && !is_steered(view, name) {
            continue;
        }
        let Some(left) = budget.checked_sub(registered) else {
            outages.unexamined += 1;
            continue;
        };
        budget = left;
        let outage = if is_drained { drained(view, name) } else { in_mesh(view, datacenter, name) };
        outages.found.extend(outage.map(|outage| (name.folded(), outage)));
    }
    outages
}

/// Outage of one service.
pub fn of_service(view: &View, datacenter: &str, name: &ServiceName) -> Option<Outage> {
    drained(view, name).or_else(|| is_steered(view, name).then(|| in_mesh(view, datacenter, name))?)
}

/// Warning for a write after which the config entries of a service lead to no instance. A large service gets none,
/// because each of its registrations would read all others.
pub fn warning_after_write(view: &View, datacenter: &str, name: &ServiceName) -> Option<String> {
    let is_examined = is_steered(view, name) && !view.is_large(&MeshEndpoints(name.clone()));
    let outage = is_examined.then(|| in_mesh(view, datacenter, name))??;
    // Headers carry only ASCII.
    let ascii = |c: char| if c.is_ascii() && !c.is_ascii_control() { c } else { '?' };
    Some(outage.to_string().chars().map(ascii).collect())
}

/// True if a config entry may lead a service's calls past some of its instances.
fn is_steered(view: &View, name: &ServiceName) -> bool {
    let kinds = [ConfigKind::ServiceSplitter, ConfigKind::ServiceResolver, ConfigKind::ServiceRouter];
    let keys = kinds.map(|kind| ConfigKey::new(kind, name.as_str()));
    keys.into_iter().any(|key| {
        key.read_need().is_none_or(|need| view.would_allow(&need))
            && view.ask(&OneConfigEntry(key)).is_ok_and(|row| row.value.is_some())
    })
}

/// Result of a query, unless a part of it is hidden from the sender. That part may have the instance that serves.
fn whole<Q: Query>(view: &View, query: &Q) -> Option<Q::Value> {
    view.ask(query).ok().filter(|answer| !answer.is_restricted).map(|answer| answer.value)
}

fn drained(view: &View, name: &ServiceName) -> Option<Outage> {
    let rows = whole(view, &ServiceHealth(name.clone()))?;
    let maintenance = |row: &Endpoint| {
        let mut failing = row.checks.iter().filter(|check| check.status == Status::Critical);
        failing.find(|check| check.definition.id.is_maintenance()).cloned()
    };
    // A sidecar is down with its instance, which has the outage.
    let own = rows.iter().map(|row| maintenance(row).filter(|_| row.instance.details.proxy.is_none()));
    let first = own.collect::<Option<Vec<_>>>()?.into_iter().next()?;
    let id = first.definition.service.as_ref().map(spine_core::InstanceId::as_str);
    Some(Outage {
        service: name.clone(),
        cause: "all its instances are in maintenance".to_owned(),
        remedy: shell::spine("maint delete", id.as_slice(), &[("node", first.node.as_str())]),
        registered: rows.len(),
    })
}

/// Outage of the calls through the mesh that no route takes.
fn in_mesh(view: &View, datacenter: &str, name: &ServiceName) -> Option<Outage> {
    let own = whole(view, &MeshEndpoints(name.clone())).filter(|rows| !rows.is_empty())?;
    let chain = shares::chain(view, datacenter, name)?;
    let mut instances = Instances::new();
    for service in chain.targets.values().map(|target| &target.target.to.service) {
        if !instances.contains_key(service) {
            instances
                .insert(service.clone(), whole(view, &MeshEndpoints(ServiceName::parse(service).ok()?))?);
        }
    }
    let calls = Calls { chain: &chain, instances: &instances, datacenter, port: "" };
    let unrouted = match chain.nodes.get(&chain.start)? {
        ChainNode::Router { routes, .. } => &routes.last()?.next,
        ChainNode::Splitter { .. } | ChainNode::Resolver(_) => &chain.start,
    };
    // A version that the chain names without giving it calls may be one that was rolled back.
    let is_named = |row: &Endpoint| {
        let version = row.instance.service.meta.get("version");
        chain.targets.values().any(|it| version == Some(&it.target.to.subset))
    };
    let healthy = own.iter().filter(|row| row.weight() > 0).min_by_key(|row| is_named(row));
    let (kind, shared, targets) = match chain.nodes.get(unrouted)? {
        ChainNode::Splitter { service, splits } => {
            let resolvers = splits.iter().filter_map(|split| Some((&split.next, calls.resolver_of(split)?)));
            let selections: BTreeMap<_, _> = resolvers.map(|(id, it)| (id, calls.select(it))).collect();
            let entry = whole(view, &OneConfigEntry(ConfigKey::new(ConfigKind::ServiceSplitter, service)))?;
            let entry = entry.as_ref().map(|row| &row.content);
            let Division::Nobody(shared) = calls.divide(entry, splits, |split| &selections[&split.next])
            else {
                return None;
            };
            let with_share = splits.iter().filter(|split| split.weight > 0);
            ("split", shared, with_share.filter_map(|split| calls.resolver_of(split)).collect())
        }
        ChainNode::Resolver(resolver) => {
            let selection = calls.select(resolver);
            (
                "resolver",
                SharedVersions::of(!selection.groups.is_empty(), selection.has_registered),
                vec![resolver],
            )
        }
        ChainNode::Router { .. } => return None,
    };
    let lack = match shared {
        SharedVersions::Gone => "no instance is registered for that",
        // Without any healthy instance, the failing checks are the cause.
        SharedVersions::Failing if healthy.is_some() => "no instance of that is healthy",
        SharedVersions::Failing | SharedVersions::Healthy => return None,
    };
    let caution =
        if healthy.is_some_and(is_named) { "; only a version without a share is healthy" } else { "" };
    Some(Outage {
        service: name.clone(),
        cause: format!(
            "its {kind} sends calls through the mesh to {}, and {lack}{caution}",
            named(calls, name, &targets)
        ),
        remedy: match healthy.unwrap_or(&own[0]).instance.service.meta.get("version") {
            Some(version) => shell::spine("split", &[name.as_str(), &format!("{version}=100")], &[]),
            None if kind == "split" => shell::spine("split", &[name.as_str()], &[]) + " --clear",
            None => shell::spine("config delete", &["service-resolver", name.as_str()], &[]),
        },
        registered: own.len(),
    })
}

/// Names of the subsets or services that some resolvers choose.
fn named<'a>(calls: Calls<'a>, own: &ServiceName, resolvers: &[&'a ChainResolver]) -> String {
    let targets = resolvers.iter().filter_map(|resolver| calls.targets(resolver).next());
    let names: Vec<_> = targets.map(|it| shares::target_name(own.as_str(), &it.target.to)).collect();
    names.join(" and ")
}
