//! Needs of commands: the accesses that the author of a command must have.
//!
//! Needs depend on the state. A registration that replaces an instance also needs the replaced instance's
//! service, and the end of a lease needs the keys that end with it. So the needs are worked out twice: by the
//! leader, and again when the command is applied. The leader always asks for the needs of the newest feature
//! level. They include those of older levels, by which old entries are still checked.
//!
//! A command without needs is one of two kinds. Commands of the cluster itself are never sent by clients. The
//! others, such as creating a lease that no key depends on, need any valid credential.

mod catalog;
mod lease;
mod team;

use std::collections::BTreeSet;

use self::lease::AuthorRights;
use super::{Access, Authorization, Need, Principal, RequestAuthor, Resource};
use crate::{
    command::{
        CatalogOp, CatalogTxn, Command, Delete, GovernanceChange, Locking, NodeDetails, PreparedQueryUpdate,
        ReadKeys, Renewal, RequestId, SecretDelete, SecretPut, SecretUpdate, Txn, TxnOp,
    },
    etcd::{EtcdUpdate, KeyOp, LeaseChoice, NestedTxn},
    id::{Key, LeaseId},
    kv::KeyRange,
    mirror::MirrorUpdate,
    replay,
    state::State,
    stored::ConfigChange,
};

/// Needs of a command in a state, for an author that has created none of its leases. Each renewal of a
/// [`Command::Renew`] has its own author, so its needs are [`renewal_needs`].
pub fn needs(command: &Command, state: &State) -> Vec<Need> {
    Needs::new(state, None).command(command)
}

/// True if clients without any credential may send the command: the creation of the first management token.
/// Nobody has a credential before it, and it succeeds only once.
pub fn needs_no_credential(command: &Command) -> bool {
    matches!(command, Command::Governance(update) if matches!(update.change, GovernanceChange::Bootstrap(_)))
}

/// Needs of a renewal in a state, for an author that hasn't created its lease.
pub fn renewal_needs(renewal: &Renewal, state: &State) -> Vec<Need> {
    Needs::new(state, None).renewal(renewal)
}

fn secret_need(update: &SecretUpdate) -> Need {
    match update {
        SecretUpdate::Put(SecretPut { name, .. })
        | SecretUpdate::Delete(SecretDelete { name, .. })
        | SecretUpdate::Destroy { name, .. } => Need::named(Access::Write, Resource::Secret, name),
        SecretUpdate::AddDataKey(_) | SecretUpdate::ResealDataKey(_) | SecretUpdate::ResealCaRoot(_) => {
            Need::unnamed(Access::Write, Resource::Operator)
        }
    }
}

fn etcd_need(update: &EtcdUpdate) -> Option<Need> {
    let resource = match update {
        EtcdUpdate::GrantLongLease(_) => return None,
        EtcdUpdate::KeepToken { .. } => Resource::Governance,
        EtcdUpdate::AnnounceMember { .. }
        | EtcdUpdate::MoveMember { .. }
        | EtcdUpdate::PromoteMember(_)
        | EtcdUpdate::WithdrawMember(_)
        | EtcdUpdate::RaiseAlarm(_)
        | EtcdUpdate::DisarmAlarm(_) => Resource::Operator,
    };
    Some(Need::unnamed(Access::Write, resource))
}

/// Collects the needs of one request.
#[derive(Debug)]
pub struct Needs<'a> {
    state: &'a State,
    author: Option<&'a RequestAuthor>,
    rights: AuthorRights<'a>,
    /// False for the needs of feature levels before 8, which miss some of the rows that a command affects.
    follows_effects: bool,
    found: Vec<Need>,
    /// Leases to which the request ties keys. A transaction may tie thousands of keys to one.
    tied: BTreeSet<LeaseId>,
}

impl<'a> Needs<'a> {
    /// Begins with the needs that the leader asks of an author. `principal` is the holder of its credential, if that is
    /// valid.
    pub fn of(author: &'a RequestAuthor, principal: Option<&'a Principal>, state: &'a State) -> Self {
        let known = principal.filter(|principal| !principal.is_anonymous());
        let rights = known.map_or(AuthorRights::Unknown, AuthorRights::Principal);
        Self { rights, ..Self::new(state, Some(author)) }
    }

    /// Begins with the needs that the feature level in force checks when a request is applied.
    pub(crate) fn at_apply(authorization: &'a Authorization, state: &'a State) -> Self {
        Self {
            rights: AuthorRights::Authorized(&authorization.ranges),
            follows_effects: state.had(replay::NEEDS_FOLLOW_EFFECTS),
            ..Self::new(state, Some(&authorization.author))
        }
    }

    /// Begins with the needs of feature levels before 8. They name no key that the command doesn't write or
    /// tie to others.
    pub(crate) fn of_written_keys(state: &'a State) -> Self {
        Self { follows_effects: false, ..Self::new(state, None) }
    }

