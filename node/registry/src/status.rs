//! Status of each service, node and instance, with its causes and remedies.
//!
//! ```text
//!  failing checks ───┐
//!  failing nodes ────┤
//!  lost servers ─────┼──► problems ──► a subject has the condition of its worst problem
//!  outages ──────────┤
//!  denied calls ─────┘
//! ```
//!
//! *Invariant: pages, commands and metrics show these conditions, and compute none.* Lookups and the APIs of Consul
//! and etcd have the statuses of checks instead.
//!
//! `Passing` means that no problem is known. Spine sees health checks and configuration, not the calls themselves. A
//! problem names only what the sender of the view may read.

mod condition;
mod finding;
mod instance;
mod problem;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use spine_core::{
    EndpointsOn, Failures, MemberStatus, Members, NodeName, ServiceList, ServiceName, ServiceSummary, Status,
    access::{Access, Need, Resource},
    mesh::SIDECAR_SUFFIX,
};

pub use self::{
    condition::{Condition, Maintenances, Tally},
    finding::Finding,
    instance::InstanceWithSidecar,
    problem::{Problem, ProblemKind, Subject},
};
use crate::{
    Error, View,
    limits::OUTAGE_INSTANCES_MAX,
    reach::{calls::ConfiguredCalls, outages},
};

/// Statuses of all that one reader may see.
#[derive(Clone, Debug)]
pub struct Statuses {
    /// Summaries of the services.
    pub list: ServiceList,
    /// True if some services or instances are hidden from the reader.
    pub is_restricted: bool,
    /// Instances in maintenance, which give the conditions of instances and checks.
    pub maintenances: Maintenances,
    /// Calls between the services.
    pub calls: ConfiguredCalls,
    /// Number of services of which it is unknown whether callers reach them, because they are too large.
    pub unexamined: usize,
    /// The worst first.
    problems: Vec<Problem>,
    /// Worst condition of the problems of each subject that has one.
    worst: BTreeMap<Subject, Condition>,
}

/// Row in a list of services. The catalog has sidecars as a service of their own; a list doesn't.
#[derive(Clone, Copy, Debug)]
pub struct ServiceStatus<'a> {
    /// Summary of its instances.
    pub own: &'a ServiceSummary,
    /// Summary of its sidecars with the default name.
    pub sidecars: Option<&'a ServiceSummary>,
    /// Condition.
    pub condition: Condition,
}

impl Statuses {
    /// Judges all services and nodes. The service `focus` is examined whatever its size.
    ///
    /// # Errors
    /// Reads need a credential, and the sender has no valid one.
    pub fn of(view: &View, datacenter: &str, focus: Option<&ServiceName>) -> Result<Self, Error> {
        let answer = view.ask(&Failures)?;
        let (list, failures) = (answer.value.summaries, answer.value.failures);
        let (calls, maintenances) = (ConfiguredCalls::read(view), Maintenances::read(view));
        let outages =
            outages::all(view, datacenter, &list, &calls, &maintenances, focus, OUTAGE_INSTANCES_MAX);
        let denied = calls.denied(view, datacenter);
        let mut statuses = Self {
            list,
            is_restricted: answer.is_restricted,
            maintenances,
            calls,
            unexamined: outages.unexamined,
            problems: Vec::new(),
            worst: BTreeMap::new(),
        };
        let outages = outages.found.into_values().map(Problem::from);
        let checks = failures.into_iter().map(|failure| Problem::of_check(failure, view.wall()));
        for problem in outages.chain(checks).chain(denied.into_iter().map(Problem::of_denied)) {
            statuses.add(problem);
        }
        statuses.add_services_on_failing_nodes(view)?;
        statuses.add_lost_servers(view)?;
        statuses.problems.sort_by_key(|problem| Reverse(problem.condition));
        Ok(statuses)
    }

    /// Condition of a service. `None` if it has neither an instance nor a problem.
    pub fn service(&self, name: &ServiceName) -> Option<Condition> {
        // Sidecars have no problems of their own: those count for their service.
        let counted = self.summary(name).map(|summary| self.maintenances.tally(summary).condition());
        counted.max(self.worst.get(&Subject::Service(name.folded())).copied())
    }

    /// Condition of a node.
    pub fn node(&self, name: &NodeName) -> Condition {
        self.worst.get(&Subject::Node(name.clone())).copied().unwrap_or(Condition::Passing)
    }

