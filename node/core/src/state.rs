//! State of the registry, as a value. Its tables are persistent maps, so a clone costs next to nothing, and a
//! reader's clone stays as it is while the next state is made.
//!
//! [`State::apply`] is the only way to change the state. It reads no clock, draws no random number and does
//! no I/O. So the same entries give the same state on every node, and [`State::digest`] proves it. A command
//! is either rejected before anything is written, or executed completely.

mod amend;
mod audit;
mod ca;
mod catalog_txn;
mod client;
mod compaction;
mod deregister;
mod etcd;
pub mod etcd_import;
mod expire;
mod extension;
mod governance;
mod heartbeat;
mod hold;
mod host_contact;
mod host_timing;
mod identity;
mod lease;
mod link;
mod lost_hosts;
mod lost_locks;
mod lost_revocations;
mod member;
pub(crate) mod memory;
mod mirror;
mod nested_txn;
mod new_cluster;
mod one_instance;
mod public_discovery;
mod references;
mod register;
mod removal;
mod renew;
mod report;
pub mod restore_plan;
mod rows;
mod secret;
mod server_machine;
mod session;
mod settings;
mod sidecar;
mod silence;
mod skip;
mod stored;
mod tables;
mod takeover;
mod team_quota;
mod team_use;
mod timeline;
mod tombstones;
mod txn;
mod upkeep;
mod work;

use std::{borrow::Cow, cell::LazyCell, sync::Arc};

pub use self::amend::ReplacedRows;
use serde::{Deserialize, Serialize};

pub use self::{
    extension::{ExtensionBatch, ExtensionCursor},
    heartbeat::{LapsedHeartbeat, PortAttempts, PortState},
    hold::Hold,
    memory::StateMemory,
    team_use::UsePart,
};
use self::{
    heartbeat::{Heartbeat, HeartbeatMark},
    host_timing::TimingMark,
    lost_locks::LockHosts,
    one_instance::Origin,
    removal::RemovalDelays,
    session::Recalled,
    settings::ClusterSettings,
    team_use::TeamUses,
};
pub(crate) use self::{report::ReportTarget, rows::HeaderBuilder};
use crate::{
    access::{Governance, Need, Needs, RequestAuthor, SecretHash, UserLogin},
    audit::{AuditTrail, SecretReads},
    catalog::{Catalog, HostRowId, HostTombstones, Instance},
    change_log::{ChangeLog, LogBounds},
    command::{CaRoot, Command, Entry, Member, Put, Register, Registration, Request, RequestId},
    deadline::{DeadlineKey, Deadlines},
    dedup::Sessions,
    event::{Change, Delta, Event, Topic},
    health::{CheckFailures, Health},
    id::{CheckKey, Index, InstanceKey, LeaseId, NodeName, Revision, ServiceName},
    kv::{Kv, OpenRevision},
    lease::Leases,
    limits,
    link::Links,
    member::Liveness,
    outcome::{Applied, Outcome, Rejection},
    replay,
    secret::Secrets,
    stored::Stored,
    table::Table,
    time::{Time, WallTime},
    timeline::Timeline,
    touched::Touched,
    tree::Stamped,
    writer::Writer,
};

