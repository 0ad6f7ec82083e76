//! Behaviour while another registry is mirrored: the mirror's lock, the protection of copied keys, and the
//! replacement of copied instances.

use std::{collections::BTreeSet, sync::Arc};

use super::State;
use crate::{
    access::{Access, NamePattern, Needs, Resource},
    catalog::Instance,
    codec,
    command::{Command, Status, Txn, TxnOp},
    event::Change,
    id::{InstanceKey, Key, LeaseId},
    kv::KeyRange,
    limits,
    mirror::{
        Cutover, Mirror, MirrorStart, MirrorUpdate, NODE_PREFIX, ORIGIN_MARK, Ownership, Safeguard,
        Safeguards, Side, Subject,
    },
    outcome::{Outcome, Rejection},
    query::Endpoint,
    writer::Writer,
};

impl State {
    /// Record of the mirror. `None` if no registry is mirrored.
    pub(crate) fn mirror(&self) -> Option<&Arc<Mirror>> {
        self.settings.mirror.as_ref()
    }

    pub(crate) fn mirror_safeguards(&self) -> &Arc<Safeguards> {
        &self.settings.mirror_safeguards
    }

    /// Record of the mirror, if one holds the lock.
    pub(crate) fn running_mirror(&self) -> Option<&Mirror> {
        self.settings.mirror.as_deref().filter(|mirror| self.leases.holds(mirror.lease))
    }

    pub(super) fn update_mirror(
        &mut self,
        w: &mut Writer,
        update: &MirrorUpdate,
    ) -> Result<Outcome, Rejection> {
        let next = match update {
            MirrorUpdate::Start(start) => Some(self.started_mirror(start)?),
            MirrorUpdate::Copy { lease, txn } => {
                check_copies(&self.mirror_of(*lease)?.ownership, txn)?;
                return self.txn(w, txn);
            }
            MirrorUpdate::Report { lease, is_synced, notes } => {
                let mut mirror = self.mirror_of(*lease)?.clone();
                mirror.synced = is_synced.then_some(w.wall).or(mirror.synced);
                mirror.notes.clone_from(notes);
                Some(mirror)
            }
            MirrorUpdate::BeginCutover(cutover) | MirrorUpdate::ForceCutover(cutover) => {
                let missing = || conflict("no mirror runs: start `spine mirror consul|etcd URL` first");
                let mut mirror = self.running_mirror().ok_or_else(missing)?.clone();
                begin_cutover(&mut mirror.ownership, cutover)?;
                Some(mirror)
            }
            MirrorUpdate::FinishCutover { lease, cutover, is_equal, notes } => {
                let mut mirror = self.mirror_of(*lease)?.clone();
                finish_cutover(&mut mirror.ownership, cutover, *is_equal)?;
                mirror.cutover_notes.clone_from(notes);
                Some(mirror)
            }
            MirrorUpdate::End if self.running_mirror().is_some() => {
                return Err(conflict("the mirror still runs: stop it first"));
            }
            MirrorUpdate::End => None,
            MirrorUpdate::Remember { lease, subject, safeguard } => {
                self.mirror_of(*lease)?;
                return self.remember(subject, safeguard);
            }
            MirrorUpdate::Confirm { subject, plan } => return self.confirm(subject, plan),
            MirrorUpdate::Skip { lease, position } => {
                self.mirror_of(*lease)?;
                self.skip(w, *position);
                return Ok(Outcome::MirrorUpdated);
            }
        };
        if next.as_ref().is_some_and(|next| next.ownership.owners.len() > limits::MIRROR_PREFIXES_MAX) {
            return Err(Rejection::too_many("mirrored prefixes", limits::MIRROR_PREFIXES_MAX));
        }
        match &next {
            Some(next) => {
                let safeguards = Arc::make_mut(&mut self.settings.mirror_safeguards);
                safeguards.is_cutover_forced |= matches!(update, MirrorUpdate::ForceCutover(_));
                safeguards.is_cutover_forced &= next.ownership.cutover.is_some();
            }
            None => self.settings.mirror_safeguards = Arc::default(),
        }
        self.settings.mirror = next.map(Arc::new);
        Ok(Outcome::MirrorUpdated)
    }

