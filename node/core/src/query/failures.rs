//! Queries on what is failing, and since when.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use super::{
    AGENT_STOPPED, Answer, Endpoint, Query, has_many_rows,
    maintenance::Maintenances,
    summaries::{ServiceList, ServiceSummaries, ServiceSummary},
};
use crate::{
    access::{Access, Mode, Need, Reader, Resource, Secrecy},
    command::{CheckKind, Status},
    event::Topic,
    health::{Check, TTL_EXPIRED},
    id::{CheckKey, InstanceId, InstanceKey, NodeName, ServiceName},
    state::State,
    time::{Time, WallTime},
    timeline::{Subject, awaits_result, shortened, shown_output},
};

/// Services and nodes with a check that isn't passing. Held instances are among them.
#[derive(Clone, Copy, Debug)]
pub struct Failures;

/// Value of [`Failures`].
#[derive(Clone, Debug)]
pub struct FailureList {
    /// Failures by severity, by status, and then the newest first.
    pub failures: Vec<Failure>,
    /// Summaries of all services, from which the severities follow.
    pub summaries: ServiceList,
}

/// Failing service or node, with the worst and oldest of its failing checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Service. A sidecar counts for its service. `None` for the checks of a node itself.
    pub service: Option<ServiceName>,
    /// Node of the check.
    pub node: NodeName,
    /// Instance that the check monitors.
    pub instance: Option<InstanceId>,
    /// Service as which that instance is registered. That of a sidecar differs from `service`.
    pub instance_service: Option<ServiceName>,
    /// Name of the check.
    pub check: Arc<str>,
    /// Status of the check.
    pub status: Status,
    /// Time since which it has this status. `None` if that is unknown.
    pub since: Option<WallTime>,
    /// Beginning of its output. For a new check without one, the reason why it is critical.
    pub output: Arc<str>,
    /// Number of the service's instances and sidecars with a failing check of their own. 0 for a node.
    pub instances: usize,
    /// Number of the service's instances that aren't passing, without sidecars. 0 for a node.
    pub unhealthy: usize,
    /// Number of all its instances, without sidecars. 0 for a node.
    pub registered: usize,
    /// Effect on callers.
    pub severity: Severity,
    /// For a proxy, the time at which the credential that registered it ends. 0 if that was revoked.
    pub credential_end: Option<WallTime>,
}

/// Effect of a failure on callers, the least one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Only instances in maintenance are failing, or the node is in maintenance.
    Maintenance,
    /// Some instances still get traffic.
    Degraded,
    /// All instances of the service or the node are critical, or all their sidecars.
    Down,
}

impl Query for Failures {
    type Value = FailureList;

    fn ask(&self, state: &State) -> Answer<FailureList> {
        let summaries = ServiceSummaries.ask(state).value;
        Answer::new(
            state,
            vec![Topic::Checks, Topic::Instances],
            list(state, summaries, &Reader::new(Mode::Open, None)),
        )
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.health().failing_checks()) || ServiceSummaries.is_large(state)
    }

    // Hidden checks can't be taken out of a failure.
    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<FailureList>, Need> {
        let summaries = ServiceSummaries.ask_as(state, reader)?.value;
        Ok(Answer::new(state, vec![Topic::Checks, Topic::Instances], list(state, summaries, reader)))
    }

    fn restrict(&self, _all: FailureList, _reader: &Reader<'_>) -> Result<FailureList, Need> {
        Err(Need::all(Access::Read, Resource::Service))
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// Failing checks of one subject.
struct FailingGroup<'a> {
    worst: &'a Check,
    last: &'a Check,
    instances: usize,
}

/// Summaries by the services' names in lower case.
type Summaries<'a> = BTreeMap<ServiceName, &'a ServiceSummary>;

