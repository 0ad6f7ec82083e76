//! Restore of the catalog: the commands for one present or saved row.

use super::{PlanError, SavedState, planner::Pass};
use crate::{
    catalog::{Instance, Node},
    codec,
    command::{CheckDefinition, Command, Deregister, ExistingChecks, Register, Registration, Scope, Target},
    health::{Check, HOST_CONTACT},
    id::{CheckId, CheckKey, NodeName},
    limits,
    state::{State, member, tables::TableNumber},
};

/// Instances and checks that one command removes with their node. Further ones are removed before it.
const ROWS_REMOVED_WITH_NODE: usize = 1_000;
/// Bytes by which the indexes and times in two rows with the same content may differ.
const NUMBERS_BYTES: u64 = 64;

/// Saved node with its own checks.
pub(super) struct SavedNode {
    pub(super) node: Node,
    checks: Vec<Check>,
    is_host: bool,
}

impl SavedNode {
    pub(super) fn new(node: Node, saved: &mut SavedState) -> Result<Self, PlanError> {
        let checks = saved.checks_of(&node.name, None)?;
        Ok(Self { is_host: checks.iter().any(|check| check.details.host_lease), node, checks })
    }
}

fn removal(node: &NodeName, target: Target) -> Command {
    Command::Deregister(Deregister { node: node.clone(), target, scope: Scope::Host })
}

impl State {
    /// Removal of a node that the saved state doesn't have.
    pub(super) fn node_to_remove(
        &self,
        node: &Node,
        saved: &mut SavedState,
    ) -> Result<Option<Command>, PlanError> {
        Ok(self.loses_node(&node.name, saved)?.then(|| removal(&node.name, Target::Node)))
    }

    /// The same for an instance.
    pub(super) fn instance_to_remove(
        &self,
        instance: &Instance,
        saved: &mut SavedState,
    ) -> Result<Option<Command>, PlanError> {
        let node = &instance.node;
        let stays = is_clusters_instance(instance)
            || saved.has(TableNumber::Instances, &instance.key())?
            || self.goes_with_node(node, saved)?;
        Ok((!stays).then(|| removal(node, Target::Instance(instance.service.id.clone()))))
    }

    /// The same for a check.
    pub(super) fn check_to_remove(
        &self,
        check: &Check,
        saved: &mut SavedState,
    ) -> Result<Option<Command>, PlanError> {
        let node = &check.node;
        let stays = is_clusters_check(check)
            || saved.has(TableNumber::Checks, &check.key())?
            || (check.details.host_lease && (self.has_living_agent(node) || self.loses_node(node, saved)?))
            // The others go with their instance.
            || !check.instance_key().map_or(Ok(true), |key| saved.has(TableNumber::Instances, &key))?
            || self.goes_with_node(node, saved)?;
        Ok((!stays).then(|| removal(node, Target::Check(check.definition.id.clone()))))
    }

    fn loses_node(&self, node: &NodeName, saved: &mut SavedState) -> Result<bool, PlanError> {
        Ok(!saved.has(TableNumber::Nodes, node)?
            && !self.members.contains(node)
            && !self.has_living_agent(node))
    }

    /// True if the rows on a node need no removals of their own.
    fn goes_with_node(&self, node: &NodeName, saved: &mut SavedState) -> Result<bool, PlanError> {
        let first = |node| CheckKey { node, id: CheckId::least() };
        let checks = self.health.checks.count(first(node.clone())..first(node.next()));
        Ok(self.catalog.count_on_node(node) + checks <= ROWS_REMOVED_WITH_NODE
            && self.loses_node(node, saved)?)
    }

    /// Registration of a saved host with its lease. A lease ends unless an agent renews it. One that has ended
    /// here stays so.
    pub(super) fn host_to_register(&self, SavedNode { node, checks, .. }: &SavedNode) -> Option<Command> {
        let mut lease = checks.iter().find(|check| check.details.host_lease)?.clone();
        let is_present = self.has_same_node(node) && self.host_lease(&node.name).is_some();
        if is_present || self.has_owner(&node.name) || self.is_renamed(node) {
            return None;
        }
        lease.definition = lease.definition.into_restored_lease();
        Some(registration(node, true, None, &[&lease]).into_command(self.rules()))
    }

    /// Registrations of any other saved node, and of a node's own checks, as far as they differ here.
    pub(super) fn node_to_register(
        &self,
        on: &SavedNode,
        saved: &mut SavedState,
        pass: Pass,
    ) -> Result<Vec<Command>, PlanError> {
        let SavedNode { node, checks, .. } = on;
        let shrinks = || {
            // Another id may not be free yet.
            let present = self.catalog.node(&node.name).filter(|row| row.definition.id == node.definition.id);
            present.is_some_and(|present| {
                let present_checks = self.health.of(&node.name, None).map(|check| &**check);
                size(node, checks) + NUMBERS_BYTES < size(present, present_checks)
            })
        };
        // A former server's node is only needed for what clients registered there.
        let was_server = checks.iter().any(is_clusters_check) && !self.members.contains(&node.name);
        if self.is_renamed(node)
            || (pass == Pass::Shrinking && !shrinks())
            || (was_server && !saved.has_clients_instance(&node.name)?)
        {
            return Ok(Vec::new());
        }
        let (writes_node, checks) = (self.writes_node(on), self.differing(checks));
        if checks.is_empty() && (!writes_node || self.has_same_node(node)) {
            return Ok(Vec::new());
        }
        let parts = registrations(node, writes_node, None, &checks);
        Ok(parts.into_iter().map(|part| part.into_command(self.rules())).collect())
    }

