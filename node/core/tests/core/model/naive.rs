//! Naive model of the registry: plain maps, complete copies of the keys for each revision, and deadlines as
//! fields of the rows that they end. It implements the contract and shares only commands and outcomes with
//! the core.

mod catalog;
mod catalog_txn;
mod health;
mod keys;
mod leases;
mod members;
mod txn;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use spine_core::{
    Command, Index, Key, LeaseId, NodeName, Outcome, Renewal, Renewed, Request, RequestId, SessionId, Time,
    Ttl,
};

pub(crate) use self::{
    catalog::{Instance, Node, RowKey, check, service},
    catalog_txn::refused,
    health::Check,
    keys::{Keys, Row},
    leases::Lease,
    members::Server,
};

/// Outcome of a request, or the code of its rejection.
pub(crate) type ModelResult = Result<Outcome, &'static str>;

const QUOTAS: RangeInclusive<u64> = 16 << 20..=4 << 30;
const YEAR: u64 = 365 * 24 * 3_600_000;
const SESSION_IDLE: u64 = 3_600_000;

/// Complete state of the model.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) index: u64,
    pub(crate) now: u64,
    pub(crate) keys: Keys,
    pub(crate) leases: BTreeMap<LeaseId, Lease>,
    /// End of each lock delay.
    pub(crate) delays: BTreeMap<Key, u64>,
    /// Times at which leases without a time to live on lost servers' nodes end.
    pub(crate) orphans: BTreeMap<NodeName, u64>,
    pub(crate) nodes: BTreeMap<NodeName, Node>,
    pub(crate) instances: BTreeMap<RowKey, Instance>,
    pub(crate) checks: BTreeMap<RowKey, Check>,
    pub(crate) members: BTreeMap<NodeName, Server>,
    /// Removed servers on whose nodes something is still registered.
    pub(crate) gone: BTreeMap<NodeName, Server>,
    /// Assignment of each probed check: the member that probes it, the index of the definition, and the
    /// number of the assignment.
    pub(crate) assignments: BTreeMap<RowKey, (NodeName, Index, u64)>,
    assignments_begun: u64,
    rooted: bool,
    pub(crate) sessions: BTreeMap<SessionId, Session>,
    /// All sessions that were ever opened.
    pub(crate) opened: Vec<SessionId>,
}

#[derive(Clone, Debug)]
pub(crate) struct Session {
    answered: u64,
    results: BTreeMap<u64, (u64, ModelResult)>,
    idle: u64,
}

/// Subject of a deadline, in the order in which those due at the same time end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Expiry {
    Lease(LeaseId),
    Silent(String, String),
    Critical(String, String),
    Heartbeat(String, String),
    Implicit(String, String),
    Session(SessionId),
    LockDelay(Key),
    Orphans(NodeName),
    /// Publication of an output that changed without the status.
    Output(String, String),
}

impl Model {
    /// Applies a request. Returns its index and result.
    pub(crate) fn apply(&mut self, time: Time, request: &Request) -> (u64, ModelResult) {
        self.now = self.now.max(time.0);
        let Some(id) = request.id else {
            self.index += 1;
            let answer = (self.index, self.run(&request.command));
            self.number_assignments();
            return answer;
        };
        if let Some(answer) = self.session_answer(&id) {
            return answer;
        }
        self.index += 1;
        let answer = (self.index, self.run(&request.command));
        self.number_assignments();
        if let Some(session) = self.sessions.get_mut(&id.session) {
            let answered = id.answered_up_to.min(id.sequence - 1);
            session.answered = session.answered.max(answered);
            session.results.retain(|sequence, _| *sequence > session.answered);
            session.results.insert(id.sequence, answer.clone());
            session.idle = self.now + SESSION_IDLE;
        }
        answer
    }

    /// Response that a request session gives without applying the command. `None` if the request is new.
    fn session_answer(&mut self, id: &RequestId) -> Option<(u64, ModelResult)> {
        let refusal = match self.sessions.get(&id.session) {
            None => "unknown_session",
            Some(_) if id.sequence == 0 => "invalid",
            Some(session) if id.sequence <= session.answered => "answered_before",
            Some(session) => return session.results.get(&id.sequence).cloned(),
        };
        self.index += 1;
        Some((self.index, Err(refusal)))
    }

