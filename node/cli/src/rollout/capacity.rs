//! Rule for both directions of a rollout: a version gains traffic only if calls would reach enough of its instances.

use std::{collections::BTreeSet, time::Duration};

/// Instances of a version, each as `ID on NODE`.
#[derive(Default)]
pub(super) struct Health {
    /// Those that get calls: they pass or warn, and have a weight.
    pub(super) serving: BTreeSet<String>,
    /// Critical ones that aren't in maintenance.
    pub(super) failing: BTreeSet<String>,
    /// Those that an operator has taken out: by a maintenance, or by the weight 0.
    pub(super) resting: BTreeSet<String>,
    /// Number of healthy sidecars. `None` if the service gets no calls through the mesh.
    pub(super) sidecars: Option<usize>,
    /// True if the credential may not read all instances of the service.
    pub(super) is_partial: bool,
    /// Time after which the checks of each serving one would show a failure.
    pub(super) noticed_within: Duration,
    /// Most instances that it has had during the rollout, without the resting ones.
    pub(super) expected: usize,
}

/// Most instances that a version has had.
#[derive(Default)]
pub(super) struct PeakSize {
    most: usize,
    /// Instances that were resting when they were last seen. One that is drained and then removed isn't missed.
    resting: BTreeSet<String>,
}

impl PeakSize {
    /// Goes on from what an earlier command has [expected](Self::expected).
    pub(super) fn resumed(expected: usize) -> Self {
        Self { most: expected, resting: BTreeSet::new() }
    }

    /// Adds the present instances, and returns the expected number.
    pub(super) fn observe(&mut self, health: &Health) -> usize {
        self.resting.retain(|name| !health.serving.contains(name) && !health.failing.contains(name));
        self.resting.extend(health.resting.iter().cloned());
        self.most = self.most.max(health.serving.len() + health.failing.len() + self.resting.len());
        self.expected()
    }

    pub(super) fn expected(&self) -> usize {
        self.most - self.resting.len()
    }
}

impl Health {
    /// Fails if calls would reach no instance. The others would get its share, and nothing would show that.
    pub(super) fn check_serves(&self, version: &str) -> Result<(), String> {
        if self.is_partial {
            return Err("the credential may not read all nodes of the service".into());
        }
        if self.serving.is_empty() {
            return Err(format!("{version} has no healthy instance"));
        }
        if self.sidecars == Some(0) {
            return Err(format!("no instance of {version} has a healthy sidecar"));
        }
        Ok(())
    }

    /// Fails unless calls would reach this part of the most instances that the version has had.
    pub(super) fn check_has_enough(&self, version: &str, percent_min: u8) -> Result<(), String> {
        self.check_serves(version)?;
        let reached = self.serving.len().min(self.sidecars.unwrap_or(usize::MAX));
        let expected = self.expected;
        let needed = (expected * usize::from(percent_min)).div_ceil(100);
        if reached < needed {
            return Err(format!(
                "calls would reach {reached} of the {expected} instances that {version} has had, and --min-healthy \
                 {percent_min} needs {needed}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    #[test]
    fn a_version_needs_a_part_of_the_most_instances_that_it_has_had() {
        let named = |numbers: Range<u8>| numbers.map(|number| number.to_string()).collect();
        let health = |serving, failing, resting| Health {
            serving: named(serving),
            failing: named(failing),
            resting: named(resting),
            ..Health::default()
        };
        let has_enough = |history: Vec<Health>, percent_min| {
            let mut size = PeakSize::default();
            let seen = history.into_iter().map(|health| Health { expected: size.observe(&health), ..health });
            seen.collect::<Vec<_>>().pop().unwrap().check_has_enough("v2", percent_min).is_ok()
        };
        let serving = |count| health(0..count, 0..0, 0..0);
        assert!(!has_enough(vec![health(0..1, 1..10, 0..0)], 50), "nine never became healthy");
        assert!(has_enough(vec![serving(4), serving(2)], 50), "an autoscaler has removed two");
        assert!(!has_enough(vec![serving(5), serving(2)], 50), "the half is rounded up");
        assert!(
            has_enough(vec![serving(10), health(0..2, 0..0, 2..10), serving(2)], 50),
            "eight were drained first"
        );
        assert!(!has_enough(vec![Health { sidecars: Some(4), ..serving(10) }], 50), "most have no sidecar");
        assert!(
            has_enough(vec![serving(10), serving(1)], 0) && !has_enough(vec![serving(0)], 0),
            "one is always needed"
        );
    }
}
