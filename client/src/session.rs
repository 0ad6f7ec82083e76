//! Request sessions: a write that may have been applied is sent again and applied only once.
//!
//! ```text
//!              ┌────────── a write ends ──────────┐
//!              ▼                                  │
//!  Sessions ─ number ─► Number ─ `spine-request` ─┴► any server, any number of times
//!      ▲                  │
//!      └── gone ◄─────────┘  `unknown_session`: a new session is opened, unless an outcome is unknown
//! ```
//!
//! The cluster remembers the outcome of each number until this client acknowledges the response. So a
//! repeated request gets the outcome of the first one, at any server. A session ends by itself when it has
//! not been used for an hour.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout_at},
};
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    error::{Error, Result},
    limits::NUMBERS_OUT_MAX,
};

/// Request session of a pool, opened when it is first needed.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// Locked while a session is being opened, so that simultaneous calls open only one. Each call waits
    /// within its own deadline, which may be shorter than that of the call that opens the session.
    current: tokio::sync::Mutex<Option<Arc<Session>>>,
}

impl Sessions {
    /// Assigns the next number; `None` if too many are in use. `open` opens a session if there is none, and
    /// must end by itself at `until`.
    pub(crate) async fn number(
        &self,
        until: Instant,
        open: impl Future<Output = Result<u64>>,
    ) -> Result<Option<Number>> {
        let mut current = self
            .current(until)
            .await
            .ok_or_else(|| Error::Unreachable("no request session was opened in time".into()))?;
        let session = match &*current {
            Some(session) => session.clone(),
            None => current.insert(Session::new(open.await?)).clone(),
        };
        Ok(session.number())
    }

    /// Records that the cluster doesn't know the session of this number. The next number belongs to a new
    /// session.
    pub(crate) async fn gone(&self, number: Number, until: Instant) {
        // If the time is over, the next call gets the same error and drops the session.
        let Some(mut current) = self.current(until).await else {
            return;
        };
        if current.as_ref().is_some_and(|open| Arc::ptr_eq(open, &number.session)) {
            *current = None;
        }
    }

    async fn current(&self, until: Instant) -> Option<MutexGuard<'_, Option<Arc<Session>>>> {
        timeout_at(until, self.current.lock()).await.ok()
    }
}

/// Session with the numbers in use.
#[derive(Debug)]
struct Session {
    id: u64,
    numbers: Mutex<SequenceNumbers>,
}

#[derive(Debug)]
struct SequenceNumbers {
    next: u64,
    /// Assigned numbers without a response. All numbers below the first of them are answered.
    out: BTreeSet<u64>,
}

impl Session {
    fn new(id: u64) -> Arc<Self> {
        let numbers = SequenceNumbers { next: 1, out: BTreeSet::new() };
        Arc::new(Self { id, numbers: Mutex::new(numbers) })
    }

    fn number(self: &Arc<Self>) -> Option<Number> {
        let mut numbers = self.numbers();
        let sequence = numbers.next;
        if sequence - numbers.answered_up_to() > NUMBERS_OUT_MAX {
            return None;
        }
        numbers.next += 1;
        numbers.out.insert(sequence);
        Some(Number { session: self.clone(), sequence })
    }

    /// Locks the numbers. A poisoned lock is safe to use, because no code panics while it holds it.
    fn numbers(&self) -> std::sync::MutexGuard<'_, SequenceNumbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SequenceNumbers {
    fn answered_up_to(&self) -> u64 {
        self.out.first().unwrap_or(&self.next) - 1
    }
}

/// Number of a write. It counts as answered when this value is dropped: the caller then has the response, or
/// has given up.
#[derive(Debug)]
pub(crate) struct Number {
    session: Arc<Session>,
    sequence: u64,
}

impl Number {
    /// Value of the `spine-request` metadata.
    pub(crate) fn metadata(&self) -> MetadataValue<Ascii> {
        let answered = self.session.numbers().answered_up_to();
        let text = format!("{}:{}:{answered}", self.session.id, self.sequence);
        MetadataValue::try_from(text).expect("digits and colons can be sent")
    }
}

impl Drop for Number {
    fn drop(&mut self) {
        self.session.numbers().out.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn later() -> Instant {
        Instant::now() + Duration::from_mins(1)
    }

    async fn number(sessions: &Sessions, id: u64) -> Option<Number> {
        sessions.number(later(), async { Ok(id) }).await.unwrap()
    }

    fn text(number: &Number) -> String {
        number.metadata().to_str().unwrap().to_owned()
    }

    #[tokio::test]
    async fn all_numbers_below_the_first_unanswered_one_are_acknowledged() {
        let sessions = Sessions::default();
        let one = number(&sessions, 7).await.unwrap();
        let two = number(&sessions, 8).await.unwrap();
        let three = number(&sessions, 8).await.unwrap();
        assert_eq!(text(&three), "7:3:0");
        drop(two);
        assert_eq!(text(&three), "7:3:0");
        drop(one);
        assert_eq!(text(&three), "7:3:2");
    }

    #[tokio::test]
    async fn the_number_of_unanswered_writes_is_limited() {
        let sessions = Sessions::default();
        let mut out = Vec::new();
        for _ in 0..NUMBERS_OUT_MAX {
            out.push(number(&sessions, 7).await.unwrap());
        }
        assert!(number(&sessions, 7).await.is_none());
        drop(out.remove(0));
        assert!(number(&sessions, 7).await.is_some());
    }

    #[tokio::test]
    async fn a_lost_session_is_replaced_once() {
        let sessions = Sessions::default();
        let (one, two) = (number(&sessions, 7).await.unwrap(), number(&sessions, 7).await.unwrap());
        sessions.gone(one, later()).await;
        assert_eq!(text(&number(&sessions, 9).await.unwrap()), "9:1:0");
        sessions.gone(two, later()).await;
        let next = number(&sessions, 10).await.unwrap();
        assert!(text(&next).starts_with("9:"), "the session of another number is still open");
    }
}
