//! Conditions of checks and instances as people see them. Lookups call a maintenance critical; people don't.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use spine_core::{
    Check, Endpoint, InMaintenance, InstanceKey, ServiceName, ServiceSummary, Severity, Status,
};

use crate::View;

/// State, in the order of the attention that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Nothing is known to fail.
    Passing,
    /// Somebody has taken it out of the traffic.
    Maintenance,
    /// It fails in part.
    Warning,
    /// It serves nobody.
    Critical,
}

/// Numbers of rows by their condition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally([usize; 4]);

/// Instances in maintenance that a reader may see. A sidecar's own checks don't show that its instance is.
#[derive(Clone, Debug, Default)]
pub struct Maintenances {
    instances: BTreeSet<InstanceKey>,
    /// Their numbers, by the services' names in lower case.
    by_service: BTreeMap<ServiceName, usize>,
}

impl Condition {
    /// All, the worst first.
    pub const ALL: [Self; 4] = [Self::Critical, Self::Warning, Self::Maintenance, Self::Passing];

    /// Its name.
    pub fn as_str(self) -> &'static str {
        self.status().map_or("maintenance", Status::as_str)
    }

    /// `None` for a maintenance.
    pub fn status(self) -> Option<Status> {
        match self {
            Self::Passing => Some(Status::Passing),
            Self::Maintenance => None,
            Self::Warning => Some(Status::Warning),
            Self::Critical => Some(Status::Critical),
        }
    }

    /// True for a warning and worse.
    pub fn is_failure(self) -> bool {
        self >= Self::Warning
    }

    /// Words behind a number, as in `2 in maintenance`.
    pub fn after_number(self) -> &'static str {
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
    /// Reads them all.
    pub fn read(view: &View) -> Self {
        let mut all = Self::default();
        for instance in view.ask(&InMaintenance).map_or_default(|answer| answer.value) {
            all.instances.insert(instance.key());
            *all.by_service.entry(instance.service.name.folded()).or_default() += 1;
        }
        all
    }

    /// Condition of an instance or a sidecar by itself.
    pub fn condition(&self, endpoint: &Endpoint) -> Condition {
        match endpoint.status() {
            Status::Critical if self.instances.contains(&endpoint.instance.key()) => Condition::Maintenance,
            status => status.into(),
        }
    }

    /// Condition of a check. The alias check of a sidecar only repeats the maintenance of its instance.
    pub fn check_condition(&self, check: &Check) -> Condition {
        let is_repeat = || {
            check.details.is_alias() && check.instance_key().is_some_and(|key| self.instances.contains(&key))
        };
        match check.status {
            Status::Critical if check.definition.id.is_maintenance() || is_repeat() => Condition::Maintenance,
            status => status.into(),
        }
    }

    /// Number of a service's instances in maintenance.
    pub fn count(&self, service: &ServiceName) -> usize {
        self.by_service.get(&service.folded()).copied().unwrap_or_default()
    }

    /// Counts the instances of a service, without their sidecars.
    pub fn tally(&self, service: &ServiceSummary) -> Tally {
        let [passing, warning, out] =
            [Status::Passing, Status::Warning, Status::Critical].map(|it| service.count(it));
        let drained = out.min(self.count(&service.name));
        Tally([passing, drained, warning, out - drained])
    }
}

impl Tally {
    /// Counts some conditions.
    pub fn of(conditions: impl IntoIterator<Item = Condition>) -> Self {
        let mut tally = Self::default();
        conditions.into_iter().for_each(|condition| tally.add(condition));
        tally
    }

    /// Adds tallies up.
    pub fn sum(tallies: impl IntoIterator<Item = Self>) -> Self {
        tallies
            .into_iter()
            .fold(Self::default(), |sum, tally| Self(std::array::from_fn(|at| sum.0[at] + tally.0[at])))
    }

    /// Counts one more row.
    pub fn add(&mut self, condition: Condition) {
        self.0[condition as usize] += 1;
    }

    /// Condition of a service: critical if a failure leaves no instance to call, passing if all pass.
    pub fn condition(self) -> Condition {
        match Condition::ALL.map(|condition| self.count(condition)) {
            [0, 0, 0, _] => Condition::Passing,
            [0, 0, _, _] => Condition::Maintenance,
            [_, 0, _, 0] => Condition::Critical,
            _ => Condition::Warning,
        }
    }

    /// Number of the rows with one condition.
    pub fn count(self, condition: Condition) -> usize {
        self.0[condition as usize]
    }

    /// Number of all rows.
    pub fn total(self) -> usize {
        self.0.iter().sum()
    }

    /// Conditions that some row has, the worst first.
    pub fn present(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.into_iter().filter(move |condition| self.count(*condition) > 0)
    }
}

/// Counts that aren't zero, the worst first, as in `1 critical, 2 passing`.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> =
            self.present().map(|it| format!("{} {}", self.count(it), it.after_number())).collect();
        f.write_str(&counts.join(", "))
    }
}
