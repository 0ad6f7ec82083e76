//! Host for which a request speaks.
//!
//! The agent of a host runs the checks that are registered for that host, and they may call its loopback
//! interface. So only that agent may name the host. While writes need credentials, the header [`HOST`] counts
//! in these cases:
//! - [`AGENT_TOKEN`] has a credential that may write the node.
//! - The request's own credential may write the node.

use http::HeaderName;
use spine_core::{
    Dialect, NodeName, Scope,
    access::{Access, Need, Resource},
};
use spine_registry::{
    read::Read,
    registry::{Consistency, Context, Credential},
    view::View,
};

use crate::{call::Call, error::Failure};

/// Request header: node of the host whose agent sent the request. The calls of `/v1/agent/` then act on that
/// node.
pub const HOST: HeaderName = HeaderName::from_static("x-spine-host");
/// Request header: credential of the agent that sent the request, or empty if it has none. It proves
/// [`HOST`], and gives the request no other right.
pub const AGENT_TOKEN: HeaderName = HeaderName::from_static("x-spine-agent-token");
/// Request header that every HTTP probe sends. The definition of a check can't remove it.
pub const PROBE: HeaderName = HeaderName::from_static(spine_registry::PROBE_HEADER);

/// Right of the agent of a host.
pub(super) fn agents_need(host: &NodeName) -> Need {
    Need::named(Access::Write, Resource::Node, host.as_str())
}

impl Call {
    /// Node of the host whose agent sent the request. `None` if the client speaks to this server itself.
    pub(crate) fn host(&self) -> Result<Option<NodeName>, Failure> {
        let Some(host) = self.named_host()? else {
            return Ok(None);
        };
        let need = agents_need(&host);
        let own = self.registry().newest_view(&self.context(Consistency::Stale));
        let agents = self.agents_view();
        let is_proven = agents.as_ref().is_some_and(|view| view.explain(&need).allowed);
        // Only the last step counts a refusal. It accepts everything in the mode `open` and in a dry run.
        if is_proven || own.explain(&need).allowed || agents.unwrap_or(own).require(need).is_ok() {
            Ok(Some(host))
        } else {
            Err(Failure::NotAgent(host))
        }
    }

    /// Node to which the client's registrations belong: that of its host's agent, or of this server.
    pub(crate) fn node(&self) -> Result<NodeName, Failure> {
        let host = self.host()?;
        Ok(host.unwrap_or_else(|| self.settings().node.clone()))
    }

    /// Nodes on which the client's IDs are looked up. A client of a host agent means its own host.
    pub(crate) fn scope(&self) -> Scope {
        if self.headers.contains_key(HOST) { self.node_scope() } else { Scope::Servers }
    }

    /// Scope of a request that means only the node of [`Call::node`], which has checked the sender's proof.
    pub(super) fn node_scope(&self) -> Scope {
        let Some(host) = self.named_host().ok().flatten() else {
            return Scope::Node;
        };
        // A client of the host may have the right to its service instead.
        let own = self.registry().newest_view(&self.context(Consistency::Stale));
        if own.explain(&agents_need(&host)).allowed { Scope::HostAgent } else { Scope::Host }
    }

    /// Host that the request names, without any proof.
    pub(super) fn named_host(&self) -> Result<Option<NodeName>, Failure> {
        let name = self.headers.get(HOST);
        let name = name.map(|name| NodeName::parse(name.to_str().unwrap_or_default()));
        Ok(name.transpose()?)
    }

    /// View for decisions of this server. The sender must not see what is read from it.
    pub(crate) fn unrestricted_view(&self) -> View {
        self.registry().newest_view(&Context::new(Dialect::Internal))
    }

    /// View with the rights of the credential in [`AGENT_TOKEN`]. `None` without that header.
    fn agents_view(&self) -> Option<View> {
        let token = self.headers.get(AGENT_TOKEN)?.to_str().unwrap_or_default();
        let cx = Context {
            credential: (!token.is_empty()).then(|| Credential::Secret(token.into())),
            ..self.context(Consistency::Stale)
        };
        Some(self.registry().newest_view(&cx))
    }
}
