//! Interfaces between the node and its environment: small traits and their real implementations.
//!
//! The rest of the node uses its environment only through them. So a simulator that passes other
//! implementations runs exactly the node's own code.

pub mod clock;
pub mod home;
pub mod memory;
pub mod net;
pub mod rng;

use std::{path::Path, sync::Arc};

use spine_storage::{
    checkpoint::{CheckpointError, Engine},
    log::{LogError, LogStore},
    segment::Opened,
    sled::{SledEngine, SledOptions},
};
pub use spine_storage::{files, lock};

pub use self::home::RaftHome;

/// Opens the checkpoints in a directory.
pub type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn Engine>, CheckpointError> + Send + Sync>;

/// Starts a log that was created or opened, either on its own threads or driven by a simulated disk.
pub type RunLog = Arc<dyn Fn(Opened) -> Result<Arc<dyn LogStore>, LogError> + Send + Sync>;

/// Environment of a node.
#[derive(Clone)]
pub struct World {
    /// Clocks.
    pub clock: Arc<dyn clock::Clock>,
    /// Network.
    pub net: Arc<dyn net::Net>,
    /// Source of random numbers.
    pub rng: Arc<dyn rng::Rng>,
    /// File system for the log and the boot number.
    pub files: Arc<dyn files::Files>,
    /// Function that starts the log.
    pub run_log: RunLog,
    /// Locks of data directories.
    pub locks: Arc<dyn lock::DirLocks>,
    /// Function that opens the storage engine of the checkpoints.
    pub engine: OpenEngine,
    /// Runtimes for the replication.
    pub raft_home: RaftHome,
}

impl World {
    /// The real environment: this machine.
    pub fn real() -> Self {
        Self {
            clock: Arc::new(clock::OsClock),
            net: Arc::new(net::OsNet),
            rng: Arc::new(rng::OsRng),
            files: Arc::new(files::OsFiles),
            run_log: Arc::new(|opened| Ok(Arc::new(opened.start()?))),
            locks: Arc::new(lock::OsDirLocks),
            engine: Arc::new(|directory| {
                Ok(Arc::new(SledEngine::open(directory.to_owned(), SledOptions::default())?))
            }),
            raft_home: RaftHome::OwnThread,
        }
    }

    /// Lets a node use the runtime that starts it, for all but the replication. It is for the program `spine`,
    /// and for tests that move a node's clock.
    pub fn on_callers_runtime(self) -> Self {
        Self { raft_home: RaftHome::OwnThreadOnly, ..self }
    }
}