/// Replicated state: catalog, keys, health, leases, sessions and members.
#[derive(Clone, Debug)]
pub struct State {
    index: Index,
    time: Time,
    pub(crate) feature_level: u32,
    /// Quota in bytes, if it is smaller than the default.
    quota: Option<u64>,
    settings: ClusterSettings,
    kv: Kv,
    catalog: Catalog,
    host_tombstones: HostTombstones,
    health: Health,
    check_failures: CheckFailures,
    lock_hosts: LockHosts,
    removal_delays: RemovalDelays,
    leases: Leases,
    heartbeats: Table<InstanceKey, Heartbeat>,
    heartbeat_marks: Table<InstanceKey, HeartbeatMark>,
    timing_marks: Table<(NodeName, HostRowId), TimingMark>,
    origins: Table<InstanceKey, Origin>,
    deadlines: Deadlines,
    sessions: Sessions,
    members: Table<NodeName, Arc<Member>>,
    liveness: Table<NodeName, Liveness>,
    ca_roots: Table<Arc<str>, Arc<StoredRoot>>,
    governance: Governance,
    team_uses: TeamUses,
    audit: AuditTrail,
    secret_reads: SecretReads,
    secrets: Secrets,
    stored: Stored,
    links: Links,
    user_tokens: Table<SecretHash, UserLogin>,
    changes: ChangeLog,
    touched: Touched,
    /// Not replicated. See [`State::outputs_changed`].
    outputs_changed: u64,
    /// Not replicated. See [`crate::timeline`].
    timeline: Timeline,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct StoredRoot {
    root: Arc<CaRoot>,
    index: Index,
}

impl Stamped for StoredRoot {
    fn index(&self) -> Index {
        self.index
    }
}

/// Result of applying an entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    /// Result of each request, in order.
    pub applied: Vec<Applied>,
    /// Events caused by the entry, in order.
    pub events: Vec<Event>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            index: Index(0),
            time: Time(0),
            feature_level: replay::FIRST_LEVEL,
            quota: None,
            settings: ClusterSettings::default(),
            kv: Kv::default(),
            catalog: Catalog::default(),
            host_tombstones: HostTombstones::default(),
            health: Health::default(),
            check_failures: CheckFailures::default(),
            lock_hosts: LockHosts::default(),
            removal_delays: RemovalDelays::default(),
            leases: Leases::default(),
            heartbeats: Table::default(),
            heartbeat_marks: Table::default(),
            timing_marks: Table::default(),
            origins: Table::default(),
            deadlines: Deadlines::default(),
            sessions: Sessions::default(),
            members: Table::default(),
            liveness: Table::default(),
            ca_roots: Table::default(),
            governance: Governance::default(),
            team_uses: TeamUses::default(),
            audit: AuditTrail::default(),
            secret_reads: SecretReads::default(),
            secrets: Secrets::default(),
            stored: Stored::default(),
            links: Links::default(),
            user_tokens: Table::default(),
            changes: ChangeLog::default(),
            touched: Touched::default(),
            outputs_changed: 0,
            timeline: Timeline::default(),
        }
    }
}

impl State {
    /// The state of a fresh cluster.
    pub fn new() -> Self {
        Self::default()
    }

    /// Copy with the settings and the governance tables alone. It decides on rights like this state, and keeps no
    /// other rows in memory.
    pub fn without_rows(&self) -> Self {
        Self {
            index: self.index,
            feature_level: self.feature_level,
            settings: self.settings.clone(),
            governance: self.governance.clone(),
            ..Self::default()
        }
    }

    /// Applies an entry.
    pub fn apply(&mut self, entry: &Entry) -> Batch {
        self.time = self.time.max(entry.time);
        self.prepare_timeline(entry.wall);
        let mut batch = Batch::default();
        for request in &entry.requests {
            // The event of a config entry doesn't have its former content. No other command changes one.
            let former_config = matches!(request.command.unmarked(), Command::ConfigEntry(_))
                .then(|| self.stored.config.clone());
            let (applied, events) = self.apply_request(request, entry.wall);
            self.extend_timeline(request, entry.wall, &events, former_config.as_ref());
            batch.applied.push(applied);
            batch.events.extend(events);
        }
        // An entry without requests keeps nobody waiting, so it drops as many versions as a full one.
        let is_idle = entry.requests.is_empty() && self.had(replay::IDLE_ENTRIES_SWEEP_MORE);
        let changes = if is_idle { limits::ENTRY_REQUESTS_MAX } else { batch.events.len() };
        let archived = self.kv.archive(self.sweep_budget(changes));
        self.kv.sweep(self.sweep_budget(changes + archived));
        // At the pace of the archiving, so that the entries that finish a large deletion also free the events
        // that it has pushed out of the log.
        self.changes.free_dropped(self.sweep_budget(changes));
        self.prune_audit(entry.requests.len());
        batch
    }

    /// Number of old versions that an entry drops, given the number of its changes. It drops more versions
    /// than it makes, so that the sweep keeps up with any load. A rewritten key leaves two rows to drop: its
    /// old version and its entry in `revisions`.
    fn sweep_budget(&self, changes: usize) -> usize {
        let pace = if self.had(replay::SWEEP_FOLLOWS_WRITES) { 2 * changes } else { 0 };
        (limits::COMPACT_VERSIONS_PER_ENTRY + pace).min(limits::COMPACT_VERSIONS_MAX)
    }

