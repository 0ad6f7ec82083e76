//! Check failures: checks that became critical because the servers heard nothing, neither a report nor a response to a
//! probe. The instances of a host whose lease has run out count as failed too. Before level 10, so does every failed
//! probe, and every expired TTL.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{
    id::{CheckId, CheckKey, Index, InstanceId, InstanceKey, NodeName, ServiceName},
    table::Table,
    time::Time,
    tree::{Stamped, Tree},
};

/// Failure of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CheckFailure {
    /// Time at which the check became critical.
    pub(crate) at: Time,
    /// Instance that the check monitors. It is on the check's node.
    pub(crate) instance: InstanceId,
}

impl Stamped for CheckFailure {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Time {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for usize {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for ServiceName {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Failures that count for the detection of a mass failure: the recent ones, or during a hold all since its
/// beginning. All fields but `rows`, `services` and `lost` are derived.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckFailures {
    pub(crate) rows: Table<CheckKey, CheckFailure>,
    /// Service that each failed instance had at its first failure. Since level 8.
    pub(crate) services: Table<InstanceKey, ServiceName>,
    /// Instances that were lost with their host, with the time at which its lease ran out. Since level 8.
    pub(crate) lost: Table<InstanceKey, Time>,
    lost_by_time: Tree<(Time, InstanceKey), ()>,
    lost_by_host: Counts<NodeName>,
    /// Number of all instances on each host that has some in `lost`, and the sum of these.
    registered_by_host: Tree<NodeName, usize>,
    registered_on_lost_hosts: usize,
    by_time: Tree<(Time, CheckKey), ()>,
    /// Failed checks of each instance. The least id, which no check has, stands for the loss of its host.
    by_instance: Tree<(InstanceKey, CheckId), ()>,
    instances: usize,
    /// Number of failed instances of each service.
    by_service: Counts<ServiceName>,
}

impl CheckFailures {
    /// Adds a failure. If the check has one already, that one stays.
    pub(crate) fn add(&mut self, key: CheckKey, failure: CheckFailure) {
        if self.rows.contains(&key) {
            return;
        }
        let (instance, check) = instance_and_check(&key, &failure);
        self.add_reason(instance, check);
        self.by_time.insert((failure.at, key.clone()), ());
        self.rows.put(key, failure);
    }

    /// Removes the failure of a check. Returns true if there was one.
    pub(crate) fn remove(&mut self, key: &CheckKey) -> bool {
        let Some(failure) = self.rows.remove(key) else {
            return false;
        };
        let (instance, check) = instance_and_check(key, &failure);
        self.by_time.remove(&(failure.at, key.clone()));
        self.remove_reason(&instance, check);
        true
    }

    /// Adds an instance that was lost with its host, unless it is counted as such already.
    pub(crate) fn add_lost(&mut self, instance: InstanceKey, at: Time) {
        if self.lost.contains(&instance) {
            return;
        }
        self.add_reason(instance.clone(), CheckId::least());
        self.lost_by_host.set(&instance.node, self.lost_by_host.get(&instance.node) + 1);
        self.lost_by_time.insert((at, instance.clone()), ());
        self.lost.put(instance, at);
    }

    /// Removes an instance from those that were lost with their host.
    pub(crate) fn remove_lost(&mut self, instance: &InstanceKey) {
        if let Some(at) = self.lost.remove(instance) {
            self.lost_by_time.remove(&(at, instance.clone()));
            self.lost_by_host.set(&instance.node, self.lost_by_host.get(&instance.node) - 1);
            self.remove_reason(instance, CheckId::least());
            if self.lost_by_host.get(&instance.node) == 0 {
                self.set_registered(&instance.node, 0);
            }
        }
    }

    /// Records the number of all instances on a host, if some were lost with it.
    pub(crate) fn set_registered(&mut self, node: &NodeName, count: usize) {
        self.registered_on_lost_hosts -= self.registered_by_host.remove(node).unwrap_or(0);
        if self.lost_by_host.get(node) > 0 {
            self.registered_by_host.insert(node.clone(), count);
            self.registered_on_lost_hosts += count;
        }
    }

    /// Number of the instances on lost hosts that don't count as lost, mostly because they had failed before.
    pub(crate) fn others_on_lost_hosts(&self) -> usize {
        self.registered_on_lost_hosts.saturating_sub(self.lost.len())
    }

    /// Instances that were lost with a host.
    pub(crate) fn lost_on(&self, node: &NodeName) -> impl Iterator<Item = &InstanceKey> {
        let first = InstanceKey { node: node.clone(), id: InstanceId::least() };
        self.lost.range(first..).map(|(key, _)| key).take_while(move |key| key.node == *node)
    }

    /// Greatest number of instances that were lost with one host.
    pub(crate) fn most_lost_on_one_host(&self) -> usize {
        self.lost_by_host.greatest().map_or(0, |(_, count)| count)
    }

    fn add_reason(&mut self, instance: InstanceKey, check: CheckId) {
        if !self.has(&instance) {
            self.instances += 1;
        }
        self.by_instance.insert((instance, check), ());
    }

    fn remove_reason(&mut self, instance: &InstanceKey, check: CheckId) {
        self.by_instance.remove(&(instance.clone(), check));
        if !self.has(instance) {
            self.instances -= 1;
            if let Some(service) = self.services.remove(instance) {
                self.by_service.set(&service, self.count(&service) - 1);
            }
        }
    }

