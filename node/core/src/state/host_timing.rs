//! TTL checks and heartbeats that the agent of their host times. Since level 9.
//!
//! Such a row has a *mark* instead of a deadline. Each renewal of the host opens a *window*, in which its agent
//! may answer the row's repeats itself. The host has one deadline for all its marks:
//!
//! ```text
//! renewal        end of the window     deadline of the host      deadline of a row
//!    |--- window ---|--- shortest TTL ---|                          |
//!                   |--------------------- its TTL -----------------|
//! ```
//!
//! A row gets its own deadline back when the host's is reached, when a renewal doesn't list it, or when it is
//! no longer fit. Its TTL then counts from the end of the window, because the agent may answer until then. Only
//! if the agent says that it has missed a repeat, the TTL counts from the last one.
//!
//! *Invariant: no row ends before its TTL has passed since the last repeat that a server or the agent answered.*

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{State, renew::report_hash};
use crate::{
    catalog::HostRowId,
    command::{CheckKind, HostTiming, Renewal, Status},
    deadline::DeadlineKey,
    health::{Check, cut},
    id::{CheckKey, Index, InstanceKey, NodeName},
    limits::HOST_TIMED_TTL_MIN,
    outcome::{Outcome, Rejection},
    time::{Time, Ttl},
    tree::Stamped,
    writer::Writer,
};

/// Mark of a check or an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TimingMark {
    /// The agent times the row.
    Timed {
        /// Time of the last repeat in the log. It may have come to a server, so the agent may not know it.
        repeated: Time,
    },
    /// The row has its deadline back. The agent may not know that, so no repeat may shorten it.
    Returned {
        /// End of the last window.
        answered_until: Time,
    },
}

impl Stamped for TimingMark {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl State {
    pub(super) fn time_host(&mut self, w: &mut Writer, timing: &HostTiming) -> Result<Outcome, Rejection> {
        if !self.is_host_lease(&timing.lease) {
            return Err(Rejection::UnknownCheck(timing.lease.id.clone()));
        }
        let outcome = self.report(w, &timing.lease_report())?;
        let node = &timing.lease.node;
        let wanted: BTreeSet<_> = self.rows_to_mark(timing).cloned().collect();
        let stamp = self.timing_stamp(node);
        let window_end = stamp.map_or(w.time, window_end);
        let unwanted: Vec<_> = self.timed_rows(node).filter(|row| !wanted.contains(row)).cloned().collect();
        for row in unwanted {
            let age = timing.missed.get(&row).filter(|_| timing.seen == stamp);
            let answered_until = age.map_or(window_end, |age| before(w.time, *age));
            self.return_row(w.time, node, row, answered_until);
        }
        if !wanted.is_empty() {
            self.open_window(w.time, node, timing.window);
        }
        for row in wanted {
            self.mark_row(node, row);
        }
        Ok(outcome)
    }

    /// Renewal with the effect of a command that changes no mark.
    pub(super) fn repeated_timing(&self, timing: &HostTiming) -> Option<Renewal> {
        let HostTiming { lease, output, window, .. } = timing;
        let content = report_hash(Status::Passing, &cut(output));
        let is_repeat = self.is_host_lease(lease)
            && self.holds_report(lease, content)
            && self.rows_to_mark(timing).eq(self.timed_rows(&lease.node));
        if !is_repeat {
            return None;
        }
        if self.timed_rows(&lease.node).next().is_none() {
            return Some(Renewal::Check { check: lease.clone(), content });
        }
        let stamp = self.timing_stamp(&lease.node)?;
        Some(Renewal::HostTiming { lease: lease.clone(), content: Some(content), window: *window, stamp })
    }

    /// Moves the deadline of a host's marks. It always changes, so that it tells two renewals apart.
    pub(super) fn open_window(&mut self, now: Time, node: &NodeName, window: Ttl) {
        let later = self.timing_stamp(node).map_or(now, |stamp| stamp.after(Ttl(1)));
        let at = now.after(window).after(HOST_TIMED_TTL_MIN).max(later);
        self.deadlines.set(DeadlineKey::HostTiming(node.clone()), at);
    }

    /// Gives all rows of a host their deadlines back, because its own deadline `at` is reached.
    pub(super) fn end_timing(&mut self, w: &Writer, node: &NodeName, at: Time) {
        for row in self.timed_rows(node).cloned().collect::<Vec<_>>() {
            self.return_row(w.time, node, row, window_end(at));
        }
    }

    /// Records a report or a heartbeat. Returns the time from which the row's TTL counts, or `None` if the agent
    /// times it.
    pub(super) fn record_repeat(&mut self, now: Time, node: &NodeName, row: HostRowId) -> Option<Time> {
        let key = (node.clone(), row);
        match self.timing_marks.get(&key).copied() {
            None => Some(now),
            Some(TimingMark::Timed { repeated }) => {
                self.timing_marks.put(key, TimingMark::Timed { repeated: repeated.max(now) });
                None
            }
            Some(TimingMark::Returned { answered_until }) if answered_until > now => Some(answered_until),
            Some(TimingMark::Returned { .. }) => {
                self.timing_marks.remove(&key);
                Some(now)
            }
        }
    }

    /// Removes the mark of a row that is removed.
    pub(super) fn forget_mark(&mut self, node: &NodeName, row: HostRowId) {
        let key = (node.clone(), row);
        // A removal copies the nodes on its path, also if it finds nothing.
        if self.timing_marks.contains(&key) {
            self.timing_marks.remove(&key);
        }
    }

    /// Deadline of a host's marks.
    pub(crate) fn timing_stamp(&self, node: &NodeName) -> Option<Time> {
        self.deadlines.get(&DeadlineKey::HostTiming(node.clone()))
    }

