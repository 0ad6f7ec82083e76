//! Items that a request changed, found in its events.
//!
//! The events say more than the command: which branch of a transaction was executed, whose instance was
//! replaced, and which keys ended with a lease. Their number has no small bound, but that of the items has:
//! what is too much for a record becomes one range for each kind. So a search by name never misses a record.

use bytes::Bytes;

use super::{
    Rights,
    readable::to_hex,
    record::{ChangedItem, ItemKind, ItemRange},
};
use crate::{
    access::Governance,
    command::{Command, GovernanceRowId, Operation, Request, SecretUpdate},
    event::{Change, Event},
    id::InstanceKey,
    identity::{IdentityChange, IdentityRole},
    limits,
};

/// Items that a request changed, given its events and the governance tables after it.
///
/// Of the changes that the cluster makes itself, those of health aren't included.
pub(crate) fn changed_items(
    request: &Request,
    events: &[Event],
    governance: &Governance,
    names_maintenances: bool,
) -> Vec<ChangedItem> {
    let by_cluster = request.authorization.author.is_cluster;
    let mut found = Collector::default();
    for event in events {
        found.add_change(&event.change, request, governance);
        if names_maintenances && !by_cluster {
            found.add_maintenance(&event.change);
        }
    }
    if let Some(setting) = changed_setting(&request.command)
        && !by_cluster
    {
        found.add(ItemKind::Setting, setting, false);
    }
    if let Command::Operation(operation) = &request.command
        && let Some(server) = operation.server()
    {
        found.add(ItemKind::Server, server.as_str(), false);
    }
    if let Command::Secret(update) = &request.command
        && let SecretUpdate::Destroy { version, .. } = **update
        && !events.is_empty()
    {
        found.add(ItemKind::Version, &version.to_string(), true);
    }
    found.items()
}

/// Items that describe the row of a request that has changed rights, and outlast it: its name, its team, and the
/// difference of its rights.
pub(crate) fn describing_items(events: &[Event], before: &Rights, after: &Rights) -> Vec<ChangedItem> {
    let mut added = Collector::default();
    // Further events are consequences of the first one.
    if let Some(Event { change, .. }) = events.first() {
        if let Change::Governance(row) = change {
            if let Some(name) = after.name(row).or_else(|| before.name(row)).filter(|name| !name.is_empty()) {
                added.add(ItemKind::Name, shortened(name), false);
            }
            if let Some(team) = after.team(row).or_else(|| before.team(row)) {
                added.add(ItemKind::Team, &team.name, false);
            }
        }
        let (had, has) = (before.of(change), after.of(change));
        for right in has.difference(&had).chain(had.difference(&has)) {
            added.add(ItemKind::Right, shortened(right), had.contains(right));
        }
    }
    added.items()
}

/// Beginning of a text that a record keeps.
pub(crate) fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(limits::AUDIT_TEXT_BYTES_MAX)]
}

