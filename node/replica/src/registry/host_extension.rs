//! Extensions of the hosts' leases while a server is [overloaded](crate::condition::PeerStatus::host_overload_ago).
//!
//! The renewal of a living host may then wait in a socket, where the leader can't see it. So the leader renews each
//! lease that is about to end, as long as [the state allows](State::host_extensions). Cluster time keeps its rate, and
//! no other deadline moves. This module only decides, from what it is given.

use spine_core::{ExtensionCursor, RenewalRequest, State, Time, Ttl};

/// Time before its end at which a lease is extended.
const AHEAD: Ttl = Ttl::seconds(2);
/// Time between two searches for such leases.
const SEARCH_EVERY: Ttl = Ttl(500);

/// Progress of the extensions of one leadership.
#[derive(Debug, Default)]
pub(super) struct HostExtensions {
    is_overloaded: bool,
    /// Leases that end before this time are extended, or an entry in flight does that.
    done_until: Time,
    /// Search that needs further entries, with the time up to which it looks.
    unfinished: Option<(Time, ExtensionCursor)>,
    is_in_flight: bool,
}

impl HostExtensions {
    pub(super) fn set_overloaded(&mut self, is_overloaded: bool) {
        if is_overloaded && !self.is_overloaded {
            tracing::warn!("a server is too busy to hear all hosts in time: their leases are extended");
        } else if self.is_overloaded && !is_overloaded {
            tracing::info!("the servers hear all hosts in time again");
            self.unfinished = None;
        }
        self.is_overloaded = is_overloaded;
    }

    /// Returns true if a pulse at `now` could end a lease that is still to be extended.
    pub(super) fn defers(&self, now: Time) -> bool {
        self.is_overloaded && now >= self.done_until
    }

    /// Returns the extensions to propose now, of at most `bytes_max`. The next ones follow after
    /// [`landed`](Self::landed).
    pub(super) fn due(&mut self, state: &State, now: Time, bytes_max: u64) -> Option<Vec<RenewalRequest>> {
        let soon = now.after(AHEAD);
        let is_due = self.unfinished.is_some() || soon >= self.done_until.after(SEARCH_EVERY);
        if !self.is_overloaded || self.is_in_flight || !is_due {
            return None;
        }
        let (until, from) = self.unfinished.take().unwrap_or_else(|| (soon, ExtensionCursor::default()));
        let batch = state.host_extensions(until, &from, bytes_max);
        match batch.next {
            Some(next) => self.unfinished = Some((until, next)),
            None => self.done_until = until,
        }
        self.is_in_flight = !batch.renewals.is_empty();
        self.is_in_flight.then_some(batch.renewals)
    }

    /// Records that the last extensions were applied, or `refused`.
    pub(super) fn landed(&mut self, refused: bool) {
        self.is_in_flight = false;
        if refused {
            (self.done_until, self.unfinished) = (Time(0), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use spine_core::{CheckId, CheckKey, Command, LeaseGrant, LeaseId, NodeName};

    use super::{
        super::gather::tests::{add_node, apply},
        *,
    };

    const HOSTS: usize = 20;

    /// Times at which the last lease of a host, a TTL check and a client's lease end. All have 30 s, and nobody
    /// renews them. Each entry holds one extension, and takes 50 ms.
    fn ends(overload: Range<u64>) -> [u64; 3] {
        let mut state = State::new().with_newest_rules();
        let hosts: Vec<_> = (0..HOSTS).map(|host| format!("h{host}")).collect();
        for host in &hosts {
            add_node(&mut state, host, true);
        }
        apply(&mut state, 0, Command::LeaseGrant(LeaseGrant { id: LeaseId(7), ttl: Ttl::seconds(30) }));
        let (mut extensions, mut ends) = (HostExtensions::default(), [0; 3]);
        for now in (0..300_000).step_by(50) {
            extensions.landed(false);
            extensions.set_overloaded(overload.contains(&now));
            if let Some(renewals) = extensions.due(&state, Time(now), 1) {
                apply(&mut state, now, Command::Renew(renewals));
            }
            if !extensions.defers(Time(now)) {
                apply(&mut state, now, Command::Pulse);
            }
            let running = |id| {
                let key = |host: &String| CheckKey {
                    node: NodeName::parse(host).unwrap(),
                    id: CheckId::parse(id).unwrap(),
                };
                hosts.iter().filter(|host| state.check_deadline(&key(host)).is_some()).count()
            };
            let may_end = now > overload.end.clamp(55_000, 200_000);
            assert!(may_end || [0, HOSTS].contains(&running("lease")), "some hosts are lost at {now}");
            let runs =
                [running("lease") > 0, running("disk") > 0, state.lease_deadline(LeaseId(7)).is_some()];
            for (end, runs) in ends.iter_mut().zip(runs) {
                *end = if runs { now + 50 } else { *end };
            }
        }
        ends
    }

    #[test]
    fn an_overload_extends_the_leases_of_hosts_for_three_minutes_and_nothing_else() {
        assert_eq!(ends(0..0), [30_000; 3]);
        assert_eq!(ends(0..25_000), [30_000; 3]);
        assert_eq!(ends(0..u64::MAX), [230_450, 30_000, 30_000]);
    }

    #[test]
    fn nothing_ends_before_the_extensions_of_a_sudden_overload() {
        assert_eq!(ends(30_000..40_000), [60_950, 30_950, 30_950]);
    }

    #[test]
    fn refused_extensions_are_proposed_again() {
        let mut state = State::new().with_newest_rules();
        add_node(&mut state, "h", true);
        let (mut extensions, now) = (HostExtensions::default(), Time(29_000));
        extensions.set_overloaded(true);
        let first = extensions.due(&state, now, u64::MAX);
        assert!(first.is_some() && !extensions.defers(now));
        extensions.landed(true);
        assert!(extensions.defers(now));
        assert_eq!(extensions.due(&state, now, u64::MAX), first);
    }
}