    fn run(&mut self, command: &Command) -> ModelResult {
        match command {
            Command::Put(put) => match put.lease {
                _ if put.key.is_empty() => Err("invalid"),
                Some(lease) if !self.holds(lease) => Err("unknown_lease"),
                _ => Ok(self.keys.put(Index(self.index), put)),
            },
            Command::Txn(txn) => self.txn(txn),
            Command::LeaseOpen(open) => self.open(open),
            Command::SpelledLeaseOpen(spelled) => self.open(&spelled.open),
            Command::Delete(delete) => self.keys.delete(Index(self.index), delete),
            Command::Compact(at) => self.keys.compact(at.0),
            Command::Register(register) => {
                self.register_for_client(register).map(|changed| Outcome::Registered { changed })
            }
            Command::CheckUpdate(spine_core::CheckUpdate {
                source: spine_core::UpdateSource::ServiceOrImplicit(Ttl(0)),
                ..
            }) => Err("invalid"),
            Command::Deregister(deregister) => self.deregister(deregister),
            Command::CheckUpdate(update) => self.report(update),
            Command::LeaseGrant(grant) => self.grant(*grant),
            Command::LeaseRevoke(id) => self.revoke(*id),
            Command::Renew(renewals) => {
                Ok(Outcome::Renewed(renewals.iter().map(|one| self.renew(&one.renewal)).collect()))
            }
            Command::Pulse => Ok(self.pulse()),
            Command::OpenSession => {
                let id = SessionId(self.index);
                let session =
                    Session { answered: 0, results: BTreeMap::new(), idle: self.now + SESSION_IDLE };
                self.sessions.insert(id, session);
                self.opened.push(id);
                Ok(Outcome::SessionOpened(id))
            }
            Command::MemberUp(member) => self.member_up(member),
            Command::MemberStatus(report) => self.member_status(report),
            Command::MemberRemove(member) => Ok(self.member_remove(member)),
            Command::CaRootInitial(_) if self.rooted => Ok(Outcome::CaRootExists),
            Command::CaRootSet(_) | Command::CaRootInitial(_) => {
                self.rooted = true;
                Ok(Outcome::CaRootSet)
            }
            // The newest level is in force already.
            Command::RulesRaise(_) => Err("rules_unsupported"),
            Command::CatalogTxn(txn) => self.catalog_txn(txn),
            // All valid quotas are far larger than the state of a test.
            Command::QuotaSet(bytes) if !QUOTAS.contains(bytes) => Err("invalid"),
            Command::QuotaSet(bytes) => Ok(Outcome::QuotaSet(*bytes)),
            Command::MemberAddresses(report) => match self.members.get(&report.member.name) {
                Some(server) if server.id == report.member.id => Ok(Outcome::MemberUp),
                _ => Err("unknown_member"),
            },
            Command::Registration(registration) => self
                .register_for_client(&registration.register)
                .map(|changed| Outcome::Registered { changed }),
            // The tests have too few instances for a mass failure.
            Command::HoldLimitSet(limit) => Ok(Outcome::HoldLimitSet(*limit)),
            Command::HoldRelease => Ok(Outcome::HoldReleased { suspects: 0 }),
            Command::Governance(_)
            | Command::AuditKeep(_)
            | Command::Audit(_)
            | Command::Secret(_)
            | Command::PreparedQuery(_)
            | Command::ConfigEntry(_)
            | Command::EventFire(_)
            | Command::AutopilotSet(_)
            | Command::Ca(_)
            | Command::Mirror(_)
            | Command::Link(_)
            | Command::NestedTxn(_)
            | Command::Etcd(_)
            | Command::Operation(_)
            | Command::Identity(_)
            | Command::PartialRegistration(_)
            | Command::InstanceUpdate(_)
            | Command::RestoreStep(_)
            | Command::HostTiming(_)
            | Command::KeysRestore(_) => {
                unreachable!("the steps have no such command")
            }
        }
    }