/// Setting that a command of an operator changes. Such commands have no event that names it.
fn changed_setting(command: &Command) -> Option<&'static str> {
    match command {
        Command::Compact(_) => Some("history"),
        Command::RulesRaise(_) => Some("rules"),
        Command::QuotaSet(_) => Some("quota"),
        Command::HoldLimitSet(_) => Some("hold-limit"),
        Command::HoldRelease => Some("hold"),
        Command::AutopilotSet(_) => Some("autopilot"),
        Command::Ca(_) => Some("ca"),
        Command::Mirror(update) => update.changes_ownership().then_some("mirror"),
        Command::Etcd(update) => update.setting(),
        Command::AuditKeep(_) => Some("audit"),
        Command::Operation(Operation::Transfer(_)) => Some("leader"),
        Command::Operation(Operation::RotateSeal) => Some("seal"),
        // These change no setting, or have an event that names it.
        Command::Operation(
            Operation::Remove(_) | Operation::ForceRemove(_) | Operation::Leave(_) | Operation::AgentLeave(_),
        )
        | Command::Put(_)
        | Command::Delete(_)
        | Command::Txn(_)
        | Command::NestedTxn(_)
        | Command::KeysRestore(_)
        | Command::RestoreStep(_)
        | Command::Register(_)
        | Command::Registration(_)
        | Command::PartialRegistration(_)
        | Command::InstanceUpdate(_)
        | Command::Deregister(_)
        | Command::CatalogTxn(_)
        | Command::CheckUpdate(_)
        | Command::HostTiming(_)
        | Command::LeaseGrant(_)
        | Command::LeaseOpen(_)
        | Command::SpelledLeaseOpen(_)
        | Command::LeaseRevoke(_)
        | Command::Renew(_)
        | Command::Pulse
        | Command::OpenSession
        | Command::MemberUp(_)
        | Command::MemberStatus(_)
        | Command::MemberAddresses(_)
        | Command::MemberRemove(_)
        | Command::CaRootSet(_)
        | Command::CaRootInitial(_)
        | Command::Governance(_)
        | Command::Identity(_)
        | Command::Link(_)
        | Command::Audit(_)
        | Command::Secret(_)
        | Command::PreparedQuery(_)
        | Command::ConfigEntry(_)
        | Command::EventFire(_) => None,
    }
}

impl ChangedItem {
    /// Makes a range with a single change an ordinary item.
    fn simplified(mut self) -> Self {
        self.range = self.range.filter(|range| range.count > 1);
        self
    }
}

/// Items found so far.
#[derive(Default)]
struct Collector {
    exact: Vec<ChangedItem>,
    /// Size of the names in `exact`.
    bytes: usize,
    /// Ranges for what is too much for `exact`, at most one for each kind and whether the items were removed.
    ranges: Vec<ChangedItem>,
}

impl Collector {
    fn items(mut self) -> Vec<ChangedItem> {
        self.exact.extend(self.ranges.into_iter().map(ChangedItem::simplified));
        self.exact
    }

    /// Other changes of a check name only its service or its node.
    fn add_maintenance(&mut self, change: &Change) {
        if let Change::Check(key, _, delta) = change
            && key.id.is_maintenance()
            && let (Some(check), None) | (None, Some(check)) = (&delta.before, &delta.after)
        {
            let instance = check.definition.service.as_ref().map_or_default(|id| format!("/{id}"));
            self.add(
                ItemKind::Setting,
                &format!("maintenance/{}{instance}", key.node),
                delta.after.is_none(),
            );
        }
    }

    fn add_change(&mut self, change: &Change, request: &Request, governance: &Governance) {
        let by_cluster = request.authorization.author.is_cluster;
        match change {
            Change::Key(key, delta) => self.add_bytes(ItemKind::Key, key.clone(), delta.after.is_none()),
            Change::KeysDeleted(keys) => {
                let (first, last) = keys.span().into_inner();
                let range = ItemRange { last: last.clone(), count: keys.len() as u64 };
                self.widen(ItemKind::Key, first.clone(), range, true);
            }
            Change::Node(name, delta) => self.add(ItemKind::Node, name.as_str(), delta.after.is_none()),
            Change::Instance(InstanceKey { node, id }, delta) => {
                for row in delta.before.iter().chain(&delta.after) {
                    self.add(ItemKind::Service, row.service.name.as_str(), false);
                }
                self.add(ItemKind::Instance, &format!("{node}/{id}"), delta.after.is_none());
            }
            Change::Check(..) | Change::Hold(..) | Change::MemberStatus(..) | Change::Link(..)
                if by_cluster => {}
            Change::Link(name, exists) => self.add(ItemKind::Setting, &format!("link/{name}"), !exists),
            Change::Check(_, Some(service), _) => self.add(ItemKind::Service, service.as_str(), false),
            Change::Check(key, None, _) => self.add(ItemKind::Node, key.node.as_str(), false),
            Change::Lease(id, begun) => self.add(ItemKind::Lease, &id.to_string(), !begun),
            Change::Member(name, delta) => self.add(ItemKind::Server, name.as_str(), delta.after.is_none()),
            Change::CaRoots(root) => self.add(ItemKind::CaRoot, &root.id, false),
            Change::Governance(row) => {
                let is_removed = *row != GovernanceRowId::Settings
                    && governance.modify_index(row).is_none()
                    && !enrolls_server(&request.command);
                self.add(ItemKind::Governance, &governance_name(row, governance), is_removed);
            }
            Change::Secret(name) => {
                let is_removed = matches!(&request.command, Command::Secret(update) if update.deletes());
                self.add(ItemKind::Secret, name, is_removed);
            }
            Change::Stored(item, is_there) => self.add(item.kind(), &item.name(), !is_there),
            // The command says that an operator released the hold. A client can't change the status of a
            // server, or a copy.
            Change::Hold(..) | Change::MemberStatus(..) | Change::Copy(..) => {}
        }
    }

