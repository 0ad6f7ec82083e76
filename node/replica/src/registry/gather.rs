//! Group commit: the next batch waits a moment for the clients of the last one.
//!
//! A batch costs every server a flush and several messages, however few requests it holds. Busy clients send
//! their next request soon after an answer. So after each answer, the next batch waits until there are as
//! many requests as there were just before, or no more arrive. A client that is alone never waits.
//!
//! Hosts aren't busy, but many: each renews its lease a few times a minute, and would get an entry of its own. In
//! a large fleet their renewals and reports therefore gather at the server that receives them ([`host_delay`]).
//! Any other request of the same kind ends that wait and takes them along.

use std::time::Duration;

use spine_core::{CheckKey, Command, NodeName, Renewal, State, Ttl};
use spine_registry::access::Write;
use tokio::time::Instant;

/// Number of nodes from which the requests of hosts gather. Fewer would seldom meet in the same wait.
const MANY_NODES: usize = 256;
/// Longest wait of the renewal of a host's lease.
const HOST_LEASE_DELAY: Duration = Duration::from_millis(250);
/// Longest wait of a report for another check of a host. Watchers may be waiting for it.
const HOST_REPORT_DELAY: Duration = Duration::from_millis(50);
/// Time that a TTL check must have left for its report to wait.
const DEADLINE_MARGIN: Ttl = Ttl::seconds(3);

/// Number of mean times between two requests after which no more are expected, and the shortest such silence.
const SILENCE_GAPS: u32 = 8;
const SILENCE_MIN: Duration = Duration::from_millis(3);

/// Bounds for the wait of one kind of requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitLimits {
    /// Smallest number of clients at which a batch waits.
    clients_min: usize,
    /// Time that it waits for each client, and for all together.
    per_client: Duration,
    longest: Duration,
    /// Size at which a batch is large enough, however many clients there are.
    enough: usize,
}

impl WaitLimits {
    /// Limits for commands, whose latency matters.
    pub(super) const COMMANDS: Self = Self {
        clients_min: 8,
        per_client: Duration::from_micros(100),
        longest: Duration::from_millis(10),
        enough: 32,
    };

    /// Limits for renewals on the leader. They have seconds to arrive.
    pub(super) const RENEWALS: Self = Self {
        clients_min: 3,
        per_client: Duration::from_millis(5),
        longest: Duration::from_millis(12),
        enough: 512,
    };

    /// The same on a follower. Its wait begins with the leader's, at the answer to their last entry. It ends
    /// earlier, so that its call arrives in time for the leader's next entry.
    pub(super) const FORWARDED_RENEWALS: Self = Self { longest: Duration::from_millis(9), ..Self::RENEWALS };

    /// Limits for linearizable reads, whose batch costs messages but no flush.
    pub(super) const READS: Self = Self {
        clients_min: 16,
        per_client: Duration::from_micros(40),
        longest: Duration::from_millis(2),
        enough: 64,
    };
}

/// Decides when the next batch is sent.
#[derive(Debug)]
pub(super) struct Gathering {
    limits: WaitLimits,
    /// Number of requests in batches that aren't answered.
    in_flight: usize,
    wait: Option<Wait>,
}

/// Wait for the clients that had a request at the last answer.
#[derive(Debug)]
struct Wait {
    clients: usize,
    end: Instant,
    /// Time without a new request after which the wait ends early.
    silence: Duration,
    /// Number of queued requests, and the time at which it was first seen.
    queued: usize,
    grew: Instant,
}

/// Condition for asking again whether a batch is sent: it has reached this size, or this time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchDue {
    pub(super) size: usize,
    pub(super) at: Instant,
}

impl Gathering {
    pub(super) fn new(limits: WaitLimits) -> Self {
        Self { limits, in_flight: 0, wait: None }
    }

    /// Notes that a batch of this size was sent.
    pub(super) fn sent(&mut self, size: usize) {
        self.in_flight += size;
    }

    /// Notes that a batch of this size was answered, while `queued` requests of other clients were waiting.
    pub(super) fn answered(&mut self, size: usize, queued: usize, now: Instant) {
        let clients = self.in_flight + queued;
        self.in_flight -= size;
        let count = u32::try_from(clients).unwrap_or(u32::MAX);
        let time = (self.limits.per_client * count).min(self.limits.longest);
        self.wait = (clients >= self.limits.clients_min).then(|| Wait {
            clients,
            end: now + time,
            silence: SILENCE_MIN.max(time / count * SILENCE_GAPS),
            queued,
            grew: now,
        });
    }

