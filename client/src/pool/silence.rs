//! Detection of a hung server from attempts that their callers have abandoned.
//!
//! A caller with a short timeout of its own never lets an attempt time out. So the waits of such attempts are added
//! up, until the server answers any call.

use std::time::Duration;

use tokio::time::Instant;

use super::{Shared, server::Server};

/// Shortest wait that counts. A shorter one says nothing about the server.
const WAIT_MIN: Duration = Duration::from_millis(5);
/// Sum of waits after which a server is left. Overlapping waits count once.
const WAITED_MAX: Duration = super::READ_ATTEMPT_MIN;
/// Number of waits after which a server is left, however short they are, if they span [`SPAN_MIN`].
const WAITS_MAX: u32 = 3;
const SPAN_MIN: Duration = Duration::from_secs(1);

/// Waits for one server since its last answer.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// Time of the last answer, or end of the last wait that was counted.
    counted_until: Option<Instant>,
    waits: Option<Waits>,
}

#[derive(Debug)]
struct Waits {
    since: Instant,
    sum: Duration,
    count: u32,
}

impl Silence {
    pub(super) fn answered(&mut self, now: Instant) {
        self.counted_until = Some(now);
        self.waits = None;
    }

    /// Records an abandoned attempt whose answer was due from `due` on. Returns true if the server should be left.
    pub(super) fn abandoned(&mut self, due: Instant, now: Instant) -> bool {
        let since = self.counted_until.map_or(due, |counted| counted.max(due));
        let waited = now.saturating_duration_since(since);
        if waited < WAIT_MIN {
            return false;
        }
        self.counted_until = Some(now);
        let waits = self.waits.get_or_insert(Waits { since, sum: Duration::ZERO, count: 0 });
        waits.sum += waited;
        waits.count += 1;
        let is_hung = waits.sum >= WAITED_MAX || (waits.count >= WAITS_MAX && now - waits.since >= SPAN_MIN);
        self.waits.take_if(|_| is_hung).is_some()
    }
}

/// Wait for an answer. It counts against the server if it is dropped before its [`end`](Self::end).
pub(super) struct Waiting<'a> {
    shared: &'a Shared,
    server: &'a Server,
    /// Time from which the answer is due; `None` once the wait has ended.
    due: Option<Instant>,
}

impl<'a> Waiting<'a> {
    pub(super) fn new(shared: &'a Shared, server: &'a Server, due: Instant) -> Self {
        Self { shared, server, due: Some(due) }
    }

    /// Counts the time so far.
    pub(super) fn count(&self) {
        if self.due.is_some_and(|due| self.server.silence().abandoned(due, Instant::now())) {
            self.shared.failed(self.server, &"it has left calls unanswered");
        }
    }

    pub(super) fn end(mut self) {
        self.due = None;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays waits from one millisecond to another, and answers (`None`). Returns when the server is left.
    fn left_at(steps: &[(Option<u64>, u64)]) -> Option<u64> {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut silence = Silence::default();
        steps.iter().find_map(|&(due, now)| {
            let Some(due) = due else {
                silence.answered(at(now));
                return None;
            };
            silence.abandoned(at(due), at(now)).then_some(now)
        })
    }

    #[test]
    fn waits_add_up() {
        assert_eq!(left_at(&[(Some(0), 2_000)]), Some(2_000));
        assert_eq!(left_at(&[(Some(0), 200), (Some(200), 400), (Some(400), 600)]), Some(600));
        assert_eq!(left_at(&[(Some(0), 10), (Some(700), 710), (Some(1_400), 1_410)]), Some(1_410));
        let staggered: Vec<_> = (0..1_000).map(|due| (Some(due), due + 200)).collect();
        assert_eq!(left_at(&staggered), Some(500));
    }

    #[test]
    fn other_waits_do_not_count() {
        let at_once: Vec<_> = (0..5_000).map(|due| (Some(due), due + 1)).collect();
        assert_eq!(left_at(&at_once), None);
        assert_eq!(left_at(&[(Some(0), 200); 100]), None, "they overlap");
        assert_eq!(left_at(&[(None, 1_900), (Some(0), 2_000)]), None, "it answers others");
        assert_eq!(left_at(&[(Some(0), 400), (None, 450), (Some(500), 900)]), None);
        assert_eq!(left_at(&[(Some(10_000), 2_000)]), None, "the server may hold the request");
    }
}
