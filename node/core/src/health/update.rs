//! Writes of checks.

use std::sync::Arc;

use super::{Check, HOST_CONTACT, Health, SILENT_MACHINE_NOTES};
use crate::{
    command::{CheckDefinition, CheckDetails, ExistingChecks, Status},
    event::{Change, Delta},
    id::{CheckId, CheckKey, InstanceId, NodeName, ServiceName},
    limits,
    tree::Tree,
    writer::Writer,
};

impl Health {
    /// Writes or removes a row, and emits the event. `service` is the one whose instance the check monitors.
    pub(crate) fn write(
        &mut self,
        w: &mut Writer,
        key: &CheckKey,
        service: Option<ServiceName>,
        after: Option<Check>,
    ) -> Option<Arc<Check>> {
        let after = after.map(Arc::new);
        let before = match &after {
            Some(after) => self.checks.put(after.key(), after.clone()),
            None => self.checks.remove(key),
        };
        self.reindex(before.as_deref(), after.as_ref());
        if before.is_some() || after.is_some() {
            w.emit(Change::Check(key.clone(), service, Delta { before, after: after.clone() }));
        }
        after
    }

    /// Writes a row without an event.
    pub(crate) fn store(&mut self, check: &Arc<Check>) {
        let before = self.checks.put(check.key(), check.clone());
        self.reindex(before.as_deref(), Some(check));
    }

    /// Updates the derived fields after a change of a row.
    fn reindex(&mut self, before: Option<&Check>, after: Option<&Arc<Check>>) {
        let entry = after.map(|check| instance_entry(check));
        if let Some(old) = before.map(instance_entry).filter(|old| Some(old) != entry.as_ref()) {
            self.by_instance.remove(&old);
        }
        if let Some((entry, check)) = entry.zip(after) {
            self.by_instance.insert(entry, check.clone());
        }
        let after = after.map(Arc::as_ref);
        replace(&mut self.failing, before.and_then(failing_entry), after.and_then(failing_entry));
        replace(&mut self.aliases, before.and_then(alias_entry), after.and_then(alias_entry));
        self.with_secrets += usize::from(after.is_some_and(Check::may_have_secrets));
        self.with_secrets -= usize::from(before.is_some_and(Check::may_have_secrets));
        let is_of_host =
            |check: &&Check| check.is_host_lease() || check.definition.id.as_str() == HOST_CONTACT;
        if let Some(check) = before.iter().chain(&after).copied().find(is_of_host) {
            self.reindex_silence(&check.node);
        }
    }

    fn reindex_silence(&mut self, node: &NodeName) {
        let critical = || self.of(node, None).filter(|check| check.status == Status::Critical);
        let is_silent = critical().any(|check| {
            check.definition.id.as_str() == HOST_CONTACT && *check.definition.notes == *SILENT_MACHINE_NOTES
        }) && !critical().any(|check| check.is_host_lease());
        let before = self.is_silent_host(node).then(|| node.clone());
        replace(&mut self.silent_hosts, before, is_silent.then(|| node.clone()));
    }

    /// Row that results from registering a definition over the existing row. `None` if nothing changes.
    pub(crate) fn registered(
        &self,
        w: &Writer,
        node: &NodeName,
        definition: &CheckDefinition,
        details: CheckDetails,
        existing: ExistingChecks,
    ) -> Option<Check> {
        let key = CheckKey { node: node.clone(), id: definition.id.clone() };
        // The stored definition has no status and output: these are only the initial values of the row's own
        // fields.
        let plain = CheckDefinition { status: None, output: Arc::from(""), ..definition.clone() };
        let Some(before) = self.checks.get(&key) else {
            let status = definition.status.unwrap_or(Status::Critical);
            return Some(Check {
                node: node.clone(),
                definition: plain,
                details,
                definition_index: w.index,
                status,
                output: cut(&definition.output),
                critical_since: (status == Status::Critical).then_some(w.time),
                implicit: false,
                create_index: w.index,
                modify_index: w.index,
            });
        };
        let mut after = Check::clone(before);
        after.implicit = false;
        if after.definition != plain || after.details != details {
            after.definition = plain;
            after.details = details;
            after.definition_index = w.index;
        }
        if existing == ExistingChecks::Overwrite {
            let status = definition.status.unwrap_or(Status::Critical);
            after = after.with_report(w, status, &definition.output);
        }
        (after != **before).then_some(Check { modify_index: w.index, ..after })
    }
}

impl Check {
    /// Sets status and output of the check.
    pub(crate) fn with_report(self, w: &Writer, status: Status, output: &Arc<str>) -> Self {
        let critical_since = match status {
            Status::Critical => self.critical_since.or(Some(w.time)),
            Status::Passing | Status::Warning => None,
        };
        Self { status, output: cut(output), critical_since, ..self }
    }
}

/// Replaces an entry of an index. An entry that stays the same isn't written, because a write copies the
/// nodes on its path.
fn replace<K: Ord + Clone>(index: &mut Tree<K, ()>, before: Option<K>, after: Option<K>) {
    if before == after {
        return;
    }
    if let Some(before) = before {
        index.remove(&before);
    }
    if let Some(after) = after {
        index.insert(after, ());
    }
}

fn instance_entry(check: &Check) -> (NodeName, Option<InstanceId>, CheckId) {
    (check.node.clone(), check.definition.service.clone(), check.definition.id.clone())
}

fn failing_entry(check: &Check) -> Option<(NodeName, Option<InstanceId>, Status, CheckId)> {
    (check.status != Status::Passing).then(|| {
        let (node, instance, id) = instance_entry(check);
        (node, instance, check.status, id)
    })
}

fn alias_entry(check: &Check) -> Option<(NodeName, Option<InstanceId>, CheckKey)> {
    Some((check.aliased_node()?.clone(), check.details.alias_service.clone(), check.key()))
}

/// Cuts an output to its limit, at a character boundary.
pub(crate) fn cut(output: &Arc<str>) -> Arc<str> {
    if output.len() <= limits::OUTPUT_BYTES_MAX {
        return output.clone();
    }
    output[..output.floor_char_boundary(limits::OUTPUT_BYTES_MAX)].into()
}
