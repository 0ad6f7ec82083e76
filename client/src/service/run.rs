//! Ownership of an instance among the processes that use its id. Pure.
//!
//! Each guard is a run. The ids of its checks contain the run, and a registration removes the checks of other
//! runs. So a report only succeeds while the instance belongs to its guard.

use std::time::Duration;

use spine_proto::v1::{self, Status};

/// Name of the check that shows that the program's runtime runs.
pub(super) const ALIVE: &str = "alive";
const PREFIX: &str = "serve:";
const MAINTENANCE_PREFIX: &str = "_service_maintenance:";

/// Identity of one guard. Runs are ordered by their start. Clocks that differ only change which of two living
/// processes keeps the id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run(String);

/// Owner of a registered instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    ThisRun,
    /// A guard that has started earlier. A restore brings such an instance back.
    EarlierRun,
    /// A later guard, or a program without a guard.
    Other {
        is_critical: bool,
    },
}

impl Run {
    pub(super) fn new(since_epoch: Duration, random: u32) -> Self {
        Self(format!("{:014x}{random:08x}", since_epoch.as_micros()))
    }

    /// Id of the run's check with this name.
    pub(super) fn check(&self, name: &str) -> String {
        format!("{PREFIX}{}:{name}", self.0)
    }

    /// Determines the owner of an instance.
    pub(super) fn owner(&self, endpoint: &v1::Endpoint) -> Owner {
        let checks =
            endpoint.checks.iter().filter_map(|check| Some((check.definition.as_ref()?, check.status())));
        // Neither the node's health nor a maintenance says whether the owner lives.
        let own = checks
            .filter(|(check, _)| !check.instance.is_empty() && !check.id.starts_with(MAINTENANCE_PREFIX));
        match own.clone().filter_map(|(check, _)| Self::of_check(&check.id)).max() {
            Some(run) if run == *self => Owner::ThisRun,
            Some(run) if run < *self => Owner::EarlierRun,
            other => {
                // The other checks of a guard may be critical while its program lives.
                let alive = other.map(|run| run.check(ALIVE));
                let mut signs =
                    own.filter(|(check, _)| alive.as_ref().is_none_or(|alive| check.id == *alive));
                Owner::Other { is_critical: signs.any(|(_, status)| status == Status::Critical) }
            }
        }
    }

    fn of_check(id: &str) -> Option<Self> {
        Some(Self(id.strip_prefix(PREFIX)?.split_once(':')?.0.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(seconds: u64) -> Run {
        Run::new(Duration::from_secs(seconds), 7)
    }

    fn endpoint(checks: &[(&str, &str, Status)]) -> v1::Endpoint {
        let checks = checks.iter().map(|&(id, instance, status)| v1::Check {
            definition: Some(v1::CheckDefinition {
                id: id.into(),
                instance: instance.into(),
                ..Default::default()
            }),
            status: status.into(),
            ..v1::Check::default()
        });
        v1::Endpoint { checks: checks.collect(), ..v1::Endpoint::default() }
    }

    #[test]
    fn the_later_run_owns_an_instance() {
        let registered = endpoint(&[(&run(1_000).check("alive"), "a", Status::Passing)]);
        assert_eq!(run(1_000).owner(&registered), Owner::ThisRun);
        assert_eq!(run(1_000_000).owner(&registered), Owner::EarlierRun);
        assert_eq!(run(1).owner(&registered), Owner::Other { is_critical: false });
    }

    #[test]
    fn only_its_check_alive_makes_a_later_run_critical() {
        let (alive, status) = (run(2).check(ALIVE), run(2).check("status"));
        for (health, is_critical) in [(Status::Passing, false), (Status::Critical, true)] {
            let checks = [
                (&*alive, "a", health),
                (&*status, "a", Status::Critical),
                ("service:a", "a", Status::Critical),
            ];
            assert_eq!(run(1).owner(&endpoint(&checks)), Owner::Other { is_critical });
        }
    }

    #[test]
    fn only_its_own_checks_make_another_owner_critical() {
        let mut checks =
            vec![("serfHealth", "", Status::Critical), ("_service_maintenance:a", "a", Status::Critical)];
        assert_eq!(run(1).owner(&endpoint(&checks)), Owner::Other { is_critical: false });
        checks.push(("service:a", "a", Status::Critical));
        assert_eq!(run(1).owner(&endpoint(&checks)), Owner::Other { is_critical: true });
    }
}
