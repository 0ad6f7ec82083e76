//! Latest changes of keys, for people who look for the cause of a failure.
//!
//! Programs change keys far more often than people do, so the newest ones would tell nothing. If not all changes fit,
//! they are chosen in this order:
//! 1. those within an hour of the newest one;
//! 2. those of keys that aren't *busy*: held by a lease or a lock, or changed ten times in their last hour;
//! 3. one from each folder in turn, the newest first.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{Answer, Query, timeline::time_of};
use crate::{
    access::{Access, Need, Reader, Resource},
    event::Topic,
    id::{Index, Key, ServiceName},
    kv::{KeyRange, KvRow, top_folders},
    state::State,
    time::WallTime,
};

const HOUR_MS: u64 = 3_600_000;
/// Changes within an hour from which a key is busy.
const BUSY_CHANGES: usize = 10;
/// Changes that are listed of one key, so that a change stays visible after it was undone. A busy key has one.
const CHANGES_OF_KEY: usize = 3;
/// Folder in which Spine's own commands keep their records.
const OWN_FOLDER: &[u8] = b"spine/";

/// Latest changes of keys whose time is known, the newest first.
#[derive(Clone, Debug)]
pub struct RecentKeys {
    /// Service whose name must be a segment of the key, as in `config/api/size`, `api.json` or `config/api,prod/`.
    pub service: Option<ServiceName>,
    /// Index of the oldest change that is wanted.
    pub since: Index,
    /// Greatest number of changes.
    pub limit: usize,
}

/// Change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEdit {
    /// The key.
    pub key: Key,
    /// Index of the request.
    pub index: Index,
    /// Wall time of the request.
    pub wall: WallTime,
    /// Kind of the change.
    pub kind: KeyEditKind,
}

/// Kind of a [`KeyEdit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEditKind {
    /// The key is new.
    Created,
    /// It was written again.
    Changed,
    /// It was deleted.
    Removed,
}

/// Change with the properties by which it is chosen.
struct Candidate<'a> {
    key: &'a [u8],
    index: Index,
    wall: WallTime,
    kind: KeyEditKind,
    is_busy: bool,
    /// Number of the changes in its folder that are chosen before it.
    turn: usize,
}

impl Query for RecentKeys {
    type Value = Vec<KeyEdit>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        self.read(state, &|_| true)
    }

    fn is_large(&self, _state: &State) -> bool {
        true
    }

    // The answer isn't marked as restricted: that would tell which words the hidden keys have.
    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        Ok(self.read(state, &|key| reader.may_read(Resource::Key, key)))
    }

    fn restrict(&self, _edits: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Err(Need::all(Access::Read, Resource::Key))
    }
}

impl RecentKeys {
    fn read(&self, state: &State, may_read: &dyn Fn(&[u8]) -> bool) -> Answer<Vec<KeyEdit>> {
        let is_wanted = |key: &[u8]| {
            let is_named = self.service.as_ref().is_none_or(|service| has_segment(key, service));
            is_named && !key.starts_with(OWN_FOLDER) && may_read(key)
        };
        let keys = state.kv().changed_since(self.since).into_iter().filter(|(key, _)| is_wanted(key));
        let all = keys.flat_map(|(key, index)| changes_of(state, key, index));
        let chosen = choose(all.filter(|change| change.index >= self.since).collect(), self.limit);
        let edit = |Candidate { key, index, wall, kind, .. }| KeyEdit {
            key: Key::copy_from_slice(key),
            index,
            wall,
            kind,
        };
        Answer::new(state, vec![Topic::Keys(KeyRange::all())], chosen.into_iter().map(edit).collect())
    }
}

fn has_segment(key: &[u8], service: &ServiceName) -> bool {
    let name = service.as_str().as_bytes();
    let mut segments =
        key.split(|byte| *byte == b'/').filter_map(|segment| segment.split_at_checked(name.len()));
    segments.any(|(start, rest)| start.eq_ignore_ascii_case(name) && matches!(rest, [] | [b'.' | b',', ..]))
}

/// Newest changes of a key whose last change has this index.
fn changes_of<'a>(state: &State, key: &'a [u8], last: Index) -> Vec<Candidate<'a>> {
    let Some(last_at) = time_of(state, last) else { return Vec::new() };
    let rows: Vec<_> = state.kv().heads_of(key).take(BUSY_CHANGES).collect();
    let tenth_at = rows.get(BUSY_CHANGES - 1).and_then(|row| time_of(state, row.modify_index));
    let is_busy =
        rows.first().is_some_and(KvRow::is_held) || tenth_at.is_some_and(|at| is_within_hour(at, last_at));
    let removal = state.kv().record(key).is_none().then_some((last, KeyEditKind::Removed));
    let kind = |row: &KvRow| if row.version == 1 { KeyEditKind::Created } else { KeyEditKind::Changed };
    let changes = removal.into_iter().chain(rows.iter().map(|row| (row.modify_index, kind(row))));
    let candidate =
        |(index, kind)| Some(Candidate { key, index, wall: time_of(state, index)?, kind, is_busy, turn: 0 });
    changes.take(if is_busy { 1 } else { CHANGES_OF_KEY }).filter_map(candidate).collect()
}

fn choose(mut all: Vec<Candidate<'_>>, limit: usize) -> Vec<Candidate<'_>> {
    let newest = all.iter().map(|change| change.wall).max().unwrap_or_default();
    let rank =
        |it: &Candidate<'_>| (!is_within_hour(it.wall, newest), it.is_busy, it.turn, Reverse(it.index));
    all.sort_by_key(rank);
    // The inner folders take turns within their outer one, and then the outer ones take turns.
    for depth in [1, 0] {
        let mut turns = BTreeMap::<_, usize>::new();
        for change in &mut all {
            let folders = top_folders(change.key);
            let turn = turns.entry(folders[depth].or(folders[0])).or_default();
            change.turn = *turn;
            *turn += 1;
        }
        all.sort_by_key(rank);
    }
    all.truncate(limit);
    all.sort_by_key(|change| Reverse(change.index));
    all
}

fn is_within_hour(earlier: WallTime, later: WallTime) -> bool {
    later.0.saturating_sub(earlier.0) < HOUR_MS
}
