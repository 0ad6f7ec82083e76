//! Counting of the [work](crate::work) of each command, before it is done.

mod keys;

use super::State;
use crate::{
    access::{AuthChange, RoleChange},
    codec,
    command::{
        CatalogKey, CatalogOp, CatalogTxn, CheckUpdate, Command, Deregister, ExistingChecks,
        GovernanceChange, Register, Registration, Target, Txn,
    },
    etcd::NestedTxn,
    id::{CheckId, CheckKey, InstanceId, LeaseId, NodeName},
    identity::{IdentityChange, IdentityRole, KeysChange},
    limits,
    link::LinkChange,
    mirror::MirrorUpdate,
    outcome::Rejection,
    replay,
    stored::ConfigUpdate,
    work::{self, CATALOG_WRITE, LOOKUP, ROW_READ, ROW_WRITE, Work},
};

/// Steps of a command that changes a config entry of discovery chains, at least. Such an entry can make the
/// next one expensive, which isn't seen while both wait for the same log entry. So few of them share one.
const CHAIN_CHANGE: u64 = limits::ENTRY_WORK_MAX / 8;

/// Steps of a command, as far as they are counted.
pub(super) struct WorkCounter<'a> {
    state: &'a State,
    /// Steps that count towards `limit`.
    steps: u64,
    limit: u64,
    /// Steps for which no command is refused: deletions, and work that rows of other clients cause.
    exempt: u64,
    /// Rows that a transaction may still compare or return. Beyond them it ends by itself.
    rows_left: u64,
}

impl State {
    /// Counts the work that a valid command would cause in this state. The leader calls this before it
    /// proposes the command, at every feature level.
    ///
    /// # Errors
    /// The work exceeds [`limits::COMMAND_WORK_MAX`], or a discovery chain would exceed
    /// [`limits::CHAIN_TARGETS_MAX`]. Deletions, ends of leases, compactions and steps of a restore are never
    /// refused.
    pub fn check_work(&self, command: &Command) -> Result<Work, Rejection> {
        let mut counter = WorkCounter::new(self, limits::COMMAND_WORK_MAX);
        counter.command(command)?;
        Ok(Work(counter.steps + counter.exempt))
    }

    /// Most work that a command may cause beyond [`check_work`](Self::check_work): a failing check marks
    /// sessions of its node for the next pulse to end, and may begin or end a hold. No command is refused for
    /// it.
    pub fn side_work(&self, command: &Command) -> Work {
        let node = match command.unmarked() {
            Command::Register(register) => &register.node,
            Command::Deregister(Deregister { node, .. }) | Command::CheckUpdate(CheckUpdate { node, .. }) => {
                node
            }
            Command::Registration(detailed) => &detailed.register.node,
            Command::PartialRegistration(partial) => &partial.registration.register.node,
            Command::HostTiming(timing) => &timing.lease.node,
            _ => return Work(0),
        };
        let sessions = self.leases.count_on_node(&self.resolve_node(node));
        let failures = self.check_failures.rows.len() + self.check_failures.lost.len();
        Work(ROW_WRITE * sessions as u64 + 4 * LOOKUP * failures as u64)
    }

    /// Refuses a transaction that is being applied, if the feature level in force limits its work.
    pub(super) fn bound_work(
        &self,
        count: impl FnOnce(&mut WorkCounter<'_>) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        if !self.had(replay::WORK_IS_BOUNDED) {
            return Ok(());
        }
        count(&mut WorkCounter::new(self, limits::COMMAND_WORK_MAX))
    }

    /// True if a transaction without writes needs more than this number of steps.
    pub(crate) fn nested_txn_exceeds(&self, txn: &NestedTxn, steps: u64) -> bool {
        WorkCounter::new(self, steps).nested_txn(txn).is_err()
    }

    /// The same for a plain transaction.
    pub(crate) fn txn_exceeds(&self, txn: &Txn, steps: u64) -> bool {
        WorkCounter::new(self, steps).txn(txn).is_err()
    }
}

impl<'a> WorkCounter<'a> {
    pub(super) fn new(state: &'a State, limit: u64) -> Self {
        Self { state, steps: 0, limit, exempt: 0, rows_left: 0 }
    }