    /// Returns the condition for which `queued` requests wait; `None` if they are sent now.
    pub(super) fn due(&mut self, queued: usize, now: Instant) -> Option<BatchDue> {
        let wait = self.wait.as_mut()?;
        if queued != wait.queued {
            wait.queued = queued;
            wait.grew = now;
        }
        let size = wait.clients.saturating_sub(self.in_flight).min(self.limits.enough);
        let at = wait.end.min(wait.grew + wait.silence);
        (queued < size && now < at).then_some(BatchDue { size, at })
    }
}

/// Returns true for a large fleet. Each node counts as a host.
pub(crate) fn has_many_hosts(state: &State) -> bool {
    state.catalog().node_count() >= MANY_NODES
}

/// Host whose lease a write renews. `None` for any other write, and in a small cluster.
pub(super) fn renewing_host(state: &State, write: Write<'_>) -> Option<NodeName> {
    let (key, _) = has_many_hosts(state).then(|| reported_check(write))??;
    state.health().check(&key)?.details.host_lease.then_some(key.node)
}

/// Check to which a write reports, and whether it is a renewal.
fn reported_check(write: Write<'_>) -> Option<(CheckKey, bool)> {
    match write {
        Write::Renewal(
            Renewal::Check { check, .. }
            | Renewal::HostCheck { check, .. }
            | Renewal::HostTiming { lease: check, .. },
        ) => Some((check.clone(), true)),
        Write::Command(Command::HostTiming(timing)) => Some((timing.lease.clone(), false)),
        Write::Command(Command::CheckUpdate(update)) => {
            Some((CheckKey { node: update.node.clone(), id: update.check.clone() }, false))
        }
        Write::Renewal(_) | Write::Command(_) => None,
    }
}

/// Time for which a write may wait for those of other hosts. `None` if it waits for none.
pub(super) fn host_delay(state: &State, write: Write<'_>) -> Option<Duration> {
    let (key, is_renewal) = &has_many_hosts(state).then(|| reported_check(write))??;
    let is_lease = state.health().check(key)?.details.host_lease;
    if state.check_deadline(key).is_some_and(|deadline| deadline.since(state.time()) < DEADLINE_MARGIN) {
        return None;
    }
    if is_lease && *is_renewal {
        return Some(HOST_LEASE_DELAY);
    }
    state.is_host(&key.node).then_some(HOST_REPORT_DELAY)
}

#[cfg(test)]
pub(super) mod tests {
    use spine_core::{
        CheckDefinition, CheckDetails, CheckId, CheckKind, CheckUpdate, Entry, ExistingChecks, LeaseId,
        NodeDefinition, RULES_KNOWN, Register, Registration, Request, Scope, Status, Thresholds, Time,
        UpdateSource, WallTime,
    };

    use super::*;

    pub(crate) fn apply(state: &mut State, time: u64, command: Command) {
        let entry = Entry { time: Time(time), wall: WallTime(0), requests: vec![Request::internal(command)] };
        state.apply(&entry).applied.remove(0).result.unwrap();
    }

    /// Registers a node with two TTL checks of 30 s, of which `lease` may be a host's lease.
    pub(crate) fn add_node(state: &mut State, name: &str, is_host: bool) {
        let checks = [("lease", is_host), ("disk", false)].map(|(id, is_lease)| {
            let mut details = CheckDetails::default();
            details.host_lease = is_lease;
            let check = CheckDefinition {
                id: CheckId::parse(id).unwrap(),
                name: id.into(),
                notes: "".into(),
                service: None,
                status: Some(Status::Passing),
                output: "".into(),
                kind: CheckKind::Ttl(Ttl::seconds(30)),
                deregister_after: None,
                thresholds: Thresholds::default(),
            };
            (check, details)
        });
        let register = Register {
            node: NodeName::parse(name).unwrap(),
            node_update: Some(NodeDefinition { address: "10.0.0.3".into(), ..NodeDefinition::default() }),
            service: None,
            checks: Vec::new(),
            existing: ExistingChecks::Overwrite,
            heartbeat: None,
        };
        apply(state, 0, Registration::from(register).with_checks(checks).into_command(RULES_KNOWN));
    }

