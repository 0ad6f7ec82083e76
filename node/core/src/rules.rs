//! Rules: numbered versions of the state machine's behaviour.
//!
//! During an upgrade, servers of two releases apply the same log and must reach the same state. So the effect of an
//! entry depends on the *rules in force*, a number in the state, and never on the release of the server. A release that
//! adds a command or changes the effect of one brings a new number. An entry raises the rules ([`Command::RulesRaise`])
//! once the upgrade is final: either every server has supported the new rules for some days, or an operator has
//! finished the upgrade. Until then, commands of the new rules are rejected ([`State::admits`]). They are rejected
//! before they are proposed, because an older release can't even decode them, and again when they are applied.
//!
//! Rules never fall, because the log holds commands that need them.
//!
//! The formats of entries, rows and snapshots depend on the same number: nothing is written in a format that the rules
//! in force don't have.
//!
//! | rules | since | changes |
//! |---|---|---|
//! | 1 | 0.1.0 | everything that is not listed below |
//! | 2 | 0.3.0 | catalog transactions: [`Command::CatalogTxn`]; registrations on a removed server's node can be taken over: `REMOVED_SERVERS_NODES_KEPT`; a joining server gets new assignments for all its checks: `JOINING_REPLACES_ASSIGNMENTS`; request sessions can be opened when the quota is used up: `SESSIONS_EXEMPT_FROM_QUOTA`; old versions are dropped as fast as new ones are written: `SWEEP_FOLLOWS_WRITES`; some request sessions are reserved for servers: `SESSIONS_RESERVED_FOR_SERVERS`; leases of a removed server leave no deadline behind: `DOOMED_LEASES_ARE_NO_ORPHANS`; a quota other than the default: [`Command::QuotaSet`] |
//! | 3 | 0.4.0 | registrations with details: [`Command::Registration`]; named addresses of servers: [`Command::MemberAddresses`]; names of nodes and services in any case, protection of the servers' own rows, registrations without weights: `CLIENT_COMMANDS_INTERPRETED`; a changed output without a changed status is published later: `OUTPUT_EVENTS_DELAYED`; mass failures are held: `MASS_FAILURES_ARE_HELD`; a deletion of many keys leaves the archiving of their rows to later entries: `DELETES_ARCHIVE_LATER`; the nodes of servers have tagged addresses by IP version: `NODES_TAGGED_BY_IP_VERSION` |
//! | 4 | 0.4.0 | governance tables, logins, and modes other than `open`: [`Command::Governance`]; a record of each change: [`Command::AuditKeep`]; entries hold the complete authorization of each request, which is checked when they are applied: `ENTRIES_HOLD_AUTHORIZATIONS`; secrets for services, and keys that are sealed again: [`Command::Secret`] |
//! | 5 | 0.4.0 | checks that a host agent runs; config entries, prepared queries and events; settings of the autopilot; keys restored from a snapshot |
//! | 6 | 0.4.0 | the service mesh: proxies and intentions ([`MESH_RULES`](crate::mesh::MESH_RULES)), rotation and settings of its CA: [`Command::Ca`]; the mirror of another registry: [`Command::Mirror`] |
//! | 7 | 0.4.0 | etcd's API: [`Command::NestedTxn`] with larger values, [`Command::Etcd`], changes of users; an entry without requests drops more old versions; a pulse ends fewer rows |
//! | 8 | 0.5.0 | request sessions have owners: `SESSIONS_HAVE_OWNERS`; leases record their creators: `LEASES_HAVE_CREATORS`; needs name every row that a command affects: `NEEDS_FOLLOW_EFFECTS`; the failures of one service hold no other: `HOLDS_HAVE_A_SCOPE`; alias checks copy only texts that their author may read: `ALIASES_COPY_READABLE_TEXTS`; the work of a command has a limit, which spares restored config entries: `WORK_IS_BOUNDED`; very large deletions are always archived later: `LARGE_DELETIONS_ALWAYS_WAIT`; actions of operators are audited: [`Command::Operation`]; the mirror's safeguards, confirmations and forced cutovers: `MIRROR_KEEPS_SAFEGUARDS` |

use crate::{
    command::{Command, Entry},
    outcome::{Outcome, Rejection},
    state::State,
};

/// Newest rules that this release supports.
pub const RULES_KNOWN: u32 = 8;

/// First rules under which removals of servers, transfers of leadership and new sealing keys are recorded with their operator.
pub(crate) const OPERATIONS_AUDITED: u32 = 8;

/// First rules under which the node of a removed server is recorded as such while something is registered on it.
pub(crate) const REMOVED_SERVERS_NODES_KEPT: u32 = 2;

/// First rules under which a joining server never gets an assignment that an earlier server of its name had.
pub(crate) const JOINING_REPLACES_ASSIGNMENTS: u32 = 2;

/// First rules under which request sessions can be opened when the quota is used up.
pub(crate) const SESSIONS_EXEMPT_FROM_QUOTA: u32 = 2;

