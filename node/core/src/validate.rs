//! Validation of commands: sizes, names and ranges, regardless of the state. Commands are validated before
//! they are proposed, to save a round trip, and again when they are applied, because then the check holds
//! whatever server proposed them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{
    audit::AuditRetention,
    codec,
    command::{
        Autopilot, CatalogKey, CatalogOp, CatalogTxn, CheckDefinition, CheckKind, CheckUpdate, Command,
        Delete, Deregister, GovernanceChange, GovernanceUpdate, GrantRevocation, Guard, InstanceUpdate,
        KeysRestore, LeaseGrant, LeaseOpen, LeaseTerms, Locking, Put, Register, Registration, SecretDelete,
        SecretPut, SecretUpdate, Service, Target, Txn, TxnOp, UpdateSource,
    },
    id::{CheckId, CheckKey, InstanceKey, Key, check_name},
    kv::KeyRange,
    limits,
    mesh::CaUpdate,
    mirror::MirrorUpdate,
    outcome::Rejection,
    stored::PreparedQuery,
    time::Ttl,
};

impl Command {
    /// Validates a command from a client, like [`check`](Self::check). Too many parts of one command become
    /// [`Rejection::Invalid`]: [`Rejection::TooMany`] means that a retry may help, which is not the case here.
    ///
    /// # Errors
    /// The first limit that the command exceeds.
    pub fn check_sent(&self) -> Result<(), Rejection> {
        self.check().map_err(Rejection::of_sender)
    }

    /// Validates the command, regardless of the state.
    ///
    /// # Errors
    /// The first limit that the command exceeds.
    pub fn check(&self) -> Result<(), Rejection> {
        match self {
            Self::Put(put) => check_put(put),
            Self::Delete(delete) => check_delete(delete),
            Self::Register(register) => check_register(register),
            Self::Registration(registration) => check_registration(registration),
            Self::PartialRegistration(partial) => {
                check_size("registration", codec::encoded_len(partial), 2 * limits::REGISTRATION_BYTES_MAX)?;
                check_registration(&partial.registration)
            }
            Self::InstanceUpdate(update) => check_instance_update(update),
            Self::Deregister(Deregister { node, target, .. }) => {
                node.check()?;
                match target {
                    Target::Node => Ok(()),
                    Target::Instance(id) | Target::LapsedInstance(id) => Ok(id.check()?),
                    Target::Check(id) => Ok(id.check()?),
                }
            }
            Self::CheckUpdate(update) => check_update(update),
            Self::HostTiming(timing) => timing.check(),
            Self::LeaseGrant(LeaseGrant { ttl, .. }) => check_ttl("lease TTL", *ttl),
            Self::Renew(renewals) if renewals.len() > limits::ENTRY_RENEWALS_MAX => {
                Err(Rejection::too_many("renewals in one entry", limits::ENTRY_RENEWALS_MAX))
            }
            Self::MemberUp(member) => {
                member.name.check()?;
                check_size("member", codec::encoded_len(member), limits::REGISTRATION_BYTES_MAX)
            }
            Self::MemberAddresses(addresses) => {
                addresses.member.name.check()?;
                check_size(
                    "member's addresses",
                    codec::encoded_len(addresses),
                    limits::REGISTRATION_BYTES_MAX,
                )
            }
            Self::MemberStatus(report) => Ok(report.name.check()?),
            Self::MemberRemove(member) => Ok(member.name.check()?),
            Self::CaRootSet(root) | Self::CaRootInitial(root) => {
                check_size("CA root", codec::encoded_len(root), limits::CA_ROOT_BYTES_MAX)
            }
            Self::Txn(txn) => check_txn(txn),
            Self::CatalogTxn(txn) => check_catalog_txn(txn),
            Self::LeaseOpen(open) => check_lease(open),
            Self::SpelledLeaseOpen(spelled) => {
                check_size("text of a TTL", spelled.ttl_text.len() as u64, limits::NAME_BYTES_MAX)?;
                check_lease(&spelled.open)
            }
            Self::QuotaSet(bytes) => check_quota(*bytes),
            Self::HoldLimitSet(limit) => check_hold_limit(*limit),
            Self::Governance(update) => check_governance(update),
            Self::AuditKeep(retention) => check_retention(*retention),
            Self::Audit(update) => update.check(),
            Self::Secret(update) => check_secret(update),
            Self::ConfigEntry(update) => update.check(),
            Self::EventFire(event) => event.check(),
            Self::PreparedQuery(update) => update.query().map_or(Ok(()), PreparedQuery::check),
            Self::AutopilotSet(update) => check_autopilot(&update.settings),
            Self::Mirror(update) => check_mirror(update),
            Self::KeysRestore(restore) => check_keys_restore(restore),
            Self::RestoreStep(step) => step.command().check(),
            Self::NestedTxn(txn) => txn.check(),
            Self::Etcd(update) => update.check(),
            Self::Identity(change) => change.check(),
            Self::Link(change) => change.check(),
            Self::Ca(update) => check_ca(update),
            Self::Compact(_)
            | Self::LeaseRevoke(_)
            | Self::Renew(_)
            | Self::Pulse
            | Self::OpenSession
            | Self::RulesRaise(_)
            | Self::Operation(_)
            | Self::HoldRelease => Ok(()),
        }
    }
}

