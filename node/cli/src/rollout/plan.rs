//! Shares of a rollout. Pure.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use spine_client::proto as v1;
use spine_model::config_entry::Splitter;
use spine_proto::version::will_do;

use super::Rollout;
use crate::split::entries::{self, Share};

/// Key in the metadata of a split while a rollout is under way. Its value is a [`Progress`] in JSON.
pub(crate) const PROGRESS: &str = Splitter::ROLLOUT;

/// State of a rollout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// New version.
    pub(super) to: String,
    /// Its present share.
    pub(super) percent: f64,
    /// Shares before the rollout. The new version is among them.
    pub(super) first: Vec<Share>,
    /// Number of the command that runs it. A second command takes over, and the first one stops.
    pub(super) run: u32,
    /// True if it has a check. Only that is stored, because no command from the registry is run.
    pub(super) has_check: bool,
    /// Most instances that each version has had. Release 0.6.0 stores neither this nor the following.
    #[serde(default)]
    pub(super) most_instances: BTreeMap<String, usize>,
    /// Wall time by which a running command has written again. After it, the overview calls the rollout stopped.
    #[serde(default)]
    pub(super) watched_until_ms: Option<u64>,
}

impl Progress {
    /// Rollout that a split has. `None` also if somebody has changed its shares since.
    pub(super) fn of(splitter: &Splitter) -> Option<Self> {
        let progress: Self = serde_json::from_str(splitter.meta.get(PROGRESS)?).ok()?;
        (progress.shares() == entries::shares(splitter)).then_some(progress)
    }

    /// Begins a rollout, or takes over the one in the split. `instances` are those of the service.
    pub(super) fn begin(
        to: &str,
        splitter: &Splitter,
        instances: &[v1::Endpoint],
        run: u32,
    ) -> Result<Self, String> {
        if let Some(begun) = Self::of(splitter) {
            if will_do(&begun.to, to) {
                return Ok(Self { run, ..begun });
            }
            let other = begun.to;
            return Err(format!(
                "a rollout to {other} hasn't ended; run it again, or end it by setting shares with `spine split`"
            ));
        }
        let mut first =
            if splitter.splits.is_empty() { by_weights(to, instances)? } else { entries::shares(splitter) };
        if let Some(other) = first.iter().find(|share| entries::version(&share.version).is_err()) {
            return Err(format!(
                "the split has a share for {:?}, which is no version; set shares with `spine split`",
                other.version
            ));
        }
        if !first.iter().any(|share| will_do(&share.version, to)) {
            first.push(Share { version: to.into(), percent: 0.0 });
        }
        let own = first.iter().find(|share| will_do(&share.version, to)).cloned().expect("it was just added");
        Ok(Self {
            to: own.version,
            percent: own.percent,
            first,
            run,
            has_check: false,
            most_instances: BTreeMap::new(),
            watched_until_ms: None,
        })
    }

    /// Takes over the options of the command, unless they drop a check.
    pub(super) fn with_options(self, rollout: &Rollout) -> Result<Self, String> {
        let to = &self.to;
        if self.has_check && !rollout.check.is_given() {
            return Err(format!(
                "the rollout to {to} was begun with a check; repeat --check, or give `--check true` to go on without one"
            ));
        }
        Ok(Self { has_check: rollout.check.is_given(), ..self })
    }

    /// The same at another step.
    pub(super) fn at(&self, percent: f64) -> Self {
        Self { percent, ..self.clone() }
    }

    /// Steps that are still to come. One that an earlier command has begun is watched again.
    pub(super) fn remaining(&self, steps: &[f64]) -> Vec<f64> {
        let is_begun =
            self.first.iter().any(|share| share.version == self.to && share.percent < self.percent);
        let later = steps.iter().copied().filter(|step| *step > self.percent);
        is_begun.then_some(self.percent).into_iter().chain(later).collect()
    }

    /// Present shares. The other versions divide the rest as they did at first.
    pub(super) fn shares(&self) -> Vec<Share> {
        let is_other = |share: &&Share| share.version != self.to;
        let others: Vec<_> = self.first.iter().filter(is_other).cloned().collect();
        let mut others = scaled(&others, 100.0 - rounded(self.percent)).into_iter();
        let own = || Share { version: self.to.clone(), percent: rounded(self.percent) };
        self.first
            .iter()
            .filter_map(|share| if is_other(&share) { others.next() } else { Some(own()) })
            .collect()
    }
}

/// Time after which the fastest check of an instance would be critical, if the instance failed now. 0 without one.
pub(super) fn time_to_notice(endpoint: &v1::Endpoint) -> Duration {
    use v1::check_definition::Kind;
    let millis = |check: &v1::CheckDefinition| {
        let pace = match check.kind.as_ref()? {
            Kind::TtlMs(ttl) => return Some(*ttl),
            Kind::Http(probe) => probe.pace?,
            Kind::Tcp(probe) => probe.pace?,
            Kind::Grpc(probe) => probe.pace?,
            Kind::Alias(_) | Kind::External(_) => return None,
        };
        let failures = check.thresholds.map_or(1, |it| it.failures_before_critical.max(1));
        Some(pace.interval_ms.saturating_mul(failures.into()))
    };
    let checks = endpoint.checks.iter().filter_map(|check| check.definition.as_ref());
    Duration::from_millis(
        checks.filter(|check| !check.instance.is_empty()).filter_map(millis).min().unwrap_or(0),
    )
}

