//! Table of commands: one row for each command, with its properties.

use super::{
    CheckUpdate, Command, Deregister, HostTiming, PartialRegistration, Register, Registration, SecretUpdate,
    Target,
};
use crate::{etcd::EtcdUpdate, feature::Feature};

/// Row of the table of commands.
pub(crate) struct CommandRow<'a> {
    /// Label in metrics.
    name: &'static str,
    /// True if a full cluster rejects the command.
    grows: bool,
    /// Content that clients repeat to keep a row alive. `None` if the command is never a renewal.
    pub(crate) repeatable: Option<Repeatable<'a>>,
}

/// The command makes the state grow.
const GROWS: bool = true;
/// The command doesn't make the state grow, or a full cluster needs it.
const ALLOWED: bool = false;

/// Content of a command that can be applied as a renewal if it repeats what is stored already.
pub(crate) enum Repeatable<'a> {
    /// Registration.
    Register(&'a Register),
    /// Registration with details.
    Registration(&'a Registration),
    /// Registration that is completed from the stored rows.
    Partial(&'a PartialRegistration),
    /// Report of a check's status.
    Report(&'a CheckUpdate),
    /// Renewal of a host whose agent times rows.
    Timing(&'a HostTiming),
}

impl Command {
    /// Row of the table for this command.
    pub(crate) fn row(&self) -> CommandRow<'_> {
        let (name, grows, repeatable) = match self {
            Self::Put(_) => ("put", GROWS, None),
            Self::Delete(_) => ("delete", ALLOWED, None),
            Self::Compact(_) => ("compact", ALLOWED, None),
            Self::Register(register) => ("register", GROWS, Some(Repeatable::Register(register))),
            Self::Deregister(_) => ("deregister", ALLOWED, None),
            Self::CheckUpdate(update) => ("check_update", ALLOWED, Some(Repeatable::Report(update))),
            // A mark takes the place of a deadline.
            Self::HostTiming(timing) => ("host_timing", ALLOWED, Some(Repeatable::Timing(timing))),
            Self::LeaseGrant(_) | Self::Etcd(EtcdUpdate::GrantLongLease(_)) => ("lease_grant", GROWS, None),
            Self::LeaseRevoke(_) => ("lease_revoke", ALLOWED, None),
            Self::Renew(_) => ("renew", ALLOWED, None),
            Self::Pulse => ("pulse", ALLOWED, None),
            // Commands that are always allowed, such as deletes, must be able to get a session.
            Self::OpenSession => ("open_session", ALLOWED, None),
            Self::MemberUp(_) => ("member_up", ALLOWED, None),
            Self::CaRootSet(_) => ("ca_root_set", GROWS, None),
            Self::RulesRaise(_) => ("rules_raise", ALLOWED, None),
            Self::MemberStatus(_) => ("member_status", ALLOWED, None),
            Self::CaRootInitial(_) => ("ca_root_initial", GROWS, None),
            Self::Txn(txn) => ("txn", txn.grows(), None),
            Self::LeaseOpen(_) | Self::SpelledLeaseOpen(_) => ("lease_open", GROWS, None),
            Self::MemberRemove(_) => ("member_remove", ALLOWED, None),
            Self::CatalogTxn(txn) => ("catalog_txn", txn.grows(), None),
            Self::QuotaSet(_) => ("quota_set", ALLOWED, None),
            Self::Registration(registration) => {
                ("registration", GROWS, Some(Repeatable::Registration(registration)))
            }
            Self::PartialRegistration(partial) => ("register", GROWS, Some(Repeatable::Partial(partial))),
            // An instance must be drainable in a full cluster, too.
            Self::InstanceUpdate(update) => ("instance_update", update.change.grows(), None),
            Self::HoldLimitSet(_) => ("hold_limit_set", ALLOWED, None),
            Self::HoldRelease => ("hold_release", ALLOWED, None),
            Self::MemberAddresses(_) => ("member_addresses", ALLOWED, None),
            Self::Governance(update) => ("governance", update.change.grows(), None),
            Self::AuditKeep(_) => ("audit_keep", ALLOWED, None),
            // The trails have bounds of their own.
            Self::Audit(_) => ("audit", ALLOWED, None),
            Self::Secret(update) => ("secret", update.grows(), None),
            Self::PreparedQuery(update) => ("prepared_query", update.query().is_some(), None),
            Self::ConfigEntry(update) => ("config_entry", update.change.grows(), None),
            // The number of events has a small bound.
            Self::EventFire(_) => ("event_fire", ALLOWED, None),
            Self::AutopilotSet(_) => ("autopilot_set", ALLOWED, None),
            Self::KeysRestore(_) => ("keys_restore", GROWS, None),
            // A root whose key was stolen must be replaceable in a full cluster, too.
            Self::Ca(_) => ("ca", ALLOWED, None),
            Self::Mirror(update) => ("mirror", update.grows(), None),
            Self::NestedTxn(txn) => ("nested_txn", txn.grows(), None),
            // Operators must be able to log in to a full cluster, and to administer it.
            Self::Etcd(_) => ("etcd", ALLOWED, None),
            Self::Operation(_) => ("operation", ALLOWED, None),
            Self::Identity(change) => ("identity", change.host().is_some(), None),
            Self::Link(change) => (change.name(), change.grows(), None),
            Self::RestoreStep(step) => (step.command().name(), ALLOWED, None),
        };
        CommandRow { name, grows, repeatable }
    }

    /// Label in metrics.
    pub fn name(&self) -> &'static str {
        self.row().name
    }

    /// Feature without which the command is rejected. `None` if every served level has the command and all its content.
    pub(crate) fn feature(&self) -> Option<Feature> {
        match self.unmarked() {
            Self::Registration(registration) => registration.feature(),
            Self::PartialRegistration(partial) => partial.registration.feature(),
            Self::Deregister(Deregister { target: Target::LapsedInstance(_), .. }) => {
                Some(Feature::InferredHeartbeats)
            }
            Self::CatalogTxn(txn) => txn.feature(),
            Self::Governance(update) => update.change.feature(),
            Self::Audit(_) => Some(Feature::AuditUpdates),
            Self::Secret(update) if matches!(**update, SecretUpdate::Destroy { .. }) => {
                Some(Feature::SecretVersionsAreDestroyed)
            }
            _ => None,
        }
    }

    /// True if the command makes the state grow. Such a command is rejected when the quota is used up.
    pub fn grows(&self) -> bool {
        self.row().grows
    }
}