impl Rejection {
    /// Makes too many parts of one request an invalid request.
    pub(crate) fn of_sender(self) -> Self {
        if matches!(self, Self::TooMany { .. }) { Self::Invalid(self.to_string().into()) } else { self }
    }
}

pub(crate) fn check_size(what: &str, size: u64, limit: usize) -> Result<(), Rejection> {
    if size > limit as u64 {
        return Err(Rejection::TooLarge { what: what.into(), size, limit: limit as u64 });
    }
    Ok(())
}

pub(crate) fn check_count(what: &str, count: usize, limit: usize) -> Result<(), Rejection> {
    if count > limit { Err(Rejection::too_many(what, limit)) } else { Ok(()) }
}

pub(crate) fn check_ttl(what: &str, ttl: Ttl) -> Result<(), Rejection> {
    if ttl == Ttl(0) || ttl > limits::TTL_MAX {
        return Err(Rejection::invalid(format!(
            "{what} {ttl} must be above 0 and at most {}",
            limits::TTL_MAX
        )));
    }
    Ok(())
}

fn check_quota(bytes: u64) -> Result<(), Rejection> {
    if (limits::STATE_QUOTA_MIN..=limits::STATE_BYTES_MAX).contains(&bytes) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "a quota of {bytes} bytes must be at least {} and at most {}",
        limits::STATE_QUOTA_MIN,
        limits::STATE_BYTES_MAX
    )))
}

fn check_keys_restore(KeysRestore { range, keys }: &KeysRestore) -> Result<(), Rejection> {
    check_count("keys of one restore step", keys.len(), limits::RESTORED_KEYS_MAX)?;
    for restored in keys {
        check_key(&restored.key)?;
        check_size("value", restored.value.len() as u64, limits::LARGE_VALUE_BYTES_MAX)?;
        if !range.contains(&restored.key) {
            return Err(Rejection::invalid("a restored key lies outside of its interval"));
        }
    }
    Ok(())
}

fn check_mirror(update: &MirrorUpdate) -> Result<(), Rejection> {
    if let MirrorUpdate::Copy { txn, .. } = update {
        check_txn_size(txn)?;
        return txn.ops().try_for_each(|op| match op {
            TxnOp::Put(put) => {
                check_key(&put.key)?;
                check_size("value", put.value.len() as u64, limits::LARGE_VALUE_BYTES_MAX)
            }
            other => check_op(other),
        });
    }
    if let MirrorUpdate::Skip { position, .. } = update
        && position.number() > limits::MIRROR_POSITION_MAX
    {
        return Err(Rejection::invalid(format!(
            "the old registry's index or revision is {}, and may be at most {}",
            position.number(),
            limits::MIRROR_POSITION_MAX
        )));
    }
    let prefixes = update.prefixes();
    check_count("mirrored prefixes", prefixes.len(), limits::MIRROR_PREFIXES_MAX)?;
    for prefix in prefixes {
        check_size("prefix", prefix.len() as u64, limits::NAME_BYTES_MAX)?;
    }
    check_size("request of the mirror", codec::encoded_len(update), limits::MIRROR_UPDATE_BYTES_MAX)
}

