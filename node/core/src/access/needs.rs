//! Needs of commands: the accesses that the author of a command must have.
//!
//! Needs depend on the state. A registration that replaces an instance also needs the replaced instance's service, and
//! the end of a lease needs the keys that end with it. So the needs are worked out twice: by the leader, and again when
//! the command is applied.
//!
//! A command without needs is one of two kinds. Commands of the cluster itself are never sent by clients. The others,
//! such as creating a lease that no key depends on, need any valid credential.

mod catalog;

use std::collections::BTreeSet;

use super::{Access, Need, Resource};
use crate::{
    command::{
        CatalogOp, CatalogTxn, Command, Delete, GovernanceChange, LeaseEnd, LeaseOpen, Locking, NodeDetails,
        PreparedQueryUpdate, ReadKeys, Renewal, SecretDelete, SecretPut, SecretUpdate, Txn, TxnOp,
    },
    etcd::{EtcdUpdate, KeyOp, LeaseChoice, NestedTxn},
    id::{Key, LeaseId},
    kv::KeyRange,
    mirror::MirrorUpdate,
    state::State,
    stored::{ConfigChange, PreparedQuery},
};

/// Needs of a command in a state. Each renewal of a [`Command::Renew`] has its own author, so its needs are
/// [`renewal_needs`].
pub fn needs(command: &Command, state: &State) -> Vec<Need> {
    let mut needs = Collector::new(state);
    match command {
        Command::Put(put) => needs.add_put(&put.key, put.lease),
        Command::Delete(delete) => needs.add_keys(Access::Write, &delete.range),
        Command::Txn(txn) => needs.add_txn(txn),
        Command::NestedTxn(txn) => needs.add_nested_txn(txn),
        Command::Etcd(update) => needs.found.extend(etcd_need(update)),
        Command::CatalogTxn(txn) => needs.add_catalog_txn(txn),
        Command::Register(register) => needs.add_registration(register, &NodeDetails::default()),
        Command::Registration(registration) => needs.add_detailed_registration(registration),
        Command::Deregister(deregister) => needs.add_deregistration(deregister),
        Command::CheckUpdate(update) => needs.add_report(update),
        Command::LeaseOpen(open) => needs.add_new_lease(open),
        Command::LeaseRevoke(id) => needs.add_lease(*id),
        // Creating the first management token needs no right: see `needs_no_credential`. Whoever has the secret of a login
        // may end it.
        Command::Governance(update)
            if matches!(
                update.change,
                GovernanceChange::Bootstrap(_) | GovernanceChange::LogOut(_)
            ) => {}
        // A snapshot has keys of everybody.
        Command::Governance(_) | Command::AuditKeep(_) | Command::KeysRestore(_) => {
            needs.add(Need::unnamed(Access::Write, Resource::Governance));
        }
        Command::Mirror(update) => needs.add_mirror(update),
        Command::Secret(update) => needs.add(secret_need(update)),
        Command::ConfigEntry(update) => needs.add_config_entry(&update.change),
        Command::EventFire(event) => needs.add(Need::named(Access::Write, Resource::Event, &event.name)),
        Command::PreparedQuery(update) => needs.add_prepared_query(update),
        Command::Compact(_)
        | Command::CaRootSet(_)
        | Command::Ca(_)
        | Command::RulesRaise(_)
        | Command::MemberRemove(_)
        | Command::QuotaSet(_)
        | Command::HoldLimitSet(_)
        | Command::AutopilotSet(_)
        | Command::HoldRelease => needs.add(Need::unnamed(Access::Write, Resource::Operator)),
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
    needs.found
}

/// True if clients without any credential may send the command: the creation of the first management token. Nobody has
/// a credential before it, and it succeeds only once.
pub fn needs_no_credential(command: &Command) -> bool {
    matches!(command, Command::Governance(update) if matches!(update.change, GovernanceChange::Bootstrap(_)))
}

/// Needs of a renewal in a state.
pub fn renewal_needs(renewal: &Renewal, state: &State) -> Vec<Need> {
    let mut needs = Collector::new(state);
    match renewal {
        Renewal::Lease(id) => needs.add_lease(*id),
        Renewal::Instance { instance, .. } => needs.add_instance(Access::Write, instance),
        Renewal::Check { check, .. } => needs.add_check(Access::Write, check),
    }
    needs.found
}

fn secret_need(update: &SecretUpdate) -> Need {
    match update {
        SecretUpdate::Put(SecretPut { name, .. }) | SecretUpdate::Delete(SecretDelete { name, .. }) => {
            Need::named(Access::Write, Resource::Secret, name)
        }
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

/// Needs found so far.
struct Collector<'a> {
    state: &'a State,
    found: Vec<Need>,
    /// Leases whose keys were added. A transaction may attach thousands of keys to one.
    leases: BTreeSet<LeaseId>,
}

impl<'a> Collector<'a> {
    fn new(state: &'a State) -> Self {
        Self {
            state,
            found: Vec::new(),
            leases: BTreeSet::new(),
        }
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

    /// Adds the needs of a put. The key ends with its lease, so whoever attaches it must be allowed to write the keys
    /// that end with the lease already, as in etcd.
    fn add_put(&mut self, key: &Key, lease: Option<LeaseId>) {
        self.add_key(Access::Write, key);
        if let Some(lease) = lease.filter(|lease| self.leases.insert(*lease)) {
            for key in self.state.kv().of_lease(lease) {
                self.add_key(Access::Write, key);
            }
        }
    }

    /// Adds the needs of both lists of operations, because the conditions are only known when the command is applied.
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
            TxnOp::Lock(Locking { key, .. }) | TxnOp::Unlock(Locking { key, .. }) => {
                self.add_key(Access::Write, key);
            }
        }
    }

    /// Adds the needs of each operation in the state before the transaction. An operation may also meet rows that an
    /// earlier one writes, but that one needs the access to them.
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

    /// Adds the needs for the names of a prepared query before and after its change. Whoever knows the id of a query without a
    /// name may change it.
    fn add_prepared_query(&mut self, update: &PreparedQueryUpdate) {
        let before = self.state.stored().queries.get(update.id());
        let queries = before.map(|row| &row.content).into_iter().chain(update.query());
        for name in queries.filter_map(PreparedQuery::governed_name) {
            self.add(Need::named(Access::Write, Resource::Query, name));
        }
    }

    /// Adds the needs for an entry. Whoever sends a service's requests to others must be allowed to know these.
    fn add_config_entry(&mut self, change: &ConfigChange) {
        self.add(change.key().write_need());
        if let ConfigChange::Set(entry) = change {
            for service in entry.destinations() {
                self.add(Need::named(Access::Read, Resource::Service, service));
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

    fn add_new_lease(&mut self, open: &LeaseOpen) {
        if let Some(node) = &open.terms.node {
            self.add(Need::named(Access::Write, Resource::Session, node.as_str()));
        }
    }

    /// Adds the needs for ending or renewing a lease: its node's sessions, and the keys that end with it. Consul's
    /// sessions release their locks without a right to the keys.
    fn add_lease(&mut self, id: LeaseId) {
        let state = self.state;
        let terms = state.leases().terms(id);
        let node = terms.and_then(|terms| terms.node.as_ref());
        if let Some(node) = node {
            self.add(Need::named(Access::Write, Resource::Session, node.as_str()));
        }
        for key in state.kv().of_lease(id) {
            self.add_key(Access::Write, key);
        }
        if node.is_none() || terms.is_some_and(|terms| terms.end == LeaseEnd::Delete) {
            for key in state.kv().locked_by(id) {
                self.add_key(Access::Write, key);
            }
        }
    }
}