    /// TTL of a row that the agent of its host times, and may go on timing.
    pub(crate) fn timed_ttl(&self, node: &NodeName, row: &HostRowId) -> Option<Ttl> {
        self.ttl_for_agent(node, row).filter(|_| self.is_timed(node, row))
    }

    /// True if the repeats of an instance's registration are counted, or keep it registered.
    pub(crate) fn has_heartbeat(&self, instance: &InstanceKey) -> bool {
        self.heartbeats.contains(instance)
    }

    pub(super) fn is_host_lease(&self, key: &CheckKey) -> bool {
        self.health.check(key).is_some_and(|check| check.is_host_lease())
    }

    pub(super) fn is_timed(&self, node: &NodeName, row: &HostRowId) -> bool {
        matches!(self.timing_marks.get(&(node.clone(), row.clone())), Some(TimingMark::Timed { .. }))
    }

    /// Rows that the agent of a host times, in their order.
    pub(super) fn timed_rows<'a>(&'a self, node: &'a NodeName) -> impl Iterator<Item = &'a HostRowId> {
        let marks = self.timing_marks.range((node.clone(), HostRowId::least())..);
        let own = marks.take_while(move |((on, _), _)| on == node);
        own.filter(|(_, mark)| matches!(mark, TimingMark::Timed { .. })).map(|((_, row), _)| row)
    }

    /// Rows that have a mark after a command, in their order. The age decides here, so that an agent which gets
    /// no responses, and so doesn't know a TTL, keeps nothing alive.
    fn rows_to_mark<'a>(&'a self, timing: &'a HostTiming) -> impl Iterator<Item = &'a HostRowId> {
        let node = &timing.lease.node;
        let is_fit = move |(row, age): &(&HostRowId, &Ttl)| {
            self.ttl_for_agent(node, row).is_some_and(|ttl| **age < ttl)
                && (self.is_timed(node, row) || self.deadlines.get(&deadline_of(node, row)).is_some())
        };
        timing.timed.iter().filter(is_fit).map(|(row, _)| row)
    }

    /// TTL of a row, if an agent may time it. Sessions decide about locks, so their checks stay with the servers.
    fn ttl_for_agent(&self, node: &NodeName, row: &HostRowId) -> Option<Ttl> {
        let ttl = match row {
            HostRowId::Check(id) => {
                let key = CheckKey { node: node.clone(), id: id.clone() };
                let Check { definition, details, .. } = &**self.health.check(&key)?;
                let CheckKind::Ttl(ttl) = definition.kind else { return None };
                (!details.host_lease && self.leases.on_check(&key).next().is_none()).then_some(ttl)?
            }
            HostRowId::Instance(id) => {
                self.heartbeat_ttl(&InstanceKey { node: node.clone(), id: id.clone() })?
            }
        };
        (ttl >= HOST_TIMED_TTL_MIN).then_some(ttl)
    }

    /// TTL of an instance whose repeated registrations have become a lease.
    fn heartbeat_ttl(&self, key: &InstanceKey) -> Option<Ttl> {
        self.heartbeats.get(key).filter(|_| self.lives_by_heartbeats(key)).map(|heartbeat| heartbeat.ttl)
    }

    /// Replaces the deadline of a row by a mark. A row that has a mark has no deadline, and stays as it is.
    fn mark_row(&mut self, node: &NodeName, row: HostRowId) {
        let deadline = deadline_of(node, &row);
        let Some((at, ttl)) = self.deadlines.get(&deadline).zip(self.ttl_for_agent(node, &row)) else {
            return;
        };
        self.deadlines.clear(&deadline);
        if let DeadlineKey::CheckTtl(check) = deadline {
            self.deadlines.clear(&DeadlineKey::Implicit(check));
        }
        self.timing_marks.put((node.clone(), row), TimingMark::Timed { repeated: before(at, ttl) });
    }

    /// Gives a row its deadline back. The agent has answered no repeat after `answered_until`, and won't.
    fn return_row(&mut self, now: Time, node: &NodeName, row: HostRowId, answered_until: Time) {
        let key = (node.clone(), row);
        let Some(TimingMark::Timed { repeated }) = self.timing_marks.remove(&key) else { return };
        let since = repeated.max(answered_until);
        match &key.1 {
            HostRowId::Check(id) => {
                let key = CheckKey { node: node.clone(), id: id.clone() };
                if let Some(check) = self.health.check(&key).cloned() {
                    self.set_report_deadlines(&key, &check, Some(since));
                }
            }
            HostRowId::Instance(id) => {
                let key = InstanceKey { node: node.clone(), id: id.clone() };
                if let Some(ttl) = self.heartbeat_ttl(&key) {
                    self.deadlines.set(DeadlineKey::Heartbeat(key), since.after(ttl));
                }
            }
        }
        if answered_until > now {
            self.timing_marks.put(key, TimingMark::Returned { answered_until });
        }
    }
}

fn deadline_of(node: &NodeName, row: &HostRowId) -> DeadlineKey {
    let node = node.clone();
    match row {
        HostRowId::Check(id) => DeadlineKey::CheckTtl(CheckKey { node, id: id.clone() }),
        HostRowId::Instance(id) => DeadlineKey::Heartbeat(InstanceKey { node, id: id.clone() }),
    }
}

/// End of the last window of a host whose marks have this deadline.
fn window_end(deadline: Time) -> Time {
    before(deadline, HOST_TIMED_TTL_MIN)
}

fn before(time: Time, span: Ttl) -> Time {
    Time(time.0.saturating_sub(span.0))
}