fn check_autopilot(settings: &Autopilot) -> Result<(), Rejection> {
    let times = [settings.silence_max, settings.stable_before_vote];
    if settings.silence_max == Ttl(0) || times.iter().any(|time| *time > limits::AUTOPILOT_TIME_MAX) {
        return Err(Rejection::invalid(format!(
            "times of the autopilot may be at most {}, and that of a server's silence must be above 0",
            limits::AUTOPILOT_TIME_MAX
        )));
    }
    Ok(())
}

fn check_ca(update: &CaUpdate) -> Result<(), Rejection> {
    let min = limits::LEAF_TTL_MIN;
    let max = limits::LEAF_TTL_MAX;
    match update {
        CaUpdate::SetLeafTtl(ttl) if !(min..=max).contains(ttl) => Err(Rejection::invalid(format!(
            "the lifetime of leaf certificates must be at least {min} and at most {max}, not {ttl}"
        ))),
        CaUpdate::Rotate(rotation) => {
            check_size("CA root", codec::encoded_len(rotation), limits::CA_ROOT_BYTES_MAX)
        }
        CaUpdate::SetLeafTtl(_) | CaUpdate::RetireOldRoots => Ok(()),
    }
}

fn check_hold_limit(limit: Ttl) -> Result<(), Rejection> {
    if limit <= limits::HOLD_MAX {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "a mass failure may be held for at most {}, not for {limit}",
        limits::HOLD_MAX
    )))
}

fn check_retention(AuditRetention { records, age }: AuditRetention) -> Result<(), Rejection> {
    let number = limits::AUDIT_RECORDS_MIN as u64..=limits::AUDIT_RECORDS_MAX as u64;
    if !number.contains(&records) {
        return Err(Rejection::invalid(format!(
            "{records} audit records can't be kept: it must be at least {} and at most {}",
            number.start(),
            number.end()
        )));
    }
    if !(limits::AUDIT_AGE_MIN..=limits::AUDIT_AGE_MAX).contains(&age) {
        return Err(Rejection::invalid(format!(
            "audit records can't be kept for {age}: it must be at least {} and at most {}",
            limits::AUDIT_AGE_MIN,
            limits::AUDIT_AGE_MAX
        )));
    }
    Ok(())
}

/// Checks what doesn't depend on other rows. The sizes of rows are checked where they are stored.
fn check_governance(update: &GovernanceUpdate) -> Result<(), Rejection> {
    let GovernanceUpdate { change, guard } = update;
    if matches!(guard, Guard::ModRevision(_)) {
        return Err(Rejection::invalid("governance rows have no revision"));
    }
    if *guard != Guard::Always && change.row().is_none() {
        return Err(Rejection::invalid("a guarded change is of one row"));
    }
    if let GovernanceChange::RevokeGrants(GrantRevocation { ids, .. }) = change {
        check_count("revocation IDs in one request", ids.len(), limits::GRANT_BLOCKS_MAX)?;
    }
    Ok(())
}

fn check_secret(update: &SecretUpdate) -> Result<(), Rejection> {
    let check_sealed =
        |sealed: &Bytes| check_size("sealed key", sealed.len() as u64, limits::SEALED_KEY_BYTES_MAX);
    match update {
        SecretUpdate::Put(SecretPut { name, value, .. }) => {
            check_name("secret name", name)?;
            let size = value.bytes.len() as u64;
            check_size("encrypted secret", size, limits::ENCRYPTED_VALUE_BYTES_MAX)
        }
        SecretUpdate::Delete(SecretDelete { name, .. }) | SecretUpdate::Destroy { name, .. } => {
            Ok(check_name("secret name", name)?)
        }
        SecretUpdate::AddDataKey(key) => {
            check_name("data key ID", &key.id)?;
            check_sealed(&key.sealed)
        }
        SecretUpdate::ResealDataKey(key) | SecretUpdate::ResealCaRoot(key) => check_sealed(&key.after),
    }
}

pub(crate) fn check_key(key: &Key) -> Result<(), Rejection> {
    if key.is_empty() {
        return Err(Rejection::invalid("key must not be empty"));
    }
    check_size("key", key.len() as u64, limits::KEY_BYTES_MAX)
}

