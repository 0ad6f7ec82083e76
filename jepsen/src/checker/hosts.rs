//! Checks the four promises of hosts with agents:
//!
//! 1. A living instance is listed while its agent reaches a quorum, and [`RETURNS_WITHIN`] after it does
//!    again or the catalog has lost the instance.
//! 2. A dead or deregistered instance is gone within its bound. A dead one may stay while a mass failure is
//!    held, unless its death was due before the hold began.
//! 3. An instance in maintenance is never listed.
//! 4. After the faults the catalog equals what the hosts offer.
//!
//! A read is judged for each instance whose last change was due before the read began. Faults postpone what
//! is not due yet. Only a restore undoes what was due, so no restart may list a dead instance again.
//!
//! An answer from an agent's copy may lag by the age that it states, and DNS by [`COPY_LAG`]. Neither may lack a
//! deregistration or a maintenance that this agent has acknowledged.
//!
//! [`Fault::cut_off`] names the agents and servers that didn't run, reached no quorum, or lost their rows.

use std::{collections::BTreeMap, time::Duration};

use super::{CheckContext, Findings};
use crate::{
    clock::Micros,
    fault::Fault,
    history::{
        Call, CatalogRow, CheckKind, History, HostAction, InstanceState, Observation, Offer, Operation,
        Response,
    },
    hosts::HostFault,
};

/// Lease of a host.
pub const LEASE: Duration = Duration::from_secs(6);
/// Interval of a probe, and its timeout.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Time to live of a TTL check: the shortest that a host times.
pub const CHECK_TTL: Duration = Duration::from_secs(10);
/// Time by which the checks that a host times may outlast their TTL when it dies: half of its lease.
const TIMED_LONGER: Duration = LEASE.checked_div(2).expect("2 isn't 0");
/// Greatest lag of an agent's copy in a small fleet: the interval of the beats, 1.5 s, and 2 s. The manual
/// promises this bound. It follows from those two timers, so no build is faster.
pub const COPY_LAG: Duration = Duration::from_millis(3_500);
/// Longest election timeout of the servers in a run.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Time in which an agent notices a silent server.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);
/// Time in which the catalog follows an agent that reaches a quorum again, or whose rows were lost. It
/// includes the first run of each check, 5 s after the agent's start.
pub const RETURNS_WITHIN: Duration = Duration::from_secs(10);
/// Time in which the catalog follows a probed instance: interval, timeout and 3 s.
const PROBED_WITHIN: Duration = PROBE_INTERVAL.saturating_mul(2).saturating_add(Duration::from_secs(3));
/// Time by which a lease or a TTL check may end late.
const EXPIRY_SLACK: Duration = ELECTION_TIMEOUT.saturating_mul(2).saturating_add(Duration::from_millis(500));
/// Time in which an agent has another server, and that one a leader.
const FAILOVER_WITHIN: Duration = NOTICED_WITHIN.saturating_add(ELECTION_TIMEOUT);
/// Time in which an agent answers a lookup.
pub const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// Absence of an agent that its lease certainly outlasts, so that nobody may notice it.
const UNNOTICED_ABSENCE: Duration = Duration::from_secs(2);
/// Age of the state from which a server answers DNS.
const DNS_LAG: Duration = Duration::from_secs(1);
/// Distance between a read and a sample of a hold, up to which the hold may have lasted during the read.
const HOLD_SAMPLED_WITHIN: Duration = Duration::from_secs(3);

/// Verdicts of each kind, and judged reads of each way, from the first fault on. With fewer a run is void.
const JUDGED_MIN: usize = 5;
/// Ways to read: HTTP, then DNS, each at an agent, then at a server.
const WAYS: [&str; 4] = ["HTTP at an agent", "HTTP at a server", "DNS at an agent", "DNS at a server"];
/// Further way to read, in a run whose agents have a copy.
const COPY_WAY: &str = "HTTP from an agent's copy";

