//! Derivation of the [timeline](crate::timeline) from the events of requests.

use std::sync::Arc;

use super::State;
use crate::{
    catalog::Instance,
    command::{Request, Status},
    event::{Change, Delta, Event},
    health::Check,
    id::{InstanceKey, ServiceName},
    limits,
    mesh::ANY_SERVICE,
    stored::{ChainPart, ConfigKey, ConfigKind, StoredItem},
    time::WallTime,
    timeline::{
        Author, InstanceChange, InstanceCounts, StatusChange, Subject, Timeline, TimelineChange, TimelineRow,
        TimelineStart,
    },
};

impl State {
    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Begins the timeline with the first entry, and counts the instances if earlier entries changed them.
    pub(super) fn prepare_timeline(&mut self, wall: WallTime) {
        if self.timeline.start().is_none() {
            let index = self.index.next();
            self.timeline.begin(TimelineStart { index, wall });
            self.timeline.marks.note(index, self.time, wall);
            self.timeline.counts.note_change(wall);
        }
        if self.timeline.counts.is_due(wall, self.health.failing_count()) {
            let counts = self.instance_counts();
            self.timeline.counts.record(wall, counts);
        }
    }

    /// Adds the events of the request that was just applied.
    pub(super) fn extend_timeline(&mut self, request: &Request, wall: WallTime, events: &[Event]) {
        if events.is_empty() {
            return;
        }
        self.timeline.marks.note(self.index, self.time, wall);
        let mut position = 0;
        for event in events {
            if changes_counts(&event.change) {
                self.timeline.counts.note_change(wall);
            }
            for (subject, change) in self.timeline_changes(&event.change) {
                let author = Author::from(&request.authorization.author);
                self.timeline
                    .push(position, TimelineRow { index: event.index, wall, change, subject, author });
                position += 1;
            }
        }
    }

    fn timeline_changes(&self, change: &Change) -> Vec<(Subject, TimelineChange)> {
        match change {
            Change::Instance(_, delta) => instance_changes(delta),
            Change::Check(_, service, delta) => Vec::from_iter(self.status_change(service.as_ref(), delta)),
            Change::Stored(StoredItem::ConfigEntry(key), _) => vec![self.config_change(key)],
            Change::Hold(service, begins) => {
                vec![(Subject::Health(service.folded()), TimelineChange::Hold(service.clone(), *begins))]
            }
            Change::Key(..)
            | Change::KeysDeleted(_)
            | Change::Node(..)
            | Change::Lease(..)
            | Change::Member(..)
            | Change::MemberStatus(..)
            | Change::CaRoots(_)
            | Change::Governance(_)
            | Change::Secret(_)
            | Change::Stored(..) => Vec::new(),
        }
    }

    fn status_change(
        &self,
        service: Option<&ServiceName>,
        Delta { before, after }: &Delta<Arc<Check>>,
    ) -> Option<(Subject, TimelineChange)> {
        let (before, after) = (before.as_deref(), after.as_deref());
        let status = |check: Option<&Check>| check.map_or(Status::Passing, |check| check.status);
        // A new check is critical until its first result, which is no failure.
        let has_not_run = before.is_none() && after.is_some_and(|check| check.output.is_empty());
        if status(before) == status(after) || has_not_run {
            return None;
        }
        let check = after.or(before)?;
        // A check that was removed with its instance or node has no row.
        let subject = match check.instance_key() {
            Some(key) => Subject::Health(self.monitored_service(check, &key)?),
            None => Subject::Node(self.catalog.node(&check.node)?.name.clone()),
        };
        Some((subject, TimelineChange::Status(StatusChange::of(service, before, after)?)))
    }

    /// Service for which the check of an instance counts, in lower case. `None` if the instance is gone, and
    /// for the alias check of a sidecar, which only repeats the status of its instance.
    pub(crate) fn monitored_service(&self, check: &Check, instance: &InstanceKey) -> Option<ServiceName> {
        let instance = self.catalog.instance(instance)?;
        let is_copy = check.details.is_alias() && instance.details.proxy.is_some();
        (!is_copy).then(|| owner(instance))
    }

