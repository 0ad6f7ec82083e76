//! Limits of the replicated state. A command beyond a limit is rejected with
//! [`Rejection::TooLarge`](crate::Rejection::TooLarge) or [`Rejection::TooMany`](crate::Rejection::TooMany),
//! which name the limit. The limits belong to the feature level: they must be the same on every node, and
//! can't change for entries that were validated against them. Limits outside the state, for bodies,
//! connections and queues, are in the `limits` modules of the other crates.
//!
//! The leader counts the work of each command, refuses too much, and ends an entry before it becomes too expensive.
//! Invariant: no deletion is refused for its work.

use crate::time::Ttl;

/// Limit with a lower value for the scripts in `tests/bounds`. This crate's own unit tests run them and use
/// `in_tests`.
const fn bound(value: usize, in_tests: usize) -> usize {
    if cfg!(test) { in_tests } else { value }
}

/// Greatest size of a node, service, instance or check name, in bytes.
pub const NAME_BYTES_MAX: usize = bound(512, 24);
/// Greatest size of a key, in bytes.
pub const KEY_BYTES_MAX: usize = bound(4 << 10, 64);
/// Greatest size of a key's value, in bytes. Default of Consul.
pub const VALUE_BYTES_MAX: usize = 512 << 10;
/// Greatest encoded size of one registration (node, instance and checks together), in bytes.
pub const REGISTRATION_BYTES_MAX: usize = bound(128 << 10, 1 << 10);
/// Greatest number of metadata pairs of a node or an instance. Limit of Consul.
pub const META_PAIRS_MAX: usize = bound(64, 3);
/// Greatest size of a metadata key, in bytes. Limit of Consul.
pub const META_KEY_BYTES_MAX: usize = bound(128, 16);
/// Greatest size of a metadata value, in bytes. Limit of Consul.
pub const META_VALUE_BYTES_MAX: usize = bound(512, 16);
/// Greatest number of tags of an instance.
pub const TAGS_MAX: usize = bound(256, 3);
/// Greatest number of checks in one registration.
pub const CHECKS_PER_REGISTRATION_MAX: usize = bound(64, 4);
/// Greatest size of a check's output, in bytes. A longer output is cut. Limit of Consul.
pub const OUTPUT_BYTES_MAX: usize = bound(4 << 10, 16);
/// Greatest number of instances in the catalog.
pub const INSTANCES_MAX: usize = bound(1_000_000, 4);
/// Greatest number of nodes in the catalog.
pub const NODES_MAX: usize = bound(100_000, 3);
/// Greatest number of checks in the catalog.
pub const CHECKS_MAX: usize = bound(2_000_000, 5);
/// Greatest number of tombstones of one host's instances and checks. The oldest is dropped for a new one. It
/// is enough for the removal of 500 services with sidecars, and of two checks of each before.
pub const HOST_TOMBSTONES_MAX: usize = bound(2_048, 2);
/// Greatest number of tombstones of all hosts together. The oldest is dropped for a new one.
pub const ALL_HOSTS_TOMBSTONES_MAX: usize = bound(100_000, 3);
/// Greatest number of TTL checks and instances whose repeats the agent of one host answers. Those of further
/// ones go to the servers.
pub const HOST_TIMED_ROWS_MAX: usize = bound(256, 3);
/// Shortest TTL of a check or a heartbeat that the agent of a host may time.
pub const HOST_TIMED_TTL_MIN: Ttl = Ttl::seconds(10);
/// Longest time after a renewal of its lease for which an agent answers repeats.
pub const HOST_TIMING_WINDOW_MAX: Ttl = Ttl::seconds(15);
/// Time in which an agent notices that its server is silent or cut off, and reaches another one.
pub const HOST_MOVE_TIME: Ttl = Ttl::seconds(5);
/// Time for which the instances on a server's machine may be presumed to live while nobody can check them. It is the
/// default lease of a host.
pub const SERVER_MACHINE_LOST_AFTER: Ttl = Ttl::seconds(30);
/// Time after its first extension for which an overload extends the lease of a host that isn't heard.
pub const HOST_EXTENSIONS_FOR: Ttl = Ttl::seconds(180);
/// Greatest number of problems that the lease of a host shows. Further ones are only counted.
pub const HOST_PROBLEMS_MAX: usize = 8;
/// Greatest size of such a problem, in bytes. A longer one is cut.
pub const HOST_PROBLEM_BYTES_MAX: usize = 400;
/// Greatest number of times that a restore tries the config entries for which it has found no place in its
/// order yet. The rest is restored without checks.
pub const RESTORE_PASSES_MAX: usize = 16;
/// Greatest number of leases.
pub const LEASES_MAX: usize = bound(1_000_000, 3);
/// Greatest number of keys attached to or locked by one lease. They are deleted or released in one entry.
pub const LEASE_KEYS_MAX: usize = bound(10_000, 5);
/// Longest time to live of a lease, a TTL check or a heartbeat: one year.
pub const TTL_MAX: Ttl = Ttl::seconds(365 * 24 * 3600);
/// Shortest time to live of a lease. A shorter one is raised to it.
pub const LEASE_TTL_MIN: Ttl = Ttl::seconds(2);
/// Greatest number of checks with which one lease can end.
pub const LEASE_CHECKS_MAX: usize = bound(64, 2);
/// Greatest number of leases that end with one node. They are all marked in one entry when the node is
/// removed.
pub const NODE_LEASES_MAX: usize = bound(10_000, 2);
/// Longest lock delay: the time after the end of a lease during which its locks can't be acquired. Limit of
/// Consul.
pub const LOCK_DELAY_MAX: Ttl = Ttl::seconds(60);
/// Time after which a lease without a time to live ends if the server of its node stays lost.
pub const LEASE_ORPHAN_AFTER: Ttl = Ttl::seconds(60);
/// Greatest number of locked keys and running lock delays together.
pub const LOCKS_MAX: usize = bound(1_000_000, 4);
/// Greatest number of conditions of a transaction, and of operations in each of its lists. Limit of Consul
/// and etcd.
pub const TXN_OPS_MAX: usize = bound(128, 3);
/// Greatest encoded size of a transaction, in bytes.
pub const TXN_BYTES_MAX: usize = bound(2 << 20, 1 << 10);
/// Greatest number of rows that a transaction compares, reads or deletes.
pub const TXN_ROWS_MAX: usize = bound(10_000, 5);
/// Greatest size of the keys and values that a transaction returns, in bytes.
pub const TXN_ANSWER_BYTES_MAX: usize = bound(1 << 20, 128);
/// Greatest number of request sessions.
pub const SESSIONS_MAX: usize = bound(10_000, 3);
/// Greatest number of request sessions at which a client can open another one. The rest is reserved for
/// servers, which forward requests through their own sessions. Otherwise clients could keep a newly started
/// server from forwarding requests.
pub const CLIENT_SESSIONS_MAX: usize = bound(9_000, 2);
/// Greatest number of unacknowledged outcomes in one request session.
pub const SESSION_OUTCOMES_MAX: usize = bound(1_024, 3);
/// Greatest size of an outcome that a session stores completely, in bytes. Of a larger one it stores only
/// that it was applied.
pub const SESSION_OUTCOME_BYTES_MAX: usize = bound(1 << 10, 64);
/// Idle time after which a request session can be replaced. When all sessions are in use, a new one
/// replaces the least recently used one. This time is longer than any request is retried.
pub const SESSION_REPLACEABLE_AFTER: Ttl = Ttl::seconds(60);
/// Time after its last request at which a request session ends.
pub const SESSION_IDLE: Ttl = Ttl::seconds(3600);
/// Greatest number of events in the change log before level 8.
pub const LOG_EVENTS_MAX: usize = bound(100_000, 12);
/// Greatest encoded size of the events in the change log, in bytes. It shrinks in proportion to a quota below
/// the default. Otherwise the events of deleted rows would keep the quota full.
pub const LOG_BYTES_MAX: u64 = bound(256 << 20, 4 << 10) as u64;
/// Greatest number of events in the change log since level 8. They last for seconds under full load.
pub const SHORT_LOG_EVENTS_MAX: usize = bound(50_000, 11);
/// Greatest encoded size of the events in the change log since level 8, in bytes. A small quota lowers it.
pub const SHORT_LOG_BYTES_MAX: u64 = bound(64 << 20, 4_000) as u64;
/// Greatest number of tombstones of a table. Dropping the oldest one raises the table's floor.
pub const TOMBSTONES_MAX: usize = bound(100_000, 4);
/// Greatest number of rows that one `Pulse` examines. The next pulse continues.
pub const PULSE_ROWS_MAX: usize = bound(1_000, 6);
/// Number of examined rows for which an ended one counts since level 7. Writes after a pulse wait for its
/// work.
pub(crate) const PULSE_ROW_COST: usize = bound(8, 1);
/// Number of compacted versions that an entry drops, in addition to twice the number of its own changes.
pub const COMPACT_VERSIONS_PER_ENTRY: usize = bound(256, 4);
/// Greatest number of compacted versions that an entry drops, regardless of its own changes.
pub const COMPACT_VERSIONS_MAX: usize = bound(16_384, 8);
/// Greatest number of keys that a deletion moves into the history itself. A deletion of more keys leaves all
/// of them to later entries.
pub const DELETE_ARCHIVED_AT_ONCE_MAX: usize = bound(256, 4);
/// Greatest number of deletions whose rows are not all in the history yet. A further deletion moves its rows
/// there itself. The number is small because every read of keys looks at each of these deletions.
pub const DELETIONS_UNARCHIVED_MAX: usize = bound(64, 2);
/// Greatest number of keys of such a further deletion, since level 8. A larger one leaves its rows to later
/// entries all the same. Few of those can wait, because their rows count towards the quota.
pub const DELETE_ARCHIVED_IN_BACKLOG_MAX: usize = bound(10_000, 6);
/// Greatest number of requests in one entry.
pub const ENTRY_REQUESTS_MAX: usize = 1_024;
/// Greatest number of renewals in one entry.
pub const ENTRY_RENEWALS_MAX: usize = bound(16_384, 3);
/// Greatest size of an encoded entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 3 << 20;
/// Default quota: the greatest size of the state, history included, in bytes. Above it, writes that make the
/// state grow are rejected, but never deletes. An operator may set a smaller quota.
pub const STATE_BYTES_MAX: u64 = bound(4 << 30, 16 << 10) as u64;
/// Smallest quota, in bytes. It has room for a few of the largest writes.
pub const STATE_QUOTA_MIN: u64 = bound(16 << 20, 4 << 10) as u64;
/// Time after which a changed output of a check is published if the check's status hasn't changed meanwhile.
/// Default of Consul.
pub const OUTPUT_TOLD_AFTER: Ttl = Ttl::seconds(300);
/// Bytes by which registrations may exceed the quota, or an eighth of the quota if that is less.
pub const REGISTRATION_RESERVE_BYTES_MAX: u64 = 16 << 20;
/// Smallest number of instances that must become critical to count as a mass failure.
pub const MASS_FAILURE_MIN: usize = 20;
/// Percentage of all instances that must be exceeded to count as a mass failure.
pub const MASS_FAILURE_PERCENT: usize = 15;
/// Time within which the instances must become critical to count as a mass failure.
pub const MASS_FAILURE_WITHIN: Ttl = Ttl::seconds(30);
/// Time that a host gets to notice a lost lock and withdraw its role. If it falls silent earlier, a hold
/// doesn't serve its instances.
pub const LOST_LOCK_NOTICED_WITHIN: Ttl = Ttl::seconds(60);
/// Shortest time after which a check that has never passed removes its instance. Consul has it for every check.
pub const FIRST_PASS_WITHIN: Ttl = Ttl::seconds(60);
/// Default of the longest hold of a mass failure.
pub const HOLD_LIMIT_DEFAULT: Ttl = Ttl::seconds(600);
/// Greatest value that an operator can set for the longest hold of a mass failure.
pub const HOLD_MAX: Ttl = Ttl::seconds(24 * 3600);
/// Longest time that the settings of the autopilot may contain.
pub const AUTOPILOT_TIME_MAX: Ttl = Ttl::seconds(24 * 3600);
/// Memory by which the result of a restore may exceed the cluster's capacity, in bytes. A full cluster is
/// beyond it by the last entries that it accepted, and its own snapshot must fit.
pub const RESTORE_EXCESS_BYTES_MAX: u64 = 16 << 20;
/// Greatest number of keys that one command restores from a snapshot.
pub const RESTORED_KEYS_MAX: usize = bound(1_000, 3);
/// Greatest number of servers in a cluster.
pub const MEMBERS_MAX: usize = bound(64, 2);
/// Greatest number of CA roots: the active one and those being rotated out.
pub const CA_ROOTS_MAX: usize = bound(8, 2);
/// Greatest encoded size of a CA root certificate with its encrypted key, in bytes.
pub const CA_ROOT_BYTES_MAX: usize = bound(64 << 10, 512);
/// Lifetime of leaf certificates unless another is set. Default of Consul.
pub const LEAF_TTL_DEFAULT: Ttl = Ttl::seconds(72 * 3600);
/// Shortest lifetime of leaf certificates. Their times are whole seconds, and the last third must suffice for
/// a renewal.
pub const LEAF_TTL_MIN: Ttl = Ttl::seconds(6);
/// Longest lifetime of leaf certificates. Limit of Consul.
pub const LEAF_TTL_MAX: Ttl = Ttl::seconds(365 * 24 * 3600);
/// Greatest number of upstreams of a proxy.
pub const UPSTREAMS_MAX: usize = bound(1_024, 2);
/// Number of ports that are assigned to the sidecars at one address. Default of Consul.
pub const SIDECAR_PORTS_MAX: usize = bound(256, 2);
/// Greatest number of access rules of a policy, and of a credential with all its policies and roles.
pub const RULES_MAX: usize = bound(4_096, 32);
/// Greatest encoded size of the access rules of a policy or a credential, in bytes.
pub const RULES_BYTES_MAX: usize = bound(256 << 10, 1 << 10);
/// Greatest number of policies, of roles, of users, of user roles and of authorities.
pub const GOVERNANCE_ROWS_MAX: usize = bound(10_000, 3);
/// Greatest encoded size of one policy, role, token, user or authority, in bytes.
pub const GOVERNANCE_ROW_BYTES_MAX: usize = bound(768 << 10, 1 << 10);
/// Greatest number of services of a team, and of its prefixes.
pub const TEAM_NAMES_MAX: usize = bound(256, 2);
/// Greatest number of tokens of a team. They end with it, in one entry.
pub const TEAM_TOKENS_MAX: usize = bound(5_000, 1);
/// Smallest quota of a team, in bytes.
pub const TEAM_QUOTA_MIN: u64 = bound(64 << 10, 1 << 10) as u64;
/// Greatest size of the reserve beyond a team's quota, in bytes. The reserve is an eighth of the quota, but no less
/// than the smallest quota. It is for locks and leases, and its first half also for instances, tokens,
/// intentions and new versions of secrets.
pub const TEAM_RESERVE_BYTES_MAX: u64 = bound(16 << 20, 1_200) as u64;
/// Bytes with which a key counts towards a team's quota, besides its name and its value.
pub const TEAM_KEY_BYTES: u64 = 100;
/// Bytes with which any other row counts towards a team's quota, besides its encoded size.
pub const TEAM_ROW_BYTES: u64 = 500;
/// Greatest number of tokens.
pub const TOKENS_MAX: usize = bound(100_000, 3);
/// Greatest number of policies, of roles, of service identities and of node identities of one token, role or
/// user.
pub const ACCESS_LINKS_MAX: usize = bound(64, 2);
/// Greatest number of authorities from the root to one that signs grants.
pub const AUTHORITY_CHAIN_MAX: usize = bound(8, 3);
/// Greatest number of blocks of a grant. A holder adds one each time that it narrows the grant.
pub const GRANT_BLOCKS_MAX: usize = bound(16, 2);
/// Greatest number of revocations of grants.
pub const REVOCATIONS_MAX: usize = bound(1_000_000, 3);
/// Greatest number of them that the signer of one authority makes. The rest stays free for administrators.
pub const SIGNER_REVOCATIONS_MAX: usize = 1_000;
/// Greatest number of revocations and tokens that one entry forgets after they have expired.
pub const FORGOTTEN_MAX: usize = bound(1_000, 2);
/// Default of the number of audit records that are kept.
pub const AUDIT_RECORDS_DEFAULT: usize = bound(100_000, 6);
/// Smallest number of audit records that an operator can choose to keep.
pub const AUDIT_RECORDS_MIN: usize = bound(1_000, 3);
/// Greatest number of audit records that an operator can choose to keep.
pub const AUDIT_RECORDS_MAX: usize = bound(1_000_000, 8);
/// Default of the age to which audit records are kept.
pub const AUDIT_AGE_DEFAULT: Ttl = Ttl::seconds(90 * 24 * 3600);
/// Shortest time for which an operator can choose to keep audit records.
pub const AUDIT_AGE_MIN: Ttl = Ttl::seconds(24 * 3600);
/// Longest time for which an operator can choose to keep audit records.
pub const AUDIT_AGE_MAX: Ttl = Ttl::seconds(3_650 * 24 * 3600);
/// Greatest encoded size of all audit records, in bytes. It shrinks in proportion to a quota below the
/// default.
pub const AUDIT_BYTES_MAX: u64 = bound(256 << 20, 2 << 10) as u64;
/// Number of old audit records that an entry drops, in addition to twice the number of its requests.
pub const AUDIT_DROPPED_PER_ENTRY: usize = bound(256, 2);
/// Greatest number of items that an audit record lists one by one. The rest becomes ranges.
pub const AUDIT_ITEMS_MAX: usize = bound(128, 4);
/// Greatest size of the names that an audit record lists one by one, in bytes.
pub const AUDIT_NAMES_BYTES_MAX: usize = bound(8 << 10, 64);
/// Greatest size of an author's name, a description or a right in an audit record, in bytes. The rest is left out.
pub const AUDIT_TEXT_BYTES_MAX: usize = 256;
/// Greatest number of audit records that are searched for one page.
pub const AUDIT_SCANNED_MAX: usize = bound(2_000, 5);
/// Size of the audit records in a page after which no further one is added, in bytes.
pub const AUDIT_PAGE_BYTES_MAX: usize = bound(1 << 20, 128);
/// Greatest number of secrets.
pub const SECRETS_MAX: usize = bound(10_000, 2);
/// Greatest number of versions of a secret that are kept. A further one replaces the oldest.
pub const SECRET_VERSIONS_MAX: usize = bound(10, 3);
/// Greatest size of an encrypted value of a secret, in bytes: 64 KiB with the nonce and the authentication
/// tag.
pub const ENCRYPTED_VALUE_BYTES_MAX: usize = bound((64 << 10) + 64, 64);
/// Greatest size of a sealed data key, or of a CA root's sealed private key, in bytes.
pub const SEALED_KEY_BYTES_MAX: usize = bound(4 << 10, 64);
/// Greatest number of data keys. Those with which no value is encrypted are removed when a new one is stored.
pub const DATA_KEYS_MAX: usize = bound(64, 2);
/// Greatest number of auth methods. An unknown credential is compared with each.
pub const AUTH_METHODS_MAX: usize = bound(256, 2);
/// Greatest number of logins that share a token. A further one ends the login that expires first.
pub const TOKEN_LOGINS_MAX: usize = bound(1_000, 2);
/// Greatest number of prepared queries. They may all end with one session, in one entry.
pub const PREPARED_QUERIES_MAX: usize = bound(10_000, 3);
/// Greatest encoded size of a prepared query, in bytes.
pub const PREPARED_QUERY_BYTES_MAX: usize = bound(16 << 10, 256);
/// Greatest number of compiled regular expressions of query templates that a server keeps. It is no rule.
pub const QUERY_REGEXES_KEPT_MAX: usize = bound(128, 3);
/// Greatest size of a new prepared query's name, and of what may follow the name of a template, in bytes. It
/// is no rule.
pub const QUERY_NAME_BYTES_MAX: usize = 512;
/// Greatest [work](crate::work) of one command, without its deletions, in steps.
pub const COMMAND_WORK_MAX: u64 = 500_000;
/// Greatest work of an entry with several requests, in steps. It is no rule: the leader keeps it.
pub const ENTRY_WORK_MAX: u64 = 500_000;
/// Greatest work of a plain transaction without writes, in steps. It is no rule.
pub const READ_TXN_WORK_MAX: u64 = 20_000_000;
/// Greatest number of targets of the resolvers in a discovery chain, failover included. Since level 8.
pub const CHAIN_TARGETS_MAX: usize = 10_000;
/// Greatest work of a discovery chain that may share its services with any number of other chains, in steps.
/// Since level 8.
pub const SMALL_CHAIN_WORK_MAX: u64 = 500;
/// Greatest length of a regular expression, in bytes. This limit and the next four aren't replicated: the
/// server that gets a request checks them.
pub const REGEX_BYTES_MAX: usize = 8 << 10;
/// Greatest number of capture groups of a regular expression. A match needs memory for each of them in each
/// state.
pub const REGEX_GROUPS_MAX: usize = 64;
/// Greatest number of Unicode classes, such as `\w` or `\pL`, in a regular expression.
pub const REGEX_CLASSES_MAX: usize = 64;
/// Greatest number of characters in the classes of a regular expression in which case is ignored. It is a
/// little more than Unicode has.
pub const REGEX_FOLDED_MAX: usize = 1_500_000;
/// Greatest size of a compiled regular expression, in bytes. Each repetition of a class such as `\pL` takes
/// up to 50 KB.
pub const REGEX_COMPILED_BYTES_MAX: usize = 2 << 20;
/// Greatest number of config entries.
pub const CONFIG_ENTRIES_MAX: usize = bound(10_000, 5);
/// Greatest encoded size of a config entry, in bytes.
pub const CONFIG_ENTRY_BYTES_MAX: usize = bound(256 << 10, 256);
/// Greatest number of nodes in a discovery chain, and of shares of one splitter with those that it leads to.
pub const CHAIN_NODES_MAX: usize = bound(1_000, 4);
/// Greatest number of splitters, or of redirects, that follow one another in a discovery chain.
pub const CHAIN_DEPTH_MAX: usize = bound(32, 2);
/// Greatest number of user events that are kept. Number of Consul.
pub const USER_EVENTS_MAX: usize = bound(256, 2);
/// Greatest encoded size of a user event, in bytes.
pub const USER_EVENT_BYTES_MAX: usize = bound(4 << 10, 128);
/// Greatest number of mirrored prefixes with an owner of their own.
pub const MIRROR_PREFIXES_MAX: usize = bound(256, 2);
/// Greatest size of a request that changes the record of the mirror, in bytes.
pub const MIRROR_UPDATE_BYTES_MAX: usize = bound(64 << 10, 64);
/// Greatest size of all safeguards of the mirror, in bytes.
pub const MIRROR_SAFEGUARDS_BYTES_MAX: usize = bound(1 << 20, 64);
/// Greatest index or revision of a mirrored registry. However often they are skipped, the cluster's own
/// numbers stay far below 2^53, up to which every reader of JSON keeps them exact.
pub const MIRROR_POSITION_MAX: u64 = 1 << 50;
/// Greatest size of a value that a nested transaction or the mirror writes, in bytes. Limit of etcd for a
/// whole request.
pub const LARGE_VALUE_BYTES_MAX: usize = 1_536 << 10;
/// Greatest number of operations that a nested transaction executes and of rows that it compares, sorts or
/// returns.
pub const NESTED_TXN_ROWS_MAX: usize = bound(50_000, 5);
/// Greatest encoded size of the rows that a nested transaction returns, in bytes.
pub const NESTED_TXN_ANSWER_BYTES_MAX: usize = bound(4 << 20, 64);
/// The same as [`NESTED_TXN_ROWS_MAX`] for a transaction without writes.
pub const READ_TXN_ROWS_MAX: usize = bound(1_000_000, 8);
/// The same as [`NESTED_TXN_ANSWER_BYTES_MAX`] for a transaction without writes.
pub const READ_TXN_ANSWER_BYTES_MAX: usize = bound(256 << 20, 128);
/// Number of changes of keys after which a read of the history begins no further revision.
pub const CHANGES_READ_MAX: usize = bound(256, 3);
/// The same for the size of their keys and values, in bytes.
pub const CHANGES_READ_BYTES_MAX: usize = bound(512 << 10, 64);
/// The same for the number of all changes that it has looked at.
pub const CHANGES_SCANNED_MAX: usize = bound(10_000, 4);
/// Longest time to live of a lease of etcd's API. Limit of etcd.
pub const LONG_LEASE_TTL_MAX: Ttl = Ttl::seconds(9_000_000_000);
/// Greatest encoded size of an update of etcd's API, such as the addresses of a member, in bytes.
pub const ETCD_UPDATE_BYTES_MAX: usize = bound(4 << 10, 64);
/// Greatest revision of an etcd that is imported. It leaves room to count on. It is no rule.
pub const IMPORTED_REVISION_MAX: u64 = 1 << 62;
/// Greatest number of obstacles, and of warnings, that an import names. It counts the rest. It is no rule.
pub const IMPORT_REMARKS_MAX: usize = 20;
/// Greatest number of alarms that operators have raised.
pub const ALARMS_MAX: usize = bound(128, 2);
/// Greatest number of invitations. Those that have ended make room for new ones.
pub const INVITATIONS_MAX: usize = bound(1_024, 3);
/// Greatest number of uses of an invitation for servers or operators.
pub const INVITATION_USES_MAX: u32 = 16;
/// Time for which an invitation is kept after its end, so that a refusal can name the reason.
pub const ENDED_INVITATIONS_KEPT: Ttl = Ttl::seconds(7 * 24 * 3600);
/// Greatest number of identities of hosts and operators. It leaves half of the tokens to others. A host whose
/// node isn't in the catalog makes room for a newcomer.
pub const IDENTITIES_MAX: usize = bound(50_000, 2);
/// Greatest number of identities of servers. The oldest one that is no member makes room for a new one.
pub const SERVER_IDENTITIES_MAX: usize = bound(256, 3);
/// Greatest number of former servers that are listed as knowing a key. A further one replaces the oldest.
pub const FORMER_SERVERS_MAX: usize = bound(64, 2);
/// Greatest size of the cluster's CA in its sealed form, in bytes.
pub const CLUSTER_CA_BYTES_MAX: usize = bound(32 << 10, 64);
/// Greatest number of wrapped sealing keys: for the members, and for the recovery key.
pub const WRAPPED_KEYS_MAX: usize = bound(64, 2);
/// Greatest size of a wrapped key or of a public key for wrapping, in bytes.
pub const WRAPPED_KEY_BYTES_MAX: usize = bound(1 << 10, 16);
/// Greatest number of grants that outlive an operator's identity.
pub const KEPT_GRANTS_MAX: usize = bound(1_024, 2);
/// Greatest number of an operator's earlier identities by which audit records are still found.
pub const PREDECESSORS_MAX: usize = bound(16, 2);

