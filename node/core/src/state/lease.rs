//! Life cycle of leases. A lease is created, and ends with its keys and locks. When its node is removed, or
//! one of its checks becomes critical or is removed, it is *doomed*: it can't be used any more, and the next
//! pulse ends it.

use super::State;
use crate::{
    access::{Owner, RequestAuthor},
    command::{LeaseEnd, LeaseTerms, MemberStatus, Request, SpelledLeaseOpen, Status},
    deadline::DeadlineKey,
    event::{Change, Delta, Event},
    id::{CheckKey, LeaseId, NodeName},
    kv::OpenRevision,
    lease::{Lease, LeaseCreator, StoredTerms, TtlText},
    limits,
    outcome::{Outcome, Rejection},
    replay,
    time::Ttl,
    writer::Writer,
};

impl State {
    /// Creates a lease. One without `terms` depends on nothing but its time to live.
    pub(super) fn open_lease(
        &mut self,
        w: &mut Writer,
        id: LeaseId,
        ttl: Option<Ttl>,
        terms: Option<&LeaseTerms>,
    ) -> Result<Outcome, Rejection> {
        if self.leases.get(id).is_some() {
            return Err(Rejection::LeaseExists(id));
        }
        if self.leases.rows.len() >= limits::LEASES_MAX {
            return Err(Rejection::too_many("leases", limits::LEASES_MAX));
        }
        let terms = terms.map(|terms| self.checked_terms(terms)).transpose()?;
        let ttl = ttl.map(|ttl| ttl.max(limits::LEASE_TTL_MIN));
        self.leases.rows.put(id, Lease { ttl: ttl.unwrap_or_default(), create_index: w.index });
        if let Some(ttl) = ttl {
            self.deadlines.set(DeadlineKey::Lease(id), w.time.after(ttl));
        } else if let Some(node) = terms.as_ref().and_then(|terms| terms.node.as_ref())
            && self.liveness_of(node).status == MemberStatus::Failed
        {
            self.set_orphans_deadline(w, node);
        }
        if let Some(terms) = terms {
            self.leases.load_terms(id, StoredTerms { terms, doomed: false }.into());
        }
        w.emit(Change::Lease(id, true));
        Ok(Outcome::LeaseGranted { id, ttl: ttl.unwrap_or_default() })
    }

    /// Terms with the stored name of their node, if that has room for a lease and no check of theirs is critical.
    fn checked_terms(&self, terms: &LeaseTerms) -> Result<LeaseTerms, Rejection> {
        let terms =
            LeaseTerms { node: terms.node.as_ref().map(|node| self.resolve_node(node)), ..terms.clone() };
        if let Some(node) = &terms.node {
            if self.catalog.node(node).is_none() {
                return Err(Rejection::UnknownNode(node.clone()));
            }
            if self.leases.count_on_node(node) >= limits::NODE_LEASES_MAX {
                return Err(Rejection::too_many("leases on one node", limits::NODE_LEASES_MAX));
            }
        }
        for key in terms.checks() {
            match self.health.check(&key).map(|check| check.status) {
                None => return Err(Rejection::UnknownCheck(key.id)),
                Some(Status::Critical) => return Err(Rejection::CheckCritical(key.id)),
                Some(Status::Passing | Status::Warning) => {}
            }
        }
        Ok(terms)
    }

    pub(super) fn open_spelled_lease(
        &mut self,
        w: &mut Writer,
        SpelledLeaseOpen { open, ttl_text }: &SpelledLeaseOpen,
    ) -> Result<Outcome, Rejection> {
        let outcome = self.open_lease(w, open.id, open.ttl, Some(&open.terms))?;
        self.leases.ttl_texts.put(open.id, TtlText(ttl_text.clone()));
        Ok(outcome)
    }

    /// True if the lease is known to be this author's.
    pub(crate) fn is_lease_creator(&self, id: LeaseId, author: &RequestAuthor) -> bool {
        let creator = self.leases.creators.get(&id);
        creator.is_some_and(|creator| Owner::of(author, &self.governance).acts_for(&creator.owner))
    }

    /// Records who has created a lease by a request, or has tied a key to somebody else's.
    pub(super) fn record_lease_users(&mut self, request: &Request, events: &[Event]) {
        if !self.had(replay::LEASES_HAVE_CREATORS) {
            return;
        }
        let author = &request.authorization.author;
        for event in events {
            match &event.change {
                Change::Lease(id, true) => self.record_creator(*id, author),
                Change::Key(_, Delta { before, after: Some(after) }) => {
                    let had = before.as_ref().map_or([None; 2], |row| [row.lease, row.lock]);
                    let ties = [after.lease, after.lock].into_iter().zip(had);
                    for lease in ties.filter_map(|(has, had)| has.filter(|_| has != had)) {
                        self.record_guest(lease, author);
                    }
                }
                _ => {}
            }
        }
    }

