//! States of instances, nodes and services as pages show them. The APIs call a maintenance critical; pages don't.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    iter,
};

use spine_core::{
    Check, Endpoint, InMaintenance, InstanceKey, ServiceName, ServiceSummary, Severity, Status,
};
use spine_registry::View;

use crate::{chart, page::Piece};

/// State, in the order of the attention that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Passing,
    Maintenance,
    Warning,
    Critical,
}

/// Numbers of rows by their condition.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally([usize; 4]);

/// Instances in maintenance that a visitor may read. A sidecar's own checks don't show that its instance is.
#[derive(Default)]
pub(super) struct Maintenances {
    instances: BTreeSet<InstanceKey>,
    /// Their numbers, by the services' names in lower case.
    by_service: BTreeMap<ServiceName, usize>,
}

impl Condition {
    /// All, the worst first.
    pub(super) const ALL: [Self; 4] = [Self::Critical, Self::Warning, Self::Maintenance, Self::Passing];

    /// Its name, which is also its class in `style.css`.
    pub(super) fn as_str(self) -> &'static str {
        self.status().map_or("maintenance", Status::as_str)
    }

    /// `None` for a maintenance.
    pub(super) fn status(self) -> Option<Status> {
        match self {
            Self::Passing => Some(Status::Passing),
            Self::Maintenance => None,
            Self::Warning => Some(Status::Warning),
            Self::Critical => Some(Status::Critical),
        }
    }

    pub(super) fn is_failure(self) -> bool {
        self >= Self::Warning
    }

    /// Text with its colour and its symbol.
    pub(super) fn mark(self, text: impl Display) -> Piece {
        match self.status() {
            Some(status) => Piece::Health(status, text.to_string()),
            None => Piece::Text("health maintenance", text.to_string()),
        }
    }

    /// Words behind a number, as in `2 in maintenance`.
    pub(super) fn after_number(self) -> &'static str {
        self.status().map_or("in maintenance", Status::as_str)
    }
}

impl From<Status> for Condition {
    fn from(status: Status) -> Self {
        match status {
            Status::Passing => Self::Passing,
            Status::Warning => Self::Warning,
            Status::Critical => Self::Critical,
        }
    }
}

impl From<Severity> for Condition {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Maintenance => Self::Maintenance,
            Severity::Degraded => Self::Warning,
            Severity::Down => Self::Critical,
        }
    }
}

impl Maintenances {
    pub(super) fn read(view: &View) -> Self {
        let mut all = Self::default();
        for instance in view.ask(&InMaintenance).map_or_default(|answer| answer.value) {
            all.instances.insert(instance.key());
            *all.by_service.entry(instance.service.name.folded()).or_default() += 1;
        }
        all
    }

    pub(super) fn condition(&self, endpoint: &Endpoint) -> Condition {
        match endpoint.status() {
            Status::Critical if self.instances.contains(&endpoint.instance.key()) => Condition::Maintenance,
            status => status.into(),
        }
    }

    /// The alias check of a sidecar only repeats the maintenance of its instance.
    pub(super) fn check_condition(&self, check: &Check) -> Condition {
        let is_repeat = || {
            check.details.is_alias() && check.instance_key().is_some_and(|key| self.instances.contains(&key))
        };
        match check.status {
            Status::Critical if check.definition.id.is_maintenance() || is_repeat() => Condition::Maintenance,
            status => status.into(),
        }
    }

    pub(super) fn count(&self, service: &ServiceName) -> usize {
        self.by_service.get(&service.folded()).copied().unwrap_or_default()
    }

    pub(super) fn tally(&self, service: &ServiceSummary) -> Tally {
        let [passing, warning, out] =
            [Status::Passing, Status::Warning, Status::Critical].map(|it| service.count(it));
        let drained = out.min(self.count(&service.name));
        Tally([passing, drained, warning, out - drained])
    }
}

impl Tally {
    pub(super) fn of(conditions: impl IntoIterator<Item = Condition>) -> Self {
        let mut tally = Self::default();
        conditions.into_iter().for_each(|condition| tally.add(condition));
        tally
    }

    pub(super) fn sum(tallies: impl IntoIterator<Item = Self>) -> Self {
        tallies
            .into_iter()
            .fold(Self::default(), |sum, tally| Self(std::array::from_fn(|at| sum.0[at] + tally.0[at])))
    }

    pub(super) fn add(&mut self, condition: Condition) {
        self.0[condition as usize] += 1;
    }

    /// Condition of a service: critical if a failure leaves no instance to call, passing if all pass.
    pub(super) fn condition(self) -> Condition {
        match Condition::ALL.map(|condition| self.count(condition)) {
            [0, 0, 0, _] => Condition::Passing,
            [0, 0, _, _] => Condition::Maintenance,
            [_, 0, _, 0] => Condition::Critical,
            _ => Condition::Warning,
        }
    }

    pub(super) fn count(self, condition: Condition) -> usize {
        self.0[condition as usize]
    }

    pub(super) fn total(self) -> usize {
        self.0.iter().sum()
    }

    /// Conditions that some row has, the worst first.
    pub(super) fn present(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.into_iter().filter(move |condition| self.count(*condition) > 0)
    }

    /// Bar of the proportions, followed by the counts.
    pub(super) fn with_bar(self) -> impl Iterator<Item = Piece> {
        let amounts = Condition::ALL.map(|condition| (condition.as_str(), self.count(condition) as u64));
        iter::once(Piece::Bar(chart::segments(&amounts))).chain(self.pieces())
    }

    /// Counts that aren't zero, the worst first.
    pub(super) fn pieces(self) -> impl Iterator<Item = Piece> {
        self.present().map(move |it| it.mark(format!("{} {}", self.count(it), it.after_number())))
    }
}