    /// Counts a failed instance for a service, unless it is counted already.
    pub(crate) fn set_service(&mut self, instance: InstanceKey, service: ServiceName) {
        if !self.services.contains(&instance) {
            self.by_service.set(&service, self.count(&service) + 1);
            self.services.put(instance, service);
        }
    }

    /// Number of a service's failed instances.
    pub(crate) fn count(&self, service: &ServiceName) -> usize {
        self.by_service.get(service)
    }

    /// Service with the most failed instances, and their number.
    pub(crate) fn worst_service(&self) -> Option<(&ServiceName, usize)> {
        self.by_service.greatest()
    }

    /// Service for which the failure of a check is counted.
    pub(crate) fn service_of(&self, key: &CheckKey) -> Option<&ServiceName> {
        let (instance, _) = instance_and_check(key, self.rows.get(key)?);
        self.services.get(&instance)
    }

    /// Removes the failures of an interval of time that aren't those of `kept`.
    pub(crate) fn remove_others(&mut self, kept: &ServiceName, during: Range<Time>) {
        let failures = self.by_time.range((during.start, least_check())..);
        let others: Vec<_> = failures
            .take_while(|((at, _), ())| *at < during.end)
            .map(|((_, key), ())| key.clone())
            .filter(|key| self.service_of(key) != Some(kept))
            .collect();
        for key in &others {
            self.remove(key);
        }
        let first = InstanceKey { node: NodeName::least(), id: InstanceId::least() };
        let lost = self.lost_by_time.range((during.start, first)..);
        let others: Vec<_> = lost
            .take_while(|((at, _), ())| *at < during.end)
            .map(|((_, key), ())| key.clone())
            .filter(|key| self.services.get(key) != Some(kept))
            .collect();
        for key in &others {
            self.remove_lost(key);
        }
    }

    /// Failures of all services but one.
    pub(crate) fn without(&self, removed: &ServiceName) -> Self {
        let mut others = Self::default();
        for (key, failure) in self.rows.iter() {
            let (instance, _) = instance_and_check(key, failure);
            match self.services.get(&instance) {
                Some(service) if service == removed => continue,
                Some(service) => others.set_service(instance, service.clone()),
                None => {}
            }
            others.add(key.clone(), failure.clone());
        }
        for (instance, at) in self.lost.iter() {
            if let Some(service) = self.services.get(instance).filter(|service| *service != removed) {
                others.set_service(instance.clone(), service.clone());
                others.add_lost(instance.clone(), *at);
                others.set_registered(
                    &instance.node,
                    self.registered_by_host.get(&instance.node).map_or(0, |n| *n),
                );
            }
        }
        others
    }

    /// Removes the failures before `time`.
    pub(crate) fn remove_before(&mut self, time: Time) {
        while let Some(((at, key), ())) = self.by_time.first()
            && *at < time
        {
            let key = key.clone();
            self.remove(&key);
        }
        while let Some(((at, key), ())) = self.lost_by_time.first()
            && *at < time
        {
            let key = key.clone();
            self.remove_lost(&key);
        }
    }

    /// Number of instances with a failed check.
    pub(crate) fn instances(&self) -> usize {
        self.instances
    }

    /// True if an instance has a failed check.
    pub(crate) fn has(&self, instance: &InstanceKey) -> bool {
        let first = (instance.clone(), CheckId::least());
        let next = self.by_instance.range(first..).next();
        next.is_some_and(|((found, _), ())| found == instance)
    }

    /// Instances with a failed check. An instance is repeated for each of its failed checks.
    pub(crate) fn failed_instances(&self) -> impl Iterator<Item = &InstanceKey> {
        self.by_instance.iter().map(|((instance, _), ())| instance)
    }
}

/// Numbers by key, of which the greatest is found at once.
#[derive(Clone, Debug)]
struct Counts<K> {
    by_key: Tree<K, usize>,
    by_count: Tree<(usize, K), ()>,
}

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self { by_key: Tree::new(), by_count: Tree::new() }
    }
}

impl<K: Ord + Clone> Counts<K> {
    fn get(&self, key: &K) -> usize {
        self.by_key.get(key).copied().unwrap_or(0)
    }

    fn set(&mut self, key: &K, count: usize) {
        if let Some(before) = self.by_key.remove(key) {
            self.by_count.remove(&(before, key.clone()));
        }
        if count > 0 {
            self.by_key.insert(key.clone(), count);
            self.by_count.insert((count, key.clone()), ());
        }
    }

    fn greatest(&self) -> Option<(&K, usize)> {
        self.by_count.last().map(|((count, key), ())| (key, *count))
    }
}

fn least_check() -> CheckKey {
    CheckKey { node: NodeName::least(), id: CheckId::least() }
}

fn instance_and_check(key: &CheckKey, failure: &CheckFailure) -> (InstanceKey, CheckId) {
    let instance = InstanceKey { node: key.node.clone(), id: failure.instance.clone() };
    (instance, key.id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_of_zero_leaves_no_row() {
        let mut counts = Counts::default();
        counts.set(&"web", 1);
        counts.set(&"web", 0);
        assert_eq!(counts.greatest(), None);
    }
}
