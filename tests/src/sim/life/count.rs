//! Counters of cluster events other than faults.

use std::{
    fmt,
    ops::{AddAssign, Index, IndexMut},
};

/// Event that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A server installed a snapshot.
    Installed,
    /// The installation of a snapshot was interrupted.
    Interrupted,
    /// Leadership was transferred.
    Transferred,
    /// A leadership transfer was not completed in time.
    NotTaken,
    /// A server joined and became a voter.
    Joined,
    /// A server was removed.
    Removed,
    /// A server lost its disk, and replaced its former member.
    Rejoined,
    /// A server changed its address.
    Moved,
}

const LABELS: [&str; 8] =
    ["installs", "interrupted", "transfers", "not taken", "joined", "removed", "rejoined", "moved"];
/// Beginning of the counts in a line that reports one seed.
const MARK: &str = "; life: ";

/// Number of times that each event happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EventCounts([u64; LABELS.len()]);

impl EventCounts {
    /// Number of changes of the members and their addresses.
    pub(crate) fn changes(&self) -> u64 {
        use Event::{Joined, Moved, Rejoined, Removed};
        let changes = [Joined, Removed, Rejoined, Moved];
        changes.into_iter().map(|event| self[event]).sum()
    }

    /// Text for the middle of a line. [`of_line`](Self::of_line) reads it.
    pub(crate) fn line(&self) -> String {
        format!("{MARK}{self}")
    }

    /// Counts in a line that reports one seed.
    pub(crate) fn of_line(line: &str) -> Option<Self> {
        let (_, counts) = line.split_once(MARK)?;
        let counts = counts.split(';').next()?;
        let mut count = Self::default();
        for (place, counted) in counts.split(", ").enumerate() {
            let (label, number) = counted.rsplit_once(' ')?;
            if LABELS.get(place) != Some(&label) {
                return None;
            }
            count.0[place] = number.parse().ok()?;
        }
        Some(count)
    }
}

impl Index<Event> for EventCounts {
    type Output = u64;

    fn index(&self, event: Event) -> &u64 {
        &self.0[event as usize]
    }
}

impl IndexMut<Event> for EventCounts {
    fn index_mut(&mut self, event: Event) -> &mut u64 {
        &mut self.0[event as usize]
    }
}

impl AddAssign for EventCounts {
    fn add_assign(&mut self, other: Self) {
        for (here, there) in self.0.iter_mut().zip(other.0) {
            *here += there;
        }
    }
}

impl fmt::Display for EventCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = LABELS.iter().zip(self.0);
        let counts: Vec<_> = counts.map(|(label, count)| format!("{label} {count}")).collect();
        f.write_str(&counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_survive_their_line() {
        let mut count = EventCounts::default();
        count[Event::Interrupted] = 3;
        count[Event::Moved] = 12;
        count[Event::Joined] += 1;
        let line = format!("seed 1 nodes 3{}; digest 1", count.line());
        assert_eq!(EventCounts::of_line(&line), Some(count));
        assert_eq!(count.changes(), 13);
        assert_eq!(EventCounts::of_line("seed 1 nodes 3"), None);
    }
}