    fn config_change(&self, key: &ConfigKey) -> (Subject, TimelineChange) {
        let entry = self.stored.config.get(key).map(|row| &row.content);
        let splits = match entry.map(|entry| &entry.part) {
            Some(ChainPart::Splitter(splits)) => &splits[..],
            _ => &[],
        };
        let intentions = entry.map_or(&[][..], |entry| &entry.intentions);
        let kept = limits::TIMELINE_DETAILS_MAX;
        let change = TimelineChange::Config {
            key: key.clone(),
            is_stored: entry.is_some(),
            splits: splits.iter().take(kept).cloned().collect(),
            intentions: intentions.iter().take(kept).cloned().collect(),
            more: splits.len().max(intentions.len()).saturating_sub(kept),
        };
        (config_subject(key), change)
    }

    /// Counts the instances by status. It visits only the checks that fail.
    pub(crate) fn instance_counts(&self) -> InstanceCounts {
        let mut counts = [self.catalog.instances.len(), 0, 0];
        let mut failing_node = None;
        for (node, id, status) in self.health.failing() {
            let (before, instances) = if id.is_some() {
                let of_node = failing_node.filter(|(name, _)| *name == node);
                (of_node.map_or(Status::Passing, |(_, status)| status), 1)
            } else {
                failing_node = Some((node, status));
                (Status::Passing, self.catalog.count_on_node(node))
            };
            if status > before {
                // A display must not stop the state machine, whatever the rows are.
                counts[before as usize] = counts[before as usize].saturating_sub(instances);
                counts[status as usize] += instances;
            }
        }
        let [passing, warning, critical] = counts;
        InstanceCounts { passing, warning, critical }
    }
}

fn changes_counts(change: &Change) -> bool {
    if let Change::Check(_, _, Delta { before, after }) = change {
        return before.as_ref().map(|check| check.status) != after.as_ref().map(|check| check.status);
    }
    matches!(change, Change::Instance(..))
}

fn instance_changes(Delta { before, after }: &Delta<Arc<Instance>>) -> Vec<(Subject, TimelineChange)> {
    let row = |instance: &Arc<Instance>, change, differences| {
        let change = TimelineChange::Instance {
            service: instance.service.name.clone(),
            key: instance.key(),
            version: instance.service.version().cloned(),
            change,
            differences,
        };
        (Subject::Instances(owner(instance)), change)
    };
    match (before, after) {
        (Some(old), Some(new)) if old.service == new.service && old.details == new.details => Vec::new(),
        (Some(old), Some(new)) if owner(old) == owner(new) => {
            vec![row(new, InstanceChange::Updated, differences(old, new))]
        }
        _ => {
            let removed = before.iter().map(|old| row(old, InstanceChange::Removed, Vec::new()));
            removed.chain(after.iter().map(|new| row(new, InstanceChange::Registered, Vec::new()))).collect()
        }
    }
}

/// Parts in which two forms of an instance differ. Only short ones have their values.
fn differences(old: &Instance, new: &Instance) -> Vec<String> {
    let (before, after) = (&old.service, &new.service);
    let port = (before.port != after.port).then(|| format!("port {} → {}", before.port, after.port));
    let others = [
        ("address", before.address != after.address || before.tagged_addresses != after.tagged_addresses),
        ("tags", before.tags != after.tags),
        ("metadata", before.meta != after.meta),
        ("weights", before.weights != after.weights),
        ("proxy settings", old.details.proxy != new.details.proxy),
    ];
    let others = others.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part.to_owned());
    port.into_iter().chain(others).collect()
}

/// Service to which an instance belongs, in lower case: its own, or the one that it is a proxy for.
fn owner(instance: &Instance) -> ServiceName {
    instance.proxied_service().unwrap_or_else(|| instance.service.name.folded())
}

fn config_subject(key: &ConfigKey) -> Subject {
    let is_intention = key.kind == ConfigKind::ServiceIntentions;
    let is_gateway = matches!(key.kind, ConfigKind::IngressGateway | ConfigKind::TerminatingGateway);
    if key.kind.only_name().is_some() || is_intention && *key.name == *ANY_SERVICE {
        Subject::Mesh
    } else if is_intention || is_gateway || key.kind.is_in_chains() {
        ServiceName::parse(&key.name).map_or(Subject::OtherConfig, Subject::Config)
    } else {
        Subject::OtherConfig
    }
}
