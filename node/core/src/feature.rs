//! Table of the state machine's features and their feature levels. [`crate::rules`] says how the level is
//! raised.

use crate::state::State;

/// Command or behaviour of the state machine that exists from some feature level on.
///
/// A change of an entry's effect gets a variant of its own, at a level that no release has yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Keys, the catalog, checks, leases and members, as in the first release.
    Base,

    /// Transactions over the catalog.
    CatalogTxn,
    /// A quota other than the default.
    Quota,
    /// The node of a removed server is recorded as such while something is registered on it.
    RemovedServersNodesKept,
    /// A joining server never gets an assignment that an earlier server of its name had.
    JoiningReplacesAssignments,
    /// Request sessions can be opened when the quota is used up.
    SessionsExemptFromQuota,
    /// Some request sessions are reserved for servers.
    SessionsReservedForServers,
    /// A lease that ends at the next pulse doesn't wait for its lost server.
    DoomedLeasesAreNoOrphans,
    /// An entry drops more old versions than it makes.
    SweepFollowsWrites,

    /// Details of nodes, instances and checks.
    RegistrationDetails,
    /// Named addresses of servers.
    MemberAddresses,
    /// Names of nodes and services are compared without regard to case.
    NamesIgnoreCase,
    /// Commands of clients on the catalog are interpreted: the servers' own rows are protected, and a
    /// registration may leave out its weights.
    ClientCommandsInterpreted,
    /// A changed output of a check without a changed status is stored at once and published later.
    OutputEventsDelayed,
    /// Mass failures are held.
    MassFailuresAreHeld,
    /// A deletion of many keys leaves the archiving of their rows to later entries.
    DeletesArchiveLater,
    /// The node of a server has `lan_ipv4` and `wan_ipv4`, or the same for IPv6, as Consul's agents have.
    NodesTaggedByIpVersion,

    /// Governance tables, logins, and modes other than `open`.
    Governance,
    /// Audit records of changes.
    Audit,
    /// Secrets for services, and the resealing of stored keys.
    Secrets,
    /// A sealed private key names its sealing key. Release 0.3.0 can't read that form.
    SealingKeysNamed,
    /// Entries are written in format 2, with the authorizations of their requests.
    EntriesHoldAuthorizations,

    /// Agents on the hosts of services run checks, and hold a lease for their node. Alias checks, too.
    HostAgents,
    /// Config entries.
    ConfigEntries,
    /// Prepared queries.
    PreparedQueries,
    /// Events that users fire.
    UserEvents,
    /// Settings of the autopilot.
    Autopilot,
    /// Restoring keys from a snapshot into a running cluster.
    KeysRestore,

    /// Service mesh: proxies, intentions, and the rotation and settings of its CA.
    Mesh,
    /// Mirror of another registry.
    Mirror,

    /// Commands of etcd's API: nested transactions, long leases, announced members, alarms, changes of users.
    Etcd,
    /// Values larger than [`VALUE_BYTES_MAX`](crate::limits::VALUE_BYTES_MAX).
    LargeValues,
    /// An entry without requests drops as many old versions as a full one.
    IdleEntriesSweepMore,
    /// A pulse ends fewer rows than it examines.
    PulsesEndFewerRows,

    /// A request session belongs to whoever opened it. Older sessions end when this feature begins.
    SessionsHaveOwners,
    /// A lease records who created it.
    LeasesHaveCreators,
    /// The needs of an entry include the leases that it uses and the rows that its names resolve to.
    NeedsFollowEffects,
    /// A report to an instance reaches only a check of that instance.
    ReportsReachOwnChecks,
    /// A host's lease removes its node only if it is a check of the node, not of an instance.
    OnlyNodeChecksRemoveNodes,
    /// The mass failure of one service holds no other service.
    HoldsHaveAScope,
    /// Instances of hosts whose leases end together count as a mass failure.
    LostHostsAreHeld,
    /// An instance that is registered through several servers is on the node of one of them.
    ServersShareInstances,
    /// An alias check doesn't copy name and output of a check that its author may be unable to read.
    AliasesCopyReadableTexts,
    /// A command is refused if its [work](crate::work) exceeds a limit.
    WorkIsBounded,
    /// Restoring config entries from a snapshot, without the limits on work.
    ConfigRestore,
    /// A very large deletion leaves its rows to later entries, however many other deletions wait.
    LargeDeletionsAlwaysWait,
    /// Removals of servers, leadership transfers and new sealing keys are recorded with their operator.
    OperationsAudited,
    /// The mirror's safeguards are stored, and an operator can confirm deletions or force a cutover.
    MirrorKeepsSafeguards,
    /// Rows that are removed from a host on purpose leave tombstones, and the right to a host's node suffices
    /// for the removals and reports of its agent.
    AgentsOwnTheirRows,
    /// A host keeps its node under a new name and at a full quota. Neither a clone nor a restore takes it.
    HostsKeepTheirNodes,
    /// Invitations, identities of servers, hosts and operators, and the cluster's CA.
    Identities,
    /// Changes of prepared queries with a condition on their index.
    GuardedQueryChanges,
    /// A proxy names its service also when it connects to a named port. The sidecars of a server of release
    /// 0.4.0 would refuse that.
    CallersNamedAtAllPorts,
    /// A member can be announced while servers have failed.
    AnnouncementsIgnoreFailures,
    /// Conditions of a nested transaction order leases by their ids in etcd's API, which are signed.
    NestedTxnsOrderLeasesSigned,
    /// Templated policies of tokens, roles and binding rules.
    TemplatedPolicies,
    /// The TTL of a lease and the accessor id of a token are also stored as the client wrote them.
    SpellingsKept,
    /// The time of the last compaction by a client is recorded.
    ClientCompactionsRecorded,
    /// The mirror can make the index or the revision skip those of the old registry.
    MirrorSkipsNumbers,
    /// The mirror copies [large values](Self::LargeValues).
    MirrorCopiesLargeValues,
    /// Consul's API sends snapshots within Consul's archive. Release 0.4.0 can't read that form.
    SnapshotsInArchives,
    /// While etcd's user `root` administers the cluster, no client can create the first management token.
    RootUserClosesBootstrap,
    /// The change log keeps fewer events and bytes.
    ShortChangeLog,

    /// A program's registration restarts the time after which its critical instance is removed.
    RegistrationsRestartRemoval,
    /// A check that has never passed removes its instance after a minute at the earliest.
    NewInstancesGetAMinute,
    /// Repeated registrations become a lease also if its time to live is a few seconds or less.
    ShortHeartbeatsCount,
    /// Lost locks are recorded by host, and a hold doesn't serve the instances of such a host.
    LostLocksAreNotHeld,
    /// An audit record names each maintenance that its request has begun or ended.
    MaintenanceIsRecorded,
    /// When recoveries end a hold, the recent failures still count for the next one.
    RecentFailuresOutlastHolds,
    /// A hold doesn't serve an instance that reports a failure after its TTL has expired.
    OwnFailuresAreNotHeld,
    /// The place of a lock's holder stays in its queue for the lock delay of its lease.
    QueuesHaveLockDelays,
    /// A lease can be renewed for twice its time to live, which Consul's sessions of older releases need.
    DoubledRenewals,
    /// The deadlines that were extended after an outage are stored. Before, servers only remember them.
    ExtensionsStored,
    /// Registrations that keep the fields that they don't state, and updates of single fields of an instance.
    PartialWrites,
    /// The steps of a restore aren't refused when the cluster is full.
    RestoreSteps,
    /// The agent of a host can time its TTL checks and heartbeats.
    HostsTimeTheirRows,
    /// The cluster has a recovery key, and replaces its CA and its sealing key in one rotation.
    KeysRotate,
    /// Tokens and invitations record their creator. An operator's invitations end with the identity, and chosen
    /// grants outlive it.
    CreatorsRecorded,
    /// Auth methods of the type `oidc`, by which people log in with a browser.
    BrowserLogins,
    /// All servers give proxies the settings of the entry `mesh`, sticky cookies, and Consul's settings of a gateway.
    MeshSettingsApply,
    /// Links to other clusters, and exports to them.
    Links,

    /// An entry can't begin a dry run while a mode is enforced. Before, only servers refuse to propose one.
    DryRunsNeedOpenMode,
    /// Only silence counts for a hold. Unless nearly all instances are silent, a hold serves only the services that have
    /// no healthy instance.
    OnlySilenceIsHeld,
    /// A host that shuts down gets a critical check. No server of release 0.6.0 would remove it when the host returns.
    HostsAnnounceShutdown,
    /// An instance isn't removed as critical while its silent agent can't know of its maintenance.
    UnheardDrainsLast,
    /// Registrations of hosts and instances have a reserve beyond the quota.
    RegistrationsHaveAReserve,
    /// A host leaves lookups before its lease ends, if its machine is silent or one of its locks has expired.
    SilentHostsLeaveLookups,
    /// A short TTL check outlasts a change of server, if the agent of its host reports a miss itself.
    AgentsReportMisses,
    /// Authorities record their creator, and a creator may be a person who has logged in with a browser.
    AllPeopleAreCreators,

    /// The mode `all` can leave discovery public. Clusters with identities get that instead of the mode `writes`.
    PublicDiscovery,
    /// A check that was registered from another machine doesn't reach a server's loopback interface.
    RemoteChecksAvoidLoopback,
    /// New credentials are accepted although a wrong clock has dropped those that expire later.
    FutureFloorsEnd,
}