    fn new(state: &'a State, author: Option<&'a RequestAuthor>) -> Self {
        let rights = AuthorRights::Unknown;
        Self { state, author, rights, follows_effects: true, found: Vec::new(), tied: BTreeSet::new() }
    }

    /// Adds the needs of the earlier request with this id, whose outcome the author would get.
    pub fn numbered(mut self, id: Option<RequestId>) -> Self {
        if let (Some(id), Some(author)) = (id, self.author) {
            let earlier = self.state.needs_of_outcome(&id, author);
            self.found.extend_from_slice(earlier);
        }
        self
    }

    /// Needs of a command.
    pub fn command(mut self, command: &Command) -> Vec<Need> {
        match command {
            Command::Put(put) => self.add_put(&put.key, put.lease),
            Command::Delete(delete) => self.add_keys(Access::Write, &delete.range),
            Command::Txn(txn) => self.add_txn(txn),
            Command::NestedTxn(txn) => self.add_nested_txn(txn),
            Command::Etcd(update) => self.found.extend(etcd_need(update)),
            Command::CatalogTxn(txn) => self.add_catalog_txn(txn),
            Command::Register(register) => {
                self.add_registration(register, &NodeDetails::default());
                self.add_redirected(register, None);
            }
            Command::Registration(registration) => {
                self.add_detailed_registration(registration);
                self.add_redirected(&registration.register, Some(registration));
            }
            Command::PartialRegistration(partial) => {
                let whole = self.state.completed(partial);
                self.add_detailed_registration(&whole);
                self.add_redirected(&whole.register, Some(&whole));
            }
            Command::InstanceUpdate(update) => {
                if let Ok(row) = self.state.instance_to_update(update) {
                    self.add_detailed_registration(&row.registration_as(row.service.clone()));
                }
            }
            Command::Deregister(deregister) => self.add_deregistration(deregister),
            Command::CheckUpdate(update) => self.add_report(update),
            Command::HostTiming(timing) => self.add_node(Access::Write, &timing.lease.node),
            Command::LeaseOpen(open) => self.add_new_lease(open),
            Command::SpelledLeaseOpen(spelled) => self.add_new_lease(&spelled.open),
            Command::LeaseRevoke(id) => self.add_lease(*id),
            // Creating the first management token needs no right: see `needs_no_credential`. Whoever has the
            // secret of a login may end it.
            Command::Governance(update)
                if matches!(update.change, GovernanceChange::Bootstrap(_) | GovernanceChange::LogOut(_)) => {}
            Command::Governance(update) if self.is_by_signer(&update.change) => {}
            Command::Governance(update)
                if self
                    .author
                    .is_some_and(|author| self.state.governance().is_by_member(&update.change, author)) => {}
            // A snapshot has keys of everybody.
            Command::Governance(_) | Command::AuditKeep(_) | Command::Audit(_) | Command::KeysRestore(_) => {
                self.add(Need::unnamed(Access::Write, Resource::Governance));
            }
            Command::RestoreStep(step) => {
                self.add(Need::unnamed(Access::Write, Resource::Governance));
                return self.command(step.command());
            }
            Command::Identity(change) => {
                self.add(Need::unnamed(Access::Write, Resource::Governance));
                if change.needs_operator() {
                    self.add(Need::unnamed(Access::Write, Resource::Operator));
                }
            }
            Command::Mirror(update) => self.add_mirror(update),
            Command::Operation(operation) => self.add(operation.need()),
            Command::Secret(update) => self.add(secret_need(update)),
            Command::ConfigEntry(update) => self.add_config_entry(&update.change),
            Command::EventFire(event) => self.add(Need::named(Access::Write, Resource::Event, &event.name)),
            Command::PreparedQuery(update) => self.add_prepared_query(update),
            Command::Compact(_)
            | Command::CaRootSet(_)
            | Command::Ca(_)
            | Command::RulesRaise(_)
            | Command::MemberRemove(_)
            | Command::QuotaSet(_)
            | Command::HoldLimitSet(_)
            | Command::AutopilotSet(_)
            | Command::Link(_)
            | Command::HoldRelease => self.add(Need::unnamed(Access::Write, Resource::Operator)),
            // A lease without terms concerns nobody until keys are attached to it.
            Command::LeaseGrant(_)
            | Command::OpenSession
            | Command::Renew(_)
            | Command::Pulse
            | Command::MemberUp(_)
            | Command::MemberAddresses(_)
            | Command::MemberStatus(_)
            | Command::CaRootInitial(_) => {}
        }
        self.found
    }

    /// Needs of a renewal.
    pub fn renewal(mut self, renewal: &Renewal) -> Vec<Need> {
        match renewal {
            Renewal::Lease(id) | Renewal::DoubledLease(id) => self.add_lease(*id),
            Renewal::Instance { instance, .. } => self.add_instance(Access::Write, instance),
            Renewal::Check { check, .. } => self.add_check(Access::Write, check),
            Renewal::HostCheck { check, .. } => self.add_hosts_check(check),
            Renewal::HostTiming { lease, .. } => self.add_node(Access::Write, &lease.node),
        }
        self.found
    }

