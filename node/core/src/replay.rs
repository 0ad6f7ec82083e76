//! Replay of old entries: the features of the levels up to [`RULES_MIN`](crate::RULES_MIN), and their migrations.
//!
//! Every cluster that serves has all of them. But a log holds requests, not results, and is kept for years: a small
//! cluster never writes a checkpoint. So each entry is applied by the rules of the level that was in force. Today's rules
//! would reject writes that were acknowledged, accept rejected ones, and give each server another state, depending on
//! where its checkpoint is.
//!
//! *Invariant: only [`State::apply`] asks [`State::had`], and only to keep the result of a stored entry.* The logs in
//! `tests/logs` and the scripts in `tests/replay` prove those results.

use crate::{command::Command, state::State, writer::Writer};

/// Behaviour of the state machine, as the feature level at which it began.
#[derive(Clone, Copy)]
pub(crate) struct PastFeature(u32);

/// Feature level of an empty log, and of the releases 0.1.0 and 0.2.0.
pub(crate) const FIRST_LEVEL: u32 = 1;

// Release 0.3.0.
/// The node of a removed server is recorded as such while something is registered on it.
pub(crate) const REMOVED_SERVERS_NODES_KEPT: PastFeature = PastFeature(2);
/// A joining server never gets an assignment that an earlier server of its name had.
pub(crate) const JOINING_REPLACES_ASSIGNMENTS: PastFeature = PastFeature(2);
/// Request sessions can be opened when the quota is used up.
pub(crate) const SESSIONS_EXEMPT_FROM_QUOTA: PastFeature = PastFeature(2);
/// Some request sessions are reserved for servers.
pub(crate) const SESSIONS_RESERVED_FOR_SERVERS: PastFeature = PastFeature(2);
/// A lease that ends at the next pulse doesn't wait for its lost server.
pub(crate) const DOOMED_LEASES_ARE_NO_ORPHANS: PastFeature = PastFeature(2);
/// An entry drops more old versions than it makes.
pub(crate) const SWEEP_FOLLOWS_WRITES: PastFeature = PastFeature(2);

// Release 0.4.0.
/// Names of nodes and services are compared without regard to case.
pub(crate) const NAMES_IGNORE_CASE: PastFeature = PastFeature(3);
/// Commands of clients on the catalog are interpreted: the servers' own rows are protected, and a
/// registration may leave out its weights.
pub(crate) const CLIENT_COMMANDS_INTERPRETED: PastFeature = PastFeature(3);
/// A changed output of a check without a changed status is stored at once and published later.
pub(crate) const OUTPUT_EVENTS_DELAYED: PastFeature = PastFeature(3);
/// Mass failures are held.
pub(crate) const MASS_FAILURES_ARE_HELD: PastFeature = PastFeature(3);
/// A deletion of many keys leaves the archiving of their rows to later entries.
pub(crate) const DELETES_ARCHIVE_LATER: PastFeature = PastFeature(3);
/// The node of a server has `lan_ipv4` and `wan_ipv4`, or the same for IPv6, as Consul's agents have.
pub(crate) const NODES_TAGGED_BY_IP_VERSION: PastFeature = PastFeature(3);
/// An entry without requests drops as many old versions as a full one.
pub(crate) const IDLE_ENTRIES_SWEEP_MORE: PastFeature = PastFeature(7);
/// A pulse ends fewer rows than it examines.
pub(crate) const PULSES_END_FEWER_ROWS: PastFeature = PastFeature(7);

// Release 0.5.0.
/// A request session belongs to whoever opened it. Older sessions end when this feature begins.
pub(crate) const SESSIONS_HAVE_OWNERS: PastFeature = PastFeature(8);
/// A lease records who created it.
pub(crate) const LEASES_HAVE_CREATORS: PastFeature = PastFeature(8);
/// The needs of an entry include the leases that it uses and the rows that its names resolve to.
pub(crate) const NEEDS_FOLLOW_EFFECTS: PastFeature = PastFeature(8);
/// A report to an instance reaches only a check of that instance.
pub(crate) const REPORTS_REACH_OWN_CHECKS: PastFeature = PastFeature(8);
/// A host's lease removes its node only if it is a check of the node, not of an instance.
pub(crate) const ONLY_NODE_CHECKS_REMOVE_NODES: PastFeature = PastFeature(8);
/// The mass failure of one service holds no other service.
pub(crate) const HOLDS_HAVE_A_SCOPE: PastFeature = PastFeature(8);
/// Instances of hosts whose leases end together count as a mass failure.
pub(crate) const LOST_HOSTS_ARE_HELD: PastFeature = PastFeature(8);
/// An instance that is registered through several servers is on the node of one of them.
pub(crate) const SERVERS_SHARE_INSTANCES: PastFeature = PastFeature(8);
/// An alias check doesn't copy name and output of a check that its author may be unable to read.
pub(crate) const ALIASES_COPY_READABLE_TEXTS: PastFeature = PastFeature(8);
/// A command is refused if its [work](crate::work) exceeds a limit.
pub(crate) const WORK_IS_BOUNDED: PastFeature = PastFeature(8);
/// A very large deletion leaves its rows to later entries, however many other deletions wait.
pub(crate) const LARGE_DELETIONS_ALWAYS_WAIT: PastFeature = PastFeature(8);
/// Rows that are removed from a host on purpose leave tombstones, and the right to a host's node suffices
/// for the removals and reports of its agent.
pub(crate) const AGENTS_OWN_THEIR_ROWS: PastFeature = PastFeature(8);
/// A host keeps its node under a new name and at a full quota. Neither a clone nor a restore takes it.
pub(crate) const HOSTS_KEEP_THEIR_NODES: PastFeature = PastFeature(8);
/// A member can be announced while servers have failed.
pub(crate) const ANNOUNCEMENTS_IGNORE_FAILURES: PastFeature = PastFeature(8);
/// Conditions of a nested transaction order leases by their ids in etcd's API, which are signed.
pub(crate) const NESTED_TXNS_ORDER_LEASES_SIGNED: PastFeature = PastFeature(8);
/// The time of the last compaction by a client is recorded.
pub(crate) const CLIENT_COMPACTIONS_RECORDED: PastFeature = PastFeature(8);
/// While etcd's user `root` administers the cluster, no client can create the first management token.
pub(crate) const ROOT_USER_CLOSES_BOOTSTRAP: PastFeature = PastFeature(8);
/// The change log keeps fewer events and bytes.
pub(crate) const SHORT_CHANGE_LOG: PastFeature = PastFeature(8);

