//! Alias checks: they copy the health of an instance or a node, as Consul's do. They are updated in the entry
//! that changes that health. Alias checks don't count towards it, so two of them can't keep each other
//! critical.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    command::Status,
    health::Check,
    id::{InstanceId, InstanceKey, NodeName},
    replay,
    state::State,
    writer::Writer,
};

/// Instance on a node, or the node itself.
type Place = (NodeName, Option<InstanceId>);

/// Worst check of each place that was looked at. It stays valid while only alias checks change.
type WorstChecks = BTreeMap<Place, Option<Arc<Check>>>;

impl State {
    /// Updates the alias checks of an instance, or else those of a node and all its instances. Each sidecar
    /// has one, and the node of a server may have thousands of sidecars.
    pub(in crate::state) fn update_aliases(
        &mut self,
        w: &mut Writer,
        node: &NodeName,
        instance: Option<&InstanceId>,
    ) {
        if self.health.aliases_of(node, instance).next().is_none() {
            return;
        }
        // The aliases at the place of a changed alias are updated before the next one. The order of the
        // events is replicated. Each place has one list of those that are left, so none is looked at again
        // and again.
        let mut left = BTreeMap::new();
        let mut worst = WorstChecks::new();
        let mut open: Vec<Place> = vec![(node.clone(), instance.cloned())];
        while let Some(place) = open.last() {
            let aliases = left.entry(place.clone()).or_insert_with(|| {
                let aliases: Vec<_> = self.health.aliases_of(&place.0, place.1.as_ref()).cloned().collect();
                aliases.into_iter()
            });
            let Some(key) = aliases.next() else {
                open.pop();
                continue;
            };
            let Some(check) = self.health.check(&key).cloned() else {
                continue;
            };
            let mut after = self.copy_health(w, Check::clone(&check), &mut worst);
            if after.status != check.status {
                after.modify_index = w.index;
                open.push((key.node, self.write_check(w, after)));
            }
        }
    }

    /// Sets the status of an alias check to that of its target. Another check stays as it is.
    pub(super) fn with_aliased_health(&self, w: &Writer, check: Check) -> Check {
        self.copy_health(w, check, &mut WorstChecks::new())
    }

    fn copy_health(&self, w: &Writer, check: Check, worst: &mut WorstChecks) -> Check {
        let Some(node) = check.aliased_node() else {
            return check;
        };
        let (status, output) = self.aliased_health(node, &check, worst);
        check.with_report(w, status, &output)
    }

    /// True if the needs of an alias check have included the right to read another check. They haven't for an
    /// instance that was registered later, nor for the alias's own node.
    fn may_copy_texts(&self, alias: &Check, check: &Check) -> bool {
        if !self.had(replay::ALIASES_COPY_READABLE_TEXTS) {
            return true;
        }
        match check.instance_key() {
            Some(key) => self
                .catalog
                .instance(&key)
                .is_some_and(|instance| instance.create_index <= alias.definition_index),
            None => check.node != alias.node || alias.details.alias_service.is_none(),
        }
    }

    fn aliased_health(&self, node: &NodeName, alias: &Check, worst: &mut WorstChecks) -> (Status, Arc<str>) {
        let service = alias.details.alias_service.as_ref();
        let exists = match service {
            Some(id) => self.catalog.instance(&InstanceKey { node: node.clone(), id: id.clone() }).is_some(),
            None => self.catalog.node(node).is_some(),
        };
        if !exists {
            let target =
                service.map_or_else(|| format!("node {node}"), |id| format!("service {id} on node {node}"));
            return (Status::Critical, format!("{target} is not registered").into());
        }
        let mut worst_of = |instance: Option<&InstanceId>| {
            let known = worst.entry((node.clone(), instance.cloned())).or_insert_with(|| {
                // A doubt about a host must not end the sessions that depend on an alias.
                let is_copied = |check: &Check| !check.details.is_alias() && !self.is_contact_check(check);
                let checks = self.health.of(node, instance).filter(|check| is_copied(check));
                checks.max_by_key(|check| check.status).cloned()
            });
            known.clone()
        };
        let checks = [worst_of(None), service.and_then(|id| worst_of(Some(id)))];
        match checks.into_iter().flatten().max_by_key(|check| check.status) {
            Some(check) if check.status != Status::Passing && !self.may_copy_texts(alias, &check) => {
                let text = format!("an aliased check is {}", check.status.as_str());
                (check.status, text.into())
            }
            Some(check) if check.status != Status::Passing => {
                let text = format!(
                    "aliased check {:?} is {}: {}",
                    &*check.definition.name,
                    check.status.as_str(),
                    check.output
                );
                (check.status, text.into())
            }
            _ => (Status::Passing, "all aliased checks are passing".into()),
        }
    }
}
