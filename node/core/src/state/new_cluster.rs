//! Resuming a state in a new cluster. It may lack the newest changes that clients of the old cluster have
//! seen.

use super::State;
use crate::{
    catalog::HostTombstones,
    change_log::ChangeLog,
    command::CheckKind,
    deadline::DeadlineKey,
    health::Check,
    id::{CheckKey, Index, Revision},
    limits,
    table::Tombstones,
    time::Ttl,
    timeline::Timeline,
    touched::Touched,
};

impl State {
    /// Prepares this state for a cluster that continues from it without the servers that had newer changes.
    ///
    /// The last acknowledged changes may be missing, and clients may hold numbers from them. So index and
    /// revision skip ahead by `skipped`, beyond all numbers that clients can have. This way no number is used
    /// twice: no client's position in a watch, guard of a write, session or fencing number. The skipped range
    /// counts as compacted. So watchers from before must start again, and all blocking queries return.
    /// Leases, TTL checks and heartbeats may have been renewed in the missing part, so each gets its full
    /// time to live again. Invitations for servers and operators may have been used or revoked there, so they
    /// are revoked, except the founding one. Servers lose their identities, and register again.
    #[must_use]
    pub fn resumed(&self, skipped: u64) -> Self {
        self.resumed_at(|number| number.saturating_add(skipped))
    }

    /// The same, where `advance` gives the new index and the new revision from the present ones.
    #[must_use]
    pub fn resumed_at(&self, advance: impl Fn(u64) -> u64) -> Self {
        let mut next = self.clone();
        next.index = Index(advance(self.index.0));
        next.changes = ChangeLog::default();
        next.changes.dropped = next.index;
        next.timeline = Timeline::default();
        next.touch_all();
        next.kv.revision = Revision(advance(self.kv.revision.0));
        next.kv.compacted = next.kv.revision;
        next.kv.swept = (Revision(0), 0);
        next.kv.archive(usize::MAX);
        next.kv.sweep(usize::MAX);
        next.kv.tombstones = Tombstones::default();
        next.kv.tombstones.floor = next.index;
        next.restart_deadlines();
        next.forget_what_hosts_said();
        next.resume_identities();
        next.resume_links();
        next
    }

    /// Drops the tombstones of hosts, and marks their leases as restored. In the missing part a host may have
    /// registered a removed service again, or got another address.
    fn forget_what_hosts_said(&mut self) {
        self.host_tombstones = HostTombstones::default();
        let leases = self.health.checks().filter(|check| check.details.host_lease);
        for mut lease in leases.map(|lease| Check::clone(lease)).collect::<Vec<_>>() {
            lease.definition = lease.definition.into_restored_lease();
            self.health.store(&lease.into());
        }
    }

    /// Marks all topics as changed at the present index.
    fn touch_all(&mut self) {
        let topics: Vec<_> = self.touched.live.iter().map(|(topic, _)| topic.clone()).collect();
        self.touched = Touched::default();
        self.touched.gone.floor = self.index;
        for topic in topics {
            self.touched.live.put(topic, self.index);
        }
    }

    fn restart_deadlines(&mut self) {
        let deadlines: Vec<_> = self.deadlines.rows.iter().map(|(key, row)| (key.clone(), row.at)).collect();
        for (key, at) in deadlines {
            if let Some(whole) = self.full_ttl(&key) {
                self.deadlines.set(key, at.max(self.time.after(whole)));
            }
        }
    }

    /// Full time to live of a renewable deadline. `None` if it can't be renewed.
    fn full_ttl(&self, key: &DeadlineKey) -> Option<Ttl> {
        match key {
            DeadlineKey::Lease(id) if self.leases.is_doomed(*id) => None,
            DeadlineKey::Lease(id) => self.leases.get(*id)?.lives(),
            DeadlineKey::CheckTtl(check) => self.ttl_of_check(check),
            DeadlineKey::Implicit(check) => {
                let ttl = self.ttl_of_check(check)?;
                Some(Ttl(ttl.0.saturating_mul(10)))
            }
            DeadlineKey::Critical(check) => self.health.check(check)?.definition.deregister_after,
            DeadlineKey::Heartbeat(instance) => Some(self.heartbeats.get(instance)?.ttl),
            DeadlineKey::Orphans(_) => Some(limits::LEASE_ORPHAN_AFTER),
            DeadlineKey::HostTiming(_) => {
                Some(Ttl(limits::HOST_TIMING_WINDOW_MAX.0 + limits::HOST_TIMED_TTL_MIN.0))
            }
            // Requests of a session that ends early are rejected, so nothing is applied twice. Lock delays
            // began at a known time.
            DeadlineKey::Session(_)
            | DeadlineKey::LockDelay(_)
            | DeadlineKey::Output(_)
            | DeadlineKey::CaRoot(_)
            | DeadlineKey::Link(_)
            | DeadlineKey::UserToken(_)
            | DeadlineKey::Hold => None,
        }
    }

