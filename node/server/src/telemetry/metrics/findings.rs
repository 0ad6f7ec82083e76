//! Metric with the findings of the overview, so that an alert judges as the UI does.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use spine_core::{Dialect, Status};
use spine_registry::{
    Context, Read, Registry,
    overview::{self, Upkeep},
};
use tokio::time::Instant;

use super::{RegisteredMetrics, links::GaugeByName};

/// Shortest time between two assessments. Each reads all services, and everybody may ask for metrics.
const ASSESSED_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct FindingMetrics {
    by_subject: GaugeByName,
    assessed: Mutex<Option<Instant>>,
}

impl Default for FindingMetrics {
    fn default() -> Self {
        Self { by_subject: GaugeByName::new("subject"), assessed: Mutex::default() }
    }
}

impl FindingMetrics {
    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_findings", &self.by_subject);
    }

    pub(super) fn observe(&self, registry: &dyn Registry, upkeep: &Upkeep) {
        {
            let mut assessed = self.assessed.lock();
            if assessed.is_some_and(|at| at.elapsed() < ASSESSED_EVERY) {
                return;
            }
            *assessed = Some(Instant::now());
        }
        let view = registry.newest_view(&Context::new(Dialect::Internal));
        let Ok(found) = overview::of(&view, registry, None, Some(upkeep), 0) else {
            return self.by_subject.set_unknown();
        };
        // Without a leader no result of a check arrives.
        let services =
            registry.status().leader.map(|_| found.condition().status().unwrap_or(Status::Passing));
        let mut worst = BTreeMap::from([("services", services)]);
        for finding in &found.upkeep {
            let status = worst.entry(finding.subject).or_default();
            *status = finding.status.max(*status);
        }
        let number = |status| match status {
            None => f64::NAN,
            Some(Status::Passing) => 0.0,
            Some(Status::Warning) => 1.0,
            Some(Status::Critical) => 2.0,
        };
        self.by_subject
            .set(worst.into_iter().map(|(subject, status)| (subject.to_owned(), number(status))).collect());
    }
}
