//! Condition of the copiers, for the log and for `spine mirror status`.

use std::time::Duration;

use parking_lot::Mutex;
use spine_client::proto as v1;
use tokio::time::{Instant, sleep};

use crate::Error;

/// Pause after a first error. It doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(3);
/// Time after which a copier's last word says nothing about the present. A copier that isn't waiting for an
/// answer speaks after each check and each attempt, so this is longer than their intervals.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const COMPARING: &str = "the comparison isn't finished";
/// Greatest number of notes in one request. Together they stay below the size that Spine accepts.
const NOTES_MAX: usize = 32;
const NOTE_BYTES_MAX: usize = 1 << 10;

/// Condition of one copier.
pub(crate) struct Condition {
    /// Rows that it copies, such as "services".
    subject: String,
    progress: Mutex<Progress>,
}

struct Progress {
    is_synced: bool,
    /// Number of errors since the copies were last up to date.
    failures: u32,
    notes: Vec<String>,
    /// Time at which the copier last told its condition.
    updated: Instant,
}

impl Condition {
    pub(crate) fn new(subject: String) -> Self {
        Self {
            subject,
            progress: Mutex::new(Progress {
                is_synced: false,
                failures: 0,
                notes: vec![COMPARING.to_owned()],
                updated: Instant::now(),
            }),
        }
    }

    /// Records that the copies are up to date, apart from what the notes say.
    pub(crate) fn synced(&self, notes: Vec<String>) {
        let mut progress = self.progress.lock();
        if !progress.is_synced {
            tracing::info!("{}: the copies are up to date", self.subject);
        }
        *progress = Progress { is_synced: true, failures: 0, notes, updated: Instant::now() };
    }

    /// Records that the copies are up to date, apart from held deletions and what the notes say.
    pub(crate) fn holding(&self, notes: Vec<String>) {
        *self.progress.lock() = Progress { is_synced: false, failures: 0, notes, updated: Instant::now() };
    }

    /// Records that a comparison goes on, and that earlier problems are over.
    pub(crate) fn comparing(&self) {
        self.progress.lock().set_behind(COMPARING.to_owned());
    }

    /// Records that copies are outdated. A repeated problem is logged once.
    pub(crate) fn behind(&self, problem: String) {
        let mut progress = self.progress.lock();
        if !progress.notes.contains(&problem) {
            tracing::warn!("{}: {problem}; trying again", self.subject);
        }
        progress.set_behind(problem);
    }

    /// Records an error, and waits until the next attempt is due.
    pub(crate) async fn failed(&self, error: Error) {
        self.behind(error.to_string());
        let factor = 2_u32.saturating_pow(self.progress.lock().failures);
        self.progress.lock().failures += 1;
        sleep(RETRY_FIRST.saturating_mul(factor).min(RETRY_MAX)).await;
    }
}

impl Progress {
    fn set_behind(&mut self, note: String) {
        self.is_synced = false;
        self.notes = vec![note];
        self.updated = Instant::now();
    }
}

/// True if each copier has told its condition since a time.
pub(crate) fn are_updated_since(conditions: &[&Condition], time: Instant) -> bool {
    conditions.iter().all(|condition| condition.progress.lock().updated >= time)
}

/// Report on all copiers. A silent one is behind, and its notes are left out, because they may not hold any
/// more.
pub(crate) fn report(conditions: &[&Condition], now: Instant) -> v1::MirrorReport {
    let mut synced = true;
    let mut notes = Vec::new();
    for Condition { subject, progress } in conditions {
        let progress = progress.lock();
        if now > progress.updated + SILENCE_MAX {
            synced = false;
            notes.push(format!(
                "{subject}: not confirmed for more than {SILENCE_MAX:?}: the old registry doesn't answer, or a large copy is under way"
            ));
        } else {
            synced &= progress.is_synced;
            notes.extend(progress.notes.iter().map(|note| format!("{subject}: {note}")));
        }
    }
    v1::MirrorReport { synced, notes: bounded(notes) }
}

/// Cuts notes to the size of one request.
pub(crate) fn bounded(mut notes: Vec<String>) -> Vec<String> {
    notes.truncate(NOTES_MAX);
    for note in &mut notes {
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
    }
    notes
}

#[cfg(test)]
mod tests {
    use spine_core::limits;

    use super::*;

    #[test]
    fn a_silent_copier_is_behind_and_its_last_problem_is_not_shown() {
        let (keys, services) = (Condition::new("keys".into()), Condition::new("services".into()));
        keys.synced(Vec::new());
        services.behind("refused".into());
        let now = Instant::now();
        assert!(report(&[&keys], now).synced);
        assert_eq!(report(&[&services], now).notes, ["services: refused"]);

        let later = now + 2 * SILENCE_MAX;
        assert!(!are_updated_since(&[&keys], later));
        assert!(!report(&[&keys], later).synced);
        assert_eq!(
            report(&[&services], later).notes,
            [
                "services: not confirmed for more than 5s: the old registry doesn't answer, or a large copy is under way"
            ]
        );
    }

    #[test]
    fn notes_fit_into_one_request() {
        let notes = bounded(vec!["写".repeat(5_000); 300]);
        assert_eq!(notes.len(), NOTES_MAX);
        assert!(notes.concat().len() <= limits::MIRROR_UPDATE_BYTES_MAX / 2);
    }
}
