//! Check of the crash tests: the number that a writer's key holds after a crash.
//!
//! Each writer owns one key, and increases the number in it by one with every write. So one number is enough
//! to find lost and invented writes: it must not be lower than the last acknowledged one, nor higher than the
//! last attempted one.

use std::{fmt, sync::Arc};

use spine_node::{NodeSettings, World};
use spine_replica::world::{RaftHome, clock::OsClock, net::OsNet, rng::OsRng};
use spine_storage::{memory::MemoryEngine, segment::LogOptions};

use crate::disk::{Rng, SimDisk, Unlocked};

/// Progress of one writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterProgress {
    /// Last number whose write was acknowledged; 0 if there is none.
    pub acknowledged: u64,
    /// Last number that the writer tried to write.
    pub attempted: u64,
}

/// A number that a key must not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongNumber {
    /// An acknowledged write is missing.
    Lost {
        /// Number of the writer.
        writer: usize,
        /// Number in the key.
        found: u64,
        /// Progress of the writer.
        known: WriterProgress,
    },
    /// The number was never written.
    Invented {
        /// Number of the writer.
        writer: usize,
        /// Number in the key.
        found: u64,
        /// Progress of the writer.
        known: WriterProgress,
    },
}

impl fmt::Display for WrongNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, writer, found, known) = match self {
            Self::Lost { writer, found, known } => ("lost", writer, found, known),
            Self::Invented { writer, found, known } => ("invented", writer, found, known),
        };
        let WriterProgress { acknowledged, attempted } = known;
        write!(
            f,
            "writer {writer}: {what}: found {found}, acknowledged {acknowledged}, attempted {attempted}"
        )
    }
}

impl WriterProgress {
    /// Checks the number found in the key. The writer continues from that number.
    pub fn check(&mut self, writer: usize, found: u64) -> Result<(), WrongNumber> {
        let known = *self;
        *self = Self { acknowledged: found, attempted: found };
        if found < known.acknowledged {
            Err(WrongNumber::Lost { writer, found, known })
        } else if found > known.attempted {
            Err(WrongNumber::Invented { writer, found, known })
        } else {
            Ok(())
        }
    }
}

/// Key of a writer.
pub fn key(writer: usize) -> String {
    format!("crash/{writer}")
}

/// Disk and checkpoints of a node, which survive its crash.
#[derive(Clone, Debug, Default)]
pub struct DurableState {
    /// The disk.
    pub disk: SimDisk,
    /// The checkpoints.
    pub engine: MemoryEngine,
}

impl DurableState {
    /// World for a node on this disk. Clock, threads and random numbers are real.
    pub fn world(&self) -> World {
        let engine = self.engine.clone();
        World {
            clock: Arc::new(OsClock),
            net: Arc::new(OsNet),
            rng: Arc::new(OsRng),
            files: Arc::new(self.disk.clone()),
            run_log: Arc::new(|opened| Ok(Arc::new(opened.start()?))),
            locks: Arc::new(Unlocked),
            engine: Arc::new(move |_| Ok(Arc::new(engine.clone()))),
            raft_home: RaftHome::OwnThread,
        }
    }

    /// Settings of a node in the crash tests. Segments are small, so that they are often recycled.
    pub fn settings() -> NodeSettings {
        let name = spine_core::NodeName::parse("n1").expect("a name");
        let mut settings = NodeSettings::new(name, "/data".into());
        settings.log = LogOptions { segment_bytes: 256 << 10, spares: 1, ..LogOptions::default() };
        settings
    }

    /// Disk and checkpoints as they are found after a power failure now.
    #[must_use]
    pub fn after_crash(&self, rng: &mut Rng) -> Self {
        self.engine.crash();
        Self { disk: self.disk.after_crash(rng), engine: self.engine.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oracle_tells_lost_from_unsure_from_invented() {
        let known = WriterProgress { acknowledged: 5, attempted: 6 };
        for (found, fine) in [(4, false), (5, true), (6, true), (7, false)] {
            let mut judged = known;
            assert_eq!(judged.check(0, found).is_ok(), fine, "{found}");
            assert_eq!(judged, WriterProgress { acknowledged: found, attempted: found });
        }
    }
}
