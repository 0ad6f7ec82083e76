//! Life cycle of request sessions, and who may use them.
//!
//! A session belongs to the client that opened it. A server numbers the writes of all its clients in a
//! session of its own, so an entry can't tell whether the server or the client chose that number. The server
//! that receives a request can: it lets a client name only sessions of clients
//! ([`State::check_clients_session`]).
//!
//! Before feature level 8, owners aren't replicated. Each server knows those of the sessions whose opening it
//! has applied since its start, and uses them only for refusals before a request is proposed.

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
    replay,
    time::Ttl,
    writer::Writer,
};

/// Result of looking up a request in its session.
pub(super) enum Recalled {
    /// The request was applied before, with this outcome.
    Repeated(Applied),
    /// The request is new. It has its needs if they are stored with its outcome: a client may send any
    /// command under a used number, with any of its credentials. A server only ever repeats the same request.
    New(Option<Vec<Need>>),
}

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
        self.is_authors_session(id, author).map(drop)
    }

    /// True if a client's session is that of the author, and false if it is no client's. Fails for another
    /// client's.
    fn is_authors_session(&self, id: SessionId, author: &RequestAuthor) -> Result<bool, Rejection> {
        match self.sessions.owner(id) {
            None | Some(Owner::Cluster) => Ok(false),
            Some(owner) if Owner::of(author, &self.governance).acts_for(owner) => Ok(true),
            Some(_) => Err(Rejection::UnknownSession(id)),
        }
    }

    /// Needs of the request that an author has sent under this id before. None for another author, because a
    /// refusal names the need.
    pub(crate) fn needs_of_outcome(&self, id: &RequestId, author: &RequestAuthor) -> &[Need] {
        let needs = self.sessions.needs(id);
        if needs.is_empty() || self.check_session_owner(id.session, author).is_err() {
            return &[];
        }
        needs
    }

    /// True if a request with this id was applied, so that repeating it changes nothing.
    pub fn has_applied(&self, id: &RequestId) -> bool {
        matches!(self.sessions.recall(id), Ok(Some(_)) | Err(Rejection::AnsweredBefore { .. }))
    }

    /// Looks up a request in its session.
    pub(super) fn recall(&self, request: &Request) -> Result<Recalled, Rejection> {
        let Some(id) = &request.id else {
            return Ok(Recalled::New(None));
        };
        let author = &request.authorization.author;
        let is_clients =
            self.had(replay::SESSIONS_HAVE_OWNERS) && self.is_authors_session(id.session, author)?;
        let Some(applied) = self.sessions.recall(id)? else {
            let needs = || Needs::at_apply(&request.authorization, self).command(&request.command);
            return Ok(Recalled::New((is_clients && self.is_governed()).then(needs)));
        };
        let needs = self.sessions.needs(id);
        if !needs.is_empty() {
            self.check_authorization(&request.authorization, || needs)?;
        }
        Ok(Recalled::Repeated(applied))
    }

    pub(super) fn open_session(&mut self, w: &Writer, author: &RequestAuthor) -> Result<Outcome, Rejection> {
        let id = SessionId(w.index.0);
        let limit = if author.dialect == Dialect::Internal || !self.had(replay::SESSIONS_RESERVED_FOR_SERVERS)
        {
            limits::SESSIONS_MAX
        } else {
            limits::CLIENT_SESSIONS_MAX
        };
        if self.sessions.rows.len() >= limit {
            self.evict_session(limit)?;
        }
        self.sessions.open(id);
        if self.had(replay::SESSIONS_HAVE_OWNERS) {
            self.sessions.owners.put(id, Owner::of(author, &self.governance));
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

    /// Closes the least recently used session to make room for a new one. Fails if a retry may still use that
    /// session.
    fn evict_session(&mut self, limit: usize) -> Result<(), Rejection> {
        let (ends, oldest) = self.sessions.oldest().expect("the number of sessions is at its limit");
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

/// Form in which the needs of a request are stored with its outcome.
pub(super) fn needs_to_keep(needs: Vec<Need>, authorization: &Authorization) -> Vec<Need> {
    if codec::encoded_len(&needs) <= limits::SESSION_OUTCOME_BYTES_MAX as u64 {
        return needs;
    }
    // The authorized intervals include all of the needs, and are usually few.
    let need = |range: &AuthorizedRange| Need {
        resource: range.resource,
        names: NamePattern::of(range.names.clone()),
        access: range.access,
    };
    authorization.ranges.iter().map(need).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        access::{AccessSettings, Mode},
        command::{Command, Guard, LeaseGrant, Put, Repeat},
        id::{Index, LeaseId},
        time::WallTime,
        work::visits,
    };

    /// Rows that a client's request visits because it is numbered in a session of `opener`. Its needs name
    /// `keys` keys, for which it isn't authorized.
    fn visits_of_numbering(opener: Dialect, keys: usize) -> u64 {
        let (mut state, lease) = (State::new().with_newest_rules(), LeaseId(1));
        let put = |number: usize| {
            Command::Put(Put {
                key: number.to_string().into(),
                value: "".into(),
                flags: 0,
                lease: Some(lease),
                guard: Guard::Always,
                repeat: Repeat::Write,
            })
        };
        let (id, ttl) = (lease, Ttl::seconds(60));
        let commands = [Command::LeaseGrant(LeaseGrant { id, ttl })];
        for command in commands.into_iter().chain((0..keys).map(put)) {
            let (applied, _) = state.apply_request(&Request::internal(command), WallTime(0));
            applied.result.unwrap();
        }
        let w = Writer::new(state.index, state.time, WallTime(0));
        state.open_session(&w, &RequestAuthor::new(opener, None)).unwrap();
        let settings = AccessSettings { mode: Mode::Writes, ..AccessSettings::default() };
        state.governance.set_settings(Index(0), settings);

        let mut request = Request::internal(Command::LeaseRevoke(lease));
        request.authorization = RequestAuthor::default().into();
        let visited =
            |request: &Request| visits::during(|| state.clone().apply_request(request, WallTime(0))).1;
        let unnumbered = visited(&request);
        request.id = Some(RequestId { session: SessionId(w.index.0), sequence: 1, answered_up_to: 0 });
        visited(&request) - unnumbered
    }

    #[test]
    fn needs_and_owner_of_a_numbered_request_are_looked_up_once() {
        let visited = [Dialect::Consul, Dialect::Internal]
            .map(|opener| [1, 2].map(|keys| visits_of_numbering(opener, keys)));
        assert_eq!(visited, [[7, 7], [7, 7]]);
    }
}