// The timeline isn't replicated, so the following bounds may change with any release.
/// Greatest number of rows in the timeline. A further one replaces the oldest.
pub const TIMELINE_ROWS_MAX: usize = 10_000;
/// The same for each of these: a service's changes of status, its registrations, its config entries, and a
/// node's changes of status.
pub const TIMELINE_SUBJECT_ROWS_MAX: usize = 200;
/// Greatest number of the timeline's rows in one answer.
pub const TIMELINE_PAGE_ROWS_MAX: usize = 500;
/// Size in bytes at which the timeline and the list of failures cut the output and the name of a check, and
/// the name of an author.
pub const TIMELINE_OUTPUT_BYTES_MAX: usize = 300;
/// Greatest number of shares or changed intentions that the timeline keeps of one config entry.
pub const TIMELINE_DETAILS_MAX: usize = 4;
/// Greatest number of written keys, and of deleted ones, among which the latest changes of keys are chosen.
pub const RECENT_KEYS_VISITED_MAX: usize = 2_048;
/// Greatest number of seconds with changes whose time the timeline keeps.
pub const TIMELINE_MARKS_MAX: usize = 20_000;
/// Greatest number of minutes with changes whose numbers of instances the timeline keeps.
pub const TIMELINE_MINUTES_MAX: usize = 400;

/// Links to other clusters.
pub const LINKS_MAX: usize = bound(32, 2);
/// New, changed and removed instances of one import.
pub const IMPORT_ROWS_MAX: usize = bound(512, 4);
/// Encoded size of one import. The largest instance that a cluster exports has less than half of it.
pub const IMPORT_BYTES_MAX: usize = bound(1 << 20, 1 << 10);
/// Text that says why a link is down.
pub const LINK_PROBLEM_BYTES_MAX: usize = bound(1 << 10, 16);
/// Ids of the earlier clusters of a restored exporter that a link refuses. The oldest one makes room.
pub const FORMER_CLUSTERS_MAX: usize = bound(8, 2);
/// Names and prefixes of the services that are exported to one cluster.
pub const EXPORT_PATTERNS_MAX: usize = bound(1_024, 4);
/// Prefixes among them. Each is a subscription of the feed.
pub const EXPORT_PREFIXES_MAX: usize = bound(16, 2);
/// Checks that are exported with an instance, those of its node included.
pub const EXPORTED_CHECKS_MAX: usize = bound(64, 2);
