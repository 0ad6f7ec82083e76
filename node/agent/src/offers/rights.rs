//! Rights that servers have granted before. While no server answers, they decide which changes the agent
//! keeps for later. A server still authorizes each registration when it is sent.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};
use spine_consul::offer::{CheckOffer, HostWrite};
use spine_core::{CheckId, InstanceId, ServiceName, access::Mode};

use super::Offers;
use crate::{catalog::Catalog, limits::AGENT_KNOWN_RIGHTS_MAX, tokens::TokenHash};

/// Right to write something on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Right {
    Service(ServiceName),
    Node,
    /// Control of the agent.
    Agent,
}

/// What the agent knows about the access control of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownRights {
    /// `None` until a server has said it.
    pub(crate) mode: Option<Mode>,
    pub(crate) datacenter: Option<Arc<str>>,
    /// Rights of tokens, the oldest first.
    pub(super) granted: VecDeque<(TokenHash, Right)>,
}

impl KnownRights {
    pub(crate) fn allows(&self, token: &TokenHash, right: &Right) -> bool {
        self.mode == Some(Mode::Open)
            || self.granted.iter().any(|known| known.0 == *token && known.1 == *right)
    }

    /// True if the token may write anything here.
    pub(crate) fn knows(&self, token: &TokenHash) -> bool {
        self.granted.iter().any(|(known, _)| known == token)
    }

    /// Records that a server has accepted a write. In the mode `open` that says nothing about the token.
    pub(crate) fn grant(&mut self, token: &TokenHash, rights: &[Right]) {
        for right in rights {
            if !self.allows(token, right) {
                self.granted.push_back((token.clone(), right.clone()));
            }
        }
        self.granted.drain(..self.granted.len().saturating_sub(AGENT_KNOWN_RIGHTS_MAX));
    }

    /// Records that a token is deleted, revoked or expired.
    pub(crate) fn end(&mut self, token: &TokenHash) {
        self.granted.retain(|(known, _)| known != token);
    }

    /// Records that a server has refused a write.
    pub(crate) fn refuse(&mut self, token: &TokenHash, rights: &[Right]) {
        self.granted.retain(|(known, right)| known != token || !rights.contains(right));
    }
}

impl Offers {
    /// Rights that a change needs, for the rows that it writes and for those that it replaces. `None` if it
    /// names a service or a check that this host doesn't have.
    pub(crate) fn rights_for(&self, write: &HostWrite, catalog: &Catalog) -> Option<Vec<Right>> {
        let of_replaced = |check: &CheckOffer| self.right_to_check(&check.definition.id, catalog);
        Some(match write {
            HostWrite::Service { service, checks, .. } => {
                let services = [&service.service].into_iter().chain(&service.sidecar);
                let replaced = services.clone().filter_map(|it| self.right_to(Some(&it.id), catalog));
                let destination = service.details.proxy.as_ref().map(|proxy| &proxy.destination);
                let names = services.map(|it| it.name.clone());
                let names = names.chain(destination.and_then(|name| ServiceName::parse(name).ok()));
                names
                    .map(Right::Service)
                    .chain(replaced)
                    .chain(checks.iter().filter_map(of_replaced))
                    .collect()
            }
            HostWrite::Check(check) => {
                let own = self.right_to(check.definition.service.as_ref(), catalog)?;
                [own].into_iter().chain(of_replaced(check)).collect()
            }
            HostWrite::RemoveService(id) => vec![self.right_to(Some(id), catalog)?],
            HostWrite::EndMaintenance { service, .. } => vec![self.right_to(service.as_ref(), catalog)?],
            HostWrite::RemoveCheck(id) => vec![self.right_to_check(id, catalog)?],
            HostWrite::Report { check, .. } => {
                let of_service = || self.right_to(Some(&InstanceId::parse(check.as_str()).ok()?), catalog);
                vec![self.right_to_check(check, catalog).or_else(of_service)?]
            }
        })
    }

    /// Right to a service with its checks, or without one to the checks of the node.
    pub(crate) fn right_to(&self, service: Option<&InstanceId>, catalog: &Catalog) -> Option<Right> {
        let Some(id) = service else { return Some(Right::Node) };
        let offered = self.services.get(id).map(|offer| &offer.content.service);
        let listed =
            || catalog.instances.get(id).filter(|_| !self.is_retired(&super::Row::Service(id.clone())));
        Some(Right::Service(offered.or_else(|| Some(&listed()?.service))?.name.clone()))
    }

    fn right_to_check(&self, id: &CheckId, catalog: &Catalog) -> Option<Right> {
        self.right_to(self.check(id, catalog)?.service.as_ref(), catalog)
    }

    /// Definition of a check that is offered, or that others have registered. The host's lease is none.
    pub(crate) fn check<'a>(
        &'a self,
        id: &CheckId,
        catalog: &'a Catalog,
    ) -> Option<&'a spine_core::CheckDefinition> {
        let offered = self.checks.get(id).map(|offer| &offer.content.definition);
        let listed = catalog.checks.get(id).filter(|row| !row.details.host_lease);
        offered.or_else(|| {
            Some(&listed.filter(|_| !self.is_retired(&super::Row::Check(id.clone())))?.definition)
        })
    }
}