    /// Delay of a report, which is sent as a renewal if it changes nothing.
    fn delay(state: &State, node: &str, check: &str, status: Status) -> Option<Duration> {
        let report = Command::CheckUpdate(CheckUpdate {
            node: NodeName::parse(node).unwrap(),
            check: CheckId::parse(check).unwrap(),
            status,
            output: "".into(),
            source: UpdateSource::Service,
            scope: Scope::Node,
        });
        host_delay(state, state.as_renewal(&report).as_ref().map_or(Write::Command(&report), Write::Renewal))
    }

    #[test]
    fn only_hosts_of_a_large_fleet_wait_and_only_while_their_checks_have_time() {
        let mut state = State::new();
        apply(&mut state, 0, Command::RulesRaise(RULES_KNOWN));
        for number in 1..MANY_NODES {
            add_node(&mut state, &format!("host-{number}"), true);
        }
        assert_eq!(delay(&state, "host-1", "lease", Status::Passing), None);
        add_node(&mut state, "external", false);
        assert_eq!(delay(&state, "host-1", "lease", Status::Passing), Some(ms(250)));
        for status in [Status::Passing, Status::Critical] {
            assert_eq!(delay(&state, "host-1", "disk", status), Some(ms(50)));
            assert_eq!(delay(&state, "external", "disk", status), None);
        }
        assert_eq!(host_delay(&state, Write::Renewal(&Renewal::Lease(LeaseId(7)))), None);
        assert_eq!(host_delay(&state, Write::Command(&Command::OpenSession)), None);
        let lease =
            CheckKey { node: NodeName::parse("host-1").unwrap(), id: CheckId::parse("lease").unwrap() };
        let timing = Renewal::HostTiming { lease, content: None, window: Ttl(0), stamp: Time(0) };
        assert_eq!(host_delay(&state, Write::Renewal(&timing)), Some(ms(250)));
        apply(&mut state, 27_001, Command::Pulse);
        assert_eq!(delay(&state, "host-1", "lease", Status::Passing), None);
    }

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn after_answer(limits: WaitLimits, answered: usize, queued: usize) -> (Gathering, Instant) {
        let (mut gathering, now) = (Gathering::new(limits), Instant::now());
        gathering.sent(answered);
        gathering.answered(answered, queued, now);
        (gathering, now)
    }

    #[test]
    fn one_or_two_clients_never_wait() {
        for limits in [WaitLimits::COMMANDS, WaitLimits::RENEWALS, WaitLimits::READS] {
            let (mut gathering, now) = after_answer(limits, 1, 1);
            assert_eq!(gathering.due(1, now), None);
        }
    }

    #[test]
    fn a_batch_waits_for_all_clients_that_have_no_request_in_flight() {
        let (mut gathering, now) = after_answer(WaitLimits::COMMANDS, 15, 5);
        let at = now + ms(2);
        assert_eq!(gathering.due(19, now), Some(BatchDue { size: 20, at }));
        assert_eq!(gathering.due(20, now), None);
        gathering.sent(12);
        assert_eq!(gathering.due(7, now), Some(BatchDue { size: 8, at }));
    }

    #[test]
    fn a_large_batch_waits_for_nobody() {
        let (mut gathering, now) = after_answer(WaitLimits::COMMANDS, 1_000, 0);
        assert!(gathering.due(31, now).is_some());
        assert_eq!(gathering.due(32, now), None);
    }

    #[test]
    fn the_wait_ends_when_no_more_requests_arrive() {
        let (mut gathering, now) = after_answer(WaitLimits::RENEWALS, 100, 0);
        assert!(gathering.due(50, now + ms(1)).is_some());
        assert!(gathering.due(50, now + ms(3)).is_some());
        assert_eq!(gathering.due(50, now + ms(4)), None);
    }

    #[test]
    fn requests_that_arrive_one_by_one_wait_for_a_limited_time() {
        let (mut gathering, now) = after_answer(WaitLimits::RENEWALS, 100, 0);
        let sent = (1..=u8::MAX).find(|at| gathering.due((*at).into(), now + ms((*at).into())).is_none());
        assert_eq!(sent, Some(12));
    }
}