/// Checks all lookups, and the catalog at the end.
pub fn check(history: &History, context: CheckContext<'_>) -> Findings {
    let run = Run::of(history, context);
    let mut findings = Findings::default();
    let mut judged: BTreeMap<&str, usize> = BTreeMap::new();
    let (mut has_catalog, mut has_copies) = (false, false);
    for operation in &history.operations {
        match (action(operation), operation.response()) {
            (Some(HostAction::Lookup { service, dns, may_use_copy }), _) => {
                has_copies |= may_use_copy;
                let lookup = Lookup { operation, service, dns: *dns, may_use_copy: *may_use_copy };
                let tested = run.check_lookup(lookup, &mut findings);
                if run.faults.first().is_none_or(|(_, first)| first.from <= operation.start) {
                    for subject in tested {
                        *judged.entry(subject).or_default() += 1;
                    }
                }
            }
            (Some(HostAction::TtlChecks { timed_by_hosts }), Some(Response::Passing { ids })) => {
                let longer = if *timed_by_hosts { TIMED_LONGER } else { Duration::ZERO };
                run.check_ttl_checks(operation, ids, CHECK_TTL + longer + EXPIRY_SLACK, &mut findings);
            }
            (Some(HostAction::Catalog), Some(Response::Catalog { rows })) => {
                has_catalog = true;
                run.check_catalog(operation, rows, &mut findings);
            }
            (Some(HostAction::Catalog), _) => {
                findings
                    .undecided(format!("a read of the catalog at the end failed: {}", operation.describe()));
            }
            _ => {}
        }
    }
    run.check_changes_end(history, &mut findings);
    if !has_catalog {
        findings.undecided("the catalog was not read at the end");
    }
    for subject in
        Expected::ALL.map(Expected::rule).into_iter().chain(WAYS).chain(has_copies.then_some(COPY_WAY))
    {
        let count = judged.get(subject).copied().unwrap_or_default();
        if count < JUDGED_MIN {
            findings.void.push(format!("\"{subject}\" was tested only {count} times"));
        }
    }
    findings
}

/// State of an instance that a read must show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Living,
    Dead,
    Deregistered,
    InMaintenance,
}

impl Expected {
    const ALL: [Self; 4] = [Self::Living, Self::Dead, Self::Deregistered, Self::InMaintenance];

    fn rule(self) -> &'static str {
        match self {
            Self::Living => "living instance missing",
            Self::Dead => "dead instance listed",
            Self::Deregistered => "deregistered instance listed",
            Self::InMaintenance => "maintenance ignored",
        }
    }
}

/// Time in which a read saw the catalog.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: Micros,
    end: Micros,
}

impl Span {
    fn earlier_by(self, lag: Duration) -> Self {
        Self { start: Micros(0).after(self.start.since(Micros(0).after(lag))), ..self }
    }
}

/// Lookup with the fields of its [`HostAction`].
#[derive(Clone, Copy)]
struct Lookup<'a> {
    operation: &'a Operation,
    service: &'a str,
    dns: bool,
    may_use_copy: bool,
}

