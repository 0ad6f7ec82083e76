//! Queries with which a sidecar prepares for its callers.

use std::collections::BTreeSet;

use super::{Answer, Query};
use crate::{
    access::{Access, Need, Reader, Resource},
    event::Topic,
    id::ServiceName,
    state::State,
    stored::ConfigKind,
};

/// Decision about a call that no intention matches. As in Consul, it is allowed unless access control denies
/// by default.
#[derive(Clone, Copy, Debug)]
pub struct DefaultIntention;

impl Query for DefaultIntention {
    type Value = bool;

    fn ask(&self, state: &State) -> Answer<bool> {
        let settings = &state.governance().settings().content;
        let allows = !settings.is_enforced() || settings.tokens_allow_by_default;
        Answer::new(state, vec![Topic::Governance], allows)
    }

    fn restrict(&self, allows: bool, reader: &Reader<'_>) -> Result<bool, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Mesh))?;
        Ok(allows)
    }
}

/// Services whose registered proxies connect to a service, directly or through resolvers.
#[derive(Clone, Debug)]
pub struct RegisteredCallers {
    /// Called service.
    pub service: ServiceName,
    /// Greatest number of names in each set of the answer.
    pub limit: usize,
}

/// Answer to [`RegisteredCallers`]. Names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallersView {
    /// The service, and those that are redirected or fail over to it.
    pub upstreams: BTreeSet<ServiceName>,
    /// Services with a proxy that has one of these upstreams.
    pub callers: BTreeSet<ServiceName>,
}

impl Query for RegisteredCallers {
    type Value = CallersView;

    fn ask(&self, state: &State) -> Answer<CallersView> {
        let mut view = CallersView::default();
        let mut unvisited = vec![self.service.folded()];
        while view.upstreams.len() < self.limit
            && let Some(upstream) = unvisited.pop()
        {
            if !view.upstreams.insert(upstream.clone()) {
                continue;
            }
            let room = self.limit - view.callers.len();
            view.callers.extend(state.catalog().callers_of(&upstream).take(room).cloned());
            unvisited.extend(referring_to(state, &upstream, ConfigKind::ServiceResolver).take(self.limit));
        }
        let interest = view.upstreams.iter().cloned().map(Topic::Callers);
        Answer::new(state, interest.chain([Topic::ConfigKind(ConfigKind::ServiceResolver)]).collect(), view)
    }

    fn restrict(&self, view: CallersView, reader: &Reader<'_>) -> Result<CallersView, Need> {
        reader.require(Need::all(Access::Read, Resource::Service))?;
        Ok(view)
    }
}

/// Services whose config entry of a kind refers to a service, in lower case.
pub(super) fn referring_to<'a>(
    state: &'a State,
    service: &ServiceName,
    kind: ConfigKind,
) -> impl Iterator<Item = ServiceName> + use<'a> {
    let keys = state.stored().config.referring_to(service.as_str(), kind);
    keys.filter_map(|key| ServiceName::parse(&key.name).ok())
}
