//! Checks the instances that are listed for traffic: dead ones leave the list in time, healthy ones never
//! leave it. If more than two thirds of them fall silent in an outage, all of them stay listed; see
//! [`Outages`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    CheckContext, Findings,
    outage::{Outages, is_dead},
};
use crate::{
    clock::Micros,
    fault::Fault,
    history::{Call, History, InstanceState, Observation, Operation, Response},
};

/// Time in which a change of health must be replicated and visible, in addition to the time for probing.
const AGREED_WITHIN: Duration = Duration::from_secs(3);

/// Time that a cluster needs to recover from a fault. By then other servers run the checks of a lost server.
const SETTLE: Duration = Duration::from_secs(3);

/// Time after which a change that a server has shown is certainly on its disk. A later fault can't revert it.
const ON_DISK_AFTER: Duration = Duration::from_secs(5);

/// Checks all lists of passing instances, for all services.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let mut findings = Findings::default();
    let mut services = services(history);
    for operation in &history.operations {
        if let (Call::Passing { service, stale }, Some(Response::Passing { ids })) =
            (&operation.call, operation.response())
        {
            let list =
                PassingList { operation, stale: *stale, ids: ids.iter().map(String::as_str).collect() };
            let Some(service) = services.get_mut(service.as_str()) else {
                continue;
            };
            service.lists.push(list);
        }
    }
    let instances = services.values().flat_map(|service| service.instances.values());
    let outages = Outages::of(instances.map(|instance| instance.states.as_slice()));
    for service in services.values() {
        service.check(context, &outages, &mut findings);
    }
    findings
}

fn services(history: &History) -> BTreeMap<&str, Service<'_>> {
    let mut services: BTreeMap<&str, Service<'_>> = BTreeMap::new();
    for operation in &history.operations {
        match &operation.call {
            Call::RegisterInstance { service, id, interval_ms, timeout_ms, failures, .. } => {
                let instance = services.entry(service).or_default().instances.entry(id);
                let instance = instance.or_default();
                instance.interval = Duration::from_millis(*interval_ms);
                instance.timeout = Duration::from_millis(*timeout_ms);
                instance.failures = *failures;
                if !operation.failed() {
                    instance.registrations.push(operation);
                }
            }
            Call::DeregisterInstance { service, id } => {
                let instance = services.entry(service).or_default().instances.entry(id);
                if !operation.failed() {
                    instance.or_default().deregistrations.push(operation);
                }
            }
            Call::Passing { service, .. } => {
                services.entry(service).or_default();
            }
            _ => {}
        }
    }
    for record in &history.observations {
        let Observation::Instance { id, state } = &record.observation else {
            continue;
        };
        for service in services.values_mut() {
            if let Some(instance) = service.instances.get_mut(id.as_str()) {
                instance.states.push((record.at, *state));
            }
        }
    }
    services
}

/// Service with its instances, and the lists of its passing instances.
#[derive(Default)]
struct Service<'a> {
    instances: BTreeMap<&'a str, Instance<'a>>,
    lists: Vec<PassingList<'a>>,
}

/// Instance that is registered once and deregistered at most once.
#[derive(Default)]
struct Instance<'a> {
    interval: Duration,
    timeout: Duration,
    failures: u32,
    registrations: Vec<&'a Operation>,
    deregistrations: Vec<&'a Operation>,
    states: Vec<(Micros, InstanceState)>,
}

/// List of a service's passing instances, as a server returned it.
struct PassingList<'a> {
    operation: &'a Operation,
    stale: bool,
    ids: BTreeSet<&'a str>,
}

