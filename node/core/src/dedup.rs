//! Request sessions, by which requests are applied exactly once.
//!
//! A client opens a session through the log and numbers its requests. A request may be sent again, through
//! another node or after a lost response. It is not applied again then: it gets the outcome of its first
//! application. Outcomes are dropped once the client acknowledges them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    access::{Need, Owner},
    codec,
    command::RequestId,
    id::{Index, SessionId},
    limits,
    outcome::{Applied, Outcome, Rejection},
    table::Table,
    time::Time,
    tree::{Stamped, Tree},
};

/// Request session. Its outcomes are separate rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Highest sequence number up to which the client has received all responses.
    pub answered_up_to: u64,
}

impl Stamped for Session {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Applied {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for [Need] {
    fn index(&self) -> Index {
        Index(0)
    }
}

/// Table of request sessions. `by_deadline` is derived. Each use moves a session's deadline to a fixed time
/// from now, so the least recently used session has the earliest deadline.
///
/// Outcomes are separate rows, because a server that forwards its clients' requests keeps a thousand of them
/// in one session, and each request writes one.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    pub(crate) rows: Table<SessionId, Session>,
    /// Outcomes of the requests after `answered_up_to`, by sequence number.
    pub(crate) outcomes: Table<(SessionId, u64), Applied>,
    /// Needs of the requests that have these outcomes, in the sessions of clients. Since level 8.
    pub(crate) outcome_needs: Table<(SessionId, u64), Arc<[Need]>>,
    /// Owners, since level 8.
    pub(crate) owners: Table<SessionId, Owner>,
    by_deadline: Tree<(Time, SessionId), ()>,
}

impl Sessions {
    /// Opens a session.
    pub(crate) fn open(&mut self, id: SessionId) {
        self.rows.put(id, Session::default());
    }

    /// Owner of an open session, if this server knows it.
    pub(crate) fn owner(&self, id: SessionId) -> Option<&Owner> {
        self.owners.get(&id)
    }

    /// Needs that are stored with the outcome of a request.
    pub(crate) fn needs(&self, request: &RequestId) -> &[Need] {
        let needs = self.outcome_needs.get(&(request.session, request.sequence));
        needs.map_or(&[], |needs| needs)
    }

    /// Moves a session in the order of deadlines.
    pub(crate) fn set_deadline(&mut self, id: SessionId, from: Option<Time>, to: Time) {
        if from == Some(to) {
            return;
        }
        if let Some(from) = from {
            self.by_deadline.remove(&(from, id));
        }
        self.by_deadline.insert((to, id), ());
    }

    /// Least recently used session, with its deadline.
    pub(crate) fn oldest(&self) -> Option<(Time, SessionId)> {
        self.by_deadline.first().map(|(key, ())| *key)
    }

    /// Looks up the outcome of a request's first application. `None` if the request is new.
    pub(crate) fn recall(&self, request: &RequestId) -> Result<Option<Applied>, Rejection> {
        let session = self.rows.get(&request.session).ok_or(Rejection::UnknownSession(request.session))?;
        if request.sequence == 0 {
            return Err(Rejection::invalid("sequence numbers begin at 1"));
        }
        if request.sequence <= session.answered_up_to {
            return Err(Rejection::AnsweredBefore { session: request.session, sequence: request.sequence });
        }
        if let Some(applied) = self.outcomes.get(&(request.session, request.sequence)) {
            return Ok(Some(applied.clone()));
        }
        // Outcomes that remain after the acknowledgement in this request. An acknowledgement makes room only
        // if it covers a stored outcome.
        let unanswered =
            (request.session, request.acknowledged().saturating_add(1))..=(request.session, u64::MAX);
        if self.outcomes.count(unanswered) >= limits::SESSION_OUTCOMES_MAX {
            return Err(Rejection::session_is_full());
        }
        Ok(None)
    }

    /// Stores the outcome of a request that [`Sessions::recall`] found to be new, and drops acknowledged
    /// outcomes.
    pub(crate) fn remember(&mut self, request: &RequestId, applied: &Applied, needs: Vec<Need>) {
        let Some(session) = self.rows.get(&request.session).copied() else {
            return;
        };
        let answered_up_to = session.answered_up_to.max(request.acknowledged());
        if answered_up_to > session.answered_up_to {
            self.rows.put(request.session, Session { answered_up_to });
            self.forget(request.session, answered_up_to);
        }
        let Some(kept) = outcome_to_keep(applied, &needs) else {
            return;
        };
        let key = (request.session, request.sequence);
        if !needs.is_empty() && kept.result != Ok(Outcome::AlreadyApplied) {
            self.outcome_needs.put(key, needs.into());
        }
        self.outcomes.put(key, kept);
    }

    pub(crate) fn close(&mut self, id: SessionId, deadline: Time) {
        self.rows.remove(&id);
        self.owners.remove(&id);
        self.by_deadline.remove(&(deadline, id));
        self.forget(id, u64::MAX);
    }

    fn forget(&mut self, id: SessionId, up_to: u64) {
        let known = self.outcomes.range((id, 0)..=(id, up_to));
        let known: Vec<_> = known.map(|(key, _)| *key).collect();
        for key in known {
            self.outcomes.remove(&key);
            self.outcome_needs.remove(&key);
        }
    }
}

impl Rejection {
    /// Rejection of a request whose session has no room for another outcome.
    pub fn session_is_full() -> Self {
        Self::too_many("unanswered requests in a session", limits::SESSION_OUTCOMES_MAX)
    }
}

impl RequestId {
    /// Acknowledged sequence number, limited to numbers below this request's own.
    fn acknowledged(&self) -> u64 {
        self.answered_up_to.min(self.sequence.saturating_sub(1))
    }
}

/// Form in which an outcome is stored. If a success or its needs are too large, only the fact that it was
/// applied is kept. A rejection that is too large isn't stored at all: it wrote nothing, so a repeat can be
/// executed again.
///
/// A request with an outdated authorization is authorized afresh and proposed again under the same number, so
/// its rejection isn't its outcome.
fn outcome_to_keep(applied: &Applied, needs: &[Need]) -> Option<Applied> {
    if let Err(Rejection::StaleAuthorization(_)) = applied.result {
        return None;
    }
    if codec::encoded_len(applied).max(codec::encoded_len(&needs)) <= limits::SESSION_OUTCOME_BYTES_MAX as u64
    {
        return Some(applied.clone());
    }
    applied.result.as_ref().ok()?;
    Some(Applied { index: applied.index, result: Ok(Outcome::AlreadyApplied) })
}