    fn add(&mut self, kind: ItemKind, name: &str, is_removed: bool) {
        self.add_bytes(kind, Bytes::copy_from_slice(name.as_bytes()), is_removed);
    }

    fn add_bytes(&mut self, kind: ItemKind, name: Bytes, is_removed: bool) {
        let is_full = self.exact.len() >= limits::AUDIT_ITEMS_MAX
            || self.bytes + name.len() > limits::AUDIT_NAMES_BYTES_MAX;
        if is_full {
            let name = Bytes::copy_from_slice(&kind.folded(&name));
            let range = ItemRange { last: name.clone(), count: 1 };
            self.widen(kind, name, range, is_removed);
            return;
        }
        let same = |item: &&mut ChangedItem| item.kind == kind && item.name == name;
        if let Some(item) = self.exact.iter_mut().find(same) {
            item.is_removed = is_removed;
            return;
        }
        self.bytes += name.len();
        self.exact.push(ChangedItem { kind, name, range: None, is_removed });
    }

    /// Adds several items to the range of their kind.
    fn widen(&mut self, kind: ItemKind, first: Bytes, added: ItemRange, is_removed: bool) {
        let same = |item: &&mut ChangedItem| item.kind == kind && item.is_removed == is_removed;
        if let Some(item) = self.ranges.iter_mut().find(same) {
            let range = item.range.as_mut().expect("all of `ranges` have one");
            range.count += added.count;
            range.last = added.last.max(std::mem::take(&mut range.last));
            item.name = first.min(std::mem::take(&mut item.name));
            return;
        }
        self.ranges.push(ChangedItem { kind, name: first, range: Some(added), is_removed });
    }
}

/// True if the command names the identity of a server that gets its row only later.
fn enrolls_server(command: &Command) -> bool {
    matches!(command, Command::Identity(change)
        if matches!(&**change, IdentityChange::Enroll { newcomer, .. } if newcomer.role == IdentityRole::Server))
}

/// Table and id of a governance row. Ids of revocations are bytes. The id of an invitation says nothing, and
/// its row is dropped before the record, so its role and names follow.
fn governance_name(row: &GovernanceRowId, governance: &Governance) -> String {
    if let GovernanceRowId::Invitation(id) = row
        && let Some(invitation) = governance.identities.invitation(id)
    {
        let names = if invitation.names.is_empty() { "*" } else { &invitation.names };
        return format!("{}/{id}/{}/{names}", row.table(), invitation.role);
    }
    match row {
        GovernanceRowId::Settings | GovernanceRowId::Expired | GovernanceRowId::ClusterCa => {
            row.table().into()
        }
        GovernanceRowId::Revocation(id) => format!("{}/{}", row.table(), to_hex(id)),
        row => format!("{}/{}", row.table(), String::from_utf8_lossy(row.id())),
    }
}