    /// Counts steps. The error also ends the counting, which so has a bound itself.
    fn add(&mut self, steps: u64) -> Result<(), Rejection> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.limit {
            return Err(work::too_much(
                self.limit,
                "split the transaction, or make reads at older revisions outside of it",
            ));
        }
        Ok(())
    }

    fn command(&mut self, command: &Command) -> Result<(), Rejection> {
        let state = self.state;
        let steps = match command {
            Command::RestoreStep(step) => return self.command(step.command()),
            Command::Txn(txn) => return self.txn(txn),
            Command::NestedTxn(txn) => return self.nested_txn(txn),
            Command::CatalogTxn(txn) => return self.catalog_txn(txn),
            Command::ConfigEntry(update) => config_entry(state, update)?,
            Command::Mirror(update) => match &**update {
                MirrorUpdate::Copy { txn, .. } => return self.txn(txn),
                _ => ROW_WRITE * limits::MIRROR_PREFIXES_MAX as u64,
            },
            Command::Put(put) => keys::write(state, &put.key, Some(&put.value)),
            Command::Delete(delete) => keys::deletion(state, &delete.range),
            Command::KeysRestore(restore) => {
                let writes = restore.keys.iter();
                let writes = writes.map(|row| keys::write(state, &row.key, Some(&row.value)));
                writes.sum::<u64>() + keys::deletion(state, &restore.range)
            }
            Command::Register(register) => clients_registration(state, register, None) + encoding(register),
            Command::Registration(detailed) => detailed_registration(state, detailed),
            Command::PartialRegistration(partial) => {
                let lookups = LOOKUP * (1 + partial.registration.register.checks.len() as u64);
                lookups + detailed_registration(state, &state.completed(partial))
            }
            Command::InstanceUpdate(update) => {
                let rows = state.instance_to_update(update).map_or(0, |row| {
                    2 * encoding(row) + for_each(state.catalog.sidecars_of(row), CATALOG_WRITE)
                });
                // Each tag of the change is compared with each of the instance.
                CATALOG_WRITE + rows + ROW_READ * limits::TAGS_MAX as u64 + 4 * encoding(update)
            }
            Command::Deregister(Deregister { node, target, .. }) => match target {
                Target::Node => removal(state, node, None),
                Target::Instance(id) | Target::LapsedInstance(id) => removal(state, node, Some(id)),
                Target::Check(id) => check_change(state, node, id),
            },
            Command::CheckUpdate(CheckUpdate { node, check, .. }) => check_change(state, node, check),
            Command::HostTiming(timing) => {
                let rows = timing.timed.len() + state.timed_rows(&timing.lease.node).count();
                // A row changes its mark, its deadline, and the place of that in the queue.
                check_change(state, &timing.lease.node, &timing.lease.id) + 3 * ROW_WRITE * rows as u64
            }
            Command::LeaseRevoke(id) => end_of_lease(state, *id),
            Command::LeaseOpen(open) => ROW_WRITE * (1 + open.terms.checks().count() as u64),
            Command::SpelledLeaseOpen(lease) => ROW_WRITE * (2 + lease.open.terms.checks().count() as u64),
            Command::Renew(renewals) => ROW_WRITE * renewals.len() as u64,
            Command::Governance(update) => governance(state, &update.change),
            Command::Identity(change) => identity(state, change),
            Command::Link(change) => link(state, change),
            // All versions of a secret are one row.
            Command::Secret(_) => {
                2 * work::of_bytes(limits::SECRET_VERSIONS_MAX * limits::ENCRYPTED_VALUE_BYTES_MAX)
            }
            Command::PreparedQuery(update) => CATALOG_WRITE + 4 * encoding(update),
            // The rows that these change are known only when they are applied.
            Command::Pulse
            | Command::MemberUp(_)
            | Command::MemberStatus(_)
            | Command::MemberRemove(_)
            | Command::HoldRelease
            | Command::HoldLimitSet(_)
            | Command::RulesRaise(_) => limits::ENTRY_WORK_MAX / 4,
            Command::MemberAddresses(_)
            | Command::CaRootSet(_)
            | Command::CaRootInitial(_)
            | Command::Ca(_) => CATALOG_WRITE + 4 * encoding(command),
            // Later entries drop what a compaction or a shorter retention leaves behind.
            Command::Compact(_)
            | Command::AuditKeep(_)
            | Command::Audit(_)
            | Command::LeaseGrant(_)
            | Command::OpenSession
            | Command::QuotaSet(_)
            | Command::AutopilotSet(_)
            | Command::EventFire(_)
            | Command::Operation(_)
            | Command::Etcd(_) => ROW_WRITE,
        };
        self.exempt += steps;
        Ok(())
    }

    /// Counts a catalog transaction.
    pub(super) fn catalog_txn(&mut self, txn: &CatalogTxn) -> Result<(), Rejection> {
        let state = self.state;
        self.rows_left = limits::TXN_ROWS_MAX as u64;
        for op in &txn.ops {
            match op {
                CatalogOp::Keys(op) => self.txn_op(op)?,
                CatalogOp::Read(_) => self.add(2 * LOOKUP)?,
                CatalogOp::Set(row, _) => {
                    self.add(registration(state, &row.registration(), false) + encoding(row))?;
                }
                CatalogOp::Remove(key, _) => {
                    self.exempt += match key {
                        CatalogKey::Node(node) => removal(state, node, None),
                        CatalogKey::Instance(key) => removal(state, &key.node, Some(&key.id)),
                        CatalogKey::Check(key) => check_change(state, &key.node, &key.id),
                    };
                }
                CatalogOp::EndLease(id) => self.exempt += end_of_lease(state, *id),
            }
        }
        Ok(())
    }
}

