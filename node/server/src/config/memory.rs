//! Limit of a server's memory.

use spine_registry::memory::MemoryLimit;

use super::{ConfigError, invalid};

/// Checks `--memory-limit`.
pub(super) fn resolve(given: Option<u64>) -> Result<Option<MemoryLimit>, ConfigError> {
    match given.map(MemoryLimit) {
        Some(limit) if limit < MemoryLimit::LEAST => {
            let problem = format!("{} bytes are too few: give at least {}", limit.0, MemoryLimit::LEAST);
            Err(invalid("--memory-limit", problem))
        }
        limit => Ok(limit),
    }
}
