//! Recent changes as sentences, for the web page and the native API.
//!
//! Each change has a time and an author as far as they are known and the sender may read them. Sources are
//! the [timeline](spine_core::timeline), the audit trail, the change log and the keys.

mod events;
mod records;
mod rows;
mod sentence;

use std::{cmp::Reverse, sync::Arc};

use spine_core::{
    AuthorOf, Check, Event, FailingSince, Index, Instance, KeyEdit, NewestAuditRecords, RecentChanges,
    RecentKeys, RevisionSummary, ServiceAuditRecords, ServiceName, Status, TimeOf, WallTime,
    audit::AuditRecord, limits, timeline::TimelineRow,
};

use self::sentence::Clause;
pub use self::sentence::{Part, Sentence};
use crate::{Error, View};

/// Recent changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Changes, the newest first.
    pub changes: Vec<Described>,
    /// Time before which changes may be missing. `None` if it is unknown.
    pub complete_since: Option<WallTime>,
    /// True if changes are left out because the sender may not read them.
    pub is_restricted: bool,
}

/// Change in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// Index of its request.
    pub index: Index,
    /// Time. `None` if it is unknown.
    pub time: Option<WallTime>,
    /// Kind of the change.
    pub kind: ChangeKind,
    /// Author, who is also in the sentence. `None` if there is none, or it is unknown or hidden.
    pub author: Option<String>,
    /// Description, without the time.
    pub sentence: Sentence,
    /// Output of the check whose status changed, or empty.
    pub output: Arc<str>,
}

/// Kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// A check got this status.
    Status(Status),
    /// An instance was registered or updated.
    Registration,
    /// An instance was removed.
    Removal,
    /// A config entry was stored or removed.
    Config,
    /// The hold of a mass failure began or ended.
    Hold,
    /// The maintenance of an instance or a node began or ended.
    Maintenance,
    /// A key was written or deleted.
    Key,
    /// Any other change.
    Other,
}

impl ChangeKind {
    /// Name of the kind. That of a change of status is the new status.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Status(status) => status.as_str(),
            Self::Registration => "registration",
            Self::Removal => "removal",
            Self::Config => "config",
            Self::Hold => "hold",
            Self::Maintenance => "maintenance",
            Self::Key => "key",
            Self::Other => "other",
        }
    }
}

/// Changes of a service: of its instances, its sidecars, its nodes' checks, its config entries, and the keys that have its
/// name as a segment.
///
/// # Errors
/// The sender may not read the service.
pub fn of_service(view: &View, service: &ServiceName, limit: usize) -> Result<History, Error> {
    read(view, Some(service), limit, None)
}

/// Changes of one instance, and of its node's checks.
///
/// # Errors
/// The sender may not read its service.
pub fn of_instance(view: &View, instance: &Instance) -> Result<History, Error> {
    let (service, limit) = (Some(instance.service.name.clone()), limits::TIMELINE_PAGE_ROWS_MAX);
    let answer = view.ask(&RecentChanges { service, instance: Some(instance.key()), limit })?;
    let changes = answer.value.rows.iter().map(|row| of_row(view, row)).collect();
    Ok(History {
        changes,
        complete_since: answer.value.start.map(|start| start.wall),
        is_restricted: answer.is_restricted,
    })
}

/// Test of whether a change is listed.
pub type ChangeFilter<'a> = &'a dyn Fn(&Described) -> bool;

/// Changes of all services and keys that the sender may read. A filter chooses among those of the catalog.
///
/// # Errors
/// The sender's credential isn't valid.
pub fn latest(view: &View, limit: usize, filter: Option<ChangeFilter<'_>>) -> Result<History, Error> {
    read(view, None, limit, filter)
}