fn list(state: &State, summaries: ServiceList, reader: &Reader<'_>) -> FailureList {
    let is_seen = |check: &Check| reader.sees(may_read(reader, &check.node, &services_of(state, check)));
    let services: Summaries<'_> =
        summaries.services.iter().map(|summary| (summary.name.folded(), summary)).collect();
    let groups = groups(state, &is_seen).into_iter();
    let mut groups: Vec<_> = groups
        .map(|(subject, group)| (severity(state, reader, &subject, group.worst, &services), subject, group))
        .collect();
    groups.sort_by_key(|(severity, _, group)| Reverse((*severity, group.worst.status, onset(group.worst))));
    let failure = |(severity, subject, group): (Severity, Subject, FailingGroup<'_>)| {
        let FailingGroup { worst, instances, .. } = group;
        let summary = subject.service().and_then(|name| services.get(name));
        let (mut output, reads_output) =
            (cause(state, worst), reader.may_read_output(&worst.node, subject.service()));
        if !worst.output.is_empty() && !reads_output {
            output = worst.public_output(&output).into();
        }
        Failure {
            service: summary.map(|summary| &summary.name).or(subject.service()).cloned(),
            node: worst.node.clone(),
            instance: worst.definition.service.clone(),
            instance_service: services_of(state, worst).into_iter().next(),
            check: shortened(&worst.definition.name),
            status: worst.status,
            since: failing_since(state, worst),
            output,
            instances,
            unhealthy: summary.map_or(0, |summary| summary.unhealthy()),
            registered: summary.map_or(0, |summary| summary.instances()),
            severity,
            credential_end: credential_end(state, worst).filter(|_| reads_output),
        }
    };
    let failures = groups.into_iter().map(failure).collect();
    FailureList { failures, summaries }
}

fn groups<'a>(state: &'a State, is_seen: &dyn Fn(&Check) -> bool) -> BTreeMap<Subject, FailingGroup<'a>> {
    let is_planned = |check: &Check| check.definition.id.is_maintenance();
    let maintenances = Maintenances::of(state);
    // A maintenance mustn't hide the failure of another instance.
    let rank = |check: &Check| (!is_planned(check), check.status, Reverse(onset(check)));
    let mut groups = BTreeMap::new();
    for check in state.health().failing_checks().filter(|check| is_seen(check)) {
        // Checks are expected to fail during a maintenance.
        if !is_planned(check) && maintenances.cover(&check.node, check.definition.service.as_ref()) {
            continue;
        }
        let Some(subject) = state.subject_of(check).or_else(|| subject_of_alias(state, check)) else {
            continue;
        };
        let instances = usize::from(check.definition.service.is_some());
        let group = groups.entry(subject).or_insert(FailingGroup { worst: check, last: check, instances });
        // The checks of an instance follow each other.
        group.instances += usize::from(group.last.instance_key() != check.instance_key());
        group.last = check;
        if rank(check) > rank(group.worst) {
            group.worst = check;
        }
    }
    groups
}

/// Service of a sidecar whose alias check is worse than the instance beside it, so that it repeats something else.
fn subject_of_alias(state: &State, check: &Check) -> Option<Subject> {
    let sidecar = state.catalog().instance(&check.instance_key()?)?;
    let id = InstanceId::parse(&sidecar.details.proxy.as_ref()?.destination_id).ok()?;
    let own = state.catalog().instance(&InstanceKey { node: check.node.clone(), id })?;
    sidecar
        .proxied_service()
        .filter(|_| Endpoint::of(state, own).status() < check.status)
        .map(Subject::Health)
}

fn severity(
    state: &State,
    reader: &Reader<'_>,
    subject: &Subject,
    worst: &Check,
    services: &Summaries<'_>,
) -> Severity {
    if worst.definition.id.is_maintenance() {
        return Severity::Maintenance;
    }
    let is_down = subject.service().map_or(worst.status == Status::Critical, |name| {
        let own = services.get(name);
        // Failing proxies don't take down the instances that have none.
        own.is_some_and(|own| own.count(Status::Critical) == own.instances())
            || critical_proxies(state, reader, name) >= Some(own.map_or(1, |own| own.instances()))
    });
    if is_down { Severity::Down } else { Severity::Degraded }
}

/// Number of a service's proxies, whatever their names. `None` unless all are critical.
fn critical_proxies(state: &State, reader: &Reader<'_>, service: &ServiceName) -> Option<usize> {
    let is_critical = |proxy: &Endpoint| proxy.status() == Status::Critical;
    let proxies = state.catalog().proxies_of(service).filter(|proxy| reader.may_read_node(&proxy.node));
    let all =
        proxies.map(|proxy| Some(Endpoint::of(state, proxy)).filter(is_critical)).collect::<Option<_>>()?;
    let all = state.apply_hold_to_proxies(all);
    all.iter().all(is_critical).then_some(all.len())
}

