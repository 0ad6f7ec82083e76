//! Context for the writes of one request: its index, its time, and the events caused so far.

use crate::{
    event::{Change, Event},
    id::Index,
    time::{Time, WallTime},
};

/// Passed to every table that a request changes.
pub(crate) struct Writer {
    pub(crate) index: Index,
    pub(crate) time: Time,
    /// Wall time, for display and for the times of credentials. No deadline depends on it.
    pub(crate) wall: WallTime,
    pub(crate) events: Vec<Event>,
    /// True if a deletion of many keys may leave the archiving of its rows to later entries.
    pub(crate) archives_later: bool,
    /// True if a very large deletion may do so however many others wait.
    pub(crate) extends_backlog: bool,
}

impl Writer {
    pub(crate) fn new(index: Index, time: Time, wall: WallTime) -> Self {
        Self { index, time, wall, events: Vec::new(), archives_later: false, extends_backlog: false }
    }

    pub(crate) fn emit(&mut self, change: Change) {
        self.events.push(Event { index: self.index, change });
    }
}
