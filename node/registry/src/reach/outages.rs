//! Services whose callers reach no instance although failing checks aren't the whole cause: all instances are in
//! maintenance, the config entries lead past the healthy ones, or proxies call a service without a healthy sidecar.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use spine_core::{
    CalledServices, ConfigEntriesOfKind, Endpoint, InstanceId, MeshEndpoints, OneConfigEntry,
    ReadableCallers, RegisteredCallers, ServiceHealth, ServiceList, ServiceName, ServiceSummary, Severity,
    Status,
    mesh::SIDECAR_SUFFIX,
    stored::{ConfigKey, ConfigKind, DiscoveryChain},
};

use super::unrouted::{self, Arrival, DeadEnd, XdsClient, whole};
use crate::{View, shares, shell};

/// Config entries that may lead a service's calls past some of its instances.
const STEERING: [ConfigKind; 3] =
    [ConfigKind::ServiceSplitter, ConfigKind::ServiceResolver, ConfigKind::ServiceRouter];

/// Service that callers don't reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Name of the service.
    pub service: ServiceName,
    /// Cause, in lower case.
    pub cause: String,
    /// Command that mends it, or that shows the cause where no single command does.
    pub remedy: String,
    /// Number of the service's instances.
    pub registered: usize,
}

/// Outages of all services that the sender may read.
#[derive(Clone, Debug, Default)]
pub struct Outages {
    /// By the services' names in lower case.
    pub found: BTreeMap<ServiceName, Outage>,
    /// Number of services that were too many or too large to examine.
    pub unexamined: usize,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is down: {}; run: {}", self.service, self.cause, self.remedy)
    }
}

/// Examines the listed services and those that only proxies name, as long as their instances fit into `budget`.
pub fn all(view: &View, datacenter: &str, list: &ServiceList, mut budget: usize) -> Outages {
    let summaries: BTreeMap<_, _> = list.services.iter().map(|it| (it.name.folded(), it)).collect();
    let entries = STEERING.iter().filter_map(|kind| view.ask(&ConfigEntriesOfKind(*kind)).ok());
    let names =
        entries.flat_map(|rows| rows.value).filter_map(|row| ServiceName::parse(&row.content.name).ok());
    let steered: BTreeSet<_> = names.map(|name| name.folded()).collect();
    let called = view.ask(&CalledServices).map_or_default(|answer| answer.value);
    let serving = |it: &ServiceSummary| it.count(Status::Passing) + it.count(Status::Warning);
    let has_healthy_sidecar = |name: &ServiceName| {
        let sidecars = ServiceName::parse(&format!("{name}{SIDECAR_SUFFIX}")).ok();
        sidecars.and_then(|name| summaries.get(&name)).is_some_and(|it| serving(it) > 0)
    };

    let mut outages = Outages::default();
    for name in summaries.keys().chain(called.keys().filter(|name| !summaries.contains_key(*name))) {
        let summary = summaries.get(name).copied();
        // Most services are judged by their summaries, without a read of their instances.
        let may_be_down = steered.contains(name)
            || summary.is_none_or(|it| match serving(it) {
                0 => list.severity(it, None) == Some(Severity::Maintenance),
                _ => !has_healthy_sidecar(name) && called.contains_key(name),
            });
        if !may_be_down {
            continue;
        }
        let registered = summary.map_or(1, |it| serving(it) + it.count(Status::Critical));
        let Some(left) = budget.checked_sub(registered) else {
            outages.unexamined += 1;
            continue;
        };
        budget = left;
        let outage = of_service(view, datacenter, summary.map_or(name, |it| &it.name));
        outages.found.extend(outage.map(|outage| (name.clone(), outage)));
    }
    outages
}

/// Outage of one service.
pub fn of_service(view: &View, datacenter: &str, name: &ServiceName) -> Option<Outage> {
    let instances = whole(view, &ServiceHealth(name.clone()))?;
    drained(name, &instances).or_else(|| Callee::read(view, datacenter, name, instances)?.outage())
}

