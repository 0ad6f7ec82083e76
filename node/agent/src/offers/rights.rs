//! Rights that servers have stated. While no server answers, they decide which changes the agent keeps for
//! later, and what it shows of its host. A server still authorizes each registration when it is sent.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};
pub(crate) use spine_consul::host::Right;
use spine_consul::{
    host::Statement,
    offer::{CheckOffer, HostWrite, ServiceOffer},
};
use spine_core::{CheckId, InstanceId, ServiceName, WallTime, access::Mode};

use super::{Offers, Row, Source};
use crate::{catalog::Catalog, limits::AGENT_KNOWN_RIGHTS_MAX, tokens::TokenHash};

/// What the agent knows about the access control of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownRights {
    /// `None` until a server has said it.
    pub(crate) mode: Option<Mode>,
    /// True if the mode `all` shows every service and node to everybody.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) public_discovery: bool,
    pub(crate) datacenter: Option<Arc<str>>,
    /// Rights that release 0.5.0 has concluded from any success. They allow nothing: see
    /// [`Self::keep_proven`].
    #[serde(rename = "granted")]
    pub(super) inferred: Vec<(TokenHash, Right)>,
    /// Rights of tokens, the oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub(super) stated: VecDeque<StatedRight>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StatedRight {
    token: TokenHash,
    right: Right,
    expires: Option<WallTime>,
}

impl KnownRights {
    pub(crate) fn allows(&self, token: &TokenHash, right: &Right, now: WallTime) -> bool {
        self.mode == Some(Mode::Open) || self.of(token, now).any(|known| known == right)
    }

    /// True if the token may write anything here.
    pub(crate) fn knows(&self, token: &TokenHash, now: WallTime) -> bool {
        self.of(token, now).next().is_some()
    }

    fn of<'a>(&'a self, token: &'a TokenHash, now: WallTime) -> impl Iterator<Item = &'a Right> {
        let is_valid = move |it: &&StatedRight| it.token == *token && it.expires.is_none_or(|end| now < end);
        self.stated.iter().filter(is_valid).map(|it| &it.right)
    }

    /// Records the rights that came with a success. In the mode `open` nobody needs any.
    pub(crate) fn grant(&mut self, token: &TokenHash, Statement { granted, expires, .. }: &Statement) {
        if self.mode == Some(Mode::Open) {
            return;
        }
        for right in granted {
            if let Some(known) = self.stated.iter_mut().find(|it| it.token == *token && it.right == *right) {
                known.expires = *expires;
            } else {
                self.stated.push_back(StatedRight {
                    token: token.clone(),
                    right: right.clone(),
                    expires: *expires,
                });
            }
        }
        self.stated.drain(..self.stated.len().saturating_sub(AGENT_KNOWN_RIGHTS_MAX));
    }

    /// Forgets the rights about which the agent has asked, and which the statement lacks.
    pub(crate) fn deny(&mut self, token: &TokenHash, asked: &[Right], statement: &Statement) {
        let is_denied = |right: &Right| asked.contains(right) && !statement.granted.contains(right);
        self.stated.retain(|it| it.token != *token || !is_denied(&it.right));
    }

    /// Records that a token is deleted, revoked or expired.
    pub(crate) fn end(&mut self, token: &TokenHash) {
        self.stated.retain(|it| it.token != *token);
    }

    /// Takes over the rights in a store of release 0.5.0, as far as an accepted registration proves them.
    pub(crate) fn keep_proven(&mut self, offers: &Offers) {
        for (token, right) in std::mem::take(&mut self.inferred) {
            let is_accepted =
                |source: &Source| source.is_authorized() && TokenHash::of(source.token.as_ref()) == token;
            let mut services = offers.services.values();
            let mut of_node = offers.checks.values().filter(|it| it.content.definition.service.is_none());
            let is_proven = match &right {
                Right::Service(_) => services
                    .any(|it| rights_to(&it.content).any(|own| own == right) && is_accepted(&it.source)),
                Right::Node => of_node.any(|it| is_accepted(&it.source)),
                // It came from a call that does nothing but check it.
                Right::Agent => true,
            };
            if is_proven {
                self.stated.push_back(StatedRight { token, right, expires: None });
            }
        }
    }
}

/// Rights to a service, to its sidecar, and to the service whose proxy it is.
fn rights_to(offer: &ServiceOffer) -> impl Iterator<Item = Right> {
    let names = [&offer.service].into_iter().chain(&offer.sidecar).map(|it| it.name.clone());
    let destination = offer.details.proxy.as_ref().map(|proxy| &proxy.destination);
    names.chain(destination.and_then(|name| ServiceName::parse(name).ok())).map(Right::Service)
}

impl Offers {
    /// Rights that a change needs, for the rows that it writes and for those that it replaces. `None` if it
    /// names a service or a check that this host doesn't have.
    pub(crate) fn rights_for(&self, write: &HostWrite, catalog: &Catalog) -> Option<Vec<Right>> {
        let of_replaced = |check: &CheckOffer| self.right_to_check(&check.definition.id, catalog);
        Some(match write {
            HostWrite::Service { service, checks, .. } => {
                let services = [&service.service].into_iter().chain(&service.sidecar);
                let replaced = services.filter_map(|it| self.right_to(Some(&it.id), catalog));
                rights_to(service).chain(replaced).chain(checks.iter().filter_map(of_replaced)).collect()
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
        let listed = || catalog.instances.get(id).filter(|_| !self.is_retired(&Row::Service(id.clone())));
        Some(Right::Service(offered.or_else(|| Some(&listed()?.service))?.name.clone()))
    }

    /// Right to a row. `None` if this host doesn't have it.
    pub(crate) fn right_to_row(&self, row: &Row, catalog: &Catalog) -> Option<Right> {
        match row {
            Row::Service(id) => self.right_to(Some(id), catalog),
            Row::Check(id) => self.right_to_check(id, catalog),
        }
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
        offered.or_else(|| Some(&listed.filter(|_| !self.is_retired(&Row::Check(id.clone())))?.definition))
    }
}
