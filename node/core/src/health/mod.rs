//! Health checks: their definitions, their status, and the status of an instance that follows from them.

mod aggregate;
mod assign;
mod failures;
mod secrets;
mod threshold;
mod update;

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use self::secrets::public_output;
pub use self::{
    aggregate::worst,
    assign::ranking,
    secrets::{BEFORE_BODY, without_password},
    threshold::Counter,
};
pub(crate) use self::{
    failures::{CheckFailure, CheckFailures},
    update::cut,
};
use crate::{
    command::{CheckDefinition, CheckDetails, Status},
    detailed_row,
    id::{CheckId, CheckKey, Index, InstanceId, InstanceKey, NodeName},
    table::Table,
    time::Time,
    tree::{Stamped, Tree},
};

/// Beginning of the output of a TTL check that got no report in time, as in Consul.
pub const TTL_EXPIRED: &str = "TTL expired";
/// Beginning of the output of a probe that got neither a response nor a refusal. It is part of the output because rows,
/// reports and the messages between servers all carry that, at every feature level.
pub const NO_RESPONSE: &str = "No response";
/// Id of the check that takes a silent host out of lookups before its lease ends.
pub const HOST_CONTACT: &str = "_host_contact";
/// Notes of that check while nothing but silence speaks against the host. They are stored, so they never change.
pub(crate) const SILENT_MACHINE_NOTES: &str = "It is removed when a server hears the machine.";

/// Output of a TTL check that got no further report after one with the output `last`.
pub fn expired_output(last: &str) -> String {
    if last.is_empty() {
        TTL_EXPIRED.into()
    } else {
        format!("{TTL_EXPIRED} (last output before timeout follows): {last}")
    }
}

/// Row of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Node of the check.
    pub node: NodeName,
    /// Definition, as registered.
    pub definition: CheckDefinition,
    /// Registered details.
    pub details: CheckDetails,
    /// Index of the last change of the definition. Results of an older definition are outdated.
    pub definition_index: Index,
    /// Status.
    pub status: Status,
    /// Output for display.
    pub output: Arc<str>,
    /// Time since which the check has been critical.
    pub critical_since: Option<Time>,
    /// True if a report for a service without checks created the check. It is removed when reports stop.
    pub implicit: bool,
    /// Index at which the row was created.
    pub create_index: Index,
    /// Index of the last change.
    pub modify_index: Index,
}

impl Check {
    /// Identity of the check.
    pub fn key(&self) -> CheckKey {
        CheckKey { node: self.node.clone(), id: self.definition.id.clone() }
    }

    /// Node whose health the check copies, or on which its instance is. `None` if it is no alias.
    pub(crate) fn aliased_node(&self) -> Option<&NodeName> {
        let node = self.details.alias_node.as_ref().unwrap_or(&self.node);
        self.details.is_alias().then_some(node)
    }

    /// True if the check is the lease of its node's agent.
    pub(crate) fn is_host_lease(&self) -> bool {
        self.details.host_lease && self.definition.service.is_none()
    }

    /// Instance that the check monitors. `None` if it monitors the node.
    pub fn instance_key(&self) -> Option<InstanceKey> {
        let id = self.definition.service.clone()?;
        let node = self.node.clone();
        Some(InstanceKey { node, id })
    }
}

impl Serialize for Check {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let details = (!self.details.is_empty()).then_some(&self.details);
        let rest = (
            &self.definition,
            self.definition_index,
            self.status,
            &self.output,
            self.critical_since,
            self.implicit,
            self.create_index,
            self.modify_index,
        );
        detailed_row::serialize(serializer, &self.node, details, &rest)
    }
}

impl<'de> Deserialize<'de> for Check {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (node, details, rest) = detailed_row::deserialize(deserializer)?;
        let (
            definition,
            definition_index,
            status,
            output,
            critical_since,
            implicit,
            create_index,
            modify_index,
        ) = rest;
        Ok(Self {
            node,
            definition,
            details,
            definition_index,
            status,
            output,
            critical_since,
            implicit,
            create_index,
            modify_index,
        })
    }
}

impl Stamped for Check {
    fn index(&self) -> Index {
        self.modify_index
    }
}

/// Table of checks. All fields but `checks` are derived.
#[derive(Clone, Debug, Default)]
pub struct Health {
    pub(crate) checks: Table<CheckKey, Arc<Check>>,
    /// Has the rows themselves, which saves a search for each check of a service.
    by_instance: Tree<(NodeName, Option<InstanceId>, CheckId), Arc<Check>>,
    /// Checks that aren't passing. The worst one of an instance comes last.
    failing: Tree<(NodeName, Option<InstanceId>, Status, CheckId), ()>,
    /// Alias checks, by the node and the instance whose health they copy.
    aliases: Tree<(NodeName, Option<InstanceId>, CheckKey), ()>,
    /// Hosts that have left the lookups by the silence of their machines, and whose leases still run.
    silent_hosts: Tree<NodeName, ()>,
    /// Number of checks that may have secrets.
    with_secrets: usize,
}

