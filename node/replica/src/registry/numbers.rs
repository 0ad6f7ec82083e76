//! Numbers of this node's own requests in its request session. With a number, a request that has lost its
//! leader can be sent again to any later one, and is applied once.
//!
//! Requests from another server have numbers of that server's session, and clients may number their requests
//! themselves. Both are left as they are.

use std::sync::Arc;

use spine_core::{Applied, Index, Outcome, Rejection, SessionId};

use super::ask::{PendingCommand, outcome_unknown};
use crate::forward::session::{Number, Session};

/// Request session of a node, opened when it is first needed. It is kept whether this node leads or another
/// one.
#[derive(Debug, Default)]
pub(super) struct RequestNumbering {
    session: Option<Arc<Session>>,
}

impl RequestNumbering {
    /// Present session; `None` if one has to be opened.
    pub(super) fn session(&mut self) -> Option<Arc<Session>> {
        if self.session.as_ref().is_some_and(|session| session.is_over()) {
            self.session = None;
        }
        self.session.clone()
    }

    /// Notes that the requested session is open.
    pub(super) fn opened(&mut self, id: SessionId) {
        tracing::debug!(%id, "requests are numbered in this session");
        self.session = Some(Session::new(id));
    }
}

/// Result of an attempt to open a session; `None` if it is not known.
pub(super) fn opened(applied: Applied) -> Option<Result<SessionId, Rejection>> {
    match applied.result {
        Ok(Outcome::SessionOpened(id)) => Some(Ok(id)),
        Ok(_) => None,
        Err(rejection) => Some(Err(rejection)),
    }
}

/// Gives numbers to the commands that need one, in their order, until none is free. Returns the number of
/// commands that are ready.
pub(super) fn number<'a>(
    batch: impl Iterator<Item = &'a mut PendingCommand>,
    session: &Arc<Session>,
) -> usize {
    let mut numbered = 0;
    for pending in batch {
        let needs = !pending.client.envelope.forwarded
            && pending.client.number.is_none()
            && pending.content.id.is_none();
        if needs {
            match session.number() {
                Some(number) => pending.client.number = Some(number),
                None => break,
            }
        }
        numbered += 1;
    }
    numbered
}

/// Sets the id under which a command is sent now.
pub(super) fn stamp_id(pending: &mut PendingCommand) {
    if let Some(number) = &pending.client.number {
        pending.content.id = Some(number.id());
    }
}

/// Next step for a command that has an answer.
pub(super) enum CommandFate {
    /// The answer belongs to the command.
    Final(PendingCommand, Applied),
    /// The command was not applied, and has to be sent again.
    Retry(PendingCommand),
    /// Its client has been answered already.
    AlreadyAnswered,
}

/// Decides whether an answer belongs to the command, or only says that this node's session is of no use any
/// more.
pub(super) fn command_fate(mut pending: PendingCommand, applied: Applied) -> CommandFate {
    if let Some(session) = pending.client.number.as_ref().map(Number::session)
        && let Some(fault) = session_fault(session.id(), pending.client.envelope.received_at, &applied)
    {
        if session.end() {
            tracing::info!(id = %session.id(), "the session of this node's requests {fault}; another one is opened");
        }
        if pending.client.is_uncertain() {
            // The session's memory of the first attempt is lost with it.
            pending.client.answer(Err(outcome_unknown()));
            return CommandFate::AlreadyAnswered;
        }
        pending.client.number = None;
        pending.content.id = None;
    } else if !matches!(applied.result, Err(Rejection::StaleAuthorization(_))) {
        return CommandFate::Final(pending, applied);
    }
    // Nothing was written. The leader authorizes the command again, with the rights of now.
    pending.client.not_proposed();
    CommandFate::Retry(pending)
}

/// Fault of this node's session that the answer to a request shows. All but the first mean that somebody else
/// has used the session.
fn session_fault(session: SessionId, received_at: Index, applied: &Applied) -> Option<&'static str> {
    match &applied.result {
        Err(Rejection::UnknownSession(id)) if *id == session => Some("has ended"),
        Err(Rejection::AnsweredBefore { .. }) => Some("has lost a number that is in use"),
        Err(rejection @ Rejection::TooMany { .. }) if *rejection == Rejection::session_is_full() => {
            Some("is full")
        }
        _ if applied.index <= received_at => Some("holds the outcome of another request"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_is_not_the_commands_own_ends_the_session() {
        let session = SessionId(3);
        let is_fault = |index, result| {
            let index = Index(index);
            session_fault(session, Index(10), &Applied { index, result }).is_some()
        };
        assert!(is_fault(11, Err(Rejection::UnknownSession(session))));
        assert!(is_fault(11, Err(Rejection::AnsweredBefore { session, sequence: 1 })));
        assert!(is_fault(11, Err(Rejection::session_is_full())));
        assert!(is_fault(10, Ok(Outcome::Compacted)));
        assert!(!is_fault(11, Ok(Outcome::Compacted)));
        assert!(!is_fault(11, Err(Rejection::Invalid("no".into()))));
    }
}
