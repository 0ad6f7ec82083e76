//! Writes that keep running services going, as opposed to those that add data. A leader without memory for more data
//! still admits them. Only the reserve of registrations beyond the quota is a rule.

use super::State;
use crate::{
    command::{CatalogOp, CatalogRow, Command, Put, Register},
    etcd::{EtcdUpdate, KeyOp, LeaseChoice, NestedTxn},
    id::{InstanceKey, Key},
    kv::TxnOp,
    limits,
    outcome::Rejection,
    replay,
};

/// Greatest size of a value that counts as that of a lock, or of an entry in a registry.
const HELD_VALUE_BYTES: usize = 4 << 10;

impl Command {
    /// True if it only adds or changes hosts, instances and checks. Keys must not take their room.
    pub fn is_registration(&self) -> bool {
        match self {
            Self::Register(_)
            | Self::Registration(_)
            | Self::PartialRegistration(_)
            | Self::InstanceUpdate(_) => true,
            Self::CatalogTxn(txn) => txn.ops.iter().all(|op| match op {
                CatalogOp::Keys(op) => matches!(op, TxnOp::Read(_) | TxnOp::Delete(_) | TxnOp::Check(_)),
                CatalogOp::Set(..) | CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => {
                    true
                }
            }),
            Self::Identity(change) => change.host().is_some(),
            _ => false,
        }
    }
}

impl State {
    /// Checks that the quota has room for a command.
    pub(super) fn check_room(&self, command: &Command) -> Result<(), Rejection> {
        if !self.is_growth(command) {
            return Ok(());
        }
        let room =
            if command.is_registration() { self.check_registration_quota() } else { self.check_quota() };
        room.or_else(|full| self.is_exempt_from_quota(command).then_some(()).ok_or(full))
    }

    /// Checks that the quota has room for a registration. From level 10 on, that includes a reserve.
    pub(super) fn check_registration_quota(&self) -> Result<(), Rejection> {
        let reserve = (self.quota() / 8).min(limits::REGISTRATION_RESERVE_BYTES_MAX);
        let has_room =
            self.had(replay::REGISTRATIONS_HAVE_A_RESERVE) && self.bytes() <= self.quota() + reserve;
        if has_room { Ok(()) } else { self.check_quota() }
    }

    /// True if a command only opens a lease, takes a lock, writes a short key that ends with a lease, replaces a
    /// value by one that is no longer, or changes a registered node or instance, as a maintenance does.
    pub fn is_upkeep(&self, command: &Command) -> bool {
        match command {
            Command::LeaseGrant(_)
            | Command::LeaseOpen(_)
            | Command::SpelledLeaseOpen(_)
            | Command::Etcd(EtcdUpdate::GrantLongLease(_))
            | Command::InstanceUpdate(_) => true,
            Command::Put(put) => self.is_upkeep_put(put),
            Command::Txn(txn) => txn.ops().all(|op| self.is_upkeep_op(op)),
            Command::NestedTxn(txn) => self.is_upkeep_txn(txn),
            Command::CatalogTxn(txn) => txn.ops.iter().all(|op| match op {
                CatalogOp::Keys(op) => self.is_upkeep_op(op),
                CatalogOp::Set(CatalogRow::Check(node, _), _) => self.catalog.node_called(node).is_some(),
                CatalogOp::Set(..) => false,
                CatalogOp::Read(_) | CatalogOp::Remove(..) | CatalogOp::EndLease(_) => true,
            }),
            Command::Register(register) => self.has_target(register),
            Command::Registration(registration) => self.has_target(&registration.register),
            Command::PartialRegistration(partial) => self.has_target(&partial.registration.register),
            _ => false,
        }
    }

    fn is_upkeep_op(&self, op: &TxnOp) -> bool {
        match op {
            TxnOp::Put(put) => self.is_upkeep_put(put),
            TxnOp::Lock(locking) | TxnOp::Unlock(locking) => locking
                .content
                .as_ref()
                .is_none_or(|(value, _)| self.is_upkeep_value(&locking.key, value, true)),
            TxnOp::Read(_) | TxnOp::Delete(_) | TxnOp::Check(_) => true,
        }
    }

    fn is_upkeep_txn(&self, txn: &NestedTxn) -> bool {
        txn.ops().all(|op| match op {
            KeyOp::Put(put) => {
                let is_held = matches!(put.lease, LeaseChoice::Set(Some(_)));
                put.value.as_ref().is_none_or(|value| self.is_upkeep_value(&put.key, value, is_held))
            }
            KeyOp::Txn(inner) => self.is_upkeep_txn(inner),
            KeyOp::Read(_) | KeyOp::Delete(_) => true,
        })
    }

    fn is_upkeep_put(&self, put: &Put) -> bool {
        self.is_upkeep_value(&put.key, &put.value, put.lease.is_some())
    }

    fn is_upkeep_value(&self, key: &Key, value: &[u8], is_held: bool) -> bool {
        (is_held && value.len() <= HELD_VALUE_BYTES)
            || self.kv.record(key).is_some_and(|present| value.len() <= present.value().len())
    }

    /// True if the node of a registration exists, and its instance if it has one.
    fn has_target(&self, register: &Register) -> bool {
        let node = self.resolve_node(&register.node);
        match &register.service {
            Some(service) => self.catalog.instance(&InstanceKey { node, id: service.id.clone() }).is_some(),
            None => self.catalog.node(&node).is_some(),
        }
    }
}
