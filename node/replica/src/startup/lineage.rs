//! Earlier clusters that a cluster was recovered from, stored in the directory of its first server.
//!
//! The servers send this list whenever they introduce themselves. A server of an earlier cluster thus learns
//! that its cluster was abandoned, and that it must not continue.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use prost::Message;
use spine_storage::{atomic_file::AtomicFile, files::Files};

use super::identity::ClusterId;
use crate::limits::LINEAGE_MAX;

pub(crate) const FILE: &str = "lineage";

/// Earlier clusters that a cluster was recovered from, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<ClusterId>);

impl Lineage {
    /// Creates a lineage from these clusters, the latest first. Keeps at most [`LINEAGE_MAX`] of them.
    pub fn of(clusters: impl IntoIterator<Item = ClusterId>) -> Self {
        Self(clusters.into_iter().take(LINEAGE_MAX).collect())
    }

    /// Returns the lineage of a cluster that is recovered from `parent`. `self` is the lineage of `parent`.
    #[must_use]
    pub fn and(&self, parent: ClusterId) -> Self {
        Self::of([parent].into_iter().chain(self.0.iter().copied()))
    }

    /// Returns true if there is no earlier cluster.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if `cluster` is an earlier cluster.
    pub fn has(&self, cluster: ClusterId) -> bool {
        self.0.contains(&cluster)
    }

    /// Returns the cluster ids, the latest first.
    pub fn clusters(&self) -> impl Iterator<Item = ClusterId> + '_ {
        self.0.iter().copied()
    }

    /// Reads the lineage stored in `directory`. Empty if there is no file.
    pub(crate) fn read(files: &Arc<dyn Files>, directory: &Path) -> io::Result<Self> {
        let file = AtomicFile::new(files.clone(), directory, FILE);
        let Some(bytes) = file.read()? else {
            return Ok(Self::default());
        };
        let message = LineageMessage::decode(bytes).map_err(|_| file.damaged())?;
        let clusters = message.clusters.iter().map(|id| ClusterId::from_bytes(id));
        let clusters: Option<Vec<_>> = clusters.collect();
        clusters.map(Self::of).ok_or_else(|| file.damaged())
    }

    /// Stores the lineage in `directory`. Durable on return.
    pub(crate) fn write(&self, files: &Arc<dyn Files>, directory: &Path) -> io::Result<()> {
        let ids = self.0.iter().map(|id| id.to_bytes());
        let message = LineageMessage { clusters: ids.collect() };
        AtomicFile::new(files.clone(), directory, FILE).write(&message.encode_to_vec())
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
struct LineageMessage {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    clusters: Vec<Bytes>,
}

#[cfg(test)]
mod tests {
    use spine_storage::files::OsFiles;

    use super::*;
    use crate::limits::LINEAGE_MAX;

    #[test]
    fn a_lineage_is_read_as_written_and_drops_the_oldest_clusters() {
        let directory = tempfile::tempdir().unwrap();
        let files: Arc<dyn Files> = Arc::new(OsFiles);
        let read = || Lineage::read(&files, directory.path()).unwrap();
        assert_eq!(read(), Lineage::default());
        let all =
            (1..=LINEAGE_MAX as u128 + 2).fold(Lineage::default(), |lineage, id| lineage.and(ClusterId(id)));
        assert_eq!(all.clusters().count(), LINEAGE_MAX);
        assert!(all.has(ClusterId(3)) && !all.has(ClusterId(2)));
        all.write(&files, directory.path()).unwrap();
        assert_eq!(read(), all);
    }
}
