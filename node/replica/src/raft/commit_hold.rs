//! Holds back a request that only announces a commit index.
//!
//! openraft sends each new commit index in a request of its own, which doubles the messages of a write. If no
//! client of the follower waits for it, that request waits a moment, and is dropped when the next one brings
//! the index anyway. openraft doesn't miss its response: it looks only at how far the logs match.

use std::time::Duration;

use tokio::time::Instant;

/// Longest time for which a commit index waits for the next entries.
const HOLD_MAX: Duration = Duration::from_millis(5);

/// Request without entries that is not sent yet, if there is one.
#[derive(Debug)]
pub(super) struct CommitHold<R> {
    /// The request, and the latest time at which it is sent.
    held: Option<(R, Instant)>,
    /// Set if the follower's last response allowed to hold a request.
    pub(super) may_wait: bool,
}

impl<R> CommitHold<R> {
    pub(super) fn new() -> Self {
        Self { held: None, may_wait: false }
    }

    /// Holds a request in place of the previous one, whose time it keeps.
    pub(super) fn hold(&mut self, request: R, now: Instant) {
        self.held = Some((request, self.due_at().unwrap_or(now + HOLD_MAX)));
    }

    /// Takes the request, whether it is due or not.
    pub(super) fn take(&mut self) -> Option<R> {
        self.held.take().map(|(request, _)| request)
    }

    /// Takes the request if it must be sent now.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<R> {
        if self.may_wait && now < self.due_at()? { None } else { self.take() }
    }

    /// Latest time at which the request is sent.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.held.as_ref().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_waits_only_while_the_follower_allows_it() {
        let (mut hold, now) = (CommitHold::new(), Instant::now());
        hold.hold(1, now);
        assert_eq!(hold.take_due(now), Some(1), "a follower of release 0.4.0 never allows it");
        hold.may_wait = true;
        hold.hold(2, now);
        assert_eq!(hold.take_due(now), None);
        hold.may_wait = false;
        assert_eq!(hold.take_due(now), Some(2));
    }

    #[test]
    fn later_commits_do_not_prolong_the_wait() {
        let (mut hold, now) = (CommitHold { held: None, may_wait: true }, Instant::now());
        hold.hold(1, now);
        hold.hold(2, now + HOLD_MAX / 2);
        assert_eq!(hold.take_due(now + HOLD_MAX / 2), None);
        assert_eq!(hold.take_due(now + HOLD_MAX), Some(2));
        assert_eq!(hold.due_at(), None);
    }
}
