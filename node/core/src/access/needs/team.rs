//! Needs that keep a team's rows from reaching into the services of others.

use super::{Access, Need, Needs, Resource};
use crate::{
    access::{NamePattern, Team},
    id::{CheckId, CheckKey, ServiceName},
    stored::PreparedQuery,
};

impl<'a> Needs<'a> {
    /// Adds the need for a service to which a config entry sends the requests of another. A team must not give its
    /// callers, or those that a gateway lets in, a way to the services of others.
    pub(super) fn add_destination(&mut self, service: &str, destination: &str) {
        let owner = self.owner(service);
        let is_foreign = owner.is_some() && owner != self.owner(destination);
        self.add(Need::named(
            if is_foreign { Access::Write } else { Access::Read },
            Resource::Service,
            destination,
        ));
    }

    /// Adds the need for the service after which a new id is named, as `photo-1` is after `photo`. A team that took
    /// the id would keep that service from registering on the node. The longest known name counts.
    pub(super) fn add_namesake(&mut self, service: &ServiceName, id: &str) {
        let Some(team) = self.owner(service.as_str()) else { return };
        let ends = id.rmatch_indices(|c: char| !c.is_ascii_alphanumeric()).map(|(end, _)| end);
        let mut names = [id.len()].into_iter().chain(ends).map(|end| &id[..end]);
        let exists = |name: &str| ServiceName::parse(name).is_ok_and(|name| self.state.has_service(&name));
        let namesake = names.find(|name| self.owner(name).is_some() || exists(name));
        if let Some(name) = namesake.filter(|name| self.owner(name).is_none_or(|owner| owner.id != team.id)) {
            self.add(Need::named(Access::Write, Resource::Service, name));
        }
    }

    /// The same for the id of a new check. One with the id of a maintenance would keep others from beginning it.
    pub(super) fn add_namesake_of_check(&mut self, service: &ServiceName, check: &CheckKey) {
        let id = check.id.as_str();
        if id == CheckId::NODE_MAINTENANCE && self.owner(service.as_str()).is_some() {
            self.add_node(Access::Write, &check.node);
        }
        let of_instance =
            id.strip_prefix("service:").or_else(|| id.strip_prefix(CheckId::MAINTENANCE_PREFIX));
        self.add_namesake(service, of_instance.unwrap_or(id));
    }

    /// Adds the need for the name of a prepared query. A template answers to all names that begin with its own, so
    /// that of a team needs all of them.
    pub(super) fn add_query_names(&mut self, query: &PreparedQuery) {
        let Some(name) = query.governed_name() else { return };
        let mut need = Need::named(Access::Write, Resource::Query, name);
        if query.template.is_some() && self.owner(name).is_some() {
            need.names = NamePattern::Prefix(need.names.first().clone());
        }
        self.add(need);
    }

    fn owner(&self, service: &str) -> Option<&'a Team> {
        self.state.governance().owner_of(Resource::Service, service.as_bytes())
    }
}