    fn apply_request(&mut self, request: &Request, wall: WallTime) -> (Applied, Vec<Event>) {
        let (first_time, needs) = match self.recall(request) {
            Ok(Recalled::Repeated(applied)) => return (applied, Vec::new()),
            Ok(Recalled::New(needs)) => (Ok(()), needs),
            Err(rejection) => (Err(rejection), None),
        };
        self.index = self.index.next();
        let mut w = Writer::new(self.index, self.time, wall);
        w.archives_later = self.had(replay::DELETES_ARCHIVE_LATER);
        w.extends_backlog = self.had(replay::LARGE_DELETIONS_ALWAYS_WAIT);
        // A request that the session check rejects isn't recorded and doesn't extend the session.
        let admitted = first_time.is_ok();
        let was_governed = self.is_governed();
        let serving_rule = self.serving_rule();
        let former_rights = self.rights_before(&request.command);
        let result = first_time.and_then(|()| self.dispatch(&mut w, request, needs.as_deref()));
        if result.is_ok() {
            self.record_lease_users(request, &w.events);
        }
        self.follow_locks(&mut w, request);
        self.recount_lost_hosts(&w.events);
        self.follow_serving_rule(&mut w, serving_rule);
        self.replace_copies(&mut w);
        self.follow_members(&w.events);
        self.follow_hosts(&w.events);
        self.clear_tombstones(&w.events);
        self.count_team_use(&request.authorization.author, &w.events);
        let applied = Applied { index: self.index, result };
        // The request may be a pulse that ended its own session.
        let remembers = |id: &&RequestId| admitted && self.sessions.rows.contains(&id.session);
        if let Some(id) = request.id.as_ref().filter(remembers) {
            let kept = needs.map(|needs| session::needs_to_keep(needs, &request.authorization));
            self.sessions.remember(id, &applied, kept.unwrap_or_default());
            self.extend_session(id.session);
        }
        self.record(&w.events);
        if applied.result.is_ok() && (was_governed || self.is_governed()) {
            self.record_author(&w, request, former_rights.as_deref());
        }
        (applied, w.events)
    }

    /// Checks a request and executes its command. `needs` are those of the command, if they are known
    /// already.
    fn dispatch(
        &mut self,
        w: &mut Writer,
        request: &Request,
        needs: Option<&[Need]>,
    ) -> Result<Outcome, Rejection> {
        let command = &request.command;
        let author = &request.authorization.author;
        command.check()?;
        self.admits(command)?;
        let needs = LazyCell::new(|| {
            needs.map_or_else(
                || Needs::at_apply(&request.authorization, self).command(command).into(),
                Cow::Borrowed,
            )
        });
        self.check_authorization(&request.authorization, || &**needs)?;
        self.check_key_owners(command)?;
        self.check_alarms(request)?;
        self.check_room(command)?;
        if !self.governance.teams().is_empty() && !author.is_cluster && command.grows() {
            self.check_team_quotas(w, author, command, &needs)?;
        }
        self.execute(w, author, command)
    }

    fn execute(
        &mut self,
        w: &mut Writer,
        author: &RequestAuthor,
        command: &Command,
    ) -> Result<Outcome, Rejection> {
        match command {
            Command::Put(put) => self.put(w, put),
            Command::Delete(delete) => Ok(self.kv.delete(w, delete)),
            Command::Compact(revision) => self.compact(author, *revision),
            Command::Register(register) => self.register_for_client(w, Register::clone(register).into()),
            Command::Registration(registration) => {
                self.register_for_client(w, Registration::clone(registration))
            }
            Command::PartialRegistration(partial) => self.register_partially(w, partial),
            Command::InstanceUpdate(update) => self.update_instance(w, update),
            Command::Deregister(deregister) => self.deregister(w, deregister),
            Command::CheckUpdate(update) => self.report(w, update),
            Command::HostTiming(timing) => self.time_host(w, timing),
            Command::LeaseGrant(grant) => self.open_lease(w, grant.id, Some(grant.ttl), None),
            Command::LeaseRevoke(id) => self.revoke_lease(w, &mut OpenRevision::default(), *id),
            Command::Renew(renewals) => Ok(self.apply_renewals(renewals)),
            Command::Pulse => Ok(self.pulse(w)),
            Command::OpenSession => self.open_session(w, author),
            Command::MemberUp(member) => self.member_up(w, member),
            Command::Txn(txn) => self.txn(w, txn),
            Command::LeaseOpen(open) => self.open_lease(w, open.id, open.ttl, Some(&open.terms)),
            Command::SpelledLeaseOpen(spelled) => self.open_spelled_lease(w, spelled),
            Command::CaRootInitial(_) if !self.ca_roots.is_empty() => Ok(Outcome::CaRootExists),
            Command::CaRootSet(root) | Command::CaRootInitial(root) => self.set_ca_root(w, root),
            Command::RulesRaise(level) => self.raise_level(w, *level),
            Command::MemberStatus(report) => self.member_status(w, report),
            Command::MemberRemove(member) => self.member_remove(w, member),
            Command::CatalogTxn(txn) => self.catalog_txn(w, txn),
            Command::QuotaSet(bytes) => Ok(self.set_quota(*bytes)),
            Command::HoldLimitSet(limit) => Ok(self.set_hold_limit(w, *limit)),
            Command::MemberAddresses(addresses) => self.member_addresses(addresses),
            Command::Operation(_) => Ok(Outcome::OperationRecorded),
            Command::HoldRelease => Ok(self.release_hold(w)),
            Command::Governance(update) => self.update_governance(w, author, update),
            Command::AuditKeep(retention) => Ok(self.set_audit_retention(*retention)),
            Command::Audit(update) => Ok(self.update_audit(w, update)),
            Command::Secret(update) => self.update_secrets(w, update),
            Command::PreparedQuery(update) => self.update_prepared_query(w, update),
            Command::ConfigEntry(update) => self.update_config_entry(w, update),
            Command::EventFire(event) => Ok(self.fire_event(w, event)),
            Command::AutopilotSet(update) => Ok(self.set_autopilot(w, *update)),
            Command::Mirror(update) => self.update_mirror(w, update),
            Command::KeysRestore(restore) => Ok(self.kv.restore(w, restore)),
            Command::Ca(update) => self.update_ca(w, update),
            Command::NestedTxn(txn) => self.nested_txn(w, txn).map(Outcome::NestedTxn),
            Command::Etcd(update) => self.update_etcd(w, update),
            Command::Identity(change) => self.change_identity(w, author, change),
            Command::Link(change) => self.change_link(w, author, change),
            Command::RestoreStep(step) => self.execute(w, author, step.command()),
        }
    }