    fn remember(&mut self, subject: &Subject, safeguard: &Safeguard) -> Result<Outcome, Rejection> {
        let mut next = Safeguards::clone(&self.settings.mirror_safeguards);
        let before = if *safeguard == Safeguard::default() {
            next.by_subject.remove(subject)
        } else {
            next.by_subject.insert(subject.clone(), safeguard.clone())
        };
        if before.is_none_or(|before| before.plan != safeguard.plan) {
            next.confirmed.remove(subject);
        }
        // One for each prefix, the cluster and the catalog.
        let count_max = limits::MIRROR_PREFIXES_MAX + 2;
        if next.by_subject.len() > count_max {
            return Err(Rejection::too_many("safeguards of the mirror", count_max));
        }
        let size = codec::encoded_len(&next.by_subject);
        let limit = limits::MIRROR_SAFEGUARDS_BYTES_MAX as u64;
        if size > limit {
            let what = "the mirror's memory".into();
            return Err(Rejection::TooLarge { what, size, limit });
        }
        self.settings.mirror_safeguards = Arc::new(next);
        Ok(Outcome::MirrorUpdated)
    }

    fn confirm(&mut self, subject: &Subject, plan: &str) -> Result<Outcome, Rejection> {
        let held = self.settings.mirror_safeguards.by_subject.get(subject);
        if held.and_then(|held| held.plan.as_deref()) != Some(plan) {
            return Err(conflict(format!("no plan {plan:?} is held; it may have changed")));
        }
        Arc::make_mut(&mut self.settings.mirror_safeguards).confirmed.insert(subject.clone());
        Ok(Outcome::MirrorUpdated)
    }

    /// Record of the mirror, if this lease holds its lock.
    fn mirror_of(&self, lease: LeaseId) -> Result<&Mirror, Rejection> {
        let mirror = self.running_mirror().filter(|mirror| mirror.lease == lease);
        mirror.ok_or_else(|| conflict("this mirror doesn't hold the lock"))
    }

    /// Record after the start of a mirror.
    fn started_mirror(&self, start: &MirrorStart) -> Result<Mirror, Rejection> {
        if !self.leases.holds(start.lease) {
            return Err(Rejection::UnknownLease(start.lease));
        }
        if self.running_mirror().is_some_and(|mirror| mirror.lease != start.lease) {
            return Err(conflict("another mirror runs"));
        }
        let before = self.mirror();
        if let Some(before) = before.filter(|before| before.origin != start.origin && !start.overwrite) {
            return Err(conflict(format!(
                "this cluster has copies from {}: add --overwrite if that registry is at the new address now",
                before.origin
            )));
        }
        let mut ownership = before.map_or_default(|before| before.ownership.clone());
        let mut synced = before.and_then(|before| before.synced);
        for prefix in &start.prefixes {
            if ownership.owner(prefix).is_some() {
                continue;
            }
            if !start.overwrite && self.has_unmirrored_keys(&ownership, prefix) {
                return Err(conflict(format!(
                    "this cluster has keys under {:?}, which the copy would replace: choose others with --prefix, or add \
                     --overwrite",
                    String::from_utf8_lossy(prefix)
                )));
            }
            ownership.owners.insert(prefix.clone(), Side::Old);
            synced = None;
        }
        Ok(Mirror {
            origin: start.origin.clone(),
            lease: start.lease,
            ownership,
            cutover_notes: Vec::new(),
            synced,
            notes: Vec::new(),
        })
    }

    fn has_unmirrored_keys(&self, ownership: &Ownership, prefix: &Key) -> bool {
        let count = |prefix| self.kv.count(&KeyRange::prefix(prefix));
        let mirrored = ownership.roots().into_iter().filter(|root| root.starts_with(prefix));
        count(prefix.clone()) > mirrored.map(count).sum()
    }

    /// Rejects a client's command that may write a key that belongs to the old registry.
    pub(super) fn check_key_owners(&self, command: &Command) -> Result<(), Rejection> {
        let names_keys = matches!(
            command,
            Command::Put(_)
                | Command::Delete(_)
                | Command::Txn(_)
                | Command::CatalogTxn(_)
                | Command::NestedTxn(_)
        );
        let Some(mirror) = self.mirror().filter(|_| names_keys) else {
            return Ok(());
        };
        let ownership = &mirror.ownership;
        let protected = Needs::of_written_keys(self)
            .command(command)
            .into_iter()
            .filter(|need| need.resource == Resource::Key && need.access == Access::Write)
            .find_map(|need| match need.names {
                NamePattern::Exact(key) => (!ownership.is_writable(Side::Spine, &key)).then_some(key),
                NamePattern::Prefix(prefix) => ownership.protected_in(&KeyRange::prefix(prefix)),
                NamePattern::Range(range) => ownership.protected_in(&range),
            });
        protected.map_or(Ok(()), |key| Err(Rejection::KeyMirrored(key)))
    }

