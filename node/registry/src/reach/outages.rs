//! Services whose callers reach no instance although failing checks aren't the whole cause: all instances are in
//! maintenance or have no weight, the config entries lead past the healthy ones, or proxies call a service without a
//! healthy sidecar. An outage is partial if only some shares of a split have no instance.

use std::{collections::BTreeMap, fmt};

use spine_core::{
    Endpoint, InstanceId, MeshEndpoints, OneConfigEntry, ReadableCallers, RegisteredCallers, ServiceHealth,
    ServiceList, ServiceName, ServiceSummary, Status,
    mesh::SIDECAR_SUFFIX,
    stored::{ConfigKey, ConfigKind, DiscoveryChain},
};

use super::{
    calls::{ConfiguredCalls, STEERING},
    unrouted::{self, Arrival, DeadEnd, XdsClient, whole},
};
use crate::{View, shares, shell, status::Maintenances};

/// Service that callers don't reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Name of the service.
    pub service: ServiceName,
    /// Cause, in lower case.
    pub cause: String,
    /// Command that mends it, or that shows the cause where no single command does.
    pub remedy: String,
    /// True if the calls go to other instances than those that are meant.
    pub is_partial: bool,
}

/// Outages of all services that the sender may read.
#[derive(Clone, Debug, Default)]
pub struct Outages {
    /// By the services' names in lower case.
    pub found: BTreeMap<ServiceName, Outage>,
    /// Number of services that were too many or too large to examine.
    pub unexamined: usize,
}

impl Outage {
    fn total(service: &ServiceName, cause: impl Into<String>, remedy: String) -> Self {
        Self { service: service.clone(), cause: cause.into(), remedy, is_partial: false }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is down: {}; run: {}", self.service, self.cause, self.remedy)
    }
}

/// Examines the listed services and those that only callers name, as long as their instances fit into `budget`. The
/// service `focus` is examined whatever its size.
pub fn all(
    view: &View,
    datacenter: &str,
    list: &ServiceList,
    calls: &ConfiguredCalls,
    maintenances: &Maintenances,
    focus: Option<&ServiceName>,
    mut budget: usize,
) -> Outages {
    let summaries: BTreeMap<_, _> = list.services.iter().map(|it| (it.name.folded(), it)).collect();
    let has_weight = |it: &ServiceSummary| it.weights.values().any(|weight| *weight > 0);
    let has_healthy_sidecar = |name: &ServiceName| {
        let sidecars = ServiceName::parse(&format!("{name}{SIDECAR_SUFFIX}")).ok();
        sidecars.and_then(|name| summaries.get(&name)).is_some_and(|it| has_weight(it))
    };

    let mut outages = Outages::default();
    for name in summaries.keys().chain(calls.callers.keys().filter(|name| !summaries.contains_key(*name))) {
        let summary = summaries.get(name).copied();
        let caller = calls.callers.get(name).and_then(|callers| callers.first());
        // Most services are judged by their summaries, without a read of their instances.
        let may_be_down = calls.steered.contains(name)
            || summary.is_none_or(|it| match it.count(Status::Critical) {
                all if all == it.instances() => maintenances.count(name) >= all,
                _ => !has_weight(it) || !has_healthy_sidecar(name) && caller.is_some(),
            });
        if !may_be_down {
            continue;
        }
        let is_focus = focus.is_some_and(|focus| focus.folded() == *name);
        let cost = if is_focus { 0 } else { summary.map_or(1, ServiceSummary::instances) };
        let Some(left) = budget.checked_sub(cost) else {
            outages.unexamined += 1;
            continue;
        };
        budget = left;
        let outage = examine(view, datacenter, summary.map_or(name, |it| &it.name), caller);
        outages.found.extend(outage.map(|outage| (name.clone(), outage)));
    }
    outages
}

/// Outage of one service. `caller` is one whose proxy or gateway asks for it.
fn examine(
    view: &View,
    datacenter: &str,
    name: &ServiceName,
    caller: Option<&ServiceName>,
) -> Option<Outage> {
    let instances = whole(view, &ServiceHealth(name.clone()))?;
    drained(name, &instances)
        .or_else(|| weightless(name, &instances))
        .or_else(|| Callee::read(view, datacenter, name, instances, caller)?.outage())
}

/// Warning for a write after which the config entries of a service lead to no instance. A large service gets none,
/// because each of its registrations would read all others.
pub fn warning_after_write(view: &View, datacenter: &str, name: &ServiceName) -> Option<String> {
    let is_examined = is_steered(view, name) && !view.is_large(&MeshEndpoints(name.clone()));
    let outage = is_examined.then(|| examine(view, datacenter, name, None))?.filter(|it| !it.is_partial)?;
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
    remedies
        .all(|it| it.is_some())
        .then(|| Outage::total(name, "all its instances are in maintenance", remedy))
}

