//! Life cycle of request sessions, and who may use them.
//!
//! A session belongs to the client that opened it. A server numbers the writes of all its clients in a session of its own,
//! so an entry can't tell whether the server or the client chose that number. The server that receives a request can:
//! it lets a client name only sessions of clients ([`State::check_clients_session`]).
//!
//! Under rules before 8, owners aren't replicated. Each server knows those of the sessions whose opening it has applied
//! since its start, and uses them only for refusals before a request is proposed.

use super::State;
use crate::{
    access::{Authorization, AuthorizedRange, NamePattern, Need, Needs, Owner, RequestAuthor},
    codec,
    command::{Dialect, Request, RequestId},
    deadline::DeadlineKey,
    dedup::Sessions,
    id::SessionId,
    limits,
    outcome::{Applied, Outcome, Rejection},
    rules::{SESSIONS_HAVE_OWNERS, SESSIONS_RESERVED_FOR_SERVERS},
    time::Ttl,
    writer::Writer,
};

impl State {
    /// Checks that a client has opened the session that a client names.
    ///
    /// # Errors
    /// [`Rejection::UnknownSession`], also if this server doesn't know the owner.
    pub fn check_clients_session(&self, id: SessionId) -> Result<(), Rejection> {
        match self.sessions.owner(id) {
            None | Some(Owner::Cluster) => Err(Rejection::UnknownSession(id)),
            Some(_) => Ok(()),
        }
    }

    /// Checks that a session isn't that of another client.
    ///
    /// # Errors
    /// [`Rejection::UnknownSession`], so that the client opens one of its own.
    pub fn check_session_owner(&self, id: SessionId, author: &RequestAuthor) -> Result<(), Rejection> {
        match self.sessions.owner(id) {
            None | Some(Owner::Cluster) => Ok(()),
            Some(owner) if Owner::of(author, &self.governance).acts_for(owner) => Ok(()),
            Some(_) => Err(Rejection::UnknownSession(id)),
        }
    }

    /// Needs of the request that an author has sent under this id before. None for another author, because a refusal
    /// names the need.
    pub(crate) fn needs_of_outcome(&self, id: &RequestId, author: &RequestAuthor) -> &[Need] {
        let needs = self.sessions.needs(id);
        if needs.is_empty() || self.check_session_owner(id.session, author).is_err() {
            return &[];
        }
        needs
    }

    /// Looks up the outcome of a request's first application. `None` if the request is new.
    pub(super) fn recall(
        &self,
        id: &RequestId,
        authorization: &Authorization,
    ) -> Result<Option<Applied>, Rejection> {
        if self.rules >= SESSIONS_HAVE_OWNERS {
            self.check_session_owner(id.session, &authorization.author)?;
        }
        let applied = self.sessions.recall(id)?;
        if applied.is_some() && !self.sessions.needs(id).is_empty() {
            self.check_authorization(authorization, || self.sessions.needs(id).to_vec())?;
        }
        Ok(applied)
    }

    /// Needs that are stored with the outcome of a request. A client may send any command under a used number, with any
    /// of its credentials. A server only ever repeats the same request.
    pub(super) fn needs_to_keep(&self, request: &Request) -> Vec<Need> {
        let is_clients = |id: RequestId| self.check_clients_session(id.session).is_ok();
        if self.rules < SESSIONS_HAVE_OWNERS || !self.is_governed() || !request.id.is_some_and(is_clients) {
            return Vec::new();
        }
        let needs = Needs::at_apply(&request.authorization.author, self).command(&request.command);
        if codec::encoded_len(&needs) <= limits::SESSION_OUTCOME_BYTES_MAX as u64 {
            return needs;
        }
        // The authorized intervals include all of the needs, and are usually few.
        let need = |range: &AuthorizedRange| Need {
            resource: range.resource,
            names: NamePattern::of(range.names.clone()),
            access: range.access,
        };
        request.authorization.ranges.iter().map(need).collect()
    }

    pub(super) fn open_session(&mut self, w: &Writer, author: &RequestAuthor) -> Result<Outcome, Rejection> {
        let id = SessionId(w.index.0);
        let limit = if author.dialect == Dialect::Internal || self.rules < SESSIONS_RESERVED_FOR_SERVERS {
            limits::SESSIONS_MAX
        } else {
            limits::CLIENT_SESSIONS_MAX
        };
        if self.sessions.rows.len() >= limit {
            self.evict_session(limit)?;
        }
        self.sessions.open(id);
        let owner = Owner::of(author, &self.governance);
        if self.rules >= SESSIONS_HAVE_OWNERS {
            self.sessions.owners.put(id, owner);
        } else {
            self.sessions.local_owners.insert(id, owner);
        }
        self.extend_session(id);
        Ok(Outcome::SessionOpened(id))
    }

    /// Extends a session. It is now the most recently used one.
    pub(super) fn extend_session(&mut self, id: SessionId) {
        let key = DeadlineKey::Session(id);
        let ends = self.time.after(limits::SESSION_IDLE);
        let before = self.deadlines.get(&key);
        // The requests of one entry share its time.
        if before != Some(ends) {
            self.sessions.set_deadline(id, before, ends);
            self.deadlines.set(key, ends);
        }
    }

    /// Closes the least recently used session to make room for a new one. Fails if a retry may still use that session.
    fn evict_session(&mut self, limit: usize) -> Result<(), Rejection> {
        let (ends, oldest) = self
            .sessions
            .oldest()
            .expect("the number of sessions is at its limit");
        let idle = Ttl(limits::SESSION_IDLE.0.saturating_sub(ends.since(self.time).0));
        if idle < limits::SESSION_REPLACEABLE_AFTER {
            return Err(Rejection::too_many("request sessions", limit));
        }
        self.deadlines.clear(&DeadlineKey::Session(oldest));
        self.sessions.close(oldest, ends);
        Ok(())
    }

    /// Ends all sessions. Clients and servers open new ones with their next writes.
    pub(crate) fn end_sessions(&mut self) {
        let Sessions { rows, .. } = std::mem::take(&mut self.sessions);
        for (id, _) in rows.iter() {
            self.deadlines.clear(&DeadlineKey::Session(*id));
        }
    }
}