    fn check_quota(&self) -> Result<(), Rejection> {
        let used = self.bytes();
        let limit = self.quota();
        if used > limit {
            return Err(Rejection::QuotaExceeded { used, limit });
        }
        Ok(())
    }

    /// Sets the quota. The default is stored as `None`, so that a state whose quota was reset equals one that
    /// never had another.
    fn set_quota(&mut self, bytes: u64) -> Outcome {
        self.quota = (bytes < limits::STATE_BYTES_MAX).then_some(bytes);
        Outcome::QuotaSet(bytes)
    }

    fn put(&mut self, w: &mut Writer, put: &Put) -> Result<Outcome, Rejection> {
        self.check_attaching(put)?;
        Ok(self.kv.put(w, &mut OpenRevision::default(), put))
    }

    /// Appends events to the change log and updates the indexes of their topics.
    fn record(&mut self, events: &[Event]) {
        let bounds = LogBounds::new(self.quota(), self.had(replay::SHORT_CHANGE_LOG));
        self.changes.append(events, bounds, &self.kv);
        for event in events {
            for topic in event.change.topics() {
                let topic = self.topic_key(topic);
                self.touched.touch(topic, event.index);
            }
        }
        for event in events {
            self.remove_topics(&event.change);
        }
    }

    /// Converts a topic to the form in which its index is stored. Before feature level 3, names were compared
    /// with regard to case.
    fn topic_key(&self, topic: Topic) -> Topic {
        if self.had(replay::NAMES_IGNORE_CASE) { topic.folded() } else { topic }
    }

    /// Moves the topics of removed nodes and services to the removed topics, of which a bounded number is
    /// kept.
    fn remove_topics(&mut self, change: &Change) {
        if let Change::Instance(_, Delta { before: Some(before), .. }) = change
            && let Some(service) = before.proxied_service()
            && self.catalog.proxies_of(&service).next().is_none()
        {
            self.touched.remove(&Topic::Proxies(service));
        }
        match change {
            Change::Node(name, Delta { after: None, .. }) if !self.has_node(name) => {
                for topic in [Topic::Node(name.clone()), Topic::NodeServices(name.clone())] {
                    self.touched.remove(&self.topic_key(topic));
                }
            }
            Change::Instance(_, Delta { before: Some(before), .. })
                if !self.has_service(&before.service.name) =>
            {
                let topic = Topic::Service(before.service.name.clone());
                self.touched.remove(&self.topic_key(topic));
            }
            Change::Copy(link, service) if self.links.copy(link).of_service(service).next().is_none() => {
                self.touched.remove(&Topic::Copy(link.clone(), Some(service.clone())));
            }
            _ => {}
        }
    }

    /// Records that feature level 3 begins with the present request.
    pub(crate) fn begin_level_3(&mut self) {
        self.settings.level_3_since = self.index;
        self.touched.fold();
    }

    /// True if a node with this name exists, so that its topics are still in use.
    fn has_node(&self, name: &NodeName) -> bool {
        if self.had(replay::NAMES_IGNORE_CASE) {
            self.catalog.node_called(name).is_some()
        } else {
            self.catalog.node(name).is_some()
        }
    }