fn check_put(put: &Put) -> Result<(), Rejection> {
    check_key(&put.key)?;
    check_size("value", put.value.len() as u64, limits::VALUE_BYTES_MAX)
}

fn check_delete(delete: &Delete) -> Result<(), Rejection> {
    if delete.guard != Guard::Always {
        check_key(&delete.range.start)?;
        if delete.range != KeyRange::one(delete.range.start.clone()) {
            return Err(Rejection::invalid("a guarded delete is of one key"));
        }
    }
    Ok(())
}

fn check_txn(txn: &Txn) -> Result<(), Rejection> {
    check_txn_size(txn)?;
    txn.ops().try_for_each(check_op)
}

fn check_txn_size(txn: &Txn) -> Result<(), Rejection> {
    let of = |count, what| check_count(what, count, limits::TXN_OPS_MAX);
    of(txn.when.len(), "conditions of one transaction")?;
    of(txn.then.len(), "operations of one transaction")?;
    of(txn.otherwise.len(), "operations of one transaction")?;
    check_size("transaction", codec::encoded_len(txn), limits::TXN_BYTES_MAX)
}

fn check_op(op: &TxnOp) -> Result<(), Rejection> {
    match op {
        TxnOp::Put(put) => check_put(put),
        TxnOp::Delete(delete) => check_delete(delete),
        TxnOp::Lock(Locking { key, content, .. }) | TxnOp::Unlock(Locking { key, content, .. }) => {
            check_key(key)?;
            let size = content.as_ref().map_or(0, |(value, _)| value.len());
            check_size("value", size as u64, limits::VALUE_BYTES_MAX)
        }
        TxnOp::Read(_) | TxnOp::Check(_) => Ok(()),
    }
}

fn check_catalog_txn(txn: &CatalogTxn) -> Result<(), Rejection> {
    check_count("operations of one transaction", txn.ops.len(), limits::TXN_OPS_MAX)?;
    check_size("transaction", codec::encoded_len(txn), limits::TXN_BYTES_MAX)?;
    txn.ops.iter().try_for_each(|op| match op {
        CatalogOp::Keys(op) => check_op(op),
        CatalogOp::Read(key) => check_catalog_key(key),
        CatalogOp::Set(row, guard) => {
            check_catalog_guard(*guard)?;
            check_registration(&row.detailed_registration())
        }
        CatalogOp::Remove(key, guard) => {
            check_catalog_guard(*guard)?;
            check_catalog_key(key)
        }
        CatalogOp::EndLease(_) => Ok(()),
    })
}

fn check_catalog_key(key: &CatalogKey) -> Result<(), Rejection> {
    match key {
        CatalogKey::Node(node) => node.check()?,
        CatalogKey::Instance(InstanceKey { node, id }) => node.check().and_then(|()| id.check())?,
        CatalogKey::Check(CheckKey { node, id }) => node.check().and_then(|()| id.check())?,
    }
    Ok(())
}

fn check_catalog_guard(guard: Guard) -> Result<(), Rejection> {
    match guard {
        Guard::Always | Guard::Absent | Guard::ModifyIndex(_) => Ok(()),
        Guard::ModRevision(_) => Err(Rejection::invalid("rows of the catalog have no revision")),
    }
}

fn check_lease(open: &LeaseOpen) -> Result<(), Rejection> {
    if let Some(ttl) = open.ttl {
        check_ttl("lease TTL", ttl)?;
    }
    let LeaseTerms { name, node, node_checks, service_checks, lock_delay, .. } = &open.terms;
    check_size("lease name", name.len() as u64, limits::NAME_BYTES_MAX)?;
    if *lock_delay > limits::LOCK_DELAY_MAX {
        return Err(Rejection::invalid(format!(
            "lock delay {lock_delay} must be at most {}",
            limits::LOCK_DELAY_MAX
        )));
    }
    let checks = node_checks.len() + service_checks.len();
    check_count("checks of one lease", checks, limits::LEASE_CHECKS_MAX)?;
    match node {
        Some(node) => node.check()?,
        None if open.ttl.is_none() => {
            return Err(Rejection::invalid("a lease needs a TTL or a node that it ends with"));
        }
        None if checks > 0 => return Err(Rejection::invalid("the checks of a lease are those of its node")),
        None => {}
    }
    node_checks.iter().chain(service_checks).try_for_each(|check| Ok(check.check()?))
}

