//! Views of the copies of links.

use std::sync::Arc;

use spine_core::{
    Query, Rejection, ServiceName,
    access::{Access, Need, Resource},
    link::{InLink, Links},
};

use super::View;
use crate::registry::Error;

impl View {
    /// Lets the copy of a link answer the queries. `None` stands for this cluster's own rows.
    ///
    /// Queries then fail with [`Rejection::Link`] if there is no complete copy, and with [`Error::Unsupported`] if
    /// copies lack what they read.
    #[must_use]
    pub fn in_link(self, link: Option<Arc<str>>) -> Self {
        Self { link, ..self }
    }

    /// Link whose copy answers the queries.
    pub fn link(&self) -> Option<&Arc<str>> {
        self.link.as_ref()
    }

    /// Time since a server last knew that copy to be current. It is 0 while the link is up.
    #[cfg(feature = "dialects")]
    pub fn link_age(&self, server: &crate::NodeStatus) -> Option<spine_core::Ttl> {
        let link = self.links().get(self.link.as_ref()?)?;
        crate::link::LinkHealth::of(link, server, self.wall()).age
    }

    /// True if there is a link with this name. Anybody may know that, as in Consul.
    pub fn has_link(&self, name: &str) -> bool {
        self.links().get(name).is_some()
    }

    /// Names of all links, the nearest first.
    pub fn link_names(&self) -> Vec<Arc<str>> {
        self.links().by_round_trip().into_iter().map(|link| link.name.clone()).collect()
    }

    /// Calls `read` with the query itself, or with its form for the copy of this view's link.
    pub(super) fn at_source<V: Send, T>(
        &self,
        query: &dyn Query<Value = V>,
        read: impl FnOnce(&dyn Query<Value = V>) -> T,
    ) -> Result<T, Error> {
        let Some(link) = &self.link else { return Ok(read(query)) };
        let Some(query) = query.of_copies() else { return Err(self.unsupported_in(link)) };
        self.check_link(link, query.service())?;
        Ok(read(&InLink { link, query }))
    }

    /// Error for a query that copies can't answer.
    fn unsupported_in(&self, link: &Arc<str>) -> Error {
        let unsupported =
            || Error::Unsupported("this read of a linked cluster; ask one of its own servers".into());
        self.check_link(link, None).err().unwrap_or_else(unsupported)
    }

    /// Checks that a link has a copy, and the service that a query names.
    fn check_link(&self, link: &Arc<str>, service: Option<&ServiceName>) -> Result<(), Error> {
        self.links().readable(link).map_err(Rejection::from)?;
        // Others get an empty list in any case, so that they don't learn which services the copy has.
        if let Some(service) = service
            && let Err(rejection) = self.links().check_known(link, service)
            && self.would_allow(&Need::named(Access::Read, Resource::Service, service.as_str()))
        {
            return Err(Rejection::from(rejection).into());
        }
        Ok(())
    }

    fn links(&self) -> &Links {
        self.state.links()
    }
}