/// Instance with its changes, in the order of time.
struct Instance<'a> {
    offer: &'a Offer,
    /// Start of its first registration.
    born: Micros,
    /// Attempts to register (true) and deregister it that may have had an effect.
    registered: Vec<(bool, &'a Operation)>,
    /// The same for the begin (true) and the end of maintenance.
    maintenance: Vec<(bool, &'a Operation)>,
    /// Times at which it died (false) or recovered.
    alive: Vec<(bool, Micros)>,
}

struct Run<'a> {
    instances: BTreeMap<&'a str, Instance<'a>>,
    /// Faults by their start.
    faults: Vec<(HostFault, &'a Fault)>,
    /// Times at which hosts ended for good.
    lost_hosts: BTreeMap<&'a str, Micros>,
    /// Times at which a mass failure was held, in order.
    holds: Vec<Micros>,
    time_factor: u32,
}

impl<'a> Run<'a> {
    fn of(history: &'a History, context: CheckContext<'a>) -> Self {
        let mut instances = BTreeMap::new();
        for operation in &history.operations {
            if let Some(HostAction::Register(offer)) = action(operation) {
                instances.entry(offer.id.as_str()).or_insert_with(|| Instance {
                    offer,
                    born: operation.start,
                    registered: Vec::new(),
                    maintenance: Vec::new(),
                    alive: Vec::new(),
                });
            }
            let (id, is_maintenance, value) = match action(operation).filter(|_| !operation.failed()) {
                Some(HostAction::Register(offer)) => (&offer.id, false, true),
                Some(HostAction::Deregister(id)) => (id, false, false),
                Some(HostAction::Maintenance { id, on }) => (id, true, *on),
                Some(HostAction::Lookup { .. } | HostAction::TtlChecks { .. } | HostAction::Catalog)
                | None => continue,
            };
            if let Some(instance) = instances.get_mut(id.as_str()) {
                let changes =
                    if is_maintenance { &mut instance.maintenance } else { &mut instance.registered };
                changes.push((value, operation));
            }
        }
        let (mut lost_hosts, mut holds) = (BTreeMap::new(), Vec::new());
        for record in &history.observations {
            match &record.observation {
                Observation::Instance { id, state } => {
                    if let Some(instance) = instances.get_mut(id.as_str()) {
                        instance.alive.push((*state == InstanceState::Up, record.at));
                    }
                }
                Observation::HostLost => drop(lost_hosts.insert(record.node.as_str(), record.at)),
                Observation::Held => holds.push(record.at),
                _ => {}
            }
        }
        let faults = context.faults.iter().filter_map(|fault| Some((HostFault::named(&fault.fault)?, fault)));
        let mut faults: Vec<_> = faults.collect();
        faults.sort_by_key(|(_, fault)| fault.from);
        holds.sort_unstable();
        Self { instances, faults, lost_hosts, holds, time_factor: context.time_factor }
    }

    /// Returns what the lookup has tested: its way, and a rule for each verdict.
    fn check_lookup(
        &self,
        Lookup { operation: lookup, service, dns, may_use_copy }: Lookup<'_>,
        findings: &mut Findings,
    ) -> Vec<&'static str> {
        let read = Span { start: lookup.start, end: lookup.end };
        let is_at_agent = self.instances.values().any(|instance| instance.offer.host == lookup.node);
        let is_served = self.is_served(&lookup.node, read);
        let is_late = lookup.end > self.after(lookup.start, ANSWERED_WITHIN);
        if is_served && is_at_agent && !lookup.is_unfinished() && (is_late || lookup.failed()) {
            findings.violation("agent has no fresh answer", lookup.describe());
        }
        let way = WAYS[2 * usize::from(dns) + usize::from(!is_at_agent)];
        let (ids, way, lag) = match lookup.response() {
            Some(Response::PassingInCopy { ids, age_ms }) => {
                let age = Duration::from_millis(*age_ms);
                if !may_use_copy {
                    findings.violation("plain lookup answered from the copy", lookup.describe());
                } else if age > COPY_LAG {
                    findings.violation("copy lags too much", lookup.describe());
                }
                (ids, COPY_WAY, age.min(COPY_LAG))
            }
            Some(Response::Passing { ids }) if !dns => (ids, way, Duration::ZERO),
            // An answer of DNS doesn't say whether it is an old one.
            Some(Response::Passing { ids }) if is_served => {
                let of_copy = if may_use_copy { COPY_LAG } else { Duration::ZERO };
                (ids, way, of_copy.max(DNS_LAG * self.time_factor))
            }
            _ => return Vec::new(),
        };
        // An agent's own changes don't lag in its copy. But it may pass a question of DNS on to a server.
        let own = read.earlier_by(if dns { DNS_LAG * self.time_factor } else { Duration::ZERO });
        let read = read.earlier_by(lag);
        let mut tested = vec![way];
        for id in ids {
            let instance = self.instances.get(id.as_str());
            if !instance.is_some_and(|known| known.offer.service == service && known.born <= read.end) {
                findings.violation("unknown instance listed", format!("{id} in {}", lookup.describe()));
            }
        }
        for instance in self.instances.values().filter(|instance| instance.offer.service == service) {
            let expected =
                self.expected(instance, read).or_else(|| self.withdrawn(instance, &lookup.node, own));
            let Some(expected) = expected else { continue };
            tested.push(expected.rule());
            if ids.contains(&instance.offer.id) != (expected == Expected::Living) {
                findings.violation(expected.rule(), format!("{:?} in {}", instance.offer, lookup.describe()));
            }
        }
        tested
    }

    /// Returns the state that a read at an agent must show, because that agent has acknowledged the change.
    fn withdrawn(&self, instance: &Instance<'_>, agent: &str, read: Span) -> Option<Expected> {
        let expected = self.expected(instance, read)?;
        let changes = match expected {
            Expected::Deregistered => &instance.registered,
            Expected::InMaintenance => &instance.maintenance,
            Expected::Living | Expected::Dead => return None,
        };
        let (_, change) = changes.iter().rfind(|(_, change)| change.start <= read.end)?;
        let is_sent = matches!(change.response(), Some(Response::Accepted { deferred: false }));
        // A restore may undo the change, and the copy then lags behind its repetition.
        let is_restored =
            self.faults.iter().any(|(kind, it)| kind.restores() && it.overlaps(change.start, read.end));
        (change.node == agent && is_sent && !is_restored).then_some(expected)
    }

    /// The TTL checks of a host that has died must fail within `bound`.
    fn check_ttl_checks(
        &self,
        operation: &Operation,
        ids: &[String],
        bound: Duration,
        findings: &mut Findings,
    ) {
        let read = self.before_hold(Span { start: operation.start, end: operation.end });
        for Instance { offer, .. } in ids.iter().filter_map(|id| self.instances.get(id.as_str())) {
            let lost = self.lost_hosts.get(offer.host.as_str());
            if lost.is_some_and(|lost| self.is_due(&offer.host, *lost, bound, read)) {
                findings
                    .violation("dead host's check passes", format!("{offer:?} in {}", operation.describe()));
            }
        }
    }

    /// Compares the catalog with the offers. The rows of a lost host stay, and lookups judge them.
    fn check_catalog(&self, operation: &Operation, rows: &[CatalogRow], findings: &mut Findings) {
        let read = Span { start: operation.start, end: operation.end };
        let mut differs = |what: String| {
            findings.violation("catalog differs", format!("on {} at {}: {what}", operation.node, read.start));
        };
        for row in rows {
            if self.instances.get(row.id.as_str()).is_none_or(|known| known.offer.host != row.host) {
                differs(format!("no host offers {row:?}"));
            }
        }
        for instance in self.instances.values() {
            let offer = instance.offer;
            if self.lost_hosts.contains_key(offer.host.as_str()) {
                continue;
            }
            let row = rows.iter().find(|row| row.id == offer.id);
            match (self.is_registered(instance, Duration::ZERO, read), row) {
                (Some(true), None) if !self.may_be_lost(instance, read) => {
                    differs(format!("{offer:?} is missing"));
                }
                (Some(false), Some(_)) => differs(format!("{offer:?} was deregistered")),
                (Some(true), Some(row)) => {
                    let maintenance = self.is_in_maintenance(instance, read);
                    let expected = self.expected(instance, read);
                    if maintenance.is_some_and(|on| on != row.maintenance)
                        || expected.is_some_and(|expected| row.passing != (expected == Expected::Living))
                    {
                        differs(format!("{row:?} must be {expected:?}, with maintenance {maintenance:?}"));
                    }
                }
                _ => {}
            }
        }
    }

    /// Programs repeat a change until it is accepted. Until then its instance gets no verdict.
    fn check_changes_end(&self, history: &History, findings: &mut Findings) {
        let over = history.observations.iter().find(|record| record.observation == Observation::FaultsOver);
        let due = over.map_or(Micros::NEVER, |over| self.after(over.at, RETURNS_WITHIN));
        for change in history.operations.iter().filter(|one| !one.call.is_read() && one.start >= due) {
            if change.response().is_none() && !change.is_unfinished() {
                findings.violation("change refused after the faults", change.describe());
            }
        }
    }

    /// Returns the state that a read must show; `None` if the instance may be listed or not.
    fn expected(&self, instance: &Instance<'_>, read: Span) -> Option<Expected> {
        let (host, check) = (instance.offer.host.as_str(), instance.offer.check);
        let lost = self.lost_hosts.get(host).filter(|lost| **lost <= read.end);
        if let Some(lost) = lost {
            // No agent removes what a restore brings back, and a hold may list it.
            let is_gone = self.is_due(host, *lost, LEASE + EXPIRY_SLACK, self.before_hold(read));
            return is_gone.then_some(Expected::Dead);
        }
        let first_report = if check == CheckKind::None { Duration::ZERO } else { PROBED_WITHIN };
        let registered = self.is_registered(instance, first_report, read);
        let maintenance = self.is_in_maintenance(instance, read);
        let alive = match instance.alive.iter().rfind(|(_, at)| *at <= read.end) {
            None => Some(true),
            Some((alive, at)) => {
                let expires = check == CheckKind::Ttl && !alive;
                let bound = if expires { CHECK_TTL + EXPIRY_SLACK } else { PROBED_WITHIN };
                let read = if *alive { read } else { self.before_hold(read) };
                self.is_due(host, *at, bound, read).then_some(*alive)
            }
        };
        match (registered, maintenance, alive) {
            (Some(false), ..) => Some(Expected::Deregistered),
            (_, Some(true), _) => Some(Expected::InMaintenance),
            (.., Some(false)) => Some(Expected::Dead),
            (Some(true), Some(false), Some(true)) if !self.may_be_missing(instance, read) => {
                Some(Expected::Living)
            }
            _ => None,
        }
    }

    /// Returns whether the instance is registered, and has been for `first_report`; `None` if that is open.
    fn is_registered(&self, instance: &Instance<'_>, first_report: Duration, read: Span) -> Option<bool> {
        let (value, change) = instance.registered.iter().rfind(|(_, change)| change.start <= read.end)?;
        let bound = if *value { first_report } else { Duration::ZERO };
        self.has_effect(instance, change, bound, read).then_some(*value)
    }

    fn is_in_maintenance(&self, instance: &Instance<'_>, read: Span) -> Option<bool> {
        match instance.maintenance.iter().rfind(|(_, change)| change.start <= read.end) {
            None => Some(false),
            Some((on, change)) => self.has_effect(instance, change, Duration::ZERO, read).then_some(*on),
        }
    }

    /// Returns whether a read must show a change whose effect takes `bound` once a server has it.
    fn has_effect(&self, instance: &Instance<'_>, change: &Operation, bound: Duration, read: Span) -> bool {
        let Some(Response::Accepted { deferred }) = change.response() else { return false };
        let (mut at, mut bound) = (change.end, bound);
        if *deferred {
            let refusals = self.faults.iter().filter(|(kind, fault)| {
                matches!(kind, HostFault::Quota | HostFault::ClientLimits) && fault.overlaps(change.start, at)
            });
            at = refusals.map(|(_, fault)| fault.until).fold(at, Micros::max);
            bound = RETURNS_WITHIN;
        }
        self.is_due(&instance.offer.host, at, bound, read)
    }

    /// Returns whether a read must show what happened on a host at `at` and takes `bound` without faults.
    fn is_due(&self, host: &str, at: Micros, bound: Duration, read: Span) -> bool {
        let mut due = self.after(at, bound);
        for (kind, fault) in self.faults.iter().take_while(|(_, fault)| fault.from <= read.end) {
            let is_under_way = !bound.is_zero() && fault.from <= due;
            if kind.restores() || (is_under_way && cuts_off(fault, host)) {
                due = due.max(self.after(fault.until, RETURNS_WITHIN.max(NOTICED_WITHIN + bound)));
            } else if is_under_way && kind.needs_failover() {
                for moment in [fault.from, fault.until] {
                    if moment <= due {
                        due = due.max(self.after(moment, FAILOVER_WITHIN + bound));
                    }
                }
            }
        }
        due <= read.start
    }

    /// Returns whether a fault allows that a living instance is missing.
    fn may_be_missing(&self, instance: &Instance<'_>, read: Span) -> bool {
        let excuses = |(kind, fault): &(HostFault, &Fault)| {
            let is_brief = matches!(kind, HostFault::KillAgents | HostFault::PauseAgents)
                && fault.until.since(fault.from) < UNNOTICED_ABSENCE;
            cuts_off(fault, &instance.offer.host) && !is_brief && self.lingers(fault, RETURNS_WITHIN, read)
        };
        self.faults.iter().any(excuses) || self.may_be_lost(instance, read)
    }

    fn may_be_lost(&self, instance: &Instance<'_>, read: Span) -> bool {
        let loses = |(kind, fault): &(HostFault, &Fault)| {
            kind.loses_rows()
                && cuts_off(fault, &instance.offer.host)
                && fault.overlaps(instance.born, read.end)
        };
        instance.offer.may_be_lost && self.faults.iter().any(loses)
    }

    /// Returns whether an agent or a server must answer a read from the present state.
    fn is_served(&self, node: &str, read: Span) -> bool {
        let disturbs = |(kind, fault): &(HostFault, &Fault)| {
            let is_limited = *kind == HostFault::ClientLimits && fault.nodes.iter().any(|one| one == node);
            let fails_over = (fault.from <= read.end
                && read.start <= self.after(fault.from, FAILOVER_WITHIN))
                || (fault.until <= read.start && read.start <= self.after(fault.until, FAILOVER_WITHIN));
            ((cuts_off(fault, node) || is_limited) && self.lingers(fault, RETURNS_WITHIN, read))
                || (kind.needs_failover() && fails_over)
        };
        let is_lost = self.lost_hosts.get(node).is_some_and(|lost| *lost <= read.end);
        !is_lost && !self.faults.iter().any(disturbs)
    }

    /// Moves the start of a read back to the earliest begin of the hold during it, if there is one. The read
    /// must show the deaths that were due by then.
    fn before_hold(&self, read: Span) -> Span {
        let near = |from: Micros, to: Micros| to <= self.after(from, HOLD_SAMPLED_WITHIN);
        let Some(mut first) = self.holds.iter().position(|at| near(read.end, *at) && near(*at, read.start))
        else {
            return read;
        };
        // A fault may keep the samples from being taken while the hold lasts.
        let is_one_hold = |earlier: Micros, later: Micros| {
            let hides = |(_, fault): &(HostFault, &Fault)| {
                near(earlier, fault.from) && later <= self.after(fault.until, RETURNS_WITHIN)
            };
            near(earlier, later) || self.faults.iter().any(hides)
        };
        while first > 0 && is_one_hold(self.holds[first - 1], self.holds[first]) {
            first -= 1;
        }
        let began = Micros(0).after(self.holds[first].since(self.after(Micros(0), HOLD_SAMPLED_WITHIN)));
        Span { start: read.start.min(began), end: read.end }
    }

    /// Returns whether a read overlaps a fault, or the time `after` it.
    fn lingers(&self, fault: &Fault, after: Duration, read: Span) -> bool {
        fault.from <= read.end && read.start <= self.after(fault.until, after)
    }

    fn after(&self, at: Micros, bound: Duration) -> Micros {
        at.after(bound * self.time_factor)
    }
}

fn cuts_off(fault: &Fault, node: &str) -> bool {
    fault.cut_off.iter().any(|one| one == node)
}

fn action(operation: &Operation) -> Option<&HostAction> {
    match &operation.call {
        Call::Hosts { action } => Some(action),
        _ => None,
    }
}
