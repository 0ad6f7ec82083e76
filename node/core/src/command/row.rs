//! Table of commands: one row for each command, with its properties.

use super::{
    CheckUpdate, Command, HostTiming, PartialRegistration, Register, Registration, Renewal, RenewalRequest,
    Scope,
};
use crate::{etcd::EtcdUpdate, feature::Feature};

/// Row of the table of commands.
pub(crate) struct CommandRow<'a> {
    /// Label in metrics.
    name: &'static str,
    /// Newest feature that the command or its content needs.
    feature: Feature,
    growth: Growth,
    /// Content that clients repeat to keep a row alive. `None` if the command is never a renewal.
    pub(crate) repeatable: Option<Repeatable<'a>>,
}

/// Effect of a command on the size of the state. A command that makes the state grow is rejected when the
/// quota is used up.
#[derive(Clone, Copy)]
enum Growth {
    /// The state doesn't grow, or the command is always allowed.
    Never,
    /// The state grows.
    Always,
    /// The state grows, but with this feature the command is always allowed.
    Before(Feature),
}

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
        use Feature::Base;
        use Growth::{Always, Before, Never};

        let (name, feature, growth, repeatable) = match self {
            Self::Put(_) => ("put", Base, Always, None),
            Self::Delete(_) => ("delete", Base, Never, None),
            Self::Compact(_) => ("compact", Base, Never, None),
            Self::Register(register) => ("register", Base, Always, Some(Repeatable::Register(register))),
            Self::Deregister(deregister) => ("deregister", feature_of(deregister.scope), Never, None),
            Self::CheckUpdate(update) => {
                ("check_update", feature_of(update.scope), Never, Some(Repeatable::Report(update)))
            }
            // A mark takes the place of a deadline.
            Self::HostTiming(timing) => {
                ("host_timing", Feature::HostsTimeTheirRows, Never, Some(Repeatable::Timing(timing)))
            }
            Self::LeaseGrant(_) => ("lease_grant", Base, Always, None),
            Self::LeaseRevoke(_) => ("lease_revoke", Base, Never, None),
            Self::Renew(requests) => ("renew", newest_feature(requests), Never, None),
            Self::Pulse => ("pulse", Base, Never, None),
            // Commands that are always allowed, such as deletes, must be able to get a session.
            Self::OpenSession => ("open_session", Base, Before(Feature::SessionsExemptFromQuota), None),
            Self::MemberUp(_) => ("member_up", Base, Never, None),
            Self::CaRootSet(_) => ("ca_root_set", Base, Always, None),
            Self::RulesRaise(_) => ("rules_raise", Base, Never, None),
            Self::MemberStatus(_) => ("member_status", Base, Never, None),
            Self::CaRootInitial(_) => ("ca_root_initial", Base, Always, None),
            Self::Txn(txn) => ("txn", Base, Growth::of(txn.grows()), None),
            Self::LeaseOpen(_) => ("lease_open", Base, Always, None),
            Self::SpelledLeaseOpen(_) => ("lease_open", Feature::SpellingsKept, Always, None),
            Self::MemberRemove(_) => ("member_remove", Base, Never, None),
            Self::CatalogTxn(txn) => ("catalog_txn", txn.feature(), Growth::of(txn.grows()), None),
            Self::QuotaSet(_) => ("quota_set", Feature::Quota, Never, None),
            Self::Registration(registration) => {
                ("registration", registration.feature(), Always, Some(Repeatable::Registration(registration)))
            }
            Self::PartialRegistration(partial) => {
                ("register", Feature::PartialWrites, Always, Some(Repeatable::Partial(partial)))
            }
            // An instance must be drainable in a full cluster, too.
            Self::InstanceUpdate(update) => {
                ("instance_update", Feature::PartialWrites, Growth::of(update.change.grows()), None)
            }
            Self::HoldLimitSet(_) => ("hold_limit_set", Feature::MassFailuresAreHeld, Never, None),
            Self::HoldRelease => ("hold_release", Feature::MassFailuresAreHeld, Never, None),
            Self::MemberAddresses(_) => ("member_addresses", Feature::MemberAddresses, Never, None),
            Self::Governance(update) => {
                ("governance", update.change.feature(), Growth::of(update.change.grows()), None)
            }
            Self::AuditKeep(_) => ("audit_keep", Feature::Audit, Never, None),
            Self::Secret(update) => ("secret", Feature::Secrets, Growth::of(update.grows()), None),
            Self::PreparedQuery(update) => {
                ("prepared_query", update.feature(), Growth::of(update.query().is_some()), None)
            }
            Self::ConfigEntry(update) => {
                ("config_entry", update.change.feature(), Growth::of(update.change.grows()), None)
            }
            // The number of events has a small bound.
            Self::EventFire(_) => ("event_fire", Feature::UserEvents, Never, None),
            Self::AutopilotSet(_) => ("autopilot_set", Feature::Autopilot, Never, None),
            Self::KeysRestore(restore) => ("keys_restore", restore.feature(), Always, None),
            // A root whose key was stolen must be replaceable in a full cluster, too.
            Self::Ca(_) => ("ca", Feature::Mesh, Never, None),
            Self::Mirror(update) => ("mirror", update.feature(), Growth::of(update.grows()), None),
            Self::NestedTxn(txn) => ("nested_txn", Feature::Etcd, Growth::of(txn.grows()), None),
            Self::Etcd(EtcdUpdate::GrantLongLease(_)) => ("lease_grant", Feature::Etcd, Always, None),
            // Operators must be able to log in to a full cluster, and to administer it.
            Self::Etcd(_) => ("etcd", Feature::Etcd, Never, None),
            Self::Operation(_) => ("operation", Feature::OperationsAudited, Never, None),
            Self::Identity(change) => {
                ("identity", change.feature(), Growth::of(change.host().is_some()), None)
            }
            Self::Link(change) => (change.name(), Feature::Links, Growth::of(change.grows()), None),
            Self::RestoreStep(step) => {
                let CommandRow { name, feature, .. } = step.command().row();
                let feature = std::cmp::max_by_key(feature, Feature::RestoreSteps, |feature| feature.level());
                (name, feature, Never, None)
            }
        };
        CommandRow { name, feature, growth, repeatable }
    }

    /// Label in metrics.
    pub fn name(&self) -> &'static str {
        self.row().name
    }

    /// First feature level that supports this command with all its content.
    pub fn rules(&self) -> u32 {
        self.row().feature.level()
    }

    /// True if the command makes the state grow at a feature level. Such a command is rejected when the quota
    /// is used up.
    pub fn grows(&self, level: u32) -> bool {
        match self.row().growth {
            Growth::Never => false,
            Growth::Always => true,
            Growth::Before(exempt) => level < exempt.level(),
        }
    }
}

impl Renewal {
    /// Feature without which an entry with this renewal is rejected.
    pub(crate) fn feature(&self) -> Feature {
        match self {
            // `State::as_renewal` makes no `HostCheck` below its level.
            Self::Lease(_) | Self::Instance { .. } | Self::Check { .. } | Self::HostCheck { .. } => {
                Feature::Base
            }
            Self::DoubledLease(_) => Feature::DoubledRenewals,
            Self::HostTiming { .. } => Feature::HostsTimeTheirRows,
        }
    }
}

fn newest_feature(requests: &[RenewalRequest]) -> Feature {
    let features = requests.iter().map(|request| request.renewal.feature());
    features.max_by_key(|feature| feature.level()).unwrap_or(Feature::Base)
}

fn feature_of(scope: Scope) -> Feature {
    if scope.is_hosts() { Feature::AgentsOwnTheirRows } else { Feature::Base }
}

impl Growth {
    fn of(grows: bool) -> Self {
        if grows { Self::Always } else { Self::Never }
    }
}