/// Steps to encode and hash a value.
fn encoding(value: &impl serde::Serialize) -> u64 {
    // Many short fields take longer than one long value.
    codec::encoded_len(value) / 16
}

/// Steps for each of some rows. Counting stops when they fill an entry.
fn for_each(rows: impl Iterator, steps: u64) -> u64 {
    (0..=limits::ENTRY_WORK_MAX / steps).zip(rows).count() as u64 * steps
}

/// Steps to update the alias checks that follow an instance, or all on a node.
fn aliases(state: &State, node: &NodeName, instance: Option<&InstanceId>) -> u64 {
    for_each(state.health.aliases_of(node, instance), CATALOG_WRITE)
}

/// Steps of a registration with details, which may rename a host.
fn detailed_registration(state: &State, detailed: &Registration) -> u64 {
    let renaming = state.former_node(detailed).map_or(0, |former| {
        2 * removal(state, &former.name, None) + removal(state, &detailed.register.node, None)
    });
    clients_registration(state, &detailed.register, Some(detailed)) + encoding(detailed) + renaming
}

/// Steps of a registration that may be applied on the node of another server.
fn clients_registration(state: &State, register: &Register, detailed: Option<&Registration>) -> u64 {
    let is_proxy = detailed.is_some_and(|detailed| detailed.service.proxy.is_some());
    let Some(moved) = state.redirected(register, detailed) else {
        return registration(state, register, is_proxy);
    };
    let replaced = register.service.as_ref().map(|service| &service.id);
    registration(state, &moved.register, is_proxy) + removal(state, &register.node, replaced)
}

/// Steps to forget the instances that were lost with a host, when its lease changes.
fn lost_instances(state: &State, node: &NodeName) -> u64 {
    for_each(state.check_failures.lost_on(node), ROW_WRITE)
}

fn registration(state: &State, register: &Register, is_proxy: bool) -> u64 {
    let node = &state.resolve_node(&register.node);
    let instance = register.service.as_ref().map(|service| &service.id);
    let mut steps = 2 * CATALOG_WRITE + aliases(state, node, instance);
    for check in &register.checks {
        steps += CATALOG_WRITE + aliases(state, node, check.service.as_ref());
    }
    if instance.is_some() && register.existing == ExistingChecks::Replace {
        steps += for_each(state.health.of(node, instance), CATALOG_WRITE);
    }
    if register.checks.iter().any(|check| check.service.is_none()) {
        steps += lost_instances(state, node);
    }
    for twin in state.previous_registrations(register) {
        // Its rows and those of its sidecars are copied, and then removed.
        let sidecars =
            state.catalog.instance(&twin).into_iter().flat_map(|row| state.catalog.sidecars_of(row));
        let ids = sidecars.map(|row| &row.service.id).chain([&twin.id]);
        steps += ids.map(|id| 2 * removal(state, &twin.node, Some(id))).sum::<u64>();
    }
    if is_proxy {
        // An assigned port is compared with those of the other instances.
        steps += for_each(state.catalog.on_node(node), ROW_READ);
    }
    steps
}

/// Steps to remove an instance, or a node with everything on it.
fn removal(state: &State, node: &NodeName, instance: Option<&InstanceId>) -> u64 {
    let node = &state.resolve_node(node);
    let dependent = if instance.is_some() {
        for_each(state.health.of(node, instance), CATALOG_WRITE)
    } else {
        for_each(state.catalog.on_node(node), CATALOG_WRITE)
            + for_each(state.health.on_node(node), CATALOG_WRITE)
            + for_each(state.host_tombstones.of(node), ROW_WRITE)
            + ROW_WRITE * state.leases.count_on_node(node) as u64
    };
    CATALOG_WRITE + dependent + aliases(state, node, instance)
}