pub(crate) fn check_registration(registration: &Registration) -> Result<(), Rejection> {
    check_size("registration", codec::encoded_len(registration), limits::REGISTRATION_BYTES_MAX)?;
    let names_a_check = |id: &CheckId| registration.register.checks.iter().any(|check| check.id == *id);
    if let Some(id) = registration.checks.keys().find(|id| !names_a_check(id)) {
        return Err(Rejection::invalid(format!("details of check {id:?}, which is not in the registration")));
    }
    if let Some(proxy) = &registration.service.proxy {
        proxy.check(registration.register.service.as_ref())?;
    }
    check_register(&registration.register)
}

fn check_register(register: &Register) -> Result<(), Rejection> {
    check_size("registration", codec::encoded_len(register), limits::REGISTRATION_BYTES_MAX)?;
    register.node.check()?;
    if let Some(node) = &register.node_update {
        check_size("node ID", node.id.len() as u64, limits::NAME_BYTES_MAX)?;
        check_meta(&node.meta)?;
    }
    if let Some(service) = &register.service {
        check_service(service)?;
    }
    if let Some(ttl) = register.heartbeat {
        check_ttl("heartbeat", ttl)?;
    }
    check_count("checks in one registration", register.checks.len(), limits::CHECKS_PER_REGISTRATION_MAX)?;
    register.checks.iter().try_for_each(check_definition)
}

fn check_instance_update(update: &InstanceUpdate) -> Result<(), Rejection> {
    check_size("update", codec::encoded_len(update), limits::REGISTRATION_BYTES_MAX)?;
    update.node.check()?;
    update.id.check()?;
    let change = &update.change;
    for tags in change.tags.iter().chain([&change.add_tags, &change.remove_tags]) {
        check_count("tags", tags.len(), limits::TAGS_MAX)?;
    }
    check_count("metadata keys", change.remove_meta.len(), limits::META_PAIRS_MAX)?;
    check_meta(&change.set_meta)
}

fn check_service(service: &Service) -> Result<(), Rejection> {
    service.id.check()?;
    service.name.check()?;
    // No client can connect to the unspecified address.
    if matches!(&*service.address, "0.0.0.0" | "::" | "[::]") {
        return Err(Rejection::invalid("invalid service address"));
    }
    check_count("tags", service.tags.len(), limits::TAGS_MAX)?;
    check_meta(&service.meta)
}

fn check_meta(meta: &BTreeMap<Arc<str>, Arc<str>>) -> Result<(), Rejection> {
    check_count("metadata pairs", meta.len(), limits::META_PAIRS_MAX)?;
    for (key, value) in meta {
        check_size("metadata key", key.len() as u64, limits::META_KEY_BYTES_MAX)?;
        check_size("metadata value", value.len() as u64, limits::META_VALUE_BYTES_MAX)?;
        let wrong = |c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_');
        if key.is_empty() || key.contains(wrong) {
            return Err(Rejection::invalid(format!(
                "metadata key {key:?} must be of A-Z, a-z, 0-9, - and _"
            )));
        }
    }
    Ok(())
}

fn check_definition(definition: &CheckDefinition) -> Result<(), Rejection> {
    definition.id.check()?;
    if let Some(service) = &definition.service {
        service.check()?;
    }
    if let Some(after) = definition.deregister_after {
        check_ttl("deregister-critical-service-after", after)?;
    }
    match &definition.kind {
        CheckKind::External => Ok(()),
        CheckKind::Ttl(ttl) => check_ttl("check TTL", *ttl),
        CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => {
            check_ttl("check interval", definition.kind.interval().unwrap_or_default())
        }
    }
}

fn check_update(update: &CheckUpdate) -> Result<(), Rejection> {
    update.node.check()?;
    update.check.check()?;
    match &update.source {
        UpdateSource::ServiceOrImplicit(ttl) => check_ttl("check TTL", *ttl),
        UpdateSource::Service | UpdateSource::Probe(_) => Ok(()),
    }
}
