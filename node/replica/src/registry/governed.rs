//! Authorizer of the leader, the report of refusals, and writes whose credential the leader can't verify yet.
//!
//! The server that receives a write with a client's number checks that the session is this client's, because an entry
//! can't tell who chose the number. A repeated request needs the rights of its first attempt. Invariant: no client
//! names a server's session.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use spine_core::{
    Dialect, Rejection, RequestId, State,
    access::{Authorization, Reason, Refusal},
};
use spine_registry::{
    Consistency, Context, Error, Registry,
    access::{AccessControl, RefusalObserver, Sender, Write},
    registry::Credential,
};
use tokio::time::{Instant, sleep};

use super::{
    NodeRegistry,
    admission::{Authorized, Authorizer},
    ask::{Envelope, Pending, PendingRequest},
    requester::Requester,
};
use crate::{limits, metrics_sink::NodeMetrics, world::clock::Clock};

/// Shortest time between two log lines about the same credential and reason.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// Time in which the leader fetches the keys of an issuer, if that answers: one request for the configuration
/// of a provider, and one for the keys.
const KEYS_WITHIN: Duration = Duration::from_secs(2 * limits::LOGIN_TIME_MAX.as_secs());
/// First pause before a write is sent again to a leader that fetches keys. It doubles each time.
const KEYS_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// Authorizes writes by the governance tables.
#[derive(Debug)]
pub(super) struct GovernanceAuthorizer(pub(super) Arc<AccessControl>);

impl Authorizer for GovernanceAuthorizer {
    fn authorize(
        &self,
        requester: &Requester,
        write: Write<'_>,
        id: Option<RequestId>,
        state: &State,
    ) -> Result<Authorization, Rejection> {
        self.0.authorize_numbered(state, requester.into(), write, id)
    }
}

impl<'a> From<&'a Requester> for Sender<'a> {
    fn from(requester: &'a Requester) -> Self {
        Self {
            credential: requester.credential.as_ref(),
            dialect: requester.dialect,
            peer: requester.address.as_ref(),
        }
    }
}

impl NodeRegistry {
    /// Checks that the request session that a client names is its own. In a server's session it could store
    /// outcomes under the numbers of other clients' writes, which would then be answered without being
    /// applied.
    pub(super) async fn check_named_session(&self, cx: &Context) -> Result<(), Error> {
        let Some(RequestId { session, .. }) = cx.request.filter(|_| !cx.dialect.is_cluster()) else {
            return Ok(());
        };
        let mut state = self.hub().newest();
        // The id of a session is the index of its opening, which another server may have answered.
        if session.0 > state.index().0 {
            let cx = Context { consistency: Consistency::Linearizable, ..cx.clone() };
            state = self.view(&cx).await?;
        }
        state.check_clients_session(session)?;
        let author = self.access.author(&state, Sender::from(cx));
        Ok(state.check_session_owner(session, &author)?)
    }

    /// Submits a request of this node's own client, and waits for the answer.
    ///
    /// Another node that leads may lack the keys with which this one has verified the client's JWT. It
    /// refuses the request then, without proposing it, and begins to fetch them. So the request is sent again
    /// until it has them.
    pub(super) async fn submit_retrying_for_jwt_keys<Q: Authorized + Clone, A>(
        &self,
        content: Q,
        envelope: Envelope,
    ) -> Result<A, Error>
    where
        PendingRequest: From<Pending<Q, A>>,
    {
        let watched = self.watched(envelope.requester.fails_fast);
        let credential = envelope.requester.credential.clone();
        let accepted_here =
            |credential: &Credential| self.access.accepts_identity(&self.hub().newest(), credential);
        let Some(credential) = credential.filter(accepted_here) else {
            return self.submit(content, envelope)?.answer(watched).await;
        };
        let last = envelope.deadline.min(Instant::now() + KEYS_WITHIN);
        let mut pause = KEYS_AGAIN_AFTER;
        loop {
            let answer = self.submit(content.clone(), envelope.clone())?.answer(watched).await;
            let may_lack_keys = answer.as_ref().is_err_and(is_about_keys);
            if !may_lack_keys || Instant::now() + pause >= last || !accepted_here(&credential) {
                return answer;
            }
            sleep(pause).await;
            pause *= 2;
        }
    }
}

/// True for the refusal of a JWT by a server that lacks the keys of its issuer, or only has older ones.
fn is_about_keys(error: &Error) -> bool {
    let Error::Refused(Rejection::Forbidden(refusal)) = error else {
        return false;
    };
    matches!(refusal.reason, Reason::KeysUnavailable | Reason::UnacceptableJwt)
}

/// Counts all refusals, and logs them by the public id of the credential. A client that repeats a refused
/// request gets a line every ten seconds.
pub(super) struct RefusalLog {
    pub(super) metrics: Arc<dyn NodeMetrics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) logged: Mutex<HashMap<(Arc<str>, Reason), Duration>>,
}

impl fmt::Debug for RefusalLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefusalLog").finish_non_exhaustive()
    }
}

impl RefusalLog {
    pub(super) fn new(metrics: Arc<dyn NodeMetrics>, clock: Arc<dyn Clock>) -> Self {
        Self { metrics, clock, logged: Mutex::default() }
    }

    fn is_due(&self, refusal: &Refusal) -> bool {
        let now = self.clock.monotonic();
        let key = (refusal.principal.clone(), refusal.reason);
        let mut logged = self.logged.lock();
        if logged.get(&key).is_some_and(|last| now < *last + LOGGED_EVERY) {
            return false;
        }
        if logged.len() >= limits::REFUSALS_REMEMBERED_MAX {
            logged.clear();
        }
        logged.insert(key, now);
        true
    }
}

impl RefusalObserver for RefusalLog {
    fn refused(&self, refusal: &Refusal, dialect: Dialect, is_dry_run: bool) {
        self.metrics.forbidden(refusal.reason, is_dry_run);
        if !self.is_due(refusal) {
            return;
        }
        let outcome = if is_dry_run { "would be refused" } else { "is refused" };
        tracing::warn!(
            accessor = &*refusal.principal,
            dialect = dialect.as_str(),
            "a request {outcome}: {refusal}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{metrics_sink::Uncounted, world::clock::OsClock};

    #[test]
    fn a_repeated_refusal_is_logged_once_in_a_while() {
        let log = RefusalLog::new(Arc::new(Uncounted), Arc::new(OsClock));
        let refusal = |principal: &str, reason| Refusal { reason, principal: principal.into(), need: None };
        assert!(log.is_due(&refusal("a", Reason::Expired)));
        assert!(!log.is_due(&refusal("a", Reason::Expired)));
        assert!(log.is_due(&refusal("a", Reason::NoRule)));
        assert!(log.is_due(&refusal("b", Reason::Expired)));
        for number in 0..2 * limits::REFUSALS_REMEMBERED_MAX {
            log.is_due(&refusal(&number.to_string(), Reason::Expired));
            assert!(log.logged.lock().len() <= limits::REFUSALS_REMEMBERED_MAX);
        }
    }
}
