//! Hosts that leave lookups before their lease ends. Since level 10.
//!
//! The lease decides about locks, so it is long. Leaving a lookup is cheap to undo, so a [`Doubt`] is enough for that.
//! It is stored as a TTL check of the host's node, to which nobody reports:
//!
//! ```text
//!  no check ── doubt ──► passing ── its TTL ends ──► critical, and the host counts for a hold
//!     ▲                     │                           │
//!     └─────────────────────┴──── the host is heard ────┘
//! ```
//!
//! While the check passes, any server that hears the host removes it. So a host that has only changed its server is
//! never missing. While the lease runs, a service without another instance still [gets](super::silence) the host's.
//!
//! *Invariant: the check ends no session, and deregisters nothing.*

use super::State;
use crate::{
    command::{
        CheckDefinition, CheckDetails, CheckKind, Command, Deregister, ExistingChecks, Register, Scope,
        Status, Target, Thresholds,
    },
    deadline::DeadlineKey,
    health::{Check, HOST_CONTACT, SILENT_MACHINE_NOTES},
    id::{CheckId, CheckKey, LeaseId, NodeName},
    limits::{HOST_MOVE_TIME, HOST_TIMED_TTL_MIN},
    replay,
    time::{Time, Ttl},
    writer::Writer,
};

/// Shortest time of a doubt. An overloaded leader needs it to find and extend the deadline.
const DOUBT_TIME_MIN: Ttl = Ttl::seconds(2);

/// Reason to think that a host is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// Its machine has stopped acknowledging what a server sends.
    SilentMachine,
    /// One of its locks has expired while its renewal was overdue. It may still announce the role that it has lost.
    ExpiredLock,
    /// It is a [server's machine](super::server_machine), and has been silent for as long as a host's lease lasts.
    LostServer,
}

impl Doubt {
    /// Notes of the check. They store the reason, so they never change.
    pub(super) fn notes(self) -> &'static str {
        match self {
            Self::SilentMachine => SILENT_MACHINE_NOTES,
            Self::LostServer => "It is removed when the server or its machine answers again.",
            Self::ExpiredLock => "It is removed when the agent renews its lease.",
        }
    }

    pub(super) fn check(self, wait: Ttl, output: &str) -> CheckDefinition {
        CheckDefinition {
            id: contact_id(),
            name: "Host Contact".into(),
            notes: self.notes().into(),
            service: None,
            status: Some(Status::Passing),
            output: output.into(),
            kind: CheckKind::Ttl(wait),
            deregister_after: None,
            thresholds: Thresholds::default(),
        }
    }
}

impl State {
    /// Command for a server whose packets the machine of a host doesn't acknowledge. `None` if it would say nothing new.
    pub fn silent_machine_report(&self, host: &NodeName, server: &NodeName) -> Option<Command> {
        let node = self.catalog.node_called(host)?.name.clone();
        let is_news = self.has_living_agent(&node) && !self.has_lost_contact(&node);
        let output = format!("The machine doesn't answer the server {server}");
        is_news.then(|| {
            doubt_report(node, Doubt::SilentMachine.check(HOST_MOVE_TIME, &output), ExistingChecks::Keep)
        })
    }

    /// Command for a server that hears the machine of a host. `None` unless a server has called it silent.
    pub fn heard_machine_report(&self, host: &NodeName) -> Option<Command> {
        let check = self.contact_check(&self.catalog.node_called(host)?.name)?;
        (*check.definition.notes == *Doubt::SilentMachine.notes()).then(|| doubt_removal(check))
    }

    /// Doubts the host of an expiring lock, if its renewal is overdue.
    pub(super) fn doubt_lock_holder(&mut self, w: &mut Writer, lock: LeaseId) {
        if !self.had(replay::SILENT_HOSTS_LEAVE_LOOKUPS) {
            return;
        }
        let Some(node) = self.node_of_lock_holder(lock) else { return };
        let Some((renewed, lease)) = self.last_renewal(&node) else { return };
        let is_overdue = w.time > renewed.after(Ttl(lease.0 / 3));
        // An agent that doesn't report misses is older, and doesn't announce its stop either.
        let may_be_restarting =
            |lease: &Check| lease.is_lease_of_stopped_agent() || !lease.details.agent_reports_misses;
        if !is_overdue || self.host_lease(&node).is_some_and(may_be_restarting) {
            return;
        }
        if let Some(earlier) = self.contact_check(&node) {
            return self.await_renewal(w, earlier.clone());
        }
        if self.check_room_for_checks(&node, std::iter::once(&contact_id())).is_err() {
            return;
        }
        // An agent puts its renewal off while the servers are busy, but not until the next one is due.
        let missed = renewed.after(Ttl(lease.0 / 3 * 2));
        let output = "A lock of this host has expired, and the renewal of its lease is overdue";
        let definition = Doubt::ExpiredLock.check(missed.since(w.time).max(DOUBT_TIME_MIN), output);
        let check =
            self.health.registered(w, &node, &definition, CheckDetails::default(), ExistingChecks::Keep);
        self.put_check(w, check.expect("the node has no such check"));
    }