// Release 0.6.0.
/// A program's registration restarts the time after which its critical instance is removed.
pub(crate) const REGISTRATIONS_RESTART_REMOVAL: PastFeature = PastFeature(9);
/// A check that has never passed removes its instance after a minute at the earliest.
pub(crate) const NEW_INSTANCES_GET_A_MINUTE: PastFeature = PastFeature(9);
/// Repeated registrations become a lease also if its time to live is a few seconds or less.
pub(crate) const SHORT_HEARTBEATS_COUNT: PastFeature = PastFeature(9);
/// Lost locks are recorded by host, and a hold doesn't serve the instances of such a host.
pub(crate) const LOST_LOCKS_ARE_NOT_HELD: PastFeature = PastFeature(9);
/// An audit record names each maintenance that its request has begun or ended.
pub(crate) const MAINTENANCE_IS_RECORDED: PastFeature = PastFeature(9);
/// When recoveries end a hold, the recent failures still count for the next one.
pub(crate) const RECENT_FAILURES_OUTLAST_HOLDS: PastFeature = PastFeature(9);
/// A hold doesn't serve an instance that reports a failure after its TTL has expired.
pub(crate) const OWN_FAILURES_ARE_NOT_HELD: PastFeature = PastFeature(9);
/// The place of a lock's holder stays in its queue for the lock delay of its lease.
pub(crate) const QUEUES_HAVE_LOCK_DELAYS: PastFeature = PastFeature(9);
/// A lease can be renewed for twice its time to live, which Consul's sessions of older releases need.
pub(crate) const DOUBLED_RENEWALS: PastFeature = PastFeature(9);
/// The deadlines that were extended after an outage are stored. Before, servers only remember them.
pub(crate) const EXTENSIONS_STORED: PastFeature = PastFeature(9);
/// Registrations that keep the fields that they don't state, and updates of single fields of an instance.
pub(crate) const PARTIAL_WRITES: PastFeature = PastFeature(9);
/// Tokens and invitations record their creator. An operator's invitations end with the identity, and chosen
/// grants outlive it.
pub(crate) const CREATORS_RECORDED: PastFeature = PastFeature(9);

// Release 0.7.0.
/// An entry can't begin a dry run while a mode is enforced. Before, only servers refuse to propose one.
pub(crate) const DRY_RUNS_NEED_OPEN_MODE: PastFeature = PastFeature(10);
/// Only silence counts for a hold. Unless nearly all instances are silent, a hold serves only the services that have
/// no healthy instance.
pub(crate) const ONLY_SILENCE_IS_HELD: PastFeature = PastFeature(10);
/// An instance isn't removed as critical while its silent agent can't know of its maintenance.
pub(crate) const UNHEARD_DRAINS_LAST: PastFeature = PastFeature(10);
/// Registrations of hosts and instances have a reserve beyond the quota.
pub(crate) const REGISTRATIONS_HAVE_A_RESERVE: PastFeature = PastFeature(10);
/// A host leaves lookups before its lease ends, if its machine is silent or one of its locks has expired.
pub(crate) const SILENT_HOSTS_LEAVE_LOOKUPS: PastFeature = PastFeature(10);
/// Authorities record their creator, and a creator may be a person who has logged in with a browser.
pub(crate) const ALL_PEOPLE_ARE_CREATORS: PastFeature = PastFeature(10);

impl State {
    /// True unless the present entry was written before the feature began.
    pub(crate) fn had(&self, feature: PastFeature) -> bool {
        self.feature_level >= feature.0
    }

    /// True if a full cluster rejects the command, or did when the present entry was written.
    pub(crate) fn is_growth(&self, command: &Command) -> bool {
        command.grows() || matches!(command, Command::OpenSession) && !self.had(SESSIONS_EXEMPT_FROM_QUOTA)
    }

    /// Runs the migrations of the past levels after the present one, and puts `level` in force.
    pub(crate) fn migrate_past_levels(&mut self, w: &mut Writer, level: u32) {
        let begun = self.feature_level + 1..=level;
        if begun.contains(&CLIENT_COMMANDS_INTERPRETED.0) {
            self.begin_level_3();
        }
        if begun.contains(&SESSIONS_HAVE_OWNERS.0) {
            self.end_sessions();
        }
        if begun.contains(&LOST_LOCKS_ARE_NOT_HELD.0) {
            self.record_present_lock_holders();
        }
        self.feature_level = level;
        if begun.contains(&ONLY_SILENCE_IS_HELD.0) {
            self.forget_observed_failures(w);
        }
    }
}