    /// True for a revocation of grants that the author has signed.
    fn is_by_signer(&self, change: &GovernanceChange) -> bool {
        let (GovernanceChange::RevokeGrants(revocation), Some(author)) = (change, self.author) else {
            return false;
        };
        // Only the leader knows the rules of the author's grant.
        let is_proof =
            !matches!(self.rights, AuthorRights::Principal(principal) if !principal.is_signers_proof());
        is_proof && self.state.is_signers_revocation(revocation, author)
    }

    /// Adds a need, unless it repeats the one before.
    fn add(&mut self, need: Need) {
        if self.found.last() != Some(&need) {
            self.found.push(need);
        }
    }

    fn add_key(&mut self, access: Access, key: &Key) {
        self.add(Need::one(access, Resource::Key, key.clone()));
    }

    fn add_keys(&mut self, access: Access, range: &KeyRange) {
        self.add(Need::keys(access, range));
    }

    /// Adds the needs of both lists of operations, because the conditions are only known when the command is
    /// applied.
    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.when {
            self.add_keys(Access::Read, &compare.range);
        }
        txn.ops().for_each(|op| self.add_op(op));
    }

    fn add_nested_txn(&mut self, txn: &NestedTxn) {
        for compare in &txn.when {
            self.add_keys(Access::Read, &compare.range);
        }
        for op in txn.ops() {
            match op {
                KeyOp::Read(read) => self.add_keys(Access::Read, &read.range),
                KeyOp::Put(put) => {
                    match put.lease {
                        LeaseChoice::Set(lease) => self.add_put(&put.key, lease),
                        LeaseChoice::Keep => self.add_key(Access::Write, &put.key),
                    }
                    if put.returns_previous {
                        self.add_key(Access::Read, &put.key);
                    }
                }
                KeyOp::Delete(delete) => {
                    self.add_keys(Access::Write, &delete.range);
                    if delete.returns_previous {
                        self.add_keys(Access::Read, &delete.range);
                    }
                }
                KeyOp::Txn(inner) => self.add_nested_txn(inner),
            }
        }
    }

    fn add_op(&mut self, op: &TxnOp) {
        match op {
            TxnOp::Read(ReadKeys { range, .. }) => self.add_keys(Access::Read, range),
            TxnOp::Check(compare) => self.add_keys(Access::Read, &compare.range),
            TxnOp::Put(put) => self.add_put(&put.key, put.lease),
            TxnOp::Delete(Delete { range, .. }) => self.add_keys(Access::Write, range),
            TxnOp::Lock(Locking { key, lease, .. }) => self.add_lock(key, *lease),
            TxnOp::Unlock(Locking { key, .. }) => self.add_key(Access::Write, key),
        }
    }

    /// Adds the needs of each operation in the state before the transaction. An operation may also meet rows
    /// that an earlier one writes, but that one needs the access to them.
    fn add_catalog_txn(&mut self, txn: &CatalogTxn) {
        for op in &txn.ops {
            match op {
                CatalogOp::Keys(op) => self.add_op(op),
                CatalogOp::Read(key) => self.add_row(Access::Read, key),
                CatalogOp::Set(row, _) => self.add_detailed_registration(&row.detailed_registration()),
                CatalogOp::Remove(key, _) => self.add_row(Access::Write, key),
                CatalogOp::EndLease(id) => self.add_lease(*id),
            }
        }
    }

    /// Adds the needs for the names of a prepared query before and after its change. Whoever knows the id of
    /// a query without a name may change it.
    fn add_prepared_query(&mut self, update: &PreparedQueryUpdate) {
        let before = self.state.stored().queries.get(update.id());
        let queries = before.map(|row| &row.content).into_iter().chain(update.query());
        queries.for_each(|query| self.add_query_names(query));
    }

    /// Adds the needs for an entry. Whoever sends a service's requests to others must be allowed to know
    /// these.
    fn add_config_entry(&mut self, change: &ConfigChange) {
        self.add(change.key().write_need());
        if change.is_restoring() {
            self.add(Need::unnamed(Access::Write, Resource::Governance));
        }
        if let Some(entry) = change.entry() {
            for service in entry.destinations() {
                self.add_destination(&entry.name, service);
            }
        }
    }

    /// Adds the needs of the mirror. Whoever decides about the owner of keys must be allowed to write them.
    fn add_mirror(&mut self, update: &MirrorUpdate) {
        self.add(Need::unnamed(Access::Write, Resource::Operator));
        if let MirrorUpdate::Copy { txn, .. } = update {
            self.add_txn(txn);
        }
        for prefix in update.prefixes() {
            self.add_keys(Access::Write, &KeyRange::prefix(prefix.clone()));
        }
    }
}