fn read(
    view: &View,
    service: Option<&ServiceName>,
    limit: usize,
    filter: Option<ChangeFilter<'_>>,
) -> Result<History, Error> {
    let limit = limit.min(limits::TIMELINE_PAGE_ROWS_MAX);
    let rows = if filter.is_some() { limits::TIMELINE_PAGE_ROWS_MAX } else { limit };
    let is_listed = |change: &Described| filter.is_none_or(|filter| filter(change));
    let answer = view.ask(&RecentChanges { service: service.cloned(), instance: None, limit: rows })?;
    let (page, is_restricted) = (answer.value, answer.is_restricted);
    let mut changes: Vec<_> =
        page.rows.iter().map(|row| of_row(view, row)).filter(is_listed).take(limit + 1).collect();
    // The audit trail outlives a restart. It lacks what the cluster's own checks have found.
    if changes.len() < limit && sees_authors(view) {
        let oldest = page.rows.last().map(|row| row.index);
        let before = page.start.map(|start| start.index).into_iter().chain(oldest).min();
        let older = ServiceAuditRecords { service: service.cloned(), before, limit: limit - changes.len() };
        changes
            .extend(view.ask(&older)?.value.iter().map(|record| of_record(view, record)).filter(is_listed));
    }
    // Keys get half of the places, and those that are free.
    let since = changes.last().filter(|_| changes.len() >= limit).map_or(Index(0), |oldest| oldest.index);
    let places = (limit / 2).max(limit.saturating_sub(changes.len()));
    let keys = view.ask(&RecentKeys { service: service.cloned(), since, limit: places })?.value;
    changes.extend(keys.iter().map(|edit| of_key(view, edit)));
    changes.sort_by_key(|change| Reverse(change.index));
    let complete_since = page.start.map(|start| start.wall).max(changes.get(limit).and_then(|cut| cut.time));
    changes.truncate(limit);
    Ok(History { changes, complete_since, is_restricted })
}

fn of_row(view: &View, row: &TimelineRow) -> Described {
    describe(view, row.index, Some(row.wall), rows::clause(&row.change))
}

fn of_key(view: &View, edit: &KeyEdit) -> Described {
    describe(view, edit.index, Some(edit.wall), events::key(edit))
}

/// Describes an event that the sender has read.
pub fn of_event(view: &View, event: &Event) -> Described {
    describe(view, event.index, time_of(view, event.index), events::clause(view, &event.change))
}

/// Describes an audit record that the sender has read.
pub fn of_record(view: &View, record: &AuditRecord) -> Described {
    let clause = records::clause(view, record);
    match &*record.author.name {
        "" => describe(view, record.index, Some(record.wall), clause),
        name => described(record.index, Some(record.wall), clause, Some(name.to_owned())),
    }
}

/// Describes the changes of keys that one revision has made.
pub fn of_revision(summary: &RevisionSummary) -> Sentence {
    let verb = match (summary.written, summary.deleted) {
        (_, 0) => "set",
        (0, _) => "removed",
        _ => "changed",
    };
    let object = vec![sentence::text("the key"), Part::Key(summary.first_key.clone())];
    let clause =
        Clause::action(ChangeKind::Key, verb, object).then(records::more(summary.written + summary.deleted));
    clause.sentence(summary.author.as_deref())
}

fn describe(view: &View, index: Index, time: Option<WallTime>, clause: Clause) -> Described {
    let author = clause.has_author().then(|| author_of(view, index)).flatten();
    described(index, time, clause, author)
}

fn described(index: Index, time: Option<WallTime>, clause: Clause, author: Option<String>) -> Described {
    let (kind, output) = (clause.kind, clause.output.clone());
    Described { index, time, kind, sentence: clause.sentence(author.as_deref()), author, output }
}

/// Time of a request that changed something. `None` if it is unknown.
pub fn time_of(view: &View, index: Index) -> Option<WallTime> {
    view.ask(&TimeOf(index)).ok()?.value
}

/// Name of a request's author. `None` if it is unknown, or the sender doesn't see its audit record.
pub fn author_of(view: &View, index: Index) -> Option<String> {
    sees_authors(view).then(|| view.ask(&AuthorOf(index)).ok()?.value).flatten()
}

/// Time since which a check has had its status. `None` if it is passing, or the time is unknown.
pub fn failing_since(view: &View, check: &Check) -> Option<WallTime> {
    if check.status == Status::Passing {
        return None;
    }
    view.ask(&FailingSince(check.key())).ok()?.value.since
}

/// A query without a valid credential would be logged as a refusal, with each update of a page.
fn sees_authors(view: &View) -> bool {
    view.would_allow(&NewestAuditRecords::need()) || view.sender_name().is_some()
}
