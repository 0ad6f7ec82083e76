//! Needs of commands on leases.
//!
//! The right to a lease is needed to renew it, to end it, and to tie a key to it:
//!
//! | lease | its creator needs | anybody else needs |
//! |---|---|---|
//! | with keys | these keys, unless somebody else has tied one | these keys |
//! | without keys | a valid credential | all keys, if the creator is known |
//!
//! The creator ties keys to its lease without any of this.
//!
//! A lease with a node is a session of Consul. There, `session` write on the node stands in for all of the above, except
//! for keys that end with the session. It is needed for a session without keys that somebody else has created, by a
//! client without a credential, and by everybody before feature level 11.

use super::{Access, Need, Needs, Resource};
use crate::{
    access::{AuthorizedRange, Principal},
    command::{LeaseEnd, LeaseOpen},
    feature::Feature,
    id::{Key, LeaseId, NodeName},
};

/// Rights of an author, which decide whether its request relies on the right `session`.
#[derive(Clone, Copy, Debug)]
pub(super) enum AuthorRights<'a> {
    /// There is no credential, or it isn't known.
    Unknown,
    /// Holder of its credential, at the leader.
    Principal(&'a Principal),
    /// Names for which the leader has authorized the request.
    Authorized(&'a [AuthorizedRange]),
}

impl Needs<'_> {
    pub(super) fn add_new_lease(&mut self, open: &LeaseOpen) {
        let need = open.terms.node.as_ref().map(session_need);
        self.found.extend(need.filter(|need| self.relies_on(need)));
    }

    /// True if the author is judged by its right `session`, and false if by the rights of leases. A rule that denies
    /// the right counts, too.
    fn relies_on(&self, session: &Need) -> bool {
        !self.state.has(Feature::SessionsHaveRightsOfLeases)
            || match self.rights {
                AuthorRights::Unknown => true,
                AuthorRights::Principal(principal) => {
                    let verdict = principal.rules.evaluate(session);
                    verdict.allowed || verdict.rule.is_some_and(|rule| rule.access == Access::Deny)
                }
                AuthorRights::Authorized(ranges) => ranges.iter().any(|range| range.covers(session)),
            }
    }

    /// Adds the needs of a put.
    pub(super) fn add_put(&mut self, key: &Key, lease: Option<LeaseId>) {
        self.add_key(Access::Write, key);
        let Some(lease) = lease else { return };
        if self.follows_effects {
            self.add_tie(lease);
        } else if self.tied.insert(lease) {
            self.add_attached_keys(lease);
        }
    }

    /// Adds the needs for acquiring a key's lock.
    pub(super) fn add_lock(&mut self, key: &Key, lease: LeaseId) {
        self.add_key(Access::Write, key);
        if self.follows_effects {
            self.add_tie(lease);
        }
    }

    fn add_tie(&mut self, id: LeaseId) {
        if self.tied.insert(id) && !self.is_creator(id) {
            self.add_lease(id);
        }
    }

    /// Adds the needs for ending or renewing a lease.
    pub(super) fn add_lease(&mut self, id: LeaseId) {
        let kv = self.state.kv();
        let leases = self.state.leases();
        let terms = leases.terms(id);
        let is_creator = self.is_creator(id);
        // Its creator is about to use it, for keys that can't be known yet.
        let is_others_unused = || !is_creator && kv.count_of_lease(id) + kv.count_locked_by(id) == 0;
        let session = terms.and_then(|terms| terms.node.as_ref()).map(session_need);
        let session = session.filter(|need| self.relies_on(need) || is_others_unused());
        let has_session_right = session.is_some();
        if let Some(need) = session {
            self.add(need);
        }
        let creator = leases.creators.get(&id);
        if is_creator && creator.is_some_and(|creator| creator.has_guests) {
            return;
        }
        self.add_attached_keys(id);
        if !has_session_right || terms.is_some_and(|terms| terms.end == LeaseEnd::Delete) {
            for key in kv.locked_by(id) {
                self.add_key(Access::Write, key);
            }
        }
        if !has_session_right && creator.is_some() && is_others_unused() {
            self.add(Need::all(Access::Write, Resource::Key));
        }
    }

    fn add_attached_keys(&mut self, id: LeaseId) {
        for key in self.state.kv().of_lease(id) {
            self.add_key(Access::Write, key);
        }
    }

    fn is_creator(&self, id: LeaseId) -> bool {
        self.author.is_some_and(|author| self.state.is_lease_creator(id, author))
    }
}

fn session_need(node: &NodeName) -> Need {
    Need::named(Access::Write, Resource::Session, node.as_str())
}
