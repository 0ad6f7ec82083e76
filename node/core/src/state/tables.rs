//! List of the state's tables. Digest, size, numbers of rows and snapshots are made from it.

use super::{
    State,
    rows::{EncodedWithDeletions, Rows, TableDigests, known_quota},
};
use crate::{
    codec::{self, DecodeError},
    deadline::DeadlineKey,
    health::Check,
    id::{CheckKey, InstanceKey, NodeName},
    link::CopyKey,
};

/// Declares the tables, and generates the functions that visit all of them.
macro_rules! tables {
    ($state:ident: $(
        $table:ident = $number:literal, $part:expr, $name:expr,
        $rows:expr $(, |$key:pat_param, $value:pat_param| $load:expr)?;
    )*) => {
        /// Number of a table. Each row begins with that of its table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum TableNumber {
            $($table = $number,)*
        }

        impl TableNumber {
            /// Splits an encoded row into its table and the rest.
            pub(super) fn split(row: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
                match row.split_first() {
                    $(Some((&$number, body)) => Ok((Self::$table, body)),)*
                    Some((number, _)) => Err(DecodeError::Malformed(format!("no table has number {number}"))),
                    None => Err(DecodeError::Malformed("empty row".into())),
                }
            }

            /// Part of the state's digest to which rows of this table are added. `None` if the digest doesn't
            /// include them.
            pub(super) fn digest_part(self) -> Option<u8> {
                match self {
                    $(Self::$table => $part,)*
                }
            }
        }

        impl State {
            /// Encoded size of the state in bytes, history and change log included.
            pub fn bytes(&self) -> u64 {
                let $state = self;
                0 $(+ Rows::bytes(&$rows))*
            }

            /// Number of rows of each table, with the table's name for display.
            pub(super) fn table_counts(&self) -> impl Iterator<Item = (Option<&'static str>, usize)> {
                let $state = self;
                [$(($name, Rows::count(&$rows)),)*].into_iter()
            }

            /// Number of rows and encoded size of each table.
            pub(super) fn table_sizes(&self) -> impl Iterator<Item = (TableNumber, usize, u64)> {
                let $state = self;
                [$((TableNumber::$table, Rows::count(&$rows), Rows::bytes(&$rows)),)*].into_iter()
            }

            pub(super) fn table_digests(&self) -> TableDigests {
                let $state = self;
                let mut digests = TableDigests::default();
                $(digests.add($part, || Rows::digest(&$rows));)*
                digests
            }

            /// All rows in encoded form, table by table in key order.
            pub(crate) fn rows(&self) -> impl Iterator<Item = Vec<u8>> {
                let $state = self;
                // A chain of all these iterators is a type too deep for the compiler to see that it is `Send`.
                let tables: Vec<Box<dyn Iterator<Item = Vec<u8>> + Send + Sync + '_>> =
                    vec![$(Box::new(Rows::encode(&$rows, TableNumber::$table)),)*];
                tables.into_iter().flatten()
            }

            /// Loads a row of [`State::rows`]. The rows must come in the same order.
            pub(crate) fn load(&mut self, row: &[u8]) -> Result<(), DecodeError> {
                Self::decode_into(Some(self), row)
            }

            /// Decodes a row, and loads it into `target` if there is one.
            pub(crate) fn decode_into(target: Option<&mut Self>, row: &[u8]) -> Result<(), DecodeError> {
                let (table, body) = TableNumber::split(row)?;
                match table {
                    $(TableNumber::$table => load_row!(body, target, $state, $rows $(, |$key, $value| $load)?),)*
                }
                Ok(())
            }
        }
    };
}

/// Decodes a row and stores it in its table, or passes it to a function. Without a target, it is dropped.
macro_rules! load_row {
    ($body:ident, $target:ident, $state:ident, $table:expr) => {{
        let (key, value) = codec::decode_borrowed($body)?;
        if let Some($state) = $target {
            $table.put(key, value);
        }
    }};
    ($body:ident, $target:ident, $state:ident, $table:expr, |$key:pat_param, $value:pat_param| $load:expr) => {{
        let ($key, $value) = codec::decode_borrowed($body)?;
        if let Some($state) = $target {
            $load;
        }
    }};
}

