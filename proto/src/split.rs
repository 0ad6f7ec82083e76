//! Splits that also hold for lookups. Servers and clients turn them into weights by the same rule.

use crate::{v1, version::will_do};

/// Key in the metadata of a split. With the value `true`, the names of its subsets are versions for lookups.
pub const LOOKUPS: &str = "spine-lookups";

/// Greatest weight of an instance.
const WEIGHT_MAX: f64 = 65_535.0;

/// Shares of a service's versions in its lookups.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VersionShares(Vec<(String, f64)>);

impl VersionShares {
    /// Shares of a split. There are none unless it holds for lookups.
    pub fn of(split: &v1::ServiceSplit) -> Self {
        let holds = split.meta.get(LOOKUPS).is_some_and(|value| value == "true");
        let shares = split.shares.iter().filter(|share| {
            let is_own = share.service.is_empty() || share.service.eq_ignore_ascii_case(&split.service);
            holds && is_own && share.percent > 0.0 && !share.subset.is_empty()
        });
        Self(shares.map(|share| (share.subset.clone(), share.percent)).collect())
    }

    /// True if all instances keep their weights.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives healthy instances the weights by which each version gets its share, and leaves out those without a
    /// share. Each comes with its tags. If none has a share, all stay as they are.
    pub fn apply<T: AsRef<str>>(
        &self,
        instances: Vec<(v1::ResolvedTarget, &[T])>,
    ) -> Vec<v1::ResolvedTarget> {
        let mut percents = vec![0.0; instances.len()];
        for (version, percent) in &self.0 {
            let weight = |(target, tags): &(v1::ResolvedTarget, &[T])| {
                let mut names = tags.iter().map(AsRef::as_ref).chain([target.version.as_str()]);
                if names.any(|name| will_do(name, version)) { f64::from(target.weight) } else { 0.0 }
            };
            let total = instances.iter().map(weight).sum::<f64>().max(1.0);
            for (own, instance) in percents.iter_mut().zip(&instances) {
                *own += percent * weight(instance) / total;
            }
        }
        let greatest = percents.iter().copied().fold(0.0, f64::max);
        let targets = instances.into_iter().map(|(target, _)| target);
        if greatest <= 0.0 {
            return targets.collect();
        }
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
        let shares =
            VersionShares(shares.iter().map(|(name, percent)| ((*name).to_owned(), *percent)).collect());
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
