//! Statements about a client's rights, for the agent of its host. The agent relies on them while no server
//! answers. They concern only the request's own credential, so they need no proof of the host.

use http::{HeaderValue, request::Parts};
use spine_core::{
    Dialect, NodeName,
    access::{Access, Need, Reason, Resource},
};
use spine_registry::{
    client_address,
    read::Read,
    registry::{Context, Registry},
};

use super::sender::{HOST, agents_need};
use crate::{
    call::HandlerResult,
    error::Failure,
    host::{RIGHTS, Right, Statement},
    limits::HOST_RIGHTS_ASKED_MAX,
};

/// Reasons for which a credential is refused whatever it asks for, and from wherever.
const ENDED: [Reason; 6] = [
    Reason::UnknownCredential,
    Reason::UnknownAuthority,
    Reason::AuthorityRevoked,
    Reason::Revoked,
    Reason::Expired,
    Reason::IssuedTooEarly,
];

/// Question of an agent about the credential of a request.
pub(crate) struct RightsQuestion {
    host: NodeName,
    asked: Vec<Right>,
    cx: Context,
}

impl RightsQuestion {
    /// `None` if the request has none that can be read. Boxed, so that other requests need no room for it.
    pub(crate) fn of(request: &Parts) -> Option<Box<Self>> {
        let mut asked: Vec<Right> = serde_json::from_slice(request.headers.get(RIGHTS)?.as_bytes()).ok()?;
        asked.truncate(HOST_RIGHTS_ASKED_MAX);
        let host = NodeName::parse(request.headers.get(HOST)?.to_str().ok()?).ok()?;
        let cx = Context {
            credential: crate::credential_of(&request.uri, &request.headers),
            peer: client_address::of(&request.extensions),
            ..Context::new(Dialect::Consul)
        };
        Some(Box::new(Self { host, asked, cx }))
    }

    /// Value of the response's header [`RIGHTS`].
    pub(crate) fn answer(&self, registry: &dyn Registry, result: &HandlerResult) -> Option<HeaderValue> {
        let view = registry.newest_view(&self.cx);
        // The leader may have refused the request by rules that this server doesn't have yet.
        let denied = match result {
            Err(Failure::Forbidden(refusal)) => refusal.need.as_ref(),
            Ok(_) | Err(_) => None,
        };
        let is_granted = |right: &&Right| {
            let need = self.need(right);
            denied != Some(&need) && view.explain(&need).allowed
        };
        let granted = self.asked.iter().filter(is_granted).cloned().collect();
        let has_ended = ENDED.contains(&view.explain(&self.need(&Right::Node)).reason);
        let statement = Statement { granted, expires: view.credential_expiry(), has_ended };
        HeaderValue::from_bytes(&serde_json::to_vec(&statement).ok()?).ok()
    }

    fn need(&self, right: &Right) -> Need {
        match right {
            Right::Service(name) => Need::named(Access::Write, Resource::Service, name.as_str()),
            Right::Node => agents_need(&self.host),
            Right::Agent => Need::named(Access::Write, Resource::Agent, self.host.as_str()),
        }
    }
}