/// True if a service's split has ended with its versions, so that those that it doesn't name get the calls.
pub fn has_successors(view: &View, datacenter: &str, name: &ServiceName) -> bool {
    let callee =
        whole(view, &ServiceHealth(name.clone())).and_then(|it| Callee::read(view, datacenter, name, it));
    callee.is_some_and(|callee| matches!(callee.arrival, Arrival::Successors))
}

/// Warning for a write after which the config entries of a service lead to no instance. A large service gets none,
/// because each of its registrations would read all others.
pub fn warning_after_write(view: &View, datacenter: &str, name: &ServiceName) -> Option<String> {
    let is_examined = is_steered(view, name) && !view.is_large(&MeshEndpoints(name.clone()));
    let outage = is_examined.then(|| of_service(view, datacenter, name))??;
    // Headers carry only ASCII.
    let ascii = |c: char| if c.is_ascii() && !c.is_ascii_control() { c } else { '?' };
    Some(outage.to_string().chars().map(ascii).collect())
}

fn is_steered(view: &View, name: &ServiceName) -> bool {
    STEERING.into_iter().map(|kind| ConfigKey::new(kind, name.as_str())).any(|key| {
        key.read_need()
            .is_none_or(|need| view.has_right(&need) || key.kind.is_public() && view.is_public(&need))
            && view.ask(&OneConfigEntry(key)).is_ok_and(|row| row.value.is_some())
    })
}

/// A service whose registered proxy has this one as its upstream.
fn caller_of(view: &View, name: &ServiceName) -> Option<ServiceName> {
    let callers = view.ask(&ReadableCallers(RegisteredCallers { service: name.clone(), limit: 1 })).ok()?;
    callers.value.into_iter().next()
}

fn drained(name: &ServiceName, instances: &[Endpoint]) -> Option<Outage> {
    // A sidecar is down with its instance, which has the outage.
    let mut remedies =
        instances.iter().map(|row| end_of_maintenance(row).filter(|_| row.instance.details.proxy.is_none()));
    let remedy = remedies.next()??;
    remedies.all(|it| it.is_some()).then(|| Outage {
        service: name.clone(),
        cause: "all its instances are in maintenance".to_owned(),
        remedy,
        registered: instances.len(),
    })
}

/// Command that ends the maintenance of an instance or of its node, if there is one.
fn end_of_maintenance(row: &Endpoint) -> Option<String> {
    let mut failing = row.checks.iter().filter(|check| check.status == Status::Critical);
    let check = failing.find(|check| check.definition.id.is_maintenance())?;
    let id = check.definition.service.as_ref().map(InstanceId::as_str);
    Some(shell::spine("maint delete", id.as_slice(), &[("node", check.node.as_str())]))
}

/// Service that xDS clients call.
struct Callee<'a> {
    name: &'a ServiceName,
    client: XdsClient,
    /// One of the services whose proxies call it.
    caller: Option<ServiceName>,
    chain: DiscoveryChain,
    instances: Vec<Endpoint>,
    /// Rows of the service itself that the client calls: its sidecars, or for gRPC its instances.
    called: Vec<Endpoint>,
    arrival: Arrival,
}

impl<'a> Callee<'a> {
    /// `None` if nothing shows that such clients call it: a split may be written before its service exists.
    fn read(view: &View, datacenter: &str, name: &'a ServiceName, instances: Vec<Endpoint>) -> Option<Self> {
        let chain = shares::chain(view, datacenter, name)?;
        let sidecars = XdsClient::Envoy.rows(view, name.clone())?;
        let is_steered = is_steered(view, name);
        let caller = caller_of(view, name);
        let (client, called) = if caller.is_some() || is_steered && !sidecars.is_empty() {
            (XdsClient::Envoy, sidecars)
        } else if is_steered && &*chain.protocol == "grpc" && !instances.is_empty() {
            (XdsClient::Grpc, instances.clone())
        } else {
            return None;
        };
        let arrival = unrouted::follow(view, datacenter, &chain, client)?;
        Some(Self { name, client, caller, chain, instances, called, arrival })
    }