impl Health {
    /// True if any check may have secrets.
    pub fn may_have_secrets(&self) -> bool {
        self.with_secrets > 0
    }

    /// True if a host has left the lookups by the silence of its machine, and its lease still runs.
    pub(crate) fn is_silent_host(&self, node: &NodeName) -> bool {
        self.silent_hosts.get(node).is_some()
    }

    pub(crate) fn has_silent_hosts(&self) -> bool {
        !self.silent_hosts.is_empty()
    }

    /// Finds a check.
    pub fn check(&self, key: &CheckKey) -> Option<&Arc<Check>> {
        self.checks.get(key)
    }

    /// All checks, by node and id.
    pub fn checks(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.checks.iter().map(|(_, check)| check)
    }

    /// Number of checks that aren't passing.
    pub(crate) fn failing_count(&self) -> usize {
        self.failing.len()
    }

    /// Checks that aren't passing, by node and instance.
    pub(crate) fn failing_checks(&self) -> impl Iterator<Item = &Check> {
        self.failing.iter().map(|((node, instance, _, id), ())| {
            let key = (node.clone(), instance.clone(), id.clone());
            &**self.by_instance.get(&key).expect("failing names rows of checks")
        })
    }

    /// True if one of an instance's own checks is critical.
    pub(crate) fn has_critical_check(&self, InstanceKey { node, id }: &InstanceKey) -> bool {
        let first = (node.clone(), Some(id.clone()), Status::Critical, CheckId::least());
        let next = self.failing.range(first..).next();
        next.is_some_and(|((on, of, ..), ())| on == node && of.as_ref() == Some(id))
    }

    /// Nodes and instances with a maintenance check that isn't passing.
    pub(crate) fn maintenances(&self) -> impl Iterator<Item = (&NodeName, Option<&InstanceId>)> {
        let rows = self.failing.iter().filter(|((.., id), ())| id.is_maintenance());
        rows.map(|((node, instance, ..), ())| (node, instance.as_ref()))
    }

    /// Checks with a status, by node and id. Passing checks are only visited if they are asked for.
    pub(crate) fn with_status(&self, status: Status) -> Vec<&Arc<Check>> {
        if status == Status::Passing {
            return self.checks().filter(|check| check.status == status).collect();
        }
        let rows = self.failing.iter().filter(|((_, _, own, _), ())| *own == status);
        let mut keys: Vec<_> =
            rows.map(|((node, .., id), ())| CheckKey { node: node.clone(), id: id.clone() }).collect();
        keys.sort();
        keys.iter().map(|key| self.checks.get(key).expect("failing names rows of checks")).collect()
    }

    /// Nodes and instances with a check that isn't passing, each with the worst status of its own checks. A
    /// node comes before its instances.
    pub(crate) fn failing(&self) -> impl Iterator<Item = (&NodeName, Option<&InstanceId>, Status)> {
        let rows = self.failing.iter().map(|((node, id, status, _), ())| (node, id.as_ref(), *status));
        let mut rows = rows.peekable();
        std::iter::from_fn(move || {
            let mut worst = rows.next()?;
            while let Some(next) = rows.next_if(|next| (next.0, next.1) == (worst.0, worst.1)) {
                worst = next;
            }
            Some(worst)
        })
    }

    /// Alias checks that copy the health of an instance. Without one, those of the node and of all instances
    /// on it.
    pub(crate) fn aliases_of(
        &self,
        node: &NodeName,
        instance: Option<&InstanceId>,
    ) -> impl Iterator<Item = &CheckKey> {
        let start = CheckKey { node: NodeName::least(), id: CheckId::least() };
        self.aliases
            .range((node.clone(), instance.cloned(), start)..)
            .take_while(move |((on, of, _), ())| {
                on == node && (instance.is_none() || of.as_ref() == instance)
            })
            .map(|((.., alias), ())| alias)
    }

    /// All checks on a node: its own and those of its instances.
    pub fn on_node(&self, node: &NodeName) -> impl Iterator<Item = &Arc<Check>> {
        let node = node.clone();
        let start = CheckKey { node: node.clone(), id: CheckId::least() };
        self.checks.range(start..).take_while(move |(key, _)| key.node == node).map(|(_, check)| check)
    }

    /// Checks of an instance. With `None`, checks of the node itself.
    pub fn of(&self, node: &NodeName, instance: Option<&InstanceId>) -> impl Iterator<Item = &Arc<Check>> {
        let node = node.clone();
        let instance = instance.cloned();
        let start = (node.clone(), instance.clone(), CheckId::least());
        let own =
            self.by_instance.range(start..).take_while(move |((n, i, _), _)| *n == node && *i == instance);
        own.map(|(_, check)| check)
    }
}
