//! Building a state from the content of an etcd.
//!
//! The caller decodes etcd's rows and passes them in one by one, so only the state is in memory. Content that
//! exceeds a limit is an *obstacle*: it is named, and no state is given out. Content that had no effect in
//! etcd is left out with a *warning*.
//!
//! etcd has no [`Index`]. Each key gets its revisions as its indexes, so that their order is the same in all
//! APIs.

mod auth;
mod remarks;

use bytes::Bytes;

pub use self::remarks::{Remarks, quoted};
use super::State;
use crate::{
    access::Mode,
    deadline::DeadlineKey,
    id::{Index, Key, LeaseId, Revision},
    kv::{ByVersion, KeyRange, KvRow, Record},
    lease::Lease,
    limits,
    time::Ttl,
};

/// Index of the rows that have no revision: leases, users and roles.
const FIRST_INDEX: Index = Index(1);

/// State under construction. Leases, roles and users may be added before or after the keys.
#[derive(Debug)]
pub struct EtcdImport {
    state: State,
    history: ImportedHistory,
    /// Revision at which etcd was compacted.
    compacted: Revision,
    obstacles: Remarks,
    warnings: Remarks,
}

/// Treatment of the old versions of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportedHistory {
    /// They are kept back to etcd's last compaction.
    Kept,
    /// They are dropped: the store is compacted at its newest revision.
    Dropped,
}

/// Version of a key in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedVersion {
    /// Value.
    pub value: Bytes,
    /// Lease with which the key ends.
    pub lease: Option<LeaseId>,
    /// Revision at which the key was created.
    pub create_revision: Revision,
    /// Number of changes since then, starting with 1.
    pub version: u64,
}

/// Change of a key that no etcd can have made. The text says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImpossibleChange(pub &'static str);

/// Numbers that describe the content of an etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct ImportSummary {
    /// Newest revision.
    pub revision: u64,
    /// Oldest revision that can be read.
    pub compacted_revision: u64,
    /// Number of keys.
    pub keys: usize,
    /// Number of the old versions and deletions that are kept.
    pub old_versions: usize,
    /// Number of leases.
    pub leases: usize,
    /// Number of users.
    pub users: usize,
    /// Number of roles.
    pub roles: usize,
    /// True if authentication is enabled.
    pub authentication: bool,
    /// Size that counts towards the quota, in bytes.
    pub state_bytes: u64,
}

/// Result of an import.
#[derive(Debug)]
pub struct Imported {
    /// Numbers of the content, also if there are obstacles.
    pub summary: ImportSummary,
    /// Content that was left out, because it had no effect in etcd.
    pub warnings: Remarks,
    /// The state, or the obstacles.
    pub state: Result<State, Remarks>,
}

impl EtcdImport {
    /// Begins with the revision at which etcd was compacted, or 0.
    pub fn new(compacted: Revision, history: ImportedHistory) -> Self {
        Self {
            state: State::new().with_newest_rules(),
            history,
            compacted,
            obstacles: Remarks::default(),
            warnings: Remarks::default(),
        }
    }

    /// Records an obstacle that the caller has found.
    pub fn refuse(&mut self, obstacle: String) {
        self.obstacles.add(|| obstacle);
    }

    /// Records a warning of the caller.
    pub fn warn(&mut self, warning: String) {
        self.warnings.add(|| warning);
    }

    /// Adds the next change of a key, in etcd's order. `after` is `None` for a deletion.
    pub fn add_change(
        &mut self,
        revision: Revision,
        key: &Key,
        after: Option<ImportedVersion>,
    ) -> Result<(), ImpossibleChange> {
        if revision < self.state.revision() {
            return Err(ImpossibleChange("the revisions are out of order"));
        }
        if key.is_empty() {
            return Err(ImpossibleChange("a key is empty"));
        }
        let is_possible = |after: &ImportedVersion| {
            after.version > 0 && (Revision(1)..=revision).contains(&after.create_revision)
        };
        if !after.as_ref().is_none_or(is_possible) {
            return Err(ImpossibleChange("the version or the revisions of a key are impossible"));
        }
        let row = after.map(|ImportedVersion { value, lease, create_revision, version }| KvRow {
            value,
            flags: 0,
            lease,
            lock: None,
            lock_index: 0,
            create_revision,
            mod_revision: revision,
            version,
            create_index: Index(create_revision.0),
            modify_index: Index(revision.0),
        });
        let floor = match self.history {
            ImportedHistory::Kept => self.compacted,
            ImportedHistory::Dropped => Revision(u64::MAX),
        };
        self.state.kv.import(floor, revision, key, row.as_ref());
        Ok(())
    }