    fn record_creator(&mut self, id: LeaseId, author: &RequestAuthor) {
        let owner = Owner::of(author, &self.governance);
        // A client of an open cluster must keep its lease when it gets a credential.
        if owner != Owner::Anonymous {
            let has_guests = false;
            self.leases.creators.put(id, LeaseCreator { owner, has_guests });
        }
    }

    fn record_guest(&mut self, id: LeaseId, author: &RequestAuthor) {
        if let Some(creator) = self.leases.creators.get(&id)
            && !creator.has_guests
            && !self.is_lease_creator(id, author)
        {
            let owner = creator.owner.clone();
            let has_guests = true;
            self.leases.creators.put(id, LeaseCreator { owner, has_guests });
        }
    }

    /// Ends a lease: deletes its keys, releases its locks or deletes the locked keys, and starts the lock
    /// delay.
    pub(super) fn revoke_lease(
        &mut self,
        w: &mut Writer,
        open_revision: &mut OpenRevision,
        id: LeaseId,
    ) -> Result<Outcome, Rejection> {
        let Some(terms) = self.leases.remove(id) else {
            return Err(Rejection::UnknownLease(id));
        };
        self.deadlines.clear(&DeadlineKey::Lease(id));
        let delays_places = terms.lock_delay > Ttl(0) && self.had(replay::QUEUES_HAVE_LOCK_DELAYS);
        let places = if delays_places { self.kv.delay_places(w, open_revision, id) } else { Vec::new() };
        let (keys, locked) = self.kv.end_lease(w, open_revision, id, terms.end == LeaseEnd::Delete);
        if terms.lock_delay > Ttl(0) {
            let until = w.time.after(terms.lock_delay);
            for key in locked.into_iter().chain(places) {
                self.deadlines.set(DeadlineKey::LockDelay(key), until);
            }
        }
        self.end_prepared_queries(w, id);
        w.emit(Change::Lease(id, false));
        Ok(Outcome::LeaseRevoked { keys })
    }

    /// Dooms the leases of a check that is critical or removed. The next pulse, which is due at once, ends
    /// them. They don't end here, because a check may have any number of dependent rows, and a pulse ends a
    /// bounded number.
    pub(super) fn doom_leases_of_check(&mut self, w: &Writer, check: &CheckKey) {
        let doomed: Vec<_> = self.leases.on_check(check).collect();
        self.doom(w, doomed);
    }

    /// Dooms the leases of a removed node.
    pub(super) fn doom_leases_of_node(&mut self, w: &Writer, node: &NodeName) {
        let doomed: Vec<_> = self.leases.on_node(node).collect();
        self.doom(w, doomed);
        self.deadlines.clear(&DeadlineKey::Orphans(node.clone()));
    }

    fn doom(&mut self, w: &Writer, leases: Vec<LeaseId>) {
        for id in leases {
            if self.leases.doom(id) {
                self.deadlines.set(DeadlineKey::Lease(id), w.time);
            }
        }
    }

    /// Updates the deadline of the orphans on a server's node, after the server was lost or came back.
    /// Orphans are leases without a time to live, which wait some time for a lost server.
    pub(super) fn update_orphans_deadline(&mut self, w: &Writer, node: &NodeName, status: MemberStatus) {
        match status {
            MemberStatus::Alive => self.deadlines.clear(&DeadlineKey::Orphans(node.clone())),
            MemberStatus::Failed if self.orphans(node).next().is_some() => self.set_orphans_deadline(w, node),
            MemberStatus::Failed => {}
        }
    }

    fn set_orphans_deadline(&mut self, w: &Writer, node: &NodeName) {
        let key = DeadlineKey::Orphans(node.clone());
        if self.deadlines.get(&key).is_none() {
            self.deadlines.set(key, w.time.after(limits::LEASE_ORPHAN_AFTER));
        }
    }

    /// Dooms the orphans of a node, because its server did not come back in time.
    pub(super) fn end_orphans(&mut self, w: &Writer, node: &NodeName) {
        let orphans: Vec<_> = self.orphans(node).collect();
        self.doom(w, orphans);
    }

    /// Leases on a node without a time to live. Doomed leases are not included, because they end at the next
    /// pulse anyway. At feature level 1 they were, which ended the leases of a later node of the same name.
    fn orphans(&self, node: &NodeName) -> impl Iterator<Item = LeaseId> {
        let ends = |id| self.had(replay::DOOMED_LEASES_ARE_NO_ORPHANS) && self.leases.is_doomed(id);
        let waits = move |id| !ends(id) && self.leases.get(id).is_some_and(|row| row.lives().is_none());
        self.leases.on_node(node).filter(move |id| waits(*id))
    }
}
