//! The rule that decides who gets the calls of a split, and the weights into which lookups turn it. Servers and
//! clients share both.

use std::collections::BTreeMap;

use crate::{v1, version::will_do};

/// Key in the metadata of a split. With the value `true`, the names of its subsets are versions for lookups.
pub const LOOKUPS: &str = "spine-lookups";
/// Key in the metadata of a split. With the value `true`, the split doesn't outlive its versions: while none with a share
/// has a registered instance, the versions that it doesn't name get the calls.
pub const ENDS_WITH_VERSIONS: &str = "spine-ends-with-versions";

/// Greatest weight of an instance.
const WEIGHT_MAX: f64 = 65_535.0;

/// Kind of a service's caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Sidecar, gateway, or gRPC client with xDS.
    Proxy,
    /// Lookup or resolver of Spine's clients.
    Client,
}

/// Best state of an instance among the versions that have a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedVersions {
    /// One is healthy.
    Healthy,
    /// Some are registered, and none is healthy.
    Failing,
    /// None is registered.
    Gone,
}

/// Facts that decide who gets the calls of a split.
#[derive(Clone, Copy, Debug)]
pub struct SplitState {
    /// State of the versions that have a share.
    pub shared: SharedVersions,
    /// True if the split [ends with its versions](ENDS_WITH_VERSIONS), and one that it doesn't name is healthy.
    pub has_successor: bool,
}

/// Healthy instances that get the calls of a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receivers {
    /// Those of the versions with a share.
    Shares,
    /// Those of the versions that the split doesn't name.
    Unnamed,
    /// All of them.
    All,
    /// None: the calls fail.
    Nobody,
}

/// Decides who gets the calls of a split.
pub fn receivers(caller: Caller, SplitState { shared, has_successor }: SplitState) -> Receivers {
    match (shared, caller) {
        (SharedVersions::Healthy, _) => Receivers::Shares,
        (SharedVersions::Gone, _) if has_successor => Receivers::Unnamed,
        // A client also ignores a split that it may not read, so no version is safe from its calls anyway.
        (SharedVersions::Failing | SharedVersions::Gone, Caller::Client) => Receivers::All,
        (SharedVersions::Failing | SharedVersions::Gone, Caller::Proxy) => Receivers::Nobody,
    }
}

/// True if the metadata of a split has [`ENDS_WITH_VERSIONS`].
pub fn ends_with_versions(meta: &BTreeMap<String, String>) -> bool {
    meta.get(ENDS_WITH_VERSIONS).is_some_and(|value| value == "true")
}

impl SharedVersions {
    /// State of versions that have a healthy instance, or only a registered one, or neither.
    pub fn of(has_healthy: bool, has_registered: bool) -> Self {
        match (has_healthy, has_registered) {
            (true, _) => Self::Healthy,
            (false, true) => Self::Failing,
            (false, false) => Self::Gone,
        }
    }
}

/// Shares of a service's versions in its lookups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VersionShares {
    /// Percent of each named version, also if it is 0.
    percents: Vec<(String, f64)>,
    ends_with_versions: bool,
}

impl VersionShares {
    /// Shares of a split. There are none unless it holds for lookups.
    pub fn of(split: &v1::ServiceSplit) -> Self {
        if split.meta.get(LOOKUPS).is_none_or(|value| value != "true") {
            return Self::default();
        }
        let shares = split.shares.iter().filter(|share| {
            let is_own = share.service.is_empty() || share.service.eq_ignore_ascii_case(&split.service);
            is_own && !share.subset.is_empty()
        });
        Self {
            percents: shares.map(|share| (share.subset.clone(), share.percent)).collect(),
            ends_with_versions: ends_with_versions(&split.meta),
        }
    }

    /// True if all instances keep their weights.
    pub fn is_empty(&self) -> bool {
        self.with_share().next().is_none()
    }

    fn with_share(&self) -> impl Iterator<Item = &(String, f64)> {
        self.percents.iter().filter(|(_, percent)| *percent > 0.0)
    }

