//! Metrics of the teams.

use spine_core::{State, access::Team};

use super::{RegisteredMetrics, links::GaugeByName};

#[derive(Debug)]
pub(super) struct TeamMetrics {
    used: GaugeByName,
    quota: GaugeByName,
}

impl Default for TeamMetrics {
    fn default() -> Self {
        Self { used: GaugeByName::new("team"), quota: GaugeByName::new("team") }
    }
}

impl TeamMetrics {
    pub(super) fn register(&self, all: &mut RegisteredMetrics) {
        all.add("spine_team_used_bytes", &self.used);
        all.add("spine_team_quota_bytes", &self.quota);
    }

    #[expect(clippy::cast_precision_loss, reason = "Prometheus has no other numbers")]
    pub(super) fn observe(&self, state: &State) {
        let set = |gauge: &GaugeByName, value: &dyn Fn(&Team) -> u64| {
            let teams = state.governance().teams().iter().map(|(_, row)| &row.content);
            gauge.set(teams.map(|team| (team.name.to_string(), value(team) as f64)).collect());
        };
        set(&self.used, &|team| state.team_bytes(team));
        set(&self.quota, &|team| team.quota);
    }
}