    /// True if the service has instances, so that its topic is still in use.
    pub(crate) fn has_service(&self, name: &ServiceName) -> bool {
        self.instances_of(name).next().is_some()
    }

    /// True if both names mean the same service. Before feature level 3, names were compared with regard to
    /// case.
    pub(crate) fn is_same_service(&self, name: &ServiceName, asked: &ServiceName) -> bool {
        name == asked || (self.had(replay::NAMES_IGNORE_CASE) && name.folded() == asked.folded())
    }

    /// Instances of a service, by node and id.
    pub(crate) fn instances_of(&self, name: &ServiceName) -> impl Iterator<Item = &Arc<Instance>> {
        let asked = name.clone();
        let instances = self.catalog.of_service(name);
        instances.filter(move |instance| self.is_same_service(&instance.service.name, &asked))
    }

    /// Number of changes of a check's output without a change of its status, counted by this server since it
    /// loaded the state. Two answers with the same index may differ in these outputs.
    pub fn outputs_changed(&self) -> u64 {
        self.outputs_changed
    }

    /// Index of the last applied request.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Cluster time: the greatest timestamp of the applied entries.
    pub fn time(&self) -> Time {
        self.time
    }

    /// Feature level in force. [`State::has`] asks for a single feature.
    pub fn rules(&self) -> u32 {
        self.feature_level
    }

    /// Quota in bytes. Above it, commands that make the state grow are rejected.
    pub fn quota(&self) -> u64 {
        self.quota.unwrap_or(limits::STATE_BYTES_MAX)
    }

    /// Index from which a watch sends every change of a key after a revision: the last index at which the keys
    /// had it. If the change log no longer has all of them, a watch from this index ends as compacted.
    ///
    /// # Errors
    /// The revision isn't readable.
    pub fn index_of_revision(&self, revision: Revision) -> Result<Index, Rejection> {
        self.kv.check_readable(revision)?;
        Ok(if revision == self.revision() { self.index } else { self.changes.index_of(revision, &self.kv) })
    }

    /// Revision of the key/value store.
    pub fn revision(&self) -> Revision {
        self.kv.revision()
    }

    /// Key/value store.
    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Nodes and instances.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Checks.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Leases.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Governance tables: settings, credentials and what they refer to.
    pub fn governance(&self) -> &Governance {
        &self.governance
    }

    /// Audit trail.
    pub fn audit(&self) -> &AuditTrail {
        &self.audit
    }

    /// Change log.
    pub fn changes(&self) -> &ChangeLog {
        &self.changes
    }

    /// Earliest time at which something may expire. `None` if nothing expires.
    pub fn next_deadline(&self) -> Option<Time> {
        self.deadlines.next()
    }

    /// Time of a deadline that is due at `now`. Unlike [`next_deadline`](Self::next_deadline), it passes over
    /// those that renewals have moved since the last pulse, but over no more than `moved_max`.
    pub fn due_deadline(&self, now: Time, moved_max: usize) -> Option<Time> {
        self.deadlines.find_due(now, moved_max)
    }

    /// Time at which a lease ends if it is not renewed.
    pub fn lease_deadline(&self, id: LeaseId) -> Option<Time> {
        self.deadlines.get(&DeadlineKey::Lease(id))
    }

    /// Time at which a TTL check fails if nobody reports it.
    pub fn check_deadline(&self, check: &CheckKey) -> Option<Time> {
        self.deadlines.get(&DeadlineKey::CheckTtl(check.clone()))
    }

    /// True if the node is that of a host agent, which may be lost.
    pub fn is_host(&self, node: &NodeName) -> bool {
        self.host_lease(node).is_some()
    }

    /// Index of the last change of a topic.
    pub fn newest(&self, topic: &Topic) -> Index {
        let changed = match topic {
            Topic::Keys(range) => self.kv.newest(range),
            Topic::All => self.index,
            // After a restore the floor is above all indexes that clients may have.
            Topic::Audit => self.newest_record().max(self.touched.gone.floor),
            Topic::Rights(_) => self.newest(&Topic::Governance),
            Topic::Callers(_) => self.newest(&Topic::Instances),
            Topic::Endpoints(service) => self.newest_endpoint(service),
            Topic::ConfigEntry(_) | Topic::ConfigKind(_) => self.newest_config(topic),
            Topic::Secret(name) => match self.secrets.get(name) {
                Some(secret) => secret.newest().index.max(self.touched.gone.floor),
                None => self.newest(&Topic::Secrets),
            },
            other => self.touched.newest(&self.topic_key(other.clone())),
        };
        changed.max(self.index_floor())
    }
}
