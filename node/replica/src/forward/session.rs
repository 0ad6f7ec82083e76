//! Request session of this node. It numbers the requests of the node's clients, so that a request that is
//! sent twice is applied once.
//!
//! A session is opened by a log entry, once in a node's life unless it is lost. The replicated state keeps at
//! most [`SESSION_OUTCOMES_MAX`] outcomes that the node hasn't acknowledged, so no more numbers are in use at
//! once. While another node leads, further requests wait, as they would for room in a message. While this
//! node leads, they are proposed without a number.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use spine_core::{RequestId, SessionId, limits::SESSION_OUTCOMES_MAX};

/// A session and its numbers in use.
#[derive(Debug)]
pub struct Session {
    id: SessionId,
    /// Set once the replicated state no longer knows the session.
    ended: AtomicBool,
    numbers: Mutex<IssuedNumbers>,
}

#[derive(Debug)]
struct IssuedNumbers {
    next: u64,
    /// Numbers that were issued and not answered. Everything below the first of them is answered.
    unanswered: BTreeSet<u64>,
}

impl IssuedNumbers {
    fn answered_up_to(&self) -> u64 {
        self.unanswered.first().unwrap_or(&self.next) - 1
    }
}

impl Session {
    /// Creates the session that was opened as `id`.
    pub fn new(id: SessionId) -> Arc<Self> {
        let numbers = Mutex::new(IssuedNumbers { next: 1, unanswered: BTreeSet::new() });
        let ended = AtomicBool::new(false);
        Arc::new(Self { id, ended, numbers })
    }

    /// Id of the session.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Records that the replicated state no longer knows the session. Returns whether that is new.
    pub fn end(&self) -> bool {
        !self.ended.swap(true, Ordering::Relaxed)
    }

    /// Returns whether the session is known to have ended in the replicated state.
    pub fn is_over(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Issues the next number; `None` while too many are in use.
    pub fn number(self: &Arc<Self>) -> Option<Number> {
        let mut numbers = self.numbers.lock();
        let sequence = numbers.next;
        if sequence - numbers.answered_up_to() > SESSION_OUTCOMES_MAX as u64 {
            return None;
        }
        numbers.next += 1;
        numbers.unanswered.insert(sequence);
        Some(Number { session: self.clone(), sequence })
    }
}

/// Number of a request. It counts as answered when this is dropped: the client has its answer, or has given
/// up. A copy of the request that is still in transit may be applied until the state learns of that, and not
/// afterwards.
#[derive(Debug)]
pub struct Number {
    session: Arc<Session>,
    sequence: u64,
}

impl Number {
    /// Request id to send along.
    pub fn id(&self) -> RequestId {
        RequestId {
            session: self.session.id,
            sequence: self.sequence,
            answered_up_to: self.session.numbers.lock().answered_up_to(),
        }
    }

    /// Session of the number.
    pub fn session(&self) -> &Session {
        &self.session
    }
}

impl Drop for Number {
    fn drop(&mut self) {
        self.session.numbers.lock().unanswered.remove(&self.sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(number: &Number) -> (u64, u64) {
        (number.id().sequence, number.id().answered_up_to)
    }

    #[test]
    fn everything_below_the_first_number_in_use_is_answered() {
        let session = Session::new(SessionId(7));
        let [one, two, three] = [(); 3].map(|()| session.number().unwrap());
        assert_eq!([ids(&one), ids(&two), ids(&three)], [(1, 0), (2, 0), (3, 0)]);
        drop(two);
        assert_eq!(ids(&three), (3, 0));
        drop(one);
        assert_eq!(ids(&three), (3, 2));
        drop(three);
        assert_eq!(ids(&session.number().unwrap()), (4, 3));
    }

    #[test]
    fn no_more_numbers_are_in_use_than_outcomes_are_kept() {
        let session = Session::new(SessionId(7));
        let mut unanswered: Vec<_> = (0..SESSION_OUTCOMES_MAX).map(|_| session.number().unwrap()).collect();
        assert!(session.number().is_none());
        // The oldest number counts: while it is in use, the state keeps all outcomes after it.
        drop(unanswered.pop());
        assert!(session.number().is_none());
        drop(unanswered.remove(0));
        assert_eq!(session.number().unwrap().id().sequence, SESSION_OUTCOMES_MAX as u64 + 1);
    }
}