/// First rules under which a lease that ends at the next pulse doesn't wait for its lost server.
pub(crate) const DOOMED_LEASES_ARE_NO_ORPHANS: u32 = 2;

/// First rules under which some request sessions are reserved for servers.
pub(crate) const SESSIONS_RESERVED_FOR_SERVERS: u32 = 2;

/// First rules under which an entry drops more old versions than it makes.
pub(crate) const SWEEP_FOLLOWS_WRITES: u32 = 2;

/// First rules with details of nodes, instances and checks.
pub(crate) const REGISTRATION_DETAILS: u32 = 3;

/// First rules under which commands of clients on the catalog are interpreted: see `state/client.rs`. Names of nodes
/// and services are compared without regard to case.
pub(crate) const CLIENT_COMMANDS_INTERPRETED: u32 = 3;

/// First rules under which a changed output of a check without a changed status is stored at once and published later.
pub(crate) const OUTPUT_EVENTS_DELAYED: u32 = 3;

/// First rules under which mass failures are held.
pub(crate) const MASS_FAILURES_ARE_HELD: u32 = 3;

/// First rules under which a deletion of many keys leaves the archiving of their rows to later entries.
pub(crate) const DELETES_ARCHIVE_LATER: u32 = 3;

/// First rules under which the node of a server has `lan_ipv4` and `wan_ipv4`, or the same for IPv6, as Consul's agents have.
pub(crate) const NODES_TAGGED_BY_IP_VERSION: u32 = 3;

/// First rules under which the mirror's safeguards are stored, and an operator can confirm deletions or force a cutover.
pub(crate) const MIRROR_KEEPS_SAFEGUARDS: u32 = 8;

/// First rules under which entries are written in format 2, with the authorizations of their requests.
pub(crate) const ENTRIES_HOLD_AUTHORIZATIONS: u32 = 4;

/// First rules under which a request session belongs to whoever opened it. Older sessions end when they begin.
pub(crate) const SESSIONS_HAVE_OWNERS: u32 = 8;

/// First rules under which a lease records who created it.
pub(crate) const LEASES_HAVE_CREATORS: u32 = 8;

/// First rules under which the needs of an entry include the leases that it uses and the rows that its names resolve to.
pub(crate) const NEEDS_FOLLOW_EFFECTS: u32 = 8;

/// First rules under which the mass failure of one service holds no other service.
pub(crate) const HOLDS_HAVE_A_SCOPE: u32 = 8;

/// First rules under which an alias check doesn't copy name and output of a check that its author may be unable to read.
pub(crate) const ALIASES_COPY_READABLE_TEXTS: u32 = 8;

/// First rules under which a command is refused if its [work](crate::work) exceeds a limit.
pub(crate) const WORK_IS_BOUNDED: u32 = 8;

/// First rules under which a very large deletion leaves its rows to later entries, however many other deletions wait.
pub(crate) const LARGE_DELETIONS_ALWAYS_WAIT: u32 = 8;

impl Entry {
    /// Rules that the entry raises and this release doesn't support. A server that applied the entry would diverge from
    /// the other servers.
    pub fn unknown_rules(&self) -> Option<u32> {
        self.requests.iter().find_map(|request| match request.command {
            Command::RulesRaise(rules) if rules > RULES_KNOWN => Some(rules),
            _ => None,
        })
    }
}

impl State {
    /// Checks that the rules in force support a command.
    ///
    /// # Errors
    /// [`Rejection::RulesTooLow`], which names the servers to be upgraded.
    pub fn admits(&self, command: &Command) -> Result<(), Rejection> {
        let needed = command.rules();
        if needed <= self.rules() {
            return Ok(());
        }
        let older = self.members().filter(|member| member.rules < needed);
        Err(Rejection::RulesTooLow {
            needed,
            current: self.rules(),
            older: older.map(|member| (member.name.clone(), member.version.clone())).collect(),
        })
    }

    /// Puts the newest rules in force. For a new cluster, which has no server with an older release.
    #[must_use]
    pub fn with_newest_rules(mut self) -> Self {
        self.rules = RULES_KNOWN;
        self
    }

    pub(crate) fn raise_rules(&mut self, rules: u32) -> Result<Outcome, Rejection> {
        // Unknown rules never reach this point from a log: see `Entry::unknown_rules`.
        if rules <= self.rules || rules > RULES_KNOWN {
            return Err(Rejection::RulesUnsupported {
                asked: rules,
                current: self.rules,
                // Not `RULES_KNOWN`, because a session may store the outcome, which must not depend on the release.
                known: self.rules,
            });
        }
        if self.rules < CLIENT_COMMANDS_INTERPRETED && rules >= CLIENT_COMMANDS_INTERPRETED {
            self.begin_rules_3();
        }
        if self.rules < SESSIONS_HAVE_OWNERS && rules >= SESSIONS_HAVE_OWNERS {
            self.end_sessions();
        }
        self.rules = rules;
        Ok(Outcome::RulesRaised(rules))
    }
}