    fn ttl_of_check(&self, check: &CheckKey) -> Option<Ttl> {
        match self.health.check(check)?.definition.kind {
            CheckKind::Ttl(ttl) => Some(ttl),
            CheckKind::External | CheckKind::Http(_) | CheckKind::Tcp(_) | CheckKind::Grpc(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        access::Authorization,
        command::{Command, Entry, Guard, LeaseGrant, Put, Renewal, RenewalRequest, Repeat, Request},
        event::Topic,
        id::LeaseId,
        kv::KeyRange,
        snapshot::{Header, Restore, chunks},
        time::{Time, WallTime},
    };

    const SKIPPED: u64 = 1_000;

    fn apply(state: &mut State, time: u64, command: Command) {
        let batch = state.apply(&Entry {
            time: Time(time),
            wall: WallTime(0),
            requests: vec![Request::internal(command)],
        });
        assert!(batch.applied[0].result.is_ok(), "{:?}", batch.applied);
    }

    fn put(key: &str, value: &str) -> Command {
        Command::Put(Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Skip,
        })
    }

    fn state() -> State {
        let mut state = State::new().with_newest_rules();
        apply(&mut state, 0, put("a", "first"));
        apply(&mut state, 10, put("a", "second"));
        apply(&mut state, 20, put("b", "only"));
        let grant = LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(10) };
        apply(&mut state, 1_000, Command::LeaseGrant(grant));
        apply(&mut state, 9_000, put("c", "later"));
        state
    }

    #[test]
    fn index_and_revision_skip_ahead_and_rows_stay() {
        let (before, after) = (state(), state().resumed(SKIPPED));
        assert_eq!(after.index().0, before.index().0 + SKIPPED);
        assert_eq!(after.revision().0, before.revision().0 + SKIPPED);
        assert_eq!(after.time(), before.time());
        let rows = |state: &State| state.kv().list(&KeyRange::all(), None).rows;
        assert_eq!(rows(&after), rows(&before));
        let mut next = after.clone();
        apply(&mut next, 9_000, put("d", "new"));
        assert!(next.index() > after.index() && next.revision() > after.revision());
    }

    #[test]
    fn history_is_compacted_and_every_topic_is_touched() {
        let after = state().resumed(SKIPPED);
        assert_eq!(after.changes().oldest(), after.index().next());
        assert_eq!(after.kv().compacted(), after.revision());
        assert!(after.kv().is_swept(), "no old version is left");
        for topic in [
            Topic::Keys(KeyRange::one("a".into())),
            Topic::Keys(KeyRange::one("never".into())),
            Topic::Services,
            Topic::All,
        ] {
            assert_eq!(after.newest(&topic), after.index(), "{topic:?}");
        }
    }

    #[test]
    fn leases_get_their_full_ttl_again() {
        let before = state();
        assert_eq!(before.lease_deadline(LeaseId(7)), Some(Time(11_000)));
        let after = before.resumed(SKIPPED);
        assert_eq!(after.lease_deadline(LeaseId(7)), Some(Time(19_000)));
        // It is still an ordinary lease: it stays if it is renewed, and ends if not.
        let mut renewed = after.clone();
        let renewal =
            RenewalRequest { authorization: Authorization::internal(), renewal: Renewal::Lease(LeaseId(7)) };
        apply(&mut renewed, 15_000, Command::Renew(vec![renewal]));
        apply(&mut renewed, 19_000, Command::Pulse);
        assert!(renewed.leases().get(LeaseId(7)).is_some());
        let mut silent = after;
        apply(&mut silent, 19_000, Command::Pulse);
        assert!(silent.leases().get(LeaseId(7)).is_none());
    }

    #[test]
    fn a_resumed_state_can_be_restored_from_a_snapshot() {
        let after = state().resumed(SKIPPED);
        let mut restore = Restore::new(Header::of(&after)).unwrap();
        for chunk in chunks(&after) {
            restore.push(&chunk).unwrap();
        }
        assert_eq!(restore.finish().unwrap().digest(), after.digest());
    }
}
