//! The rule that decides who gets the calls of a split, and the weights into which lookups turn it. Servers and
//! clients share both.

use std::collections::BTreeMap;

use crate::{
    v1::{self, chain_node::Kind},
    version::will_do,
};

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
    /// True if a version that the split doesn't name is healthy.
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

/// Version that the filter of a subset selects. `None` if it does anything but compare the metadata `version` or the
/// tags with one version.
pub fn version_of(filter: &str) -> Option<&str> {
    let mut versions = filter.split(" or ").map(compared_version);
    let first = versions.next()??;
    versions.all(|other| other.is_some_and(|other| will_do(other, first))).then_some(first)
}

fn compared_version(test: &str) -> Option<&str> {
    let test = test.trim().trim_matches(['(', ')']).trim();
    let after = |field, operator| test.strip_prefix(field)?.trim_start().strip_prefix(operator);
    let value = after("Service.Meta.version", "==")
        .or_else(|| after("Service.Tags", "contains "))
        .or_else(|| test.strip_suffix("Service.Tags")?.trim_end().strip_suffix(" in"))?;
    let version = value.trim().trim_matches(['"', '`']);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    (!version.is_empty() && version.chars().all(is_plain)).then_some(version)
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

/// Shares of a service's versions in its lookups, in hundredths of a percent. A named version may have 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionShares(pub BTreeMap<String, u32>);

impl VersionShares {
    /// Shares of a split, each with the filter of its subset, or `None` if it leads to another service. There are none
    /// unless each [selects a version](version_of): lookups can't tell the instances of other subsets.
    pub fn of<'a>(shares: impl IntoIterator<Item = (Option<&'a str>, u32)>) -> Self {
        let mut versions = BTreeMap::<String, u32>::new();
        for (filter, share) in shares {
            let Some(version) = filter.and_then(version_of) else { return Self::default() };
            let sum = versions.entry(version.to_owned()).or_default();
            *sum = sum.saturating_add(share);
        }
        Self(versions)
    }

    /// Shares of the split in a service's discovery chain.
    pub fn of_chain(service: &str, chain: &v1::GetDiscoveryChainResponse) -> Self {
        let node = |id: &String| chain.nodes.get(id)?.kind.as_ref();
        let unrouted = match node(&chain.start_node) {
            // The last route takes the requests that the configured ones leave.
            Some(Kind::Router(router)) => router.routes.last().and_then(|route| node(&route.next_node)),
            start => start,
        };
        let Some(Kind::Splitter(splitter)) = unrouted else { return Self::default() };
        let filter = |id| {
            let Kind::Resolver(resolver) = node(id)? else { return None };
            let target = chain.targets.get(&resolver.target)?;
            target.service.eq_ignore_ascii_case(service).then_some(target.filter.as_str())
        };
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to 100")]
        let hundredths = |percent: f64| (percent * 100.0).round() as u32;
        Self::of(splitter.shares.iter().map(|share| (filter(&share.next_node), hundredths(share.percent))))
    }

    /// True if an instance with this version and these tags has the share 0, and no other one.
    pub fn is_zero_for<'a>(&self, labels: impl Iterator<Item = &'a str>) -> bool {
        let shares =
            labels.flat_map(|label| self.0.iter().filter(move |(version, _)| will_do(label, version)));
        shares.map(|(_, share)| *share).max() == Some(0)
    }

    /// True if all instances keep their weights.
    pub fn is_empty(&self) -> bool {
        self.with_share().next().is_none()
    }

    fn with_share(&self) -> impl Iterator<Item = (&String, &u32)> {
        self.0.iter().filter(|(_, share)| **share > 0)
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
        for (version, share) in self.with_share() {
            let weight = |it: &(v1::ResolvedTarget, &[T])| {
                if has_version(it, version) { f64::from(it.0.weight) } else { 0.0 }
            };
            let total = instances.iter().map(weight).sum::<f64>().max(1.0);
            for (own, instance) in percents.iter_mut().zip(&instances) {
                *own += f64::from(*share) * weight(instance) / total;
            }
        }
        let greatest = percents.iter().copied().fold(0.0, f64::max);
        let is_unnamed = |it: &_| !self.0.keys().any(|version| has_version(it, version));
        let is_registered = !self.is_empty()
            && ({ other_labels }.any(|label| self.with_share().any(|(version, _)| will_do(label, version)))
                || instances.iter().any(|it| self.with_share().any(|(version, _)| has_version(it, version))));
        let state = SplitState {
            shared: SharedVersions::of(greatest > 0.0, is_registered),
            has_successor: instances.iter().any(is_unnamed),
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

    fn shares(shares: &[(&str, u32)]) -> VersionShares {
        VersionShares(shares.iter().map(|(name, percent)| ((*name).to_owned(), percent * 100)).collect())
    }

    fn weights(percents: &[(&str, u32)], instances: &[(&str, &[&str], u32)]) -> Vec<u32> {
        let instances = instances.iter().map(|(version, tags, weight)| {
            (v1::ResolvedTarget { version: (*version).into(), weight: *weight, ..Default::default() }, *tags)
        });
        shares(percents).apply(instances.collect()).iter().map(|target| target.weight).collect()
    }

    #[test]
    fn a_version_gets_its_share_however_many_instances_it_has() {
        let instances: [(&str, &[&str], u32); 4] =
            [("1", &[], 3), ("", &["v1"], 1), ("v2", &[], 9), ("v3", &[], 1)];
        assert_eq!(weights(&[("v1", 80), ("v2", 20)], &instances), [65_535, 21_845, 21_845]);
        assert_eq!(weights(&[("v2", 1), ("v4", 99)], &instances), [65_535]);
        assert_eq!(weights(&[("v4", 100)], &instances), [3, 1, 9, 1]);
    }

    #[test]
    fn an_instance_has_the_share_0_only_if_the_split_says_so() {
        let shares = shares(&[("v1", 100), ("v2", 0)]);
        let is_zero = |labels: &[&str]| shares.is_zero_for(labels.iter().copied());
        assert!(is_zero(&["2"]) && is_zero(&["eu", "v2"]));
        assert!(!is_zero(&["v1"]) && !is_zero(&["v2", "v1"]) && !is_zero(&["v3"]) && !is_zero(&[]));
    }
}