/// A proxy whose credential has ended gets no configuration, and closes its port. Its check then looks like a crash.
fn credential_end(state: &State, check: &Check) -> Option<WallTime> {
    let proxy = state.catalog().instance(&check.instance_key()?).filter(|it| it.details.proxy.is_some())?;
    let author = &state.audit().at(proxy.modify_index)?.author;
    let (governance, authority) = (state.governance(), author.authority.as_ref());
    let is_valid = governance.accepts(author.credentials.first()?, authority)
        && governance.credentials_changed(&author.credentials, authority).is_some();
    if is_valid { author.expires } else { Some(WallTime(0)) }
}

/// A new check is critical from its beginning, so it has no output even after its TTL.
fn cause(state: &State, check: &Check) -> Arc<str> {
    // The last output of a host's lease says that its agent is alive.
    if check.details.host_lease && check.output.starts_with(TTL_EXPIRED) {
        let cause = if check.output.ends_with(AGENT_STOPPED) { "was stopped" } else { "has fallen silent" };
        return format!("{TTL_EXPIRED}: the host's agent {cause}").into();
    }
    if !awaits_result(check) || check.modify_index != check.create_index {
        return shown_output(check);
    }
    match (&check.definition.kind, check.critical_since) {
        (CheckKind::Ttl(ttl), Some(since)) if state.time().since(since) >= *ttl => {
            "TTL expired before the first passing heartbeat".into()
        }
        (CheckKind::Ttl(_), _) => "no passing heartbeat since the registration".into(),
        _ => "no result since the registration".into(),
    }
}

/// Order of checks with one status, the oldest failure first. For a warning its last change counts.
fn onset(check: &Check) -> (Option<Time>, crate::Index) {
    (check.critical_since, check.modify_index)
}

/// Time since which a check has had its status. `None` if it is passing, or the time is unknown.
#[derive(Clone, Debug)]
pub struct FailingSince(pub CheckKey);

/// Value of [`FailingSince`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureTime {
    /// Wall time.
    pub since: Option<WallTime>,
    /// Services of the check, for the reader's rights.
    services: Vec<ServiceName>,
}

impl Query for FailingSince {
    type Value = FailureTime;

    fn ask(&self, state: &State) -> Answer<FailureTime> {
        let found = state.health().check(&self.0).map(|check| FailureTime {
            since: failing_since(state, check),
            services: services_of(state, check),
        });
        Answer::new(state, vec![Topic::Checks], found.unwrap_or_default())
    }

    fn restrict(&self, found: FailureTime, reader: &Reader<'_>) -> Result<FailureTime, Need> {
        let is_seen = reader.sees(may_read(reader, &self.0.node, &found.services));
        Ok(if is_seen { found } else { FailureTime::default() })
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Discovery
    }
}

/// The state knows since when a check is critical, also after a restart. Only the timeline knows of warnings.
fn failing_since(state: &State, check: &Check) -> Option<WallTime> {
    if check.status == Status::Passing {
        return None;
    }
    let recorded = state.subject_of(check).and_then(|subject| state.timeline().last_status(&subject, check));
    // A check whose first result is a failure was critical before that.
    let recorded = recorded.filter(|(_, change)| change.before != change.after);
    let marks = &state.timeline().marks;
    match (recorded, check.critical_since) {
        (Some((wall, _)), _) => Some(wall),
        (None, Some(since)) => marks.wall_of_time(since),
        (None, None) if check.modify_index == check.create_index => marks.wall_of_index(check.create_index),
        (None, None) => None,
    }
}

/// Services whose readers may see a check: that of its instance, and the one that this is a proxy for, as in
/// `MeshEndpoints`. Empty for a check of a node.
fn services_of(state: &State, check: &Check) -> Vec<ServiceName> {
    let instance = check.instance_key().and_then(|key| state.catalog().instance(&key));
    let own = instance.map(|instance| instance.service.name.clone());
    own.into_iter().chain(instance.and_then(|instance| instance.proxied_service())).collect()
}

fn may_read(reader: &Reader<'_>, node: &NodeName, services: &[ServiceName]) -> bool {
    reader.may_read_node(node)
        && (services.is_empty() || services.iter().any(|service| reader.may_read_service(service)))
}
