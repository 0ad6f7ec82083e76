//! Queries on what is failing, and since when.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use super::{Answer, Query, has_many_rows};
use crate::{
    access::{Need, Reader},
    command::Status,
    event::Topic,
    health::Check,
    id::{CheckKey, InstanceId, NodeName, ServiceName},
    limits,
    state::State,
    time::{Time, WallTime},
    timeline::{Subject, TimelineChange, shown_output},
};

/// Services and nodes with a check that isn't passing. Held instances are among them.
#[derive(Clone, Copy, Debug)]
pub struct Failures;

/// Value of [`Failures`].
#[derive(Clone, Debug)]
pub struct FailureList {
    /// Failures: critical ones first, then the newest first. At most [`limits::FAILURES_LISTED_MAX`].
    pub failures: Vec<Failure>,
    /// Number of further ones.
    pub more: usize,
    /// Source of the failures, because hidden checks can't be taken out of one.
    state: State,
}

/// Failing service or node, with the worst and oldest of its failing checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Service, in lower case. A sidecar counts for its service. `None` for the checks of a node itself.
    pub service: Option<ServiceName>,
    /// Node of the check.
    pub node: NodeName,
    /// Instance that the check monitors.
    pub instance: Option<InstanceId>,
    /// Name of the check.
    pub check: Arc<str>,
    /// Status of the check.
    pub status: Status,
    /// Time since which it has this status. `None` if that is unknown.
    pub since: Option<WallTime>,
    /// Beginning of its output.
    pub output: Arc<str>,
    /// Number of the service's instances with a failing check of their own. 0 for a node.
    pub instances: usize,
}

impl Query for Failures {
    type Value = FailureList;

    fn ask(&self, state: &State) -> Answer<FailureList> {
        Answer::new(state, vec![Topic::Checks], list(state, &|_| true))
    }

    fn is_large(&self, state: &State) -> bool {
        has_many_rows(state.health().failing_checks())
    }

    fn restrict(&self, all: FailureList, reader: &Reader<'_>) -> Result<FailureList, Need> {
        let state = &all.state;
        let may_read = |check: &Check| {
            reader.may_read_check(check, service_of(state, check))
                // As in `MeshEndpoints`, the right to a service suffices for its proxies.
                || matches!(subject_of(state, check), Some(Subject::Health(owner)) if reader.may_read_check(check, Some(&owner)))
        };
        Ok(list(state, &|check| reader.sees(may_read(check))))
    }
}

/// Failing checks of one subject.
struct FailingGroup<'a> {
    worst: &'a Check,
    last: &'a Check,
    instances: usize,
}

fn list(state: &State, is_seen: &dyn Fn(&Check) -> bool) -> FailureList {
    let mut groups = BTreeMap::new();
    for check in state.health().failing_checks().filter(|check| is_seen(check)) {
        let Some(subject) = subject_of(state, check) else { continue };
        let instances = usize::from(check.definition.service.is_some());
        let group = groups.entry(subject).or_insert(FailingGroup { worst: check, last: check, instances });
        // The checks of an instance follow each other.
        group.instances += usize::from(group.last.instance_key() != check.instance_key());
        group.last = check;
        if (check.status, Reverse(age(check))) > (group.worst.status, Reverse(age(group.worst))) {
            group.worst = check;
        }
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| Reverse((group.worst.status, age(group.worst))));
    let more = groups.len().saturating_sub(limits::FAILURES_LISTED_MAX);
    let failure = |(subject, FailingGroup { worst, instances, .. }): (Subject, FailingGroup<'_>)| Failure {
        service: if let Subject::Health(service) = subject { Some(service) } else { None },
        node: worst.node.clone(),
        instance: worst.definition.service.clone(),
        check: worst.definition.name.clone(),
        status: worst.status,
        since: failing_since(state, worst),
        output: shown_output(worst),
        instances,
    };
    let failures = groups.into_iter().take(limits::FAILURES_LISTED_MAX).map(failure).collect();
    FailureList { failures, more, state: state.clone() }
}

/// Order of checks with one status, the oldest failure first. For a warning its last change counts.
fn age(check: &Check) -> (Option<Time>, crate::Index) {
    (check.critical_since, check.modify_index)
}

/// Time since which a check has had its status. `None` if it is passing, or the time is unknown.
#[derive(Clone, Debug)]
pub struct FailingSince(pub CheckKey);

/// Value of [`FailingSince`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureTime {
    /// Wall time.
    pub since: Option<WallTime>,
    /// Service of the check, for the reader's rights.
    service: Option<ServiceName>,
}

impl Query for FailingSince {
    type Value = FailureTime;

    fn ask(&self, state: &State) -> Answer<FailureTime> {
        let found = state.health().check(&self.0).map(|check| FailureTime {
            since: failing_since(state, check),
            service: service_of(state, check).cloned(),
        });
        Answer::new(state, vec![Topic::Checks], found.unwrap_or_default())
    }

    fn restrict(&self, found: FailureTime, reader: &Reader<'_>) -> Result<FailureTime, Need> {
        let may_read = reader.may_read_node(&self.0.node)
            && found.service.as_ref().is_none_or(|service| reader.may_read_service(service));
        Ok(if reader.sees(may_read) { found } else { FailureTime::default() })
    }
}

/// The state knows since when a check is critical, also after a restart. Only the timeline knows of warnings.
fn failing_since(state: &State, check: &Check) -> Option<WallTime> {
    if check.status == Status::Passing {
        return None;
    }
    let key = check.key();
    let recorded = subject_of(state, check).and_then(|subject| {
        let mut rows = state.timeline().of(&subject).take_while(|(_, row)| row.index >= check.create_index);
        rows.find(|(_, row)| matches!(&row.change, TimelineChange::Status(change) if change.check == key))
    });
    let marks = &state.timeline().marks;
    match (recorded, check.critical_since) {
        (Some((_, row)), _) => Some(row.wall),
        (None, Some(since)) => marks.wall_of_time(since),
        (None, None) if check.modify_index == check.create_index => marks.wall_of_index(check.create_index),
        (None, None) => None,
    }
}

fn subject_of(state: &State, check: &Check) -> Option<Subject> {
    match check.instance_key() {
        Some(key) => state.monitored_service(check, &key).map(Subject::Health),
        None => Some(Subject::Node(check.node.clone())),
    }
}

fn service_of<'a>(state: &'a State, check: &Check) -> Option<&'a ServiceName> {
    state.catalog().instance(&check.instance_key()?).map(|instance| &instance.service.name)
}
