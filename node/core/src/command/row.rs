//! Table of commands: one row for each command, with its properties.

use super::{CheckUpdate, Command, Register, Registration};
use crate::{
    etcd::{ETCD_RULES, EtcdUpdate},
    mesh::MESH_RULES,
    rules::{OPERATIONS_AUDITED, SESSIONS_EXEMPT_FROM_QUOTA},
};

/// Row of the table of commands.
pub(crate) struct CommandRow<'a> {
    /// Label in metrics.
    name: &'static str,
    /// First rules that support the command with all its content.
    rules: u32,
    growth: Growth,
    /// Content that clients repeat to keep a row alive. `None` if the command is never a renewal.
    pub(crate) repeatable: Option<Repeatable<'a>>,
}

/// Effect of a command on the size of the state. A command that makes the state grow is rejected when the quota is used
/// up.
#[derive(Clone, Copy)]
enum Growth {
    /// The state doesn't grow, or the command is always allowed.
    Never,
    /// The state grows.
    Always,
    /// The state grows, but from these rules on the command is always allowed.
    Before(u32),
}

/// Content of a command that can be applied as a renewal if it repeats what is stored already.
pub(crate) enum Repeatable<'a> {
    /// Registration.
    Register(&'a Register),
    /// Registration with details.
    Registration(&'a Registration),
    /// Report of a check's status.
    Report(&'a CheckUpdate),
}

impl Command {
    /// Row of the table for this command.
    pub(crate) fn row(&self) -> CommandRow<'_> {
        use Growth::{Always, Before, Never};

        let (name, rules, growth, repeatable) = match self {
            Self::Put(_) => ("put", 1, Always, None),
            Self::Delete(_) => ("delete", 1, Never, None),
            Self::Compact(_) => ("compact", 1, Never, None),
            Self::Register(register) => ("register", 1, Always, Some(Repeatable::Register(register))),
            Self::Deregister(_) => ("deregister", 1, Never, None),
            Self::CheckUpdate(update) => ("check_update", 1, Never, Some(Repeatable::Report(update))),
            Self::LeaseGrant(_) => ("lease_grant", 1, Always, None),
            Self::LeaseRevoke(_) => ("lease_revoke", 1, Never, None),
            Self::Renew(_) => ("renew", 1, Never, None),
            Self::Pulse => ("pulse", 1, Never, None),
            // Commands that are always allowed, such as deletes, must be able to get a session.
            Self::OpenSession => ("open_session", 1, Before(SESSIONS_EXEMPT_FROM_QUOTA), None),
            Self::MemberUp(_) => ("member_up", 1, Never, None),
            Self::CaRootSet(_) => ("ca_root_set", 1, Always, None),
            Self::RulesRaise(_) => ("rules_raise", 1, Never, None),
            Self::MemberStatus(_) => ("member_status", 1, Never, None),
            Self::CaRootInitial(_) => ("ca_root_initial", 1, Always, None),
            Self::Txn(txn) => ("txn", 1, Growth::of(txn.grows()), None),
            Self::LeaseOpen(_) => ("lease_open", 1, Always, None),
            Self::MemberRemove(_) => ("member_remove", 1, Never, None),
            Self::CatalogTxn(txn) => ("catalog_txn", txn.rules(), Growth::of(txn.grows()), None),
            Self::QuotaSet(_) => ("quota_set", 2, Never, None),
            Self::Registration(registration) => {
                ("registration", registration.rules(), Always, Some(Repeatable::Registration(registration)))
            }
            Self::HoldLimitSet(_) => ("hold_limit_set", 3, Never, None),
            Self::HoldRelease => ("hold_release", 3, Never, None),
            Self::MemberAddresses(_) => ("member_addresses", 3, Never, None),
            Self::Governance(update) => {
                ("governance", update.change.rules(), Growth::of(update.change.grows()), None)
            }
            Self::AuditKeep(_) => ("audit_keep", 4, Never, None),
            Self::Secret(update) => ("secret", 4, Growth::of(update.grows()), None),
            Self::PreparedQuery(update) => ("prepared_query", 5, Growth::of(update.query().is_some()), None),
            Self::ConfigEntry(update) => {
                ("config_entry", update.change.rules(), Growth::of(update.change.grows()), None)
            }
            // The number of events has a small bound.
            Self::EventFire(_) => ("event_fire", 5, Never, None),
            Self::AutopilotSet(_) => ("autopilot_set", 5, Never, None),
            Self::KeysRestore(restore) => ("keys_restore", restore.rules(), Always, None),
            // A root whose key was stolen must be replaceable in a full cluster, too.
            Self::Ca(_) => ("ca", MESH_RULES, Never, None),
            Self::Mirror(update) => ("mirror", update.rules(), Growth::of(update.grows()), None),
            Self::NestedTxn(txn) => ("nested_txn", ETCD_RULES, Growth::of(txn.grows()), None),
            Self::Etcd(EtcdUpdate::GrantLongLease(_)) => ("lease_grant", ETCD_RULES, Always, None),
            // Operators must be able to log in to a full cluster, and to administer it.
            Self::Etcd(_) => ("etcd", ETCD_RULES, Never, None),
            Self::Operation(_) => ("operation", OPERATIONS_AUDITED, Never, None),
        };
        CommandRow { name, rules, growth, repeatable }
    }

    /// Label in metrics.
    pub fn name(&self) -> &'static str {
        self.row().name
    }

    /// First rules that support this command with all its content.
    pub fn rules(&self) -> u32 {
        self.row().rules
    }

    /// True if the command makes the state grow under the given rules. Such a command is rejected when the quota is
    /// used up.
    pub fn grows(&self, rules: u32) -> bool {
        match self.row().growth {
            Growth::Never => false,
            Growth::Always => true,
            Growth::Before(exempt) => rules < exempt,
        }
    }
}

impl Growth {
    fn of(grows: bool) -> Self {
        if grows { Self::Always } else { Self::Never }
    }
}
