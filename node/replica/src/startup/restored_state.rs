//! First start of a directory that was restored from a snapshot.
//!
//! The restored state is older than the first log entry. A server that joins while the log is still complete
//! would get only the log, and build a state without the restored data. So the state is saved again as if the
//! entry that creates the cluster had been applied and purged. The log then begins after that entry, and a
//! joining server gets the state as a snapshot.

use spine_core::Index;
use spine_storage::log::{LogState, Position};

use super::{StartError, data_directory::OpenedNode};
use crate::raft::{Applied, Peer, checkpoint::Loaded};

/// Position of the entry that creates a cluster. It is the first one, written before there is a leader.
const FIRST_ENTRY: Position = Position { term: 0, leader: 0, index: 0 };

impl OpenedNode {
    /// Returns true if the state was restored, and has no place in the log yet.
    pub(super) fn is_just_restored(&self) -> bool {
        let LogState { last, purged, .. } = self.log.state();
        let Loaded { applied, .. } = &self.loaded;
        let is_before_the_log = applied.position.is_none() && last.is_none() && purged.is_none();
        is_before_the_log && applied.state.index() > Index(0)
    }

    /// Saves the restored state with the position of the entry that creates a cluster of the server `own`
    /// alone. Does nothing if that is done already, or if nothing was restored. Blocks on the disk. After a
    /// crash, the next start does it again.
    pub(super) fn place_restored_state(mut self, own: Peer) -> Result<Self, StartError> {
        if !self.is_just_restored() {
            return Ok(self);
        }
        let state = self.loaded.applied.state.clone();
        let applied = Applied::with_one_voter(FIRST_ENTRY, self.identity.node, own, state)?;
        // openraft purges a log that ends before the applied position. This log is empty, so it will begin
        // after that position.
        let generation = self.checkpoints.write(&self.identity, &applied, 0)?;
        self.loaded = Loaded { generation, applied, ..self.loaded };
        Ok(self)
    }
}
