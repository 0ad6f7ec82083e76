//! Derivation of the [timeline](crate::timeline) from the events of requests.

use std::{cell::OnceCell, collections::BTreeMap, sync::Arc};

use super::State;
use crate::{
    catalog::Instance,
    command::{Request, Service, ServiceAddress, Status},
    event::{Change, Delta, Event},
    health::Check,
    id::ServiceName,
    limits,
    mesh::{ANY_SERVICE, Intention},
    query::maintenance::Maintenances,
    stored::{ChainPart, ConfigEntries, ConfigKey, ConfigKind, StoredItem},
    time::WallTime,
    timeline::{
        InstanceChange, InstanceCounts, IntentionChange, StatusChange, Subject, Timeline, TimelineChange,
        TimelineRow, TimelineStart, author_name, awaits_result,
    },
    writer::Writer,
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

    /// Adds the events of the request that was just applied. `former_config` is the table before it, if its
    /// command can change that.
    pub(super) fn extend_timeline(
        &mut self,
        request: &Request,
        wall: WallTime,
        events: &[Event],
        former_config: Option<&ConfigEntries>,
    ) {
        if events.is_empty() {
            return;
        }
        self.timeline.marks.note(self.index, self.time, wall);
        // The name is kept, because a token may be changed or deleted later.
        let name = OnceCell::new();
        for event in events {
            if changes_counts(&event.change) {
                self.timeline.counts.note_change(wall);
            }
            for (subject, change) in self.timeline_changes(&event.change, former_config) {
                let author =
                    name.get_or_init(|| author_name(&request.authorization.author, &self.governance));
                let author = Some(author.clone());
                self.timeline.push(TimelineRow { index: event.index, wall, change, subject, author });
            }
        }
    }

    /// Adds a row if an output that is stored without an event is the first result of a check. Its event
    /// comes minutes later, when an instance that never passed may be deregistered.
    pub(super) fn note_output(&mut self, w: &Writer, before: &Check, after: &Check) {
        if awaits_result(before)
            && let Some((subject, change)) =
                self.status_change(self.service_of(after).as_ref(), Some(before), Some(after))
        {
            self.timeline.push(TimelineRow { index: w.index, wall: w.wall, change, subject, author: None });
        }
    }

    fn timeline_changes(
        &self,
        change: &Change,
        former_config: Option<&ConfigEntries>,
    ) -> Vec<(Subject, TimelineChange)> {
        match change {
            Change::Instance(_, delta) => instance_changes(delta),
            Change::Check(_, service, Delta { before, after }) => {
                Vec::from_iter(self.status_change(service.as_ref(), before.as_deref(), after.as_deref()))
            }
            Change::Stored(StoredItem::ConfigEntry(key), _) => vec![self.config_change(key, former_config)],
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
            | Change::Link(..)
            | Change::Copy(..)
            | Change::Stored(..) => Vec::new(),
        }
    }

    fn status_change(
        &self,
        service: Option<&ServiceName>,
        before: Option<&Check>,
        after: Option<&Check>,
    ) -> Option<(Subject, TimelineChange)> {
        let status = |check: Option<&Check>| check.map_or(Status::Passing, |check| check.status);
        let keeps_status = status(before) == status(after);
        let (was_waiting, is_waiting) = (before.is_some_and(awaits_result), after.is_some_and(awaits_result));
        let has_result = was_waiting && !is_waiting;
        // A new check is critical until its first result, which is no failure.
        if keeps_status && !has_result || before.is_none() && is_waiting {
            return None;
        }
        let check = after.or(before)?;
        let subject = self.subject_of(check)?;
        // A check that has failed without an output has its row already.
        if keeps_status && self.timeline.last_status(&subject, check).is_some() {
            return None;
        }
        Some((subject, TimelineChange::Status(StatusChange::of(service, before, after)?)))
    }

    /// Service or node for which a check counts. `None` if that is gone, and for the alias check of a sidecar,
    /// which only repeats the status of its instance.
    pub(crate) fn subject_of(&self, check: &Check) -> Option<Subject> {
        let Some(key) = check.instance_key() else {
            return Some(Subject::Node(self.catalog.node(&check.node)?.name.clone()));
        };
        let instance = self.catalog.instance(&key)?;
        let is_copy = check.details.is_alias() && instance.details.proxy.is_some();
        (!is_copy).then(|| Subject::Health(owner(instance)))
    }

    fn config_change(
        &self,
        key: &ConfigKey,
        former_config: Option<&ConfigEntries>,
    ) -> (Subject, TimelineChange) {
        let entry = self.stored.config.get(key).map(|row| &row.content);
        let splits = match entry.map(|entry| &entry.part) {
            Some(ChainPart::Splitter(splits)) => &splits[..],
            _ => &[],
        };
        let former = former_config.and_then(|config| config.get(key)).map(|row| &row.content);
        let intentions = intention_changes(
            former.map_or(&[][..], |entry| &entry.intentions),
            entry.map_or(&[][..], |entry| &entry.intentions),
        );
        let kept = limits::TIMELINE_DETAILS_MAX;
        let change = TimelineChange::Config {
            key: key.clone(),
            name: entry.or(former).map_or(&key.name, |entry| &entry.name).clone(),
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
                let doubt = self.contact_check(node).filter(|_| self.is_machine_in_doubt(node));
                let concerned = doubt
                    .map(|doubt| self.catalog.on_node(node).filter(|row| self.concerns(doubt, row)).count());
                (Status::Passing, concerned.unwrap_or_else(|| self.catalog.count_on_node(node)))
            };
            if status > before {
                // A display must not stop the state machine, whatever the rows are.
                counts[before as usize] = counts[before as usize].saturating_sub(instances);
                counts[status as usize] += instances;
            }
        }
        let [passing, warning, critical] = counts;
        let critical = critical.saturating_sub(Maintenances::of(self).count());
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
        ("address", before.address != after.address || other_addresses(before).ne(other_addresses(after))),
        ("tags", before.tags != after.tags),
        ("metadata", before.meta != after.meta),
        ("weights", before.weights != after.weights),
        ("proxy settings", old.details.proxy != new.details.proxy),
    ];
    let others = others.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part.to_owned());
    port.into_iter().chain(others).collect()
}

/// Tagged addresses, without those that only repeat the address and port. Consul's API adds such ones.
fn other_addresses(service: &Service) -> impl Iterator<Item = (&Arc<str>, &ServiceAddress)> {
    let tagged = service.tagged_addresses.iter();
    tagged.filter(move |(_, it)| it.address != service.address || it.port != service.port)
}

/// Sources that are new or have another decision, and then those that are gone.
fn intention_changes(before: &[Intention], after: &[Intention]) -> Vec<IntentionChange> {
    let mut former: BTreeMap<_, _> = before.iter().map(|it| (it.source.to_ascii_lowercase(), it)).collect();
    let mut changes = Vec::new();
    for new in after {
        if former.remove(&new.source.to_ascii_lowercase()).is_none_or(|old| old.allows != new.allows) {
            changes.push(IntentionChange { source: new.source.clone(), allows: Some(new.allows) });
        }
    }
    let gone = former.into_values().map(|old| IntentionChange { source: old.source.clone(), allows: None });
    changes.extend(gone);
    changes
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
