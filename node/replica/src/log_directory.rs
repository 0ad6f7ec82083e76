//! Finds the log in a data directory, whichever engine it has.
//!
//! `log/` contains the log in segments, `log-sled/` the log in sled. A directory has only one of the two and
//! keeps it. With the other engine, the log would be missing. The server would take that for a first start,
//! and could vote twice.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use spine_storage::{
    files::Files,
    log::{LogEngine, LogError, LogHooks, LogOptions, LogStore},
    segment::SegmentLogDirectory,
    sled_log::{self, SledLogDirectory},
};

use crate::world::World;

/// Log of a data directory, which may not exist yet.
#[derive(Clone, Debug)]
pub struct LogDirectory {
    engine: LogEngine,
    files: Arc<dyn Files>,
    segments: SegmentLogDirectory,
    sled: SledLogDirectory,
}

impl LogDirectory {
    /// Creates access to the log in the data directory `directory`.
    pub fn new(world: &World, directory: &Path, options: LogOptions, hooks: LogHooks) -> Self {
        Self {
            engine: options.engine,
            files: world.files.clone(),
            segments: SegmentLogDirectory {
                files: world.files.clone(),
                dir: directory.join("log"),
                options: options.clone(),
                hooks: hooks.clone(),
            },
            sled: SledLogDirectory { dir: directory.join("log-sled"), options, hooks },
        }
    }

    /// Creates access to the log in `directory`, with the engine of an existing log, even if `options` name
    /// the other one.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn of_either(
        world: &World,
        directory: &Path,
        options: LogOptions,
        hooks: LogHooks,
    ) -> Result<Self, LogError> {
        let mut home = Self::new(world, directory, options, hooks);
        for engine in [LogEngine::Segment, LogEngine::Sled] {
            if home.has(engine)? {
                home.engine = engine;
            }
        }
        Ok(home)
    }

    /// Returns the engine of the log.
    pub fn engine(&self) -> LogEngine {
        self.engine
    }

    /// Returns true if there is a log.
    ///
    /// # Errors
    /// [`LogError::OtherEngine`] if there is one of the other engine.
    pub fn exists(&self) -> Result<bool, LogError> {
        for engine in [LogEngine::Segment, LogEngine::Sled] {
            if self.has(engine)? {
                return self.same(engine).map(|()| true);
            }
        }
        Ok(false)
    }

    fn has(&self, engine: LogEngine) -> Result<bool, LogError> {
        match engine {
            LogEngine::Segment => self.segments.exists(),
            LogEngine::Sled => match self.files.list(&self.sled.dir) {
                Ok(names) => Ok(names.iter().any(|name| name == sled_log::MARK)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                Err(error) => Err(LogError::io("list the log's directory")(error)),
            },
        }
    }

    fn same(&self, found: LogEngine) -> Result<(), LogError> {
        if found == self.engine {
            return Ok(());
        }
        let dir = match found {
            LogEngine::Segment => &self.segments.dir,
            LogEngine::Sled => &self.sled.dir,
        };
        Err(LogError::OtherEngine { dir: dir.display().to_string(), found, asked: self.engine })
    }

    /// Opens the log and starts it.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn open(self, world: &World) -> Result<Arc<dyn LogStore>, LogError> {
        match self.engine {
            LogEngine::Segment => (world.run_log)(self.segments.open()?),
            LogEngine::Sled => Ok(Arc::new(self.sled.open()?)),
        }
    }

    /// Creates a log for `identity` and starts it. The identity is durable on return.
    ///
    /// # Errors
    /// Errors of the engine.
    pub fn create(self, identity: &Bytes, world: &World) -> Result<Arc<dyn LogStore>, LogError> {
        match self.engine {
            LogEngine::Segment => (world.run_log)(self.segments.create(identity.clone(), world.rng.bits())?),
            LogEngine::Sled => Ok(Arc::new(self.sled.create(identity)?)),
        }
    }
}