// A new table gets the next number and the next part of the digest. The columns are:
// - its number, which is never reused
// - the part of the digest to which its rows are added. Parts up to 11 belong to every state. A later part
//   only counts if it has rows, so a state without them has the same digest as in older releases.
// - its name for display. Tables with the same name are counted together.
// - its rows
// - the function that loads a row, if there are derived indexes
//
// This is the order of a snapshot. Checks must come after the instances that they monitor, and
// identities after the nodes.
tables! { state:
    Scalars = 0, None, None, *state, |(), scalars| state.load_scalars(scalars);
    Keys = 1, Some(0), Some("keys"), state.kv.rows, |row, ()| state.kv.load_row(row);
    History = 2, Some(1), Some("old versions of keys"), state.kv.history,
        |version, ()| state.kv.load_version(version);
    Revisions = 3, None, None, state.kv.revisions, |at, key| state.kv.load_revision(at, key);
    KeyTombstones = 4, None, None, state.kv.tombstones.by_key,
        |key, index| state.kv.tombstones.insert(key, index);
    Nodes = 5, Some(2), Some("nodes"), state.catalog.nodes,
        |NodeName { .. }, row| state.catalog.load_node(row);
    Instances = 6, Some(3), Some("service instances"), state.catalog.instances,
        |InstanceKey { .. }, row| state.catalog.load_instance(row);
    Checks = 7, Some(4), Some("checks"), state.health.checks,
        |CheckKey { .. }, row|
            state.health.store(&Check::with_shared_texts(row, &state.catalog, &state.health).into());
    Leases = 8, Some(5), Some("leases"), state.leases.rows;
    Heartbeats = 9, Some(6), Some("heartbeats"), state.heartbeats;
    Deadlines = 10, Some(7), None, state.deadlines.rows,
        |key, row| state.deadlines.load(DeadlineKey::with_shared_texts(key, &state.health), row);
    Sessions = 11, Some(8), Some("request sessions"), state.sessions.rows,
        |id, row| state.load_session(id, row);
    SessionOutcomes = 17, Some(8), None, state.sessions.outcomes;
    Members = 12, Some(9), Some("servers"), state.members;
    CaRoots = 13, Some(10), Some("CA roots"), state.ca_roots;
    Touched = 14, Some(11), None, state.touched.live;
    TopicTombstones = 15, None, None, state.touched.gone.by_key,
        |topic, index| state.touched.gone.insert(topic, index);
    Events = 16, None, Some("events"), state.changes,
        |at, event| state.load_event(at, event);
    Liveness = 18, Some(9), None, state.liveness;
    LeaseTerms = 19, Some(5), None, state.leases.terms, |id, row| state.leases.load_terms(id, row);
    Fences = 20, Some(0), None, state.kv.fences;
    Quota = 21, None, None, state.quota, |(), quota| state.quota = Some(known_quota(quota)?);
    ClusterSettings = 22, None, None, state.settings, |(), settings| state.settings = settings;
    CheckFailures = 23, Some(4), None, state.check_failures.rows,
        |key, row| state.check_failures.add(key, row);
    Deletions = 24, Some(1), Some("old versions of keys"), state.kv.deletions,
        |at, row| state.kv.load_deletion(at, row);
    DeletedKeys = 25, Some(0), None, EncodedWithDeletions, |row, ()| state.kv.load_deleted(row)?;
    GovernanceScalars = 26, Some(12), None, state.governance,
        |(), scalars| state.governance.load_scalars(scalars);
    Policies = 27, Some(13), Some("policies"), state.governance.policies,
        |id, row| state.governance.load_policy(id, row);
    Roles = 28, Some(14), Some("roles"), state.governance.roles,
        |id, row| state.governance.load_role(id, row);
    Tokens = 29, Some(15), Some("tokens"), state.governance.tokens,
        |accessor, row| state.governance.load_token(accessor, row);
    Users = 30, Some(16), Some("users"), state.governance.users;
    UserRoles = 31, Some(17), Some("roles of users"), state.governance.user_roles;
    Authorities = 32, Some(18), Some("authorities"), state.governance.authorities;
    Revocations = 33, Some(19), Some("revocations"), state.governance.revocations,
        |id, row| state.governance.load_revocation(id, row);
    AuditScalars = 34, Some(20), None, state.audit, |(), scalars| state.audit.load_scalars(scalars);
    AuditRecords = 35, Some(21), Some("audit records"), state.audit.records,
        |index, row| state.audit.load(index, row)?;
    Secrets = 36, Some(22), Some("secrets"), state.secrets.rows;
    DataKeys = 37, Some(23), Some("data keys"), state.secrets.data_keys;
    AuthMethods = 38, Some(24), Some("auth methods"), state.governance.auth_methods;
    BindingRules = 39, Some(25), Some("binding rules"), state.governance.binding_rules;
    PreparedQueries = 40, Some(26), Some("prepared queries"), state.stored.queries.rows,
        |id, row| state.stored.queries.load(id, row);
    ConfigEntries = 41, Some(27), Some("config entries"), state.stored.config.rows,
        |key, row| state.stored.config.load(key, row);
    UserEvents = 42, Some(28), Some("user events"), state.stored.events.rows;
    UserTokens = 43, Some(29), Some("tokens of users"), state.user_tokens;
    SessionOwners = 44, Some(30), None, state.sessions.owners;
    OutcomeNeeds = 45, Some(31), None, state.sessions.outcome_needs;
    LeaseCreators = 46, Some(32), None, state.leases.creators;
    FailedServices = 47, Some(33), None, state.check_failures.services,
        |instance, service| state.check_failures.set_service(instance, service);
    HostTombstones = 48, Some(34), None, state.host_tombstones.rows,
        |(node, id), index| state.host_tombstones.load(node, id, index);
    InstanceOrigins = 49, Some(35), None, state.origins;
    LostInstances = 50, Some(36), None, state.check_failures.lost,
        |instance, at| state.add_lost_instance(instance, at);
    Identities = 51, Some(37), Some("identities"), state.governance.identities.rows,
        |key, row| state.load_identity(key, row);
    Invitations = 52, Some(38), Some("invitations"), state.governance.identities.invitations;
    ClusterKeys = 53, Some(39), None, state.governance.identities.keys;
    LeaseTtlTexts = 54, Some(40), None, state.leases.ttl_texts;
    LockHolders = 55, Some(41), None, state.lock_hosts.holders;
    LockLosses = 56, Some(42), None, state.lock_hosts.losses;
    NeverPassedChecks = 57, Some(43), None, state.removal_delays.never_passed;
    RegistrationTimes = 58, Some(44), None, state.removal_delays.registered;
    ExtendedDeadlines = 59, Some(45), None, state.deadlines.extended;
    TimingMarks = 60, Some(46), None, state.timing_marks;
    Links = 61, Some(47), Some("links"), state.links.rows;
    LinkCopies = 62, Some(48), Some("imported instances"), *state.links.copies,
        |(link, CopyKey { .. }), row| state.links.copy_mut(&link).put(row);
    HeartbeatMarks = 63, Some(49), None, state.heartbeat_marks;
    Teams = 64, Some(50), Some("teams"), state.governance.teams.rows, |id, row| state.governance.teams.load(id, row);
    TeamUses = 65, Some(51), None, state.team_uses.totals;
    TeamCharges = 66, Some(52), None, state.team_uses.charges;
    SecretReadScalars = 67, Some(53), None, state.secret_reads.trail,
        |(), scalars| state.secret_reads.trail.load_scalars(scalars);
    SecretReads = 68, Some(54), Some("records of reads"), state.secret_reads.trail.records,
        |index, row| state.secret_reads.load(index, row)?;
}
