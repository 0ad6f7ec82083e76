//! Writes of checks.

use std::sync::Arc;

use super::{Check, Health};
use crate::{
    command::{CheckDefinition, CheckDetails, ExistingChecks, Status},
    event::{Change, Delta},
    id::{CheckKey, NodeName, ServiceName},
    limits,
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
        let before = self.checks.remove(key);
        if let Some(before) = &before {
            self.by_instance.remove(&index_key(before));
            self.with_secrets -= usize::from(before.may_have_secrets());
            if let Some(node) = before.aliased_node() {
                self.aliases.remove(&(node.clone(), before.details.alias_service.clone(), key.clone()));
            }
        }
        let after = after.map(Arc::new);
        if let Some(after) = &after {
            self.load(after.clone());
        }
        if before.is_some() || after.is_some() {
            w.emit(Change::Check(key.clone(), service, Delta { before, after: after.clone() }));
        }
        after
    }

    pub(crate) fn load(&mut self, check: Arc<Check>) {
        self.by_instance.insert(index_key(&check), ());
        self.with_secrets += usize::from(check.may_have_secrets());
        if let Some(node) = check.aliased_node() {
            self.aliases.insert((node.clone(), check.details.alias_service.clone(), check.key()), ());
        }
        self.checks.put(check.key(), check);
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

fn index_key(check: &Check) -> (NodeName, Option<crate::id::InstanceId>, crate::id::CheckId) {
    (check.node.clone(), check.definition.service.clone(), check.definition.id.clone())
}

/// Cuts an output to its limit, at a character boundary.
pub(crate) fn cut(output: &Arc<str>) -> Arc<str> {
    if output.len() <= limits::OUTPUT_BYTES_MAX {
        return output.clone();
    }
    output[..output.floor_char_boundary(limits::OUTPUT_BYTES_MAX)].into()
}