    /// Removes the copies of the instances that a request has registered, or whose checks it has changed.
    pub(super) fn replace_copies(&mut self, w: &mut Writer) {
        if self.mirror().is_none() {
            return;
        }
        let changed = w.events.iter().filter_map(|event| match &event.change {
            Change::Instance(key, _) => Some(key.clone()),
            Change::Check(_, _, check) => check.after.as_ref().or(check.before.as_ref())?.instance_key(),
            _ => None,
        });
        for key in changed.collect::<BTreeSet<_>>() {
            for copy in self.copies_replaced_by(&key) {
                self.remove_instance(w, &copy);
            }
        }
    }

    /// Copies with the service, id, address and port of a client's own instance. A new instance is critical
    /// until its first check passes, so a healthy copy stays until then.
    fn copies_replaced_by(&self, key: &InstanceKey) -> Vec<InstanceKey> {
        let is_copy = |instance: &Instance| instance.service.meta.contains_key(ORIGIN_MARK);
        let Some(instance) = self.catalog.instance(key).filter(|instance| !is_copy(instance)) else {
            return Vec::new();
        };
        let own = Endpoint::of(self, instance);
        let service = &instance.service;
        let nodes = self.catalog.nodes_of(&service.name);
        nodes
            .filter(|node| node.as_str().starts_with(NODE_PREFIX))
            .filter_map(|node| self.catalog.instance(&InstanceKey { node: node.clone(), id: key.id.clone() }))
            .filter(|copy| is_copy(copy) && self.is_same_service(&copy.service.name, &service.name))
            .map(|copy| Endpoint::of(self, copy))
            .filter(|copy| copy.address() == own.address() && copy.instance.service.port == service.port)
            .filter(|copy| own.status() != Status::Critical || copy.status() == Status::Critical)
            .map(|copy| copy.instance.key())
            .collect()
    }
}

/// Checks that a transaction of the mirror only puts and deletes single keys of the old registry.
fn check_copies(ownership: &Ownership, txn: &Txn) -> Result<(), Rejection> {
    for op in txn.ops() {
        let key = match op {
            TxnOp::Put(put) => &put.key,
            TxnOp::Delete(delete) if delete.range == KeyRange::one(delete.range.start.clone()) => {
                &delete.range.start
            }
            _ => return Err(Rejection::invalid("a mirror only puts and deletes single keys")),
        };
        if ownership.owner(key) != Some(Side::Old) {
            let key = String::from_utf8_lossy(key);
            return Err(conflict(format!("the old registry doesn't own the key {key:?}")));
        }
    }
    Ok(())
}

fn begin_cutover(ownership: &mut Ownership, cutover: &Cutover) -> Result<(), Rejection> {
    if let Some(begun) = ownership.cutover.as_ref().filter(|begun| *begun != cutover) {
        let prefix = String::from_utf8_lossy(&begun.prefix);
        return Err(conflict(format!("the cutover of {prefix:?} hasn't finished yet")));
    }
    let Some(owner) = ownership.owner(&cutover.prefix) else {
        let prefix = String::from_utf8_lossy(&cutover.prefix);
        return Err(conflict(format!("the prefix {prefix:?} isn't mirrored")));
    };
    ownership.owners.insert(cutover.prefix.clone(), owner);
    ownership.cutover = Some(cutover.clone());
    Ok(())
}

fn finish_cutover(ownership: &mut Ownership, cutover: &Cutover, is_equal: bool) -> Result<(), Rejection> {
    if ownership.cutover.take().as_ref() != Some(cutover) {
        return Err(conflict("this cutover isn't under way"));
    }
    for (prefix, owner) in &mut ownership.owners {
        if is_equal && prefix.starts_with(&cutover.prefix) {
            *owner = cutover.to;
        }
    }
    Ok(())
}

fn conflict(text: impl Into<Arc<str>>) -> Rejection {
    Rejection::MirrorConflict(text.into())
}
