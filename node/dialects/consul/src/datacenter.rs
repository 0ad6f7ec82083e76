//! `?dc` and `?peer`: requests for the copy of a linked cluster.

use std::sync::Arc;

use http::{HeaderMap, HeaderName};
use spine_core::Ttl;
use spine_registry::{
    Context, Read, View,
    link::{DOWN_AFTER, await_confirmation},
};
use tokio::time::timeout;

use super::{
    Dialect, call::Call, error::Failure, params::Params, routes::class::OtherDatacenter, unsupported,
};

/// Header of a response from a copy: the seconds since it was last known to be current. 0 while its link is up.
pub const LINK_AGE: HeaderName = HeaderName::from_static("x-spine-link-age");
/// Consul's error for an unknown data centre. Clients match this text.
pub const NO_DATACENTER: &str = "No path to datacenter";
/// Consul's error for one that is down, and ours for a link without a complete copy.
pub const NO_COPY: &str = "Remote DC has no server currently reachable";

/// Name of the other cluster that a request is for. `None` if it is for the one with this name.
pub(crate) fn other_than<'a>(own: &str, params: &'a Params) -> Option<&'a str> {
    params.text("peer").or(params.text("dc").filter(|named| *named != own))
}

impl Dialect {
    /// Link whose copy answers a request to a route. `None` if this cluster answers.
    pub(crate) fn link_for(
        &self,
        route: OtherDatacenter,
        params: &Params,
    ) -> Result<Option<Arc<str>>, Failure> {
        let Some(name) = other_than(&self.settings.datacenter, params) else { return Ok(None) };
        match route {
            OtherDatacenter::Ignored => Ok(None),
            OtherDatacenter::FromLink if self.newest().has_link(name) => Ok(Some(name.into())),
            OtherDatacenter::FromLink | OtherDatacenter::Refused => Err(self.not_forwarded(name)),
        }
    }

    /// Waits until the exporter has confirmed the copy of a link, for a request with `?consistent`.
    pub(crate) async fn confirm_link(&self, link: &str) -> Result<(), Failure> {
        let confirming = await_confirmation(&*self.registry, link);
        let is_confirmed = timeout(DOWN_AFTER, confirming).await.unwrap_or(false);
        if is_confirmed { Ok(()) } else { Err(Failure::LinkUnavailable) }
    }

    /// Rejects the name of another datacenter. An empty name means this one.
    pub(crate) fn check_datacenter(&self, name: &str) -> Result<(), Failure> {
        if name.is_empty() || name == &*self.settings.datacenter {
            Ok(())
        } else {
            Err(self.not_forwarded(name))
        }
    }

    /// Names of the links, the nearest first.
    pub(crate) fn link_names(&self) -> Vec<Arc<str>> {
        self.newest().link_names()
    }

    fn not_forwarded(&self, name: &str) -> Failure {
        if !self.newest().has_link(name) {
            return Failure::NoDatacenter;
        }
        unsupported::error(format!(
            "forwarding to {name}: its link has only a copy of its services; send this to its own servers, as with `spine \
             --context {name}`"
        ))
    }

    fn newest(&self) -> View {
        self.registry.newest_view(&Context::new(spine_core::Dialect::Consul))
    }
}

impl Call {
    /// Makes a view answer from the copy that the request names.
    pub(crate) fn addressed(&self, view: View) -> View {
        view.in_link(self.link.clone())
    }
}

/// Header with the age of a copy, if a response is from one.
pub(crate) fn age_header(age: Option<Ttl>) -> HeaderMap {
    age.map(|age| (LINK_AGE, age.duration().as_secs().into())).into_iter().collect()
}