impl Feature {
    /// Any feature of the highest level.
    pub(crate) const NEWEST: Self = Self::PublicDiscovery;

    /// First feature level that has this feature. It never changes after a release.
    pub const fn level(self) -> u32 {
        match self {
            // Release 0.1.0.
            Self::Base => 1,
            // Release 0.3.0.
            Self::CatalogTxn
            | Self::Quota
            | Self::RemovedServersNodesKept
            | Self::JoiningReplacesAssignments
            | Self::SessionsExemptFromQuota
            | Self::SessionsReservedForServers
            | Self::DoomedLeasesAreNoOrphans
            | Self::SweepFollowsWrites => 2,
            // Release 0.4.0 brought levels 3 to 7.
            Self::RegistrationDetails
            | Self::MemberAddresses
            | Self::NamesIgnoreCase
            | Self::ClientCommandsInterpreted
            | Self::OutputEventsDelayed
            | Self::MassFailuresAreHeld
            | Self::DeletesArchiveLater
            | Self::NodesTaggedByIpVersion => 3,
            Self::Governance
            | Self::Audit
            | Self::Secrets
            | Self::SealingKeysNamed
            | Self::EntriesHoldAuthorizations => 4,
            Self::HostAgents
            | Self::ConfigEntries
            | Self::PreparedQueries
            | Self::UserEvents
            | Self::Autopilot
            | Self::KeysRestore => 5,
            Self::Mesh | Self::Mirror => 6,
            Self::Etcd | Self::LargeValues | Self::IdleEntriesSweepMore | Self::PulsesEndFewerRows => 7,
            // Release 0.5.0.
            Self::SessionsHaveOwners
            | Self::LeasesHaveCreators
            | Self::NeedsFollowEffects
            | Self::ReportsReachOwnChecks
            | Self::OnlyNodeChecksRemoveNodes
            | Self::HoldsHaveAScope
            | Self::LostHostsAreHeld
            | Self::ServersShareInstances
            | Self::AliasesCopyReadableTexts
            | Self::WorkIsBounded
            | Self::ConfigRestore
            | Self::LargeDeletionsAlwaysWait
            | Self::ShortChangeLog
            | Self::OperationsAudited
            | Self::AgentsOwnTheirRows
            | Self::HostsKeepTheirNodes
            | Self::Identities
            | Self::GuardedQueryChanges
            | Self::CallersNamedAtAllPorts
            | Self::AnnouncementsIgnoreFailures
            | Self::NestedTxnsOrderLeasesSigned
            | Self::TemplatedPolicies
            | Self::SpellingsKept
            | Self::ClientCompactionsRecorded
            | Self::MirrorSkipsNumbers
            | Self::MirrorCopiesLargeValues
            | Self::SnapshotsInArchives
            | Self::RootUserClosesBootstrap
            | Self::MirrorKeepsSafeguards => 8,
            // Release 0.6.0.
            Self::RegistrationsRestartRemoval
            | Self::DoubledRenewals
            | Self::ExtensionsStored
            | Self::PartialWrites
            | Self::RestoreSteps
            | Self::HostsTimeTheirRows
            | Self::KeysRotate
            | Self::CreatorsRecorded
            | Self::BrowserLogins
            | Self::MeshSettingsApply
            | Self::Links
            | Self::NewInstancesGetAMinute
            | Self::ShortHeartbeatsCount
            | Self::QueuesHaveLockDelays
            | Self::MaintenanceIsRecorded
            | Self::RecentFailuresOutlastHolds
            | Self::OwnFailuresAreNotHeld
            | Self::LostLocksAreNotHeld => 9,
            // Release 0.7.0.
            Self::DryRunsNeedOpenMode
            | Self::OnlySilenceIsHeld
            | Self::HostsAnnounceShutdown
            | Self::UnheardDrainsLast
            | Self::RegistrationsHaveAReserve
            | Self::SilentHostsLeaveLookups
            | Self::AgentsReportMisses
            | Self::AllPeopleAreCreators => 10,
            // Release 0.8.0.
            Self::PublicDiscovery | Self::RemoteChecksAvoidLoopback | Self::FutureFloorsEnd => 11,
        }
    }
}

impl State {
    /// True if the feature level in force has the feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }
}