    fn outage(&self) -> Option<Outage> {
        let Arrival::Nowhere(end) = &self.arrival else { return None };
        let is_misled = self.called.iter().any(is_healthy) || !self.called.is_empty() && !end.has_registered;
        if is_misled || !self.is_target_of(end) {
            Some(self.misled(end))
        } else if self.instances.is_empty() && self.called.is_empty() {
            let cause =
                format!("{} calls it through the mesh, and it has no instance", self.caller.as_ref()?);
            Some(self.down(cause, shell::spine("service history", &[self.name.as_str()], &[])))
        } else {
            self.without_sidecar()
        }
    }

    fn is_target_of(&self, end: &DeadEnd) -> bool {
        end.targets.iter().any(|to| to.service.eq_ignore_ascii_case(self.name.as_str()))
    }

    fn down(&self, cause: String, remedy: String) -> Outage {
        Outage { service: self.name.clone(), cause, remedy, registered: self.instances.len() }
    }

    /// Outage of a service with a healthy instance and no healthy sidecar. `None` if failing checks tell it already.
    fn without_sidecar(&self) -> Option<Outage> {
        let healthy = self.instances.iter().find(|row| is_healthy(row))?;
        let cause = "calls through the mesh need a healthy sidecar, and it has none";
        if let Some(remedy) = self.called.iter().find_map(end_of_maintenance) {
            return Some(self.down(cause.to_owned(), remedy));
        }
        let id = healthy.instance.service.id.as_str();
        let remedy = shell::spine("connect envoy", &[], &[("sidecar-for", id)]);
        let lacks_sidecar = self.called.len() < self.instances.len();
        lacks_sidecar.then(|| self.down(format!("{cause}; start one on {}", healthy.node.name), remedy))
    }

    /// Outage of a service whose calls go where nothing serves them.
    fn misled(&self, end: &DeadEnd) -> Outage {
        let (name, kind) = (self.name.as_str(), end.kind.as_str());
        let version = |row: &Endpoint| row.instance.service.meta.get("version").cloned();
        // A version that the chain names without giving it calls may be one that was rolled back.
        let is_named = |row: &&Endpoint| {
            let version = version(row);
            self.chain.targets.values().any(|it| version.as_ref() == Some(&it.target.to.subset))
        };
        let healthy = self.called.iter().filter(|row| is_healthy(row)).min_by_key(is_named);
        let (calls, row) = match self.client {
            XdsClient::Envoy => ("calls through the mesh", "sidecar"),
            XdsClient::Grpc => ("the calls of gRPC clients with xDS", "instance"),
        };
        let lack = match (&end.problem, end.has_registered) {
            (Some(problem), _) => problem.clone(),
            (None, true) => format!("no {row} of that is healthy"),
            (None, false) => format!("no {row} is registered for that"),
        };
        let caution = if healthy.as_ref().is_some_and(is_named) {
            "; only a version without a share is healthy"
        } else {
            ""
        };
        let is_split = end.kind == ConfigKind::ServiceSplitter;
        let entry = if is_split { "split" } else { kind.trim_start_matches("service-") };
        let targets: Vec<_> = end.targets.iter().map(|to| shares::target_name(name, to)).collect();
        let cause = format!("its {entry} sends {calls} to {}, and {lack}{caution}", targets.join(" and "));
        let remedy = match healthy.or(self.called.first()).and_then(version) {
            _ if end.kind == ConfigKind::ServiceRouter || !self.is_target_of(end) => {
                shell::spine("config read", &[kind, name], &[])
            }
            _ if end.problem.is_some() => shell::spine("service list", &[name], &[]),
            Some(version) => shell::spine("split", &[name, &format!("{version}=100")], &[]),
            None if is_split => shell::spine("split", &[name], &[]) + " --clear",
            None => shell::spine("config delete", &[kind, name], &[]),
        };
        self.down(cause, remedy)
    }
}

fn is_healthy(row: &Endpoint) -> bool {
    row.weight() > 0
}
