//! Work of commands, counted in steps. One step is the visit of one row, and takes about 0.1 µs in a large
//! state.
//!
//! [`State::check_work`](crate::State::check_work) counts the steps of a command before they are done. The
//! tables know the number of rows of any interval, so counting is much cheaper than executing. The count is
//! used twice:
//!
//! - A command above [`limits::COMMAND_WORK_MAX`] is refused: by the leader, and since level 8 also when it
//!   is applied. Steps that delete something never count towards this limit.
//! - The leader ends an entry before its requests exceed [`limits::ENTRY_WORK_MAX`]: see [`EntryWork`].
//!
//! The weights below decide the results of entries, so changing one needs a new feature level.

use crate::{limits, outcome::Rejection};

/// Steps of a search in a table.
pub(crate) const LOOKUP: u64 = 10;
/// Steps of a row that a transaction compares, sorts or returns.
pub(crate) const ROW_READ: u64 = 4;
/// Steps of a written or deleted key, with its history and its event. Also those of other small rows.
pub(crate) const ROW_WRITE: u64 = 250;
/// Steps of a written or removed node, instance or check, with its indexes and topics.
pub(crate) const CATALOG_WRITE: u64 = 250;
/// Number of bytes that one step copies and hashes, or compares.
const BYTES_PER_STEP: u64 = 256;

/// Steps for a number of bytes.
pub(crate) const fn of_bytes(bytes: usize) -> u64 {
    bytes as u64 / BYTES_PER_STEP
}

/// Number of steps of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Work(pub u64);

/// Work of the requests of an entry that is being made.
#[derive(Clone, Copy, Debug, Default)]
pub struct EntryWork(u64);

impl EntryWork {
    /// Adds a request. Returns false if it belongs into the next entry. The first request always fits.
    pub fn admit(&mut self, Work(steps): Work) -> bool {
        let sum = self.0.saturating_add(steps);
        let fits = self.0 == 0 || sum <= limits::ENTRY_WORK_MAX;
        if fits {
            self.0 = sum;
        }
        fits
    }
}

/// Refusal of a request whose work exceeds a limit. A retry doesn't help, so it is no [`Rejection::TooMany`].
pub(crate) fn too_much(limit: u64, advice: &str) -> Rejection {
    Rejection::invalid(format!("the request needs more work than the limit of {limit} steps; {advice}"))
}

/// Counter of the rows that this thread really visits. Tests hold it for work that must stay cheap.
#[cfg(test)]
pub(crate) mod visits {
    use std::cell::Cell;

    thread_local! {
        static VISITS: Cell<u64> = const { Cell::new(0) };
    }

    pub(crate) fn count_one() {
        VISITS.set(VISITS.get() + 1);
    }

    /// Result of `work`, and the number of rows that it searched or iterated over.
    pub(crate) fn during<T>(work: impl FnOnce() -> T) -> (T, u64) {
        let before = VISITS.get();
        (work(), VISITS.get() - before)
    }
}
