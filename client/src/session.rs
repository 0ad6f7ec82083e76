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
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tonic::metadata::{Ascii, MetadataValue};

use crate::{
    error::{Error, Result},
    limits::NUMBERS_OUT_MAX,
};

/// Time for which other calls wait for the one that opens the session. Its future may no longer be polled.
const OPENING_MAX: Duration = Duration::from_secs(1);

/// Request session of a pool, opened when it is first needed.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    /// A call opens a session. Simultaneous calls wait for it until this time, and then one of them tries too.
    Opening(Instant),
    Open(Arc<Session>),
}

impl Sessions {
    /// Assigns the next number to a write that ends at `until`; `None` if too many are in use. `open` opens a session
    /// if there is none, and must end by itself at `until`.
    pub(crate) async fn number(
        &self,
        until: Instant,
        open: impl Future<Output = Result<u64>>,
    ) -> Result<Option<Number>> {
        let session = match self.current() {
            Some(session) => session,
            None => self.open(until, open).await?,
        };
        Ok(session.number(until))
    }

    /// Records that the cluster doesn't know the session of this number. The next number belongs to a new
    /// session.
    pub(crate) fn gone(&self, number: &Number) {
        self.close_if(|state| matches!(state, State::Open(open) if Arc::ptr_eq(open, &number.session)));
    }

    fn current(&self) -> Option<Arc<Session>> {
        match &*self.state.borrow() {
            State::Open(session) => Some(session.clone()),
            State::Closed | State::Opening(_) => None,
        }
    }

    async fn open(&self, until: Instant, open: impl Future<Output = Result<u64>>) -> Result<Arc<Session>> {
        let mut changes = self.state.subscribe();
        let _opening = loop {
            if let Some(session) = self.current() {
                return Ok(session);
            }
            match self.begin_opening() {
                Ok(opening) => break opening,
                Err(again) => drop(timeout_at(again.min(until), changes.changed()).await),
            }
            if Instant::now() >= until {
                return Err(Error::Unreachable("no request session was opened in time".into()));
            }
        };
        let by_another = async {
            loop {
                if let Some(session) = self.current() {
                    break session;
                }
                let _ = changes.changed().await;
            }
        };
        let mut session = tokio::select! {
            biased;
            session = by_another => return Ok(session),
            id = open => Session::new(id?),
        };
        self.state.send_modify(|state| match state {
            State::Open(earlier) => session = earlier.clone(),
            State::Closed | State::Opening(_) => *state = State::Open(session.clone()),
        });
        Ok(session)
    }

    /// Makes the caller the one that opens the session, or returns when it should look again.
    fn begin_opening(&self) -> Result<Opening<'_>, Instant> {
        let now = Instant::now();
        let mut again = None;
        self.state.send_if_modified(|state| {
            match *state {
                State::Open(_) => again = Some(now),
                State::Opening(ends) if now < ends => again = Some(ends),
                State::Closed | State::Opening(_) => *state = State::Opening(now + OPENING_MAX),
            }
            false
        });
        again.map_or_else(|| Ok(Opening { sessions: self, ends: now + OPENING_MAX }), Err)
    }

    fn close_if(&self, applies: impl FnOnce(&State) -> bool) {
        self.state.send_if_modified(|state| {
            let closes = applies(state);
            if closes {
                *state = State::Closed;
            }
            closes
        });
    }
}

/// Turn of a call to open the session. If the call fails or is cancelled, the next one takes over at once.
struct Opening<'a> {
    sessions: &'a Sessions,
    ends: Instant,
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        self.sessions.close_if(|state| matches!(state, State::Opening(ends) if *ends == self.ends));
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
    /// Assigned numbers without a response, with the deadlines of their writes. All numbers below the first of them
    /// are answered.
    out: BTreeMap<u64, Instant>,
}

impl Session {
    fn new(id: u64) -> Arc<Self> {
        let numbers = SequenceNumbers { next: 1, out: BTreeMap::new() };
        Arc::new(Self { id, numbers: Mutex::new(numbers) })
    }

    fn number(self: &Arc<Self>, until: Instant) -> Option<Number> {
        let mut numbers = self.numbers();
        let sequence = numbers.next;
        while sequence - numbers.answered_up_to() > NUMBERS_OUT_MAX {
            // A future that is neither polled nor dropped must not keep all later writes from getting a number.
            numbers.out.first_entry().filter(|first| *first.get() < Instant::now())?.remove();
        }
        numbers.next += 1;
        numbers.out.insert(sequence, until);
        Some(Number { session: self.clone(), sequence })
    }

    /// Locks the numbers. A poisoned lock is safe to use, because no code panics while it holds it.
    fn numbers(&self) -> std::sync::MutexGuard<'_, SequenceNumbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SequenceNumbers {
    fn answered_up_to(&self) -> u64 {
        self.out.keys().next().unwrap_or(&self.next) - 1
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
    use std::{future::pending, pin::pin};

    use futures::poll;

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
        sessions.gone(&one);
        assert_eq!(text(&number(&sessions, 9).await.unwrap()), "9:1:0");
        sessions.gone(&two);
        let next = number(&sessions, 10).await.unwrap();
        assert!(text(&next).starts_with("9:"), "the session of another number is still open");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_is_no_longer_polled_holds_up_no_other() {
        let sessions = Sessions::default();
        let mut forgotten = pin!(sessions.number(later(), pending()));
        assert!(poll!(&mut forgotten).is_pending());
        let (one, two) = tokio::join!(number(&sessions, 7), number(&sessions, 8));
        assert!(Arc::ptr_eq(&one.as_ref().unwrap().session, &two.unwrap().session));

        tokio::time::sleep_until(later() + OPENING_MAX).await;
        for _ in 0..NUMBERS_OUT_MAX * 2 {
            assert!(number(&sessions, 7).await.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_write_opens_the_session_of_a_cancelled_one() {
        let (sessions, began) = (Sessions::default(), Instant::now());
        let mut cancelled = Box::pin(sessions.number(later(), pending()));
        let mut next = pin!(number(&sessions, 7));
        assert!(poll!(&mut cancelled).is_pending() && poll!(&mut next).is_pending());
        drop(cancelled);
        assert_eq!((text(&next.await.unwrap()), began.elapsed()), ("7:1:0".into(), Duration::ZERO));
    }
}