/// Steps to change or remove a check.
fn check_change(state: &State, node: &NodeName, id: &CheckId) -> u64 {
    let key = CheckKey { node: state.resolve_node(node), id: id.clone() };
    let followers = state
        .health
        .check(&key)
        .map_or(0, |check| aliases(state, &key.node, check.definition.service.as_ref()));
    let is_lease =
        state.health.check(&key).is_some_and(|check| check.is_host_lease() || state.is_contact_check(check));
    CATALOG_WRITE + followers + if is_lease { lost_instances(state, &key.node) } else { 0 }
}

fn end_of_lease(state: &State, id: LeaseId) -> u64 {
    let keys = state.kv.count_of_lease(id) + 2 * state.kv.count_locked_by(id);
    ROW_WRITE * (1 + keys + state.stored.queries.of_session(id).len()) as u64
}

fn governance(state: &State, change: &GovernanceChange) -> u64 {
    let tables = &state.governance;
    let others = match change {
        GovernanceChange::SetAuthority(authority) => {
            let rules = authority.ceiling.rules().len() + limits::RULES_MAX;
            ROW_READ * tables.authorities.len() as u64 + 4 * LOOKUP * rules as u64
        }
        GovernanceChange::RemoveUserRole(_)
        | GovernanceChange::Auth(AuthChange::Role(_, RoleChange::Delete)) => {
            ROW_WRITE * tables.users.len() as u64
        }
        // The rows that a team takes over or leaves are known only when the change is applied.
        GovernanceChange::SetTeam(_) | GovernanceChange::RemoveTeam(_) => limits::ENTRY_WORK_MAX / 4,
        GovernanceChange::RemoveAuthMethod(_) => ROW_WRITE * tables.binding_rules.len() as u64,
        GovernanceChange::ForgetExpired(_) => ROW_WRITE * limits::FORGOTTEN_MAX as u64,
        _ => 0,
    };
    // The row that is replaced may be as large as a row can be.
    others + encoding(change) + work::of_bytes(limits::GOVERNANCE_ROW_BYTES_MAX)
}

fn identity(state: &State, change: &IdentityChange) -> u64 {
    let tables = &state.governance;
    let invitations = tables.identities.invitations.len() as u64;
    let others = match change {
        // All others may have ended long ago.
        IdentityChange::Invite(_)
        | IdentityChange::Revoke { role: IdentityRole::Operator, .. }
        | IdentityChange::RevokeOperator { .. } => ROW_WRITE * invitations,
        IdentityChange::Keys(KeysChange::BeginRotation(_) | KeysChange::Restore(_)) => {
            ROW_WRITE * invitations + 2 * ROW_READ * tables.authorities.len() as u64
        }
        IdentityChange::RegisterServer { .. } => LOOKUP * invitations,
        // The root is searched, and the key is compared with each.
        IdentityChange::Enroll { newcomer, .. } if newcomer.authority_key.is_some() => {
            2 * ROW_READ * tables.authorities.len() as u64
        }
        _ => 0,
    };
    // An invitation, the CA, and an identity with its token and authority, both the new and a replaced one.
    others + 8 * ROW_WRITE + ROW_READ * limits::SERVER_IDENTITIES_MAX as u64 + 4 * encoding(change)
}

fn link(state: &State, change: &LinkChange) -> u64 {
    let rows = match change {
        // A row has two indexes, and may have a service of its own, with its event and its topic.
        LinkChange::Import(import) => 3 * (import.puts.len() + import.removals.len()),
        LinkChange::Remove(name) => state.links.copy(name).len(),
        LinkChange::Add(_) | LinkChange::SetIdentity { .. } | LinkChange::Report(_) => 0,
    };
    CATALOG_WRITE * (2 + rows as u64)
        + 4 * encoding(change)
        + 2 * work::of_bytes(limits::ENCRYPTED_VALUE_BYTES_MAX)
}

fn config_entry(state: &State, update: &ConfigUpdate) -> Result<u64, Rejection> {
    let config = &state.stored.config;
    let rows = config.index_steps(&update.change) + work::of_bytes(2 * limits::CONFIG_ENTRY_BYTES_MAX);
    if !config.changes_chains(&update.change) || update.change.is_restoring() {
        return Ok(rows);
    }
    let Some(entry) = update.change.entry() else {
        // A removal isn't refused, and counting its chains would take as long as checking them.
        return Ok(limits::ENTRY_WORK_MAX);
    };
    let mut changed = config.clone();
    changed.put(entry, state.index);
    Ok(rows + changed.count_chains(&entry.key())?.max(CHAIN_CHANGE))
}