impl Service<'_> {
    fn check(&self, context: CheckContext<'_>, outages: &Outages, findings: &mut Findings) {
        for list in &self.lists {
            for id in &list.ids {
                if !self.instances.contains_key(id) {
                    findings.violation("phantom", format!("{id}: {}", list.describe()));
                }
            }
        }
        for (id, instance) in &self.instances {
            let mut first_listed = FirstListed::default();
            for list in &self.lists {
                let shown = list.ids.contains(id);
                let complaint = if shown {
                    instance.check_listed(list, context, outages)
                } else {
                    instance
                        .check_still_listed(list, &first_listed, context)
                        .or_else(|| instance.check_missing(list, context))
                        .or_else(|| self.check_held(instance, list, context, outages))
                };
                if let Some((rule, detail)) = complaint {
                    findings.violation(rule, format!("{id}: {detail}; {}", list.describe()));
                }
                let Operation { start, end, .. } = *list.operation;
                if let Some((since, InstanceState::Up)) = instance.state(start, end).filter(|_| shown)
                    && instance.is_listed_as_up(since, start, context, outages)
                {
                    first_listed.note(list, since);
                }
            }
        }
    }
}

impl Service<'_> {
    /// Reports an instance that is missing from a list, although it is one of so many silent ones that all of them
    /// must stay listed.
    fn check_held(
        &self,
        instance: &Instance<'_>,
        list: &PassingList<'_>,
        context: CheckContext<'_>,
        outages: &Outages,
    ) -> Option<(&'static str, String)> {
        let Operation { start, end, .. } = *list.operation;
        let (since, state) = instance.state(start, end)?;
        if state != InstanceState::Hung || instance.leaves(end) || list.may_be_old(context) {
            return None;
        }
        let began = outages.holds(since, start, end)?;
        let due = context.due(began, instance.probing() + AGREED_WITHIN, SETTLE);
        let silent = self.instances.values().filter(|other| {
            let state = other.state(start, end);
            state.is_some_and(|(_, state)| state == InstanceState::Hung)
        });
        let is_held =
            start > due && instance.registered()? < began && 3 * silent.count() > 2 * self.instances.len();
        is_held.then(|| {
            let detail = format!("{state:?} since {since}, in an outage since {began}, held from {due} on");
            ("held in an outage and not listed", detail)
        })
    }
}

impl PassingList<'_> {
    fn describe(&self) -> String {
        let Operation { node, start, end, .. } = self.operation;
        let how = if self.stale { "stale" } else { "linearizable" };
        format!("the {how} read from {node} between {start} and {end} lists {:?}", self.ids)
    }

    /// Returns whether the list may be outdated: the read was stale, and a fault affected the server.
    fn may_be_old(&self, context: CheckContext<'_>) -> bool {
        let Operation { node, start, end, .. } = self.operation;
        let was_cut_off = |fault: &&Fault| fault.cut_off.contains(node) || fault.nodes.contains(node);
        self.stale
            && context
                .faults
                .iter()
                .filter(was_cut_off)
                .any(|fault| fault.from <= *end && *start <= fault.until.after(SETTLE))
    }
}

/// Times at which an instance was first listed since it is up: in any linearizable read, and by each server.
#[derive(Default)]
struct FirstListed<'a> {
    since: Micros,
    fresh: Option<Micros>,
    by_node: BTreeMap<&'a str, Micros>,
}

impl<'a> FirstListed<'a> {
    /// Notes that a list contains the instance, which has been up since `since`. Lists from before that time
    /// no longer count.
    fn note(&mut self, list: &PassingList<'a>, since: Micros) {
        if since != self.since {
            *self = Self { since, ..Self::default() };
        }
        let at = list.operation.end;
        if !list.stale {
            self.fresh = Some(self.fresh.map_or(at, |first| first.min(at)));
        }
        let first = self.by_node.entry(&list.operation.node).or_insert(at);
        *first = at.min(*first);
    }
}