    /// Gives healthy instances the weights by which each version gets its share, and leaves out those without a
    /// share. Each comes with its tags. If none has a share, all stay as they are.
    pub fn apply<T: AsRef<str>>(
        &self,
        instances: Vec<(v1::ResolvedTarget, &[T])>,
    ) -> Vec<v1::ResolvedTarget> {
        self.apply_beside(instances, std::iter::empty())
    }

    /// The same beside other registered instances. `other_labels` are their versions and tags.
    pub fn apply_beside<'a, T: AsRef<str>>(
        &self,
        instances: Vec<(v1::ResolvedTarget, &[T])>,
        other_labels: impl Iterator<Item = &'a str>,
    ) -> Vec<v1::ResolvedTarget> {
        let has_version = |(target, tags): &(v1::ResolvedTarget, &[T]), version: &str| {
            let mut labels = tags.iter().map(AsRef::as_ref).chain([target.version.as_str()]);
            labels.any(|label| will_do(label, version))
        };
        let mut percents = vec![0.0; instances.len()];
        for (version, percent) in self.with_share() {
            let weight = |it: &(v1::ResolvedTarget, &[T])| {
                if has_version(it, version) { f64::from(it.0.weight) } else { 0.0 }
            };
            let total = instances.iter().map(weight).sum::<f64>().max(1.0);
            for (own, instance) in percents.iter_mut().zip(&instances) {
                *own += percent * weight(instance) / total;
            }
        }
        let greatest = percents.iter().copied().fold(0.0, f64::max);
        let is_unnamed = |it: &_| !self.percents.iter().any(|(version, _)| has_version(it, version));
        let is_registered = !self.is_empty()
            && ({ other_labels }.any(|label| self.with_share().any(|(version, _)| will_do(label, version)))
                || instances.iter().any(|it| self.with_share().any(|(version, _)| has_version(it, version))));
        let state = SplitState {
            shared: SharedVersions::of(greatest > 0.0, is_registered),
            has_successor: self.ends_with_versions && instances.iter().any(is_unnamed),
        };
        let targets = match receivers(Caller::Client, state) {
            Receivers::Shares => instances.into_iter().map(|(target, _)| target),
            Receivers::Unnamed => return instances.into_iter().filter(is_unnamed).map(|it| it.0).collect(),
            Receivers::All | Receivers::Nobody => return instances.into_iter().map(|it| it.0).collect(),
        };
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is from 1 to the maximum"
        )]
        let weight = |percent: f64| (percent / greatest * WEIGHT_MAX).round().max(1.0) as u32;
        let sharing = targets.zip(percents).filter(|(_, percent)| *percent > 0.0);
        sharing.map(|(target, percent)| v1::ResolvedTarget { weight: weight(percent), ..target }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn weights(shares: &[(&str, f64)], instances: &[(&str, &[&str], u32)]) -> Vec<u32> {
        let percents = shares.iter().map(|(name, percent)| ((*name).to_owned(), *percent)).collect();
        let shares = VersionShares { percents, ends_with_versions: false };
        let instances = instances.iter().map(|(version, tags, weight)| {
            (v1::ResolvedTarget { version: (*version).into(), weight: *weight, ..Default::default() }, *tags)
        });
        shares.apply(instances.collect()).iter().map(|target| target.weight).collect()
    }

    #[test]
    fn a_version_gets_its_share_however_many_instances_it_has() {
        let instances: [(&str, &[&str], u32); 4] =
            [("1", &[], 3), ("", &["v1"], 1), ("v2", &[], 9), ("v3", &[], 1)];
        assert_eq!(weights(&[("v1", 80.0), ("v2", 20.0)], &instances), [65_535, 21_845, 21_845]);
        assert_eq!(weights(&[("v2", 1.0), ("v4", 99.0)], &instances), [65_535]);
        assert_eq!(weights(&[("v4", 100.0)], &instances), [3, 1, 9, 1]);
    }

    #[test]
    fn only_a_split_that_says_so_holds_for_lookups() {
        let share = v1::SplitShare { percent: 100.0, subset: "v1".into(), ..Default::default() };
        let mut split = v1::ServiceSplit { shares: vec![share], ..Default::default() };
        assert!(VersionShares::of(&split).is_empty());
        split.meta.insert(LOOKUPS.into(), "true".into());
        assert!(!VersionShares::of(&split).is_empty());
    }
}