    /// Adds a lease. It gets its full time to live.
    pub fn add_lease(&mut self, id: LeaseId, ttl: Ttl) {
        if ttl > limits::LONG_LEASE_TTL_MAX {
            let limit = limits::LONG_LEASE_TTL_MAX.0 / 1_000;
            self.obstacles.add(|| format!("lease {id} lives longer than {limit} seconds"));
        }
        let ttl = ttl.max(limits::LEASE_TTL_MIN);
        self.state.leases.rows.put(id, Lease { ttl, create_index: FIRST_INDEX });
        self.state.deadlines.set(DeadlineKey::Lease(id), self.state.time.after(ttl));
    }

    /// Checks the limits, and completes the state. Its next revision is the one that etcd would have given.
    pub fn finish(mut self) -> Imported {
        self.set_numbers();
        self.check_keys();
        self.check_leases();
        let Self { state, mut obstacles, warnings, .. } = self;
        let (bytes, quota) = (state.bytes(), state.quota());
        if bytes > quota {
            obstacles.add(|| format!("the content has {bytes} bytes, and the greatest quota is {quota}"));
        }
        let summary = ImportSummary {
            revision: state.revision().0,
            compacted_revision: state.kv.compacted.0,
            keys: state.kv.len(),
            old_versions: state.kv.history.len(),
            leases: state.leases.rows.len(),
            users: state.governance.users().len(),
            roles: state.governance.user_roles().len(),
            authentication: state.governance.settings().content.mode == Mode::All,
            state_bytes: bytes,
        };
        Imported { summary, warnings, state: if obstacles.is_empty() { Ok(state) } else { Err(obstacles) } }
    }

    fn set_numbers(&mut self) {
        let state = &mut self.state;
        // A compaction may have dropped the last change, if that was a deletion.
        let revision = state.kv.revision.max(self.compacted);
        if revision.0 > limits::IMPORTED_REVISION_MAX {
            let limit = limits::IMPORTED_REVISION_MAX;
            self.obstacles.add(|| format!("the revision {} is greater than {limit}", revision.0));
        }
        state.kv.revision = revision;
        state.kv.compacted = match self.history {
            ImportedHistory::Kept => self.compacted,
            ImportedHistory::Dropped => revision,
        };
        state.kv.sweep(usize::MAX);
        // There are no events, so whoever waits by an index must begin with the present.
        state.index = Index(revision.0);
        state.changes.dropped = state.index;
        state.touched.gone.floor = state.index;
        state.kv.tombstones.floor = state.index;
    }

    /// Checks the keys at the end, because a version that isn't kept is no obstacle.
    fn check_keys(&mut self) {
        let kv = &self.state.kv;
        for row in kv.records(&KeyRange::all()) {
            if let Some(excess) = excess(row.key(), row.value()) {
                self.obstacles.add(|| format!("key {} {excess}", quoted(row.key())));
            }
        }
        for (ByVersion(version), ()) in kv.history.iter() {
            let (key, revision) = (version.key(), version.revision());
            if let Some(excess) = excess(key, version.if_row().map_or(&[], Record::value)) {
                self.obstacles.add(|| {
                    format!("in the history, at revision {}, key {} {excess}", revision.0, quoted(key))
                });
            }
        }
    }

    fn check_leases(&mut self) {
        let State { kv, leases, .. } = &mut self.state;
        let (count, limit) = (leases.rows.len(), limits::LEASES_MAX);
        if count > limit {
            self.obstacles.add(|| format!("there are {count} leases, and at most {limit} are allowed"));
        }
        for (id, _) in leases.iter() {
            let (count, limit) = (kv.count_of_lease(id), limits::LEASE_KEYS_MAX);
            if count > limit {
                self.obstacles
                    .add(|| format!("lease {id} has {count} keys, and at most {limit} are allowed"));
            }
        }
        // etcd keeps such a key for ever. Here a later lease with the same id would take it along.
        let stranded = kv.records(&KeyRange::all()).filter_map(|row| {
            let missing = row.head().lease.filter(|id| leases.get(*id).is_none())?;
            Some((row.to_key(), missing))
        });
        for (key, id) in stranded.collect::<Vec<_>>() {
            kv.import_without_lease(&key);
            self.warnings
                .add(|| format!("key {} has no lease now, because lease {id} is gone", quoted(&key)));
        }
    }
}

/// Description of the limit that a key or its value exceeds.
fn excess(key: &[u8], value: &[u8]) -> Option<String> {
    let (what, size, limit) = if key.len() > limits::KEY_BYTES_MAX {
        ("name", key.len(), limits::KEY_BYTES_MAX)
    } else {
        ("value", value.len(), limits::LARGE_VALUE_BYTES_MAX)
    };
    (size > limit).then(|| format!("has a {what} of {size} bytes, and at most {limit} are allowed"))
}