fn weightless(name: &ServiceName, instances: &[Endpoint]) -> Option<Outage> {
    let running = instances
        .iter()
        .find(|row| row.status() != Status::Critical && row.instance.details.proxy.is_none())?;
    let options = [("node", running.node.name.as_str()), ("weight", "1")];
    let remedy = match running.status() {
        Status::Passing => shell::spine("service update", &[running.instance.service.id.as_str()], &options),
        Status::Warning | Status::Critical => shell::spine("service list", &[name.as_str()], &[]),
    };
    let cause = "its instances that aren't critical have the weight 0";
    (!instances.iter().any(is_healthy)).then(|| Outage::total(name, cause, remedy))
}

/// Command that ends the maintenance of an instance or of its node, if there is one.
fn end_of_maintenance(row: &Endpoint) -> Option<String> {
    let mut failing = row.checks.iter().filter(|check| check.status == Status::Critical);
    let check = failing.find(|check| check.definition.id.is_maintenance())?;
    let id = check.definition.service.as_ref().map(InstanceId::as_str);
    Some(shell::spine("maint delete", id.as_slice(), &[("node", check.node.as_str())]))
}

/// Service that xDS clients call, or that has config entries for them.
struct Callee<'a> {
    name: &'a ServiceName,
    client: XdsClient,
    /// False if nothing shows that such clients call it.
    is_called: bool,
    /// One of the services whose proxies call it, or a gateway.
    caller: Option<ServiceName>,
    chain: DiscoveryChain,
    instances: Vec<Endpoint>,
    /// Rows of the service itself that the client calls: its sidecars, or for gRPC its instances.
    called: Vec<Endpoint>,
    arrival: Arrival,
}

impl<'a> Callee<'a> {
    /// `None` if nobody calls it and no config entry steers its instances: a split may be written before they exist.
    fn read(
        view: &View,
        datacenter: &str,
        name: &'a ServiceName,
        instances: Vec<Endpoint>,
        caller: Option<&ServiceName>,
    ) -> Option<Self> {
        let chain = shares::chain(view, datacenter, name)?;
        let sidecars = XdsClient::Envoy.rows(view, name.clone())?;
        let is_steered = is_steered(view, name);
        let caller = caller.cloned().or_else(|| caller_of(view, name));
        let (client, called) = if caller.is_some() || is_steered && !sidecars.is_empty() {
            (XdsClient::Envoy, sidecars)
        } else if is_steered && !instances.is_empty() {
            (XdsClient::Grpc, instances.clone())
        } else {
            return None;
        };
        let is_called = client == XdsClient::Envoy || &*chain.protocol == "grpc";
        let arrival = unrouted::follow(view, datacenter, &chain, client)?;
        Some(Self { name, client, is_called, caller, chain, instances, called, arrival })
    }

    fn outage(&self) -> Option<Outage> {
        let end = match &self.arrival {
            Arrival::AsConfigured => return None,
            Arrival::OtherShares(end) => {
                return Some(self.partial(end, "; the other shares get those calls"));
            }
            Arrival::Successors(end) => {
                return Some(self.partial(end, "; the versions that its split doesn't name get the calls"));
            }
            Arrival::Nowhere(end) if !self.is_called => {
                return self.called.iter().any(is_healthy).then(|| self.partial(end, ""));
            }
            Arrival::Nowhere(end) => end,
        };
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
        Outage::total(self.name, cause, remedy)
    }

    /// Outage of some shares of its traffic.
    fn partial(&self, end: &DeadEnd, effect: &str) -> Outage {
        let name = self.name.as_str();
        let targets: Vec<_> = end.targets.iter().map(|to| shares::target_name(name, to)).collect();
        let cause =
            format!("a share of its traffic has no healthy instance: {}{effect}", targets.join(" and "));
        Outage { is_partial: true, ..self.down(cause, shell::spine("split", &[name], &[])) }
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
        let is_split = end.kind == ConfigKind::ServiceSplitter;
        let version = |row: &Endpoint| {
            let service = &row.instance.service;
            // A split takes a tag for a version too.
            let tagged = || service.tags.iter().find(|tag| is_split && looks_like_version(tag));
            service.meta.get("version").or_else(tagged).cloned()
        };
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

/// True for a tag such as `v2` or `1.4`.
fn looks_like_version(tag: &str) -> bool {
    tag.strip_prefix('v').unwrap_or(tag).starts_with(|first: char| first.is_ascii_digit())
}
