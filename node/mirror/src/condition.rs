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
    /// Last of these errors. The next attempt may meet it again only at the end of a long comparison.
    last_error: Option<String>,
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
                last_error: None,
                notes: vec![COMPARING.to_owned()],
                updated: Instant::now(),
            }),
        }
    }

    /// Records that the copies are up to date, apart from what the notes say.
    pub(crate) fn synced(&self, notes: Vec<String>) {
        let mut progress = self.progress.lock();
        if !progress.is_synced {
            let exceptions =
                if notes.is_empty() { String::new() } else { format!(", but: {}", notes.join("; ")) };
            tracing::info!("{}: the copies are up to date{exceptions}", self.subject);
        }
        *progress =
            Progress { is_synced: true, failures: 0, last_error: None, notes, updated: Instant::now() };
    }

    /// Records that the copies are up to date, apart from held deletions and what the notes say.
    pub(crate) fn holding(&self, notes: Vec<String>) {
        *self.progress.lock() =
            Progress { is_synced: false, failures: 0, last_error: None, notes, updated: Instant::now() };
    }

    /// Records that a comparison goes on. Earlier problems are over, apart from the error that ended the last
    /// attempt.
    pub(crate) fn comparing(&self) {
        let mut progress = self.progress.lock();
        let note = progress.with_last_error(COMPARING);
        progress.set_behind(note);
    }

    /// Records that copies are outdated. A repeated problem is logged once.
    pub(crate) fn behind(&self, problem: String) {
        let mut progress = self.progress.lock();
        if !progress.notes.contains(&problem) && progress.last_error.as_ref() != Some(&problem) {
            tracing::warn!("{}: {problem}; trying again", self.subject);
        }
        progress.set_behind(problem);
    }

    /// Records an error, and waits until the next attempt is due.
    pub(crate) async fn failed(&self, error: Error) {
        sleep(self.record_error(error.to_string())).await;
    }

    /// Returns the pause before the next attempt.
    fn record_error(&self, error: String) -> Duration {
        self.behind(error.clone());
        let mut progress = self.progress.lock();
        let factor = 2_u32.saturating_pow(progress.failures);
        progress.failures += 1;
        progress.last_error = Some(error);
        RETRY_FIRST.saturating_mul(factor).min(RETRY_MAX)
    }
}

impl Progress {
    fn with_last_error(&self, note: &str) -> String {
        match &self.last_error {
            Some(error) => format!("{note}; the last attempt failed: {error}"),
            None => note.to_owned(),
        }
    }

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
/// more. The error that ended its last attempt stays.
pub(crate) fn report(conditions: &[&Condition], now: Instant) -> v1::MirrorReport {
    let mut synced = true;
    let mut notes = Vec::new();
    for Condition { subject, progress } in conditions {
        let progress = progress.lock();
        if now > progress.updated + SILENCE_MAX {
            synced = false;
            notes.push(progress.with_last_error(&format!(
                "{subject}: not confirmed for more than {SILENCE_MAX:?}: the old registry doesn't answer, or a large copy is under way"
            )));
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
    fn an_error_is_shown_during_the_next_comparison_until_one_succeeds() {
        let services = Condition::new("services".into());
        let notes_after = |silence| report(&[&services], Instant::now() + silence).notes.concat();
        services.record_error("refused".into());
        services.comparing();
        assert_eq!(
            notes_after(Duration::ZERO),
            "services: the comparison isn't finished; the last attempt failed: refused"
        );
        assert!(notes_after(2 * SILENCE_MAX).ends_with("under way; the last attempt failed: refused"));

        services.synced(Vec::new());
        services.comparing();
        assert_eq!(notes_after(Duration::ZERO), "services: the comparison isn't finished");
    }

    #[test]
    fn notes_fit_into_one_request() {
        let notes = bounded(vec!["写".repeat(5_000); 300]);
        assert_eq!(notes.len(), NOTES_MAX);
        assert!(notes.concat().len() <= limits::MIRROR_UPDATE_BYTES_MAX / 2);
    }
}
