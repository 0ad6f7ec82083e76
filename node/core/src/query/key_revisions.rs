//! Query on the revisions that have changed an interval of keys.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader},
    audit::AuditReader,
    event::Topic,
    id::{Index, Key, Revision},
    kv::{KeyChange, KeyRange},
    outcome::Rejection,
    state::State,
    time::WallTime,
};

/// Page of the revisions that have changed keys, the oldest first.
#[derive(Clone, Debug)]
pub struct KeyRevisions {
    /// Interval of keys.
    pub range: KeyRange,
    /// First revision of the page. An earlier one than the history has means its beginning.
    pub from: Revision,
}

/// Page of revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionPage {
    /// Revisions that have changed a key of the interval.
    pub revisions: Vec<RevisionSummary>,
    /// First revision of the next page. `None` after the last page.
    pub next: Option<Revision>,
    /// Oldest readable revision. The changes up to it are gone.
    pub compacted: Revision,
    /// Time from which the history has every change. `None` if that isn't known.
    pub complete_since: Option<WallTime>,
}

/// Changes of one revision within an interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionSummary {
    /// The revision.
    pub revision: Revision,
    /// Its time, if the audit trail or the timeline has it.
    pub wall: Option<WallTime>,
    /// Name of its author, if the audit trail has it and the reader sees its record.
    pub author: Option<Arc<str>>,
    /// Number of keys that it has written.
    pub written: u64,
    /// Number of keys that it has deleted.
    pub deleted: u64,
    /// First of these keys.
    pub first_key: Key,
}

impl Query for KeyRevisions {
    type Value = Result<RevisionPage, Rejection>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Answer::new(state, vec![Topic::Keys(self.range.clone())], self.page(state, Some(&AuditReader::ALL)))
    }

    // A list without the keys that are hidden would say that nothing has changed.
    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        reader.require(Need::keys(Access::Read, &self.range))?;
        let page = self.page(state, AuditReader::new(state, reader).ok().as_ref());
        Ok(Answer::new(state, vec![Topic::Keys(self.range.clone())], page))
    }

    fn is_large(&self, _state: &State) -> bool {
        true
    }

    fn restrict(&self, _page: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Err(Need::keys(Access::Read, &self.range))
    }
}

impl KeyRevisions {
    fn page(&self, state: &State, reader: Option<&AuditReader<'_>>) -> Result<RevisionPage, Rejection> {
        let (kv, oldest) = (state.kv(), state.kv().compacted().next());
        let found = kv.changes_from(self.from.max(oldest), &|key| self.range.contains(key))?;
        let revisions = found.changes.chunk_by(|one, next| one.revision == next.revision);
        let complete_since = if kv.compacted() <= Revision(1) {
            Some(WallTime(0))
        } else {
            let first = kv.changes_from(oldest, &|_| true)?.changes;
            first
                .chunk_by(|one, next| one.revision == next.revision)
                .find_map(|it| summary(state, it, None).wall)
        };
        Ok(RevisionPage {
            revisions: revisions.map(|changes| summary(state, changes, reader)).collect(),
            next: (found.through < kv.revision()).then(|| found.through.next()),
            compacted: kv.compacted(),
            complete_since,
        })
    }
}

/// Sums up the changes of one revision. There is at least one.
fn summary(state: &State, changes: &[KeyChange], reader: Option<&AuditReader<'_>>) -> RevisionSummary {
    let KeyChange { revision, key, .. } = &changes[0];
    let written = changes.iter().filter_map(|change| change.after.as_ref());
    let index =
        written.clone().next().map(|row| row.modify_index).or_else(|| state.index_of_deletion(*revision));
    let record =
        index.and_then(|index| state.audit().records(index).next().filter(|it| it.record.index == index));
    let written = written.count() as u64;
    RevisionSummary {
        revision: *revision,
        wall: record
            .as_ref()
            .map(|it| it.record.wall)
            .or_else(|| state.timeline().marks.wall_of_index(index?)),
        author: record.and_then(|it| state.governance().author_name(&reader?.visible(it.record)?.author)),
        written,
        deleted: changes.len() as u64 - written,
        first_key: key.clone(),
    }
}

impl State {
    /// Index of the request that made a revision by deleting keys. They leave none, but the change log has it for a while.
    pub fn index_of_deletion(&self, revision: Revision) -> Option<Index> {
        let index = self.index_of_revision(Revision(revision.0 - 1)).ok()?.next();
        (index > self.changes().dropped).then_some(index)
    }
}