/// First shares of a service without a split: the other versions get all, by the weights of their healthy instances.
fn by_weights(to: &str, instances: &[v1::Endpoint]) -> Result<Vec<Share>, String> {
    let mut weights = BTreeMap::<&str, Share>::new();
    let healthy = instances.iter().filter(|endpoint| endpoint.status() != v1::Status::Critical);
    for service in healthy.filter_map(|endpoint| endpoint.instance.as_ref()?.service.as_ref()) {
        let version = service.meta.get("version");
        if version.into_iter().chain(&service.tags).any(|name| will_do(name, to)) {
            continue;
        }
        let is_version =
            |tag: &&String| tag.trim_start_matches('v').starts_with(|c: char| c.is_ascii_digit());
        let version = version.or_else(|| service.tags.iter().find(is_version)).ok_or_else(|| {
            let (id, name) = (&service.id, &service.name);
            format!(
                "the version of {id} is unknown; name the present one with `spine split {name} VERSION=100`"
            )
        })?;
        let new = || Share { version: version.clone(), percent: 0.0 };
        let share = weights.entry(version.strip_prefix('v').unwrap_or(version)).or_insert_with(new);
        share.percent += f64::from(service.weights.map_or(1, |weights| weights.passing));
    }
    if weights.values().all(|share| share.percent <= 0.0) {
        return Err(format!("no other version than {to} gets traffic, so there is nothing to move"));
    }
    Ok(scaled(&weights.into_values().collect::<Vec<_>>(), 100.0))
}

/// Shares in the same proportion that add up to `total` exactly.
fn scaled(shares: &[Share], total: f64) -> Vec<Share> {
    let sum = shares.iter().map(|share| share.percent).sum::<f64>().max(f64::MIN_POSITIVE);
    let (mut before, mut given) = (0.0, 0.0);
    let scale = |share: &Share| {
        before += share.percent;
        let percent = rounded(rounded(total * (before / sum)) - given);
        given += percent;
        Share { version: share.version.clone(), percent }
    };
    shares.iter().map(scale).collect()
}

/// A split counts hundredths of a percent.
fn rounded(percent: f64) -> f64 {
    // The addition turns -0 into 0.
    (percent * 100.0).round() / 100.0 + 0.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rollout::listed;

    fn split(shares: &[(&str, f64)]) -> Splitter {
        let mut splitter = Splitter::default();
        splitter.set_shares(shares.iter().copied());
        splitter
    }

    #[test]
    fn the_other_versions_divide_the_rest_as_before() {
        let progress =
            Progress::begin("4", &split(&[("v1", 33.33), ("v4", 0.0), ("v2", 66.67), ("v3", 0.0)]), &[], 1)
                .unwrap();
        assert_eq!(listed(&progress.at(50.0).shares()), "v1=16.67 v4=50 v2=33.33 v3=0");
        for hundredths in 1..=10_000 {
            let shares = progress.at(f64::from(hundredths) / 100.0).shares();
            let sum: f64 = shares.iter().map(|share| share.percent).sum();
            assert!(
                (sum - 100.0).abs() < 1e-9 && shares.iter().all(|it| it.percent.is_sign_positive()),
                "{shares:?}"
            );
        }
    }

    #[test]
    fn the_fastest_check_of_the_instance_notices_a_failure() {
        use v1::check_definition::Kind;
        let check = |instance: &str, kind| {
            let thresholds = Some(v1::Thresholds { failures_before_critical: 3, ..Default::default() });
            let definition = v1::CheckDefinition {
                instance: instance.into(),
                kind: Some(kind),
                thresholds,
                ..Default::default()
            };
            v1::Check { definition: Some(definition), ..Default::default() }
        };
        let pace = Some(v1::Pace { interval_ms: 2_000, ..Default::default() });
        let tcp = Kind::Tcp(v1::TcpProbe { pace, ..Default::default() });
        let checks = vec![check("", Kind::TtlMs(1_000)), check("a", Kind::TtlMs(9_000)), check("a", tcp)];
        assert_eq!(time_to_notice(&v1::Endpoint { checks, ..Default::default() }), Duration::from_secs(6));
    }

    #[test]
    fn a_rollout_goes_on_at_its_step_unless_its_shares_were_changed() {
        let step = Progress::begin("v2", &split(&[("v1", 90.0), ("v2", 10.0)]), &[], 1).unwrap();
        assert_eq!(step.remaining(&[10.0, 50.0, 100.0]), [50.0, 100.0]);
        let mut stored = split(&[("v1", 50.0), ("v2", 50.0)]);
        stored.meta.insert(PROGRESS.into(), serde_json::to_string(&step.at(50.0)).unwrap());
        let again = Progress::begin("v2", &stored, &[], 2).unwrap();
        assert_eq!(
            (again.remaining(&[10.0, 50.0, 100.0]), listed(&again.first)),
            (vec![50.0, 100.0], "v1=90 v2=10".into())
        );
        assert!(Progress::begin("v3", &stored, &[], 2).unwrap_err().contains("hasn't ended"));
        stored.splits = split(&[("v1", 70.0), ("v2", 30.0)]).splits;
        assert_eq!(listed(&Progress::begin("v2", &stored, &[], 2).unwrap().first), "v1=70 v2=30");
    }
}
