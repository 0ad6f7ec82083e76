//! Embedded nodes of this process that still occupy ports or a directory.
//!
//! A node that is dropped ends in the background, because `drop` must not block. Its successor waits here for
//! that end. It waits for all such nodes, since any of them may have one of its ports.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use spine_storage::lock::{DirLock, DirLocks};

use crate::{
    limits,
    world::clock::{Clock, OsClock},
};

static NODES: Mutex<BTreeMap<u64, Phase>> = Mutex::new(BTreeMap::new());
/// Notified when a node has left [`NODES`].
static ENDED: Condvar = Condvar::new();

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    /// The node has locked the directory with this canonical path.
    Running(PathBuf),
    /// The program waits for the node's stop.
    Stopping,
    /// The program has let go of the node. Successors wait for it until this monotonic time.
    Dropped(Duration),
}

/// Entry of a node in the table. Each of its threads holds it, and so does the lock of its directory.
#[derive(Debug)]
pub(super) struct Occupancy(u64);

impl Occupancy {
    pub(super) fn begin() -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let id = NEXT.fetch_add(1, Ordering::Relaxed);
        NODES.lock().insert(id, Phase::Starting);
        Arc::new(Self(id))
    }

    pub(super) fn owner(&self) -> Owner {
        Owner(self.0)
    }

    /// Returns locks that keep this entry while they are held.
    pub(super) fn track(self: &Arc<Self>, locks: Arc<dyn DirLocks>) -> Arc<dyn DirLocks> {
        Arc::new(TrackedLocks { locks, occupancy: Arc::downgrade(self) })
    }
}

impl Drop for Occupancy {
    fn drop(&mut self) {
        NODES.lock().remove(&self.0);
        ENDED.notify_all();
    }
}

/// Marks the node as dropped when the program drops it.
#[derive(Debug)]
pub(super) struct Owner(u64);

impl Owner {
    pub(super) fn begin_stop(&self) {
        self.set(Phase::Stopping);
    }

    fn set(&self, phase: Phase) {
        NODES.lock().entry(self.0).and_modify(|present| *present = phase);
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.set(Phase::Dropped(OsClock.monotonic() + limits::PREDECESSOR_WAIT_MAX));
    }
}

/// Waits until the nodes that this process has dropped so far have freed their ports and directories, but for each
/// at most until [`limits::PREDECESSOR_WAIT_MAX`] after its drop.
pub fn predecessors_ended() -> impl Future<Output = ()> + Send {
    let dropped = |(id, phase): (&u64, &Phase)| match phase {
        Phase::Dropped(until) => Some((*id, *until)),
        Phase::Starting | Phase::Running(_) | Phase::Stopping => None,
    };
    let predecessors: Vec<_> = NODES.lock().iter().filter_map(dropped).collect();
    let is_needless = predecessors.is_empty();
    // Without tokio's timers, which the program may have paused.
    let wait = move || {
        for (id, until) in predecessors {
            let left = until.saturating_sub(OsClock.monotonic());
            ENDED.wait_while_for(&mut NODES.lock(), |nodes| nodes.contains_key(&id), left);
        }
    };
    async move {
        if !is_needless {
            let _ = tokio::task::spawn_blocking(wait).await;
        }
    }
}

/// Returns true if a node of this process runs in `directory`, so that it is useless to wait for its lock.
pub(crate) fn has_running_node(directory: &Path) -> bool {
    let running = directory.canonicalize().map(Phase::Running);
    running.is_ok_and(|running| NODES.lock().values().any(|phase| *phase == running))
}

#[derive(Debug)]
struct TrackedLocks {
    locks: Arc<dyn DirLocks>,
    occupancy: Weak<Occupancy>,
}

impl DirLocks for TrackedLocks {
    fn lock(&self, directory: &Path) -> io::Result<Box<dyn DirLock>> {
        let lock = self.locks.lock(directory)?;
        let occupancy = self.occupancy.upgrade();
        if let (Some(occupancy), Ok(directory)) = (&occupancy, directory.canonicalize())
            && let Some(phase @ Phase::Starting) = NODES.lock().get_mut(&occupancy.0)
        {
            *phase = Phase::Running(directory);
        }
        Ok(Box::new(TrackedLock { _lock: lock, _occupancy: occupancy }))
    }
}

/// The lock comes first, so that it is free when a successor is woken.
#[derive(Debug)]
struct TrackedLock {
    _lock: Box<dyn DirLock>,
    _occupancy: Option<Arc<Occupancy>>,
}

impl DirLock for TrackedLock {}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_predecessor_that_never_ends_is_awaited_for_a_limited_time() {
        let occupancy = Occupancy::begin();
        let began = OsClock.monotonic();
        drop(occupancy.owner());
        predecessors_ended().await;
        assert!(OsClock.monotonic() + Duration::from_millis(1) >= began + limits::PREDECESSOR_WAIT_MAX);
    }
}