impl Instance<'_> {
    /// Returns the state that the instance had during the whole interval, and the start of that state.
    /// Returns `None` if it had several.
    fn state(&self, from: Micros, until: Micros) -> Option<(Micros, InstanceState)> {
        let last = self.states.iter().rfind(|(at, _)| *at <= until)?;
        (last.0 <= from).then_some(*last)
    }

    fn probing(&self) -> Duration {
        self.interval * self.failures.max(1) + self.timeout
    }

    /// Returns the time by which the instance was certainly registered; `None`: never.
    fn registered(&self) -> Option<Micros> {
        let answered = self.registrations.iter().filter(|one| one.response().is_some());
        answered.map(|one| one.end).min()
    }

    /// Returns whether its deregistration had begun before a moment.
    fn leaves(&self, before: Micros) -> bool {
        self.deregistrations.iter().any(|one| one.start <= before)
    }

    /// Reports an instance that is in a list and must not be.
    fn check_listed(
        &self,
        list: &PassingList<'_>,
        context: CheckContext<'_>,
        outages: &Outages,
    ) -> Option<(&'static str, String)> {
        let Operation { start, end, .. } = *list.operation;
        if !self.registrations.iter().any(|one| one.start <= end) {
            return Some(("phantom", "it is not registered".to_owned()));
        }
        if list.may_be_old(context) {
            return None;
        }
        let gone = self.deregistrations.iter().filter(|one| one.response().is_some());
        if let Some(gone) = gone.map(|one| one.end).min() {
            let due = if list.stale { context.due(gone, AGREED_WITHIN, SETTLE) } else { gone };
            if start > due {
                return Some(("listed after deregistration", format!("deregistered at {gone}")));
            }
        }
        let (since, state) = self.state(start, end)?;
        let is_dead = is_dead(state) && !outages.may_hold(since, end);
        let due = context.due(since, self.probing() + AGREED_WITHIN, SETTLE);
        (is_dead && start > due)
            .then(|| ("dead and listed", format!("{state:?} since {since}, to be removed by {due}")))
    }

    /// Returns whether the instance is listed because it is up. Shortly after its recovery, an outage may still
    /// keep it listed, or the result of an earlier probe may be on its way.
    fn is_listed_as_up(
        &self,
        since: Micros,
        start: Micros,
        context: CheckContext<'_>,
        outages: &Outages,
    ) -> bool {
        let due = context.due(since, self.interval + self.timeout + AGREED_WITHIN, SETTLE);
        let before = self.states.iter().rfind(|(at, _)| *at < since);
        let may_still_fail = before.is_some_and(|&(at, state)| {
            state == InstanceState::Flapping
                || since < context.due(at, self.probing() + AGREED_WITHIN, SETTLE)
        });
        start > due || !(may_still_fail || outages.may_hold(since, since))
    }

    /// Reports an instance that is missing from a list, although it has been up for long enough.
    fn check_missing(
        &self,
        list: &PassingList<'_>,
        context: CheckContext<'_>,
    ) -> Option<(&'static str, String)> {
        let Operation { start, end, .. } = *list.operation;
        let (since, state) = self.state(start, end)?;
        if state != InstanceState::Up || self.leaves(end) || list.may_be_old(context) {
            return None;
        }
        let since = self.registered()?.max(since);
        let due = context.due(since, self.interval + self.timeout + AGREED_WITHIN, SETTLE);
        (start > due).then(|| ("healthy and not listed", format!("up since {since}, to be listed by {due}")))
    }

    /// Reports an instance that is missing from a list, although it was listed before and has been up ever
    /// since.
    fn check_still_listed(
        &self,
        list: &PassingList<'_>,
        first_listed: &FirstListed<'_>,
        context: CheckContext<'_>,
    ) -> Option<(&'static str, String)> {
        let Operation { start, end, node, .. } = list.operation;
        let (since, state) = self.state(*start, *end)?;
        if state != InstanceState::Up || self.leaves(*end) {
            return None;
        }
        let first = if list.stale { *first_listed.by_node.get(node.as_str())? } else { first_listed.fresh? };
        if first_listed.since != since || first >= *start {
            return None;
        }
        // A fault soon after the first list may have destroyed a change that was not yet on the server's
        // disk.
        let forgot = |fault: &Fault| {
            fault.overlaps(first, *end)
                && fault.nodes.contains(node)
                && fault.from < first.after(ON_DISK_AFTER)
        };
        let is_excused = list.stale && context.faults.iter().any(forgot);
        (!is_excused).then(|| ("healthy and removed", format!("up since {since}, listed since {first}")))
    }
}