    /// Makes an earlier doubt last until the agent renews, also if the machine is heard. Its deadline stays.
    fn await_renewal(&mut self, w: &mut Writer, mut check: Check) {
        let notes = Doubt::ExpiredLock.notes();
        if *check.definition.notes == *notes {
            return;
        }
        let key = DeadlineKey::CheckTtl(check.key());
        let deadline = self.deadlines.get(&key);
        check.definition.notes = notes.into();
        self.put_check(w, Check { definition_index: w.index, modify_index: w.index, ..check });
        self.deadlines.set_or_clear(key, deadline);
    }

    /// True for a doubt that should be removed at its deadline `at`. The server that took the host's renewal may not
    /// have known of it yet.
    pub(super) fn is_outdated_doubt(&self, check: &Check, at: Time) -> bool {
        let CheckKind::Ttl(wait) = check.definition.kind else { return false };
        self.is_contact_check(check)
            && self.last_renewal(&check.node).is_none_or(|(renewed, _)| renewed.after(wait) >= at)
    }

    /// Moves the deadline of a short TTL check after a report. The next report may wait while the host changes its
    /// server, and the agent says itself if there is none. Sessions decide about locks, so their checks get no time.
    pub(super) fn allow_for_change_of_server(&mut self, now: Time, check: &Check) {
        let CheckKind::Ttl(ttl) = check.definition.kind else { return };
        let is_covered = ttl < HOST_TIMED_TTL_MIN
            && check.status != Status::Critical
            && !check.details.host_lease
            && self.host_lease(&check.node).is_some_and(|lease| lease.details.agent_reports_misses)
            && !self.is_contact_check(check)
            && self.leases.on_check(&check.key()).next().is_none();
        if is_covered {
            self.deadlines.set(DeadlineKey::CheckTtl(check.key()), now.after(ttl).after(HOST_MOVE_TIME));
        }
    }

    /// True if a doubt has taken a host out of lookups.
    pub(super) fn has_lost_contact(&self, node: &NodeName) -> bool {
        self.contact_check(node).is_some_and(|check| check.status == Status::Critical)
    }

    /// True if a host is out of lookups, by a doubt or because its lease has ended.
    pub(super) fn is_host_lost(&self, node: &NodeName) -> bool {
        self.host_lease(node).is_some_and(|lease| lease.status == Status::Critical)
            || self.has_lost_contact(node)
    }

    pub(super) fn is_contact_check(&self, check: &Check) -> bool {
        check.definition.id.as_str() == HOST_CONTACT
            && check.definition.service.is_none()
            && self.had(replay::SILENT_HOSTS_LEAVE_LOOKUPS)
    }

    pub(super) fn contact_check(&self, node: &NodeName) -> Option<&Check> {
        let check = self.health.check(&CheckKey { node: node.clone(), id: contact_id() })?;
        self.is_contact_check(check).then_some(&**check)
    }

    /// Time of the last renewal of a host's lease, with its length. `None` unless an agent has it, and it runs.
    pub(super) fn last_renewal(&self, node: &NodeName) -> Option<(Time, Ttl)> {
        let lease = self.host_lease(node).filter(|lease| !lease.is_restored_lease())?;
        let CheckKind::Ttl(ttl) = lease.definition.kind else { return None };
        let end = self.deadlines.get(&DeadlineKey::CheckTtl(lease.key()))?;
        Some((Time(end.0.saturating_sub(ttl.0)), ttl))
    }
}

/// Command that stores a doubt.
pub(super) fn doubt_report(node: NodeName, doubt: CheckDefinition, existing: ExistingChecks) -> Command {
    let checks = vec![doubt];
    Command::Register(Box::new(Register {
        node,
        node_update: None,
        service: None,
        checks,
        existing,
        heartbeat: None,
    }))
}

pub(super) fn doubt_removal(doubt: &Check) -> Command {
    Command::Deregister(Deregister {
        node: doubt.node.clone(),
        target: Target::Check(contact_id()),
        scope: Scope::Host,
    })
}

fn contact_id() -> CheckId {
    CheckId::parse(HOST_CONTACT).expect("the id is valid")
}