    fn renew(&mut self, renewal: &Renewal) -> Renewed {
        let until = match renewal {
            Renewal::Lease(id) => self.keep_alive(*id, 1),
            Renewal::DoubledLease(id) => self.keep_alive(*id, 2),
            Renewal::Instance { instance, content } => self.renew_instance(instance, *content),
            Renewal::Check { check, content } | Renewal::HostCheck { check, content } => {
                self.renew_check(check, *content)
            }
            Renewal::HostTiming { .. } => unreachable!("the steps have no hosts"),
        };
        until.map_or_else(std::convert::identity, |until| {
            Renewed::Until(until.map(|until| Ttl(until.saturating_sub(self.now))))
        })
    }

    /// Ends everything that is due, the earliest first.
    fn pulse(&mut self) -> Outcome {
        let mut ended = 0;
        while let Some((_, due)) = self.deadlines().first().filter(|(at, _)| *at <= self.now) {
            let due = due.clone();
            ended += 1;
            self.end(due);
        }
        Outcome::Pulsed { ended, more: false }
    }

    fn end(&mut self, due: Expiry) {
        match due {
            Expiry::Lease(id) => {
                self.revoke(id).expect("a lease that is due is there");
            }
            Expiry::Silent(node, id) => self.silence(&(node, id)),
            Expiry::Critical(node, id) => self.end_critical(&(node, id)),
            Expiry::Heartbeat(node, id) => {
                let key = (node, id);
                let row = self.instances.get_mut(&key).expect("it has a deadline");
                if let Some(heartbeat) = row.heartbeat.as_mut().filter(|_| row.service.port != 0) {
                    (heartbeat.has_lapsed, heartbeat.ends) = (true, None);
                } else {
                    self.remove_instance(&key);
                    self.remove_node_if_unused(&key.0);
                }
            }
            Expiry::Implicit(node, id) => {
                let key = (node, id);
                self.remove_check(&key);
                self.remove_node_if_unused(&key.0);
            }
            Expiry::Session(id) => {
                self.sessions.remove(&id);
            }
            Expiry::LockDelay(key) => {
                self.delays.remove(&key);
            }
            Expiry::Orphans(node) => self.end_orphans(&node),
            Expiry::Output(node, id) => self.publish_output(&(node, id)),
        }
    }

    /// Time of the next deadline.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines().first().map(|(at, _)| *at)
    }

    fn deadlines(&self) -> BTreeSet<(u64, Expiry)> {
        let mut all: BTreeSet<_> = BTreeSet::new();
        let ends = |(id, row): (&LeaseId, &Lease)| Some((row.ends?, Expiry::Lease(*id)));
        all.extend(self.leases.iter().filter_map(ends));
        all.extend(self.delays.iter().map(|(key, at)| (*at, Expiry::LockDelay(key.clone()))));
        all.extend(self.orphans.iter().map(|(node, at)| (*at, Expiry::Orphans(node.clone()))));
        all.extend(self.sessions.iter().map(|(id, row)| (row.idle, Expiry::Session(*id))));
        for ((node, id), row) in &self.checks {
            let due = |at: Option<u64>, due: fn(String, String) -> Expiry| {
                at.map(|at| (at, due(node.clone(), id.clone())))
            };
            all.extend(due(row.silent, Expiry::Silent));
            all.extend(due(row.doomed, Expiry::Critical));
            all.extend(due(row.forgotten, Expiry::Implicit));
            all.extend(due(row.untold, Expiry::Output));
        }
        for ((node, id), row) in &self.instances {
            let ends = row.heartbeat.as_ref().and_then(|heartbeat| heartbeat.ends);
            all.extend(ends.map(|at| (at, Expiry::Heartbeat(node.clone(), id.clone()))));
        }
        all
    }
}

fn is_valid_ttl(ttl: Ttl) -> bool {
    (1..=YEAR).contains(&ttl.0)
}