    /// Registrations of a saved instance with its checks, as far as they differ here.
    pub(super) fn instance_to_register(
        &self,
        instance: &Instance,
        on: &SavedNode,
        saved: &mut SavedState,
        pass: Pass,
    ) -> Result<Vec<Command>, PlanError> {
        let (node, key) = (&on.node, instance.key());
        let present = self.catalog.instance(&key);
        if is_clusters_instance(instance)
            || self.is_renamed(node)
            || (pass == Pass::Shrinking && present.is_none())
        {
            return Ok(Vec::new());
        }
        let saved_checks = saved.checks_of(&key.node, Some(&key.id))?;
        let checks = self.differing(&saved_checks);
        let is_same = present.is_some_and(|present| {
            // No registration takes this mark away.
            let mut details = instance.details.clone();
            details.is_from_server_file |= present.details.is_from_server_file;
            present.service == instance.service && present.details == details
        });
        let shrinks = || {
            let present_checks = self.health.of(&key.node, Some(&key.id)).map(|check| &**check);
            size(instance, &saved_checks) + NUMBERS_BYTES < size(&present, present_checks)
        };
        if (is_same && checks.is_empty()) || (pass == Pass::Shrinking && !shrinks()) {
            return Ok(Vec::new());
        }
        let writes_node = self.writes_node(on) && (pass == Pass::All || self.has_same_node(node));
        let heartbeat = saved.heartbeat(&key)?;
        let command = |mut part: Registration| {
            part.register.heartbeat = heartbeat;
            part.into_command(self.rules())
        };
        Ok(registrations(node, writes_node, Some(instance), &checks).into_iter().map(command).collect())
    }

    /// True if a living host has the id of a saved node under another name now.
    fn is_renamed(&self, node: &Node) -> bool {
        let owner = self.catalog.node_with_id(&node.definition.id);
        owner.is_some_and(|owner| {
            owner.name != self.resolve_node(&node.name) && self.has_living_agent(&owner.name)
        })
    }

    /// True if a server or a living agent decides about the row of a node.
    pub(super) fn has_owner(&self, node: &NodeName) -> bool {
        self.members.contains(node) || self.has_living_agent(&self.resolve_node(node))
    }

    /// True if registrations on a saved node carry its row. That of a host comes with its lease.
    fn writes_node(&self, on: &SavedNode) -> bool {
        !on.is_host && !self.has_owner(&on.node.name)
    }

    fn has_same_node(&self, node: &Node) -> bool {
        let present = self.catalog.node(&node.name);
        present
            .is_some_and(|present| present.definition == node.definition && present.details == node.details)
    }

    /// Saved checks that are missing or different here. A check that a report created comes back with the
    /// next report.
    fn differing<'a>(&self, checks: &'a [Check]) -> Vec<&'a Check> {
        let differs = |check: &&Check| {
            let present = self.health.check(&check.key());
            present
                .is_none_or(|present| content(present) != content(check) || present.details != check.details)
        };
        checks
            .iter()
            .filter(|check| !check.implicit && !check.details.host_lease && !is_clusters_check(check))
            .filter(differs)
            .collect()
    }
}

/// Registrations of a node or an instance. There are several if it has collected more checks than one may have.
fn registrations(
    node: &Node,
    writes_node: bool,
    instance: Option<&Instance>,
    mut checks: &[&Check],
) -> Vec<Registration> {
    let mut parts = Vec::new();
    loop {
        let mut count = checks.len().min(limits::CHECKS_PER_REGISTRATION_MAX);
        let mut part = registration(node, writes_node, instance, &checks[..count]);
        while count > 1 && codec::encoded_len(&part) > limits::REGISTRATION_BYTES_MAX as u64 {
            count /= 2;
            part = registration(node, writes_node, instance, &checks[..count]);
        }
        parts.push(part);
        checks = &checks[count..];
        if checks.is_empty() {
            return parts;
        }
    }
}

fn registration(
    node: &Node,
    writes_node: bool,
    instance: Option<&Instance>,
    checks: &[&Check],
) -> Registration {
    let register = Register {
        node: node.name.clone(),
        node_update: writes_node.then(|| node.definition.clone()),
        service: instance.map(|instance| instance.service.clone()),
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    };
    let mut registration = Registration::from(register);
    registration.node = node.details.clone();
    if let Some(instance) = instance {
        registration.service = instance.details.clone();
    }
    let checks = checks.iter().map(|check| {
        let definition = CheckDefinition {
            status: Some(check.status),
            output: check.output.clone(),
            ..check.definition.clone()
        };
        (definition, check.details.clone())
    });
    registration.with_checks(checks.collect::<Vec<_>>())
}

/// Encoded size of a row with its checks.
fn size<'a>(row: &impl serde::Serialize, checks: impl IntoIterator<Item = &'a Check>) -> u64 {
    codec::encoded_len(row) + checks.into_iter().map(codec::encoded_len).sum::<u64>()
}

/// Definition and status of a check. Outputs are left out, because most of them differ in each run.
fn content(check: &Check) -> CheckDefinition {
    CheckDefinition { status: Some(check.status), output: "".into(), ..check.definition.clone() }
}

/// True for the service that each server registers on its node.
pub(super) fn is_clusters_instance(instance: &Instance) -> bool {
    instance.service.id.as_str() == member::SERVER_INSTANCE
}

/// True for the checks by which the cluster shows whether a server is alive, and whether it hears a host.
fn is_clusters_check(check: &Check) -> bool {
    let id = check.definition.id.as_str();
    (id == member::NODE_CHECK && !check.details.host_lease) || id == HOST_CONTACT
}
