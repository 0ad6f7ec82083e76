//! Table of the features that wait for a final upgrade. [`crate::rules`] says how the level is raised.

use crate::state::State;

/// Command or behaviour of the state machine that exists from a feature level above [`RULES_MIN`](crate::RULES_MIN) on.
///
/// A change of an entry's effect gets a variant of its own, at a level that no release has yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The mode `all` can leave discovery public. Clusters with identities get that instead of the mode `writes`.
    PublicDiscovery,
    /// A check that was registered from another machine doesn't reach a server's loopback interface.
    RemoteChecksAvoidLoopback,
    /// New credentials are accepted although a wrong clock has dropped those that expire later.
    FutureFloorsEnd,
    /// A host that wasn't heard since a restore counts for no hold.
    RestoredHostsAreNotHeld,
    /// Watchers are woken when a silent host loses a lock.
    LostLocksOfSilentHosts,
    /// The instances at a server's own address leave the lookups when its machine is silent.
    ServerMachinesAreHosts,
    /// Repeated registrations are a heartbeat only at even gaps, and an instance outlasts them while its port is open.
    InferredHeartbeats,
    /// A registration that replaces checks keeps the one for a lost address.
    LostAddressesOutlastRegistrations,
    /// The key `NAME/.lock` of `consul lock` can't be locked while the queue `NAME` has a place.
    ConsulLocksWaitForQueues,
    /// Consul's sessions can also be used with the rights of leases, without the right `session`.
    SessionsHaveRightsOfLeases,
    /// Whoever has the key of an authority may revoke its grants.
    SignersRevokeGrants,
    /// Teams own names and tokens, and have quotas.
    Teams,
    /// An administrator writes tokens in a full cluster, too.
    FullClustersTakeTokens,
    /// Audit records keep the names of authors and objects, and the difference of rights. They leave out the results of
    /// the checks that agents run.
    AuditKeepsNames,
    /// Reads of secrets are recorded, and the leader bounds the audit trail by the servers' memory.
    AuditUpdates,
    /// One version of a secret can be destroyed.
    SecretVersionsAreDestroyed,
}

impl Feature {
    /// Any feature of the highest level.
    pub(crate) const NEWEST: Self = Self::PublicDiscovery;

    /// First feature level that has this feature. It never changes after a release.
    pub const fn level(self) -> u32 {
        match self {
            Self::PublicDiscovery
            | Self::RemoteChecksAvoidLoopback
            | Self::FutureFloorsEnd
            | Self::RestoredHostsAreNotHeld
            | Self::LostLocksOfSilentHosts
            | Self::ServerMachinesAreHosts
            | Self::InferredHeartbeats
            | Self::LostAddressesOutlastRegistrations
            | Self::ConsulLocksWaitForQueues
            | Self::SessionsHaveRightsOfLeases
            | Self::SignersRevokeGrants
            | Self::Teams
            | Self::FullClustersTakeTokens
            | Self::AuditKeepsNames
            | Self::AuditUpdates
            | Self::SecretVersionsAreDestroyed => 11,
        }
    }
}

impl State {
    /// True if the feature level in force has the feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}