    /// All problems, the worst first.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// Problems of a service or a node, the worst first.
    pub fn problems_of(&self, subject: &Subject) -> impl Iterator<Item = &Problem> + use<'_> {
        let subject = subject.folded();
        self.problems.iter().filter(move |problem| problem.subject.folded() == subject)
    }

    /// Problems of the callers whose calls to a service are denied.
    pub fn denied_calls_to(&self, service: &ServiceName) -> impl Iterator<Item = &Problem> + use<'_> {
        let denial = ProblemKind::DeniedCall(service.folded());
        self.problems.iter().filter(move |problem| problem.kind == denial)
    }

    /// True if no problem of its subject is worse.
    pub fn is_worst(&self, problem: &Problem) -> bool {
        self.worst.get(&problem.subject.folded()) == Some(&problem.condition)
    }

    /// Summary of a service that has an instance.
    pub fn summary(&self, name: &ServiceName) -> Option<&ServiceSummary> {
        let services = &self.list.services;
        services.binary_search_by_key(&name.folded(), |it| it.name.folded()).ok().map(|at| &services[at])
    }

    /// Services that have an instance, by name.
    pub fn services(&self) -> Vec<ServiceStatus<'_>> {
        let rows = self.list.services.iter().filter_map(|own| {
            // A sidecar has no sidecar. A service with such a name keeps a row of its own.
            let sidecars = ServiceName::parse(&format!("{}{SIDECAR_SUFFIX}", own.name)).ok();
            let sidecars = sidecars.filter(|_| !own.name.as_str().ends_with(SIDECAR_SUFFIX));
            let sidecars = sidecars.and_then(|name| self.summary(&name));
            Some(ServiceStatus { own, sidecars, condition: self.service(&own.name)? })
        });
        let mut all: Vec<_> = rows.collect();
        let joined: BTreeSet<_> = all.iter().filter_map(|service| Some(&service.sidecars?.name)).collect();
        all.retain(|service| !joined.contains(&service.own.name));
        all
    }

    /// Counts some of the services, also those that have a problem and no instance.
    pub fn tally(&self, is_counted: impl Fn(&ServiceName) -> bool) -> Tally {
        let listed = self.services().into_iter().map(|service| (&service.own.name, service.condition));
        let others =
            self.worst.iter().filter_map(|(subject, condition)| Some((subject.service()?, *condition)));
        let all = listed.chain(others.filter(|(name, _)| self.summary(name).is_none()));
        Tally::of(all.filter(|(name, _)| is_counted(name)).map(|(_, condition)| condition))
    }

    fn add(&mut self, problem: Problem) {
        let worst = self.worst.entry(problem.subject.folded()).or_insert(problem.condition);
        *worst = problem.condition.max(*worst);
        self.problems.push(problem);
    }

    /// Gives a problem to each service that the check of a node makes worse.
    fn add_services_on_failing_nodes(&mut self, view: &View) -> Result<(), Error> {
        let checks = self.problems.iter().filter_map(Problem::check).filter(|check| check.service.is_none());
        let failing: BTreeMap<_, _> = checks.map(|check| (check.node.clone(), check.clone())).collect();
        let mut endpoints = view.ask(&EndpointsOn(failing.keys().cloned().collect()))?.value;
        // A maintenance must not stand as the cause of a failure.
        endpoints.sort_by_cached_key(|endpoint| Reverse(self.maintenances.condition(endpoint)));
        for endpoint in endpoints.iter().filter(|it| it.held || it.status() != Status::Passing) {
            let owner = endpoint.instance.proxied_service();
            let Some(own) = self.summary(owner.as_ref().unwrap_or(&endpoint.instance.service.name)) else {
                continue;
            };
            let condition = match self.maintenances.condition(endpoint) {
                Condition::Maintenance => Condition::Maintenance,
                _ => self.maintenances.tally(own).condition().max(Condition::Warning),
            };
            if self.worst.get(&Subject::Service(own.name.folded())) < Some(&condition) {
                self.add(Problem::of_node_check(&failing[&endpoint.node.name], endpoint, own, condition));
            }
        }
        Ok(())
    }

    /// The check of a server's node follows only some time after the leader has missed it.
    fn add_lost_servers(&mut self, view: &View) -> Result<(), Error> {
        for server in view.ask(&Members)?.value {
            let name = &server.member.name;
            if server.liveness.status == MemberStatus::Failed
                && self.node(name) < Condition::Critical
                && view.would_allow(&Need::named(Access::Read, Resource::Node, name.as_str()))
            {
                self.add(Problem::of_lost_server(name.clone()));
            }
        }
        Ok(())
    }
}
