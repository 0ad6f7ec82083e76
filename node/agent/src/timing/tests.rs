//! Plays of a program, its agent's [`Timing`] and the real state of the servers, under faults.

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use spine_consul::{host::RowTiming, offer::CheckOffer};
use spine_core::{
    CheckDetails, CheckId, CheckKey, CheckUpdate, Command, Entry, ExistingChecks, NodeDefinition, NodeName,
    Query, Register, Registration, Request, Scope, State, Status, TimedRows, UpdateSource,
};

use super::*;
use crate::limits::{AGENT_REPEATS_ANSWERED_FOR, AGENT_REPEATS_CREDENTIAL_BYTES_MAX};

const LEASE: Duration = Duration::from_secs(30);
/// Times of a play, in milliseconds.
const WINDOW: u64 = 15_000;
const TICK: u64 = 250;
const REPORT_INTERVAL: u64 = 3_000;
/// Time after which no earlier fault has an effect.
const HEALED: u64 = 40_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    /// Nothing reaches a server.
    Cut,
    /// No response reaches the agent.
    Deaf,
    /// Responses to renewals take 5 s.
    Slow,
    /// A hung server keeps the first renewal, and proposes it 20 s later.
    Hung,
    /// The agent does nothing.
    Paused,
    /// The agent starts anew every 7 s.
    Restarts,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Program {
    Repeats,
    ChangesOutput,
    /// Every other report goes to a server.
    UsesBoth,
    UsesServer,
    Dead,
}

struct Play {
    ttl: u64,
    start: Instant,
    now: u64,
    state: State,
    timing: Timing,
    renewed: u64,
    is_acknowledged: bool,
    /// Response on its way, with the time of its arrival.
    arriving: Option<(u64, PendingRenewal, TimingResponse)>,
    kept: Option<(u64, TimingRequest)>,
    /// Times of the last report that got a success, the last of any kind, the last fault, and the last late renewal.
    answered: Option<u64>,
    reported: u64,
    faulty: Option<u64>,
    overtaken: u64,
    forwarded: usize,
    /// True in a large fleet.
    postpones: bool,
    is_overloaded: bool,
    /// Time of the last postponed report that no response has followed.
    postponed: Option<u64>,
}

fn key(id: &str) -> CheckKey {
    CheckKey { node: NodeName::parse("h").unwrap(), id: CheckId::parse(id).unwrap() }
}

fn repeat(check: &str, credential: &str, content: u64) -> Repeat {
    Repeat { row: HostRowId::Check(key(check).id), credential: ProgramCredential(credential.into()), content }
}

impl Play {
    fn new(ttl: u64) -> Self {
        let mut play = Self {
            ttl,
            start: Instant::now(),
            now: 0,
            state: State::new().with_newest_rules(),
            timing: Timing::default(),
            renewed: 0,
            is_acknowledged: true,
            arriving: None,
            kept: None,
            answered: None,
            reported: 0,
            faulty: None,
            overtaken: 0,
            forwarded: 0,
            postpones: false,
            is_overloaded: false,
            postponed: None,
        };
        let check = |id: &str, ttl: u64, is_lease| {
            let offer = CheckOffer::decode(format!(r#"{{"Name": "{id}", "TTL": "{ttl}ms"}}"#).as_bytes());
            let mut details = CheckDetails::default();
            details.host_lease = is_lease;
            (offer.unwrap().definition, details)
        };
        let register = Register {
            node: key("c").node,
            node_update: Some(NodeDefinition { address: "h".into(), ..NodeDefinition::default() }),
            service: None,
            checks: Vec::new(),
            existing: ExistingChecks::Keep,
            heartbeat: None,
        };
        let checks = [check("lease", 30_000, true), check("c", ttl, false)];
        play.apply(Command::Registration(Registration::from(register).with_checks(checks).into()));
        play
    }

    fn moment(&self) -> Moment {
        Moment { monotonic: self.start + Duration::from_millis(self.now), wall: WallTime(self.now) }
    }

    fn apply(&mut self, command: Command) {
        let entry =
            Entry { time: Time(self.now), wall: WallTime(0), requests: vec![Request::internal(command)] };
        self.state.apply(&entry).applied.remove(0).result.unwrap();
    }

    fn run(&mut self, fault: Fault, program: Program, seconds: u64) {
        for _ in 0..seconds * 1_000 / TICK {
            self.now += TICK;
            if fault != Fault::None || self.kept.is_some() {
                self.faulty = Some(self.now);
            }
            if fault == Fault::Restarts && self.now.is_multiple_of(7_000) {
                (self.timing, self.arriving, self.is_acknowledged) = (Timing::default(), None, false);
                self.postponed = None;
            }
            if let Some((_, request)) = self.kept.take_if(|(at, _)| *at <= self.now) {
                self.serve(&request);
                self.overtaken = self.now;
            }
            if self.now.is_multiple_of(REPORT_INTERVAL) {
                self.report(fault, program);
            }
            if fault != Fault::Paused {
                self.renew(fault);
            }
            while self.state.next_deadline().is_some_and(|at| at.0 <= self.now) {
                self.apply(Command::Pulse);
            }
            self.check_promises();
        }
    }

    fn report(&mut self, fault: Fault, program: Program) {
        let is_direct = match program {
            Program::Dead => return,
            Program::UsesServer => true,
            Program::UsesBoth => self.now.is_multiple_of(2 * REPORT_INTERVAL),
            Program::Repeats | Program::ChangesOutput => false,
        };
        let content = if program == Program::ChangesOutput { self.now } else { 0 };
        let (request, now, after) = (repeat("c", "", content), self.moment(), self.timing.index());
        let CheckKey { node, id: check } = key("c");
        let (status, output) = (Status::Passing, content.to_string().into());
        let update =
            CheckUpdate { node, check, status, output, source: UpdateSource::Service, scope: Scope::Node };
        self.reported = self.now;
        if is_direct {
            self.apply(Command::CheckUpdate(update));
        } else if fault == Fault::Paused {
            return;
        } else if self.postpones
            && self.timing.postpone(&request, Index(0), now, self.is_overloaded).is_some()
        {
            self.postponed = Some(self.now);
            return;
        } else if !self.timing.answer(&request, Index(0), now) {
            self.forwarded += 1;
            if fault != Fault::Cut {
                self.apply(Command::CheckUpdate(update));
            }
            if matches!(fault, Fault::Cut | Fault::Deaf) {
                return self.timing.give_up(&request.row);
            }
            self.timing.accept(request, Acceptance { after, expires: None, at: now.monotonic });
        }
        self.answered = Some(self.now);
    }

    /// Does what the task of the lease does.
    fn renew(&mut self, fault: Fault) {
        let now = self.moment();
        let needed = self.timing.next_renewal(self.start + Duration::from_millis(self.renewed));
        let is_due = self.now >= self.renewed + if self.is_acknowledged { 10_000 } else { 1_000 }
            || self.is_acknowledged && needed.is_some_and(|at| at <= now.monotonic);
        if is_due && self.arriving.is_none() {
            let pending = self.timing.begin_renewal(LEASE, now);
            (self.renewed, self.is_acknowledged) = (self.now, false);
            match fault {
                Fault::Cut => {}
                Fault::Hung if self.kept.is_none() => self.kept = Some((self.now + 20_000, pending.request)),
                Fault::Deaf => _ = self.serve(&pending.request),
                _ => {
                    let response = self.serve(&pending.request);
                    let delay = if fault == Fault::Slow { 5_000 } else { 0 };
                    self.arriving = Some((self.now + delay, pending, response));
                }
            }
        }
        if let Some((_, pending, response)) = self.arriving.take_if(|(at, ..)| *at <= self.now) {
            let is_carried =
                self.timing.end_renewal(&pending, Some(&response)).iter().all(|(_, is_carried)| *is_carried);
            self.answered = self.answered.max(self.postponed.take().filter(|_| is_carried));
            self.is_acknowledged = true;
        }
    }

    /// Does what a server does with a renewal.
    fn serve(&mut self, request: &TimingRequest) -> TimingResponse {
        let timing = request.command(key("lease"), "".into()).unwrap();
        let rows = TimedRows { node: key("c").node, rows: timing.timed.keys().cloned().collect() };
        if timing.timed.is_empty() && timing.missed.is_empty() {
            self.apply(Command::CheckUpdate(timing.lease_report()));
        } else {
            self.apply(Command::HostTiming(timing.into()));
        }
        let view = rows.ask(&self.state).value;
        TimingResponse {
            index: self.state.index(),
            stamp: view.stamp,
            rows: request.rows_in(&view),
            ..vouching(request)
        }
    }

    fn check_promises(&self) {
        let is_passing = self.state.health().check(&key("c")).unwrap().status == Status::Passing;
        let must_pass = self.answered.is_some_and(|at| self.now < at + self.ttl);
        assert!(is_passing || !must_pass, "an answered report has ended early, at {}", self.now);
        let latest = if self.faulty.is_none_or(|at| at + HEALED < self.reported) {
            self.reported + self.ttl + TICK
        } else {
            (self.reported + self.ttl).max(self.overtaken) + WINDOW + self.ttl
        };
        assert!(!is_passing || self.now <= latest, "a dead program still passes at {}", self.now);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_answered_report_ends_early_and_a_dead_program_fails_in_time(
        ttl in select(&[10_000, 12_000, 30_000][..]),
        postpones: bool,
        is_overloaded: bool,
        phases in prop::collection::vec((
            select(&[Fault::None, Fault::None, Fault::None, Fault::Cut, Fault::Deaf, Fault::Slow, Fault::Hung, Fault::Paused, Fault::Restarts][..]),
            select(&[Program::Repeats, Program::Repeats, Program::Repeats, Program::ChangesOutput, Program::UsesBoth, Program::UsesServer, Program::Dead, Program::Dead][..]),
            select(&[2, 7, 13, 24, 80][..]),
        ), 1..10),
    ) {
        let mut play = Play { postpones, is_overloaded, ..Play::new(ttl) };
        play.run(Fault::None, Program::Repeats, 25);
        for (fault, program, seconds) in phases {
            play.run(fault, program, seconds);
        }
    }
}

#[test]
fn repeats_reach_no_server_until_the_window_of_a_cut_off_agent_ends() {
    let mut play = Play::new(10_000);
    play.run(Fault::None, Program::Repeats, 20);
    play.forwarded = 0;
    play.run(Fault::None, Program::Repeats, 300);
    play.run(Fault::Cut, Program::Repeats, 14);
    assert_eq!(play.forwarded, 0);
    play.run(Fault::Cut, Program::Repeats, 3);
    assert_eq!(play.forwarded, 1);
}

#[test]
fn in_a_large_fleet_one_late_renewal_carries_the_reports() {
    let mut play = Play { postpones: true, ..Play::new(30_000) };
    play.run(Fault::None, Program::Repeats, 20);
    play.forwarded = 0;
    play.run(Fault::Cut, Program::Repeats, 28);
    assert!(play.postponed.is_some());
    play.run(Fault::None, Program::Repeats, 60);
    assert_eq!((play.forwarded, play.postponed, play.answered), (0, None, Some(play.now)));
}

#[test]
fn a_postponed_report_is_sent_if_the_renewal_does_not_carry_it() {
    let (now, request) = (start(), [repeat("c", "", 1)]);
    let late = Moment { monotonic: now.monotonic + Duration::from_millis(WINDOW), ..now };
    let timed = vec![Some(RowTiming { changed: Index(0), ttl: Some(Ttl::seconds(30)) })];
    for (is_applied, rows) in [(true, vec![None]), (false, Vec::new())] {
        let mut timing = renewed(&request, now, |response| response.rows.clone_from(&timed));
        let send_by = Moment { monotonic: now.monotonic + Duration::from_secs(39), ..now };
        assert_eq!(timing.postpone(&request[0], Index(0), now, false), None);
        assert_eq!(timing.postpone(&request[0], Index(0), late, false), Some(send_by.monotonic));
        assert_eq!(timing.postpone(&request[0], Index(0), send_by, false), None);
        assert_eq!(timing.next_renewal(now.monotonic), Some(now.monotonic + RENEWAL_PAUSE));
        let pending = timing.begin_renewal(LEASE, now);
        let response = TimingResponse { is_applied, rows, ..vouching(&pending.request) };
        assert_eq!(timing.end_renewal(&pending, Some(&response)), [(request[0].row.clone(), false)]);
        assert_eq!(timing.postpone(&request[0], Index(0), late, false), None);
    }
}

#[test]
fn overloaded_servers_get_a_postponed_report_alone_only_if_renewals_leave_it_out() {
    let (now, request) = (start(), [repeat("c", "", 1)]);
    let after = |seconds| Moment { monotonic: now.monotonic + Duration::from_secs(seconds), ..now };
    let timed = vec![Some(RowTiming { changed: Index(0), ttl: Some(Ttl::seconds(30)) })];
    let mut timing = renewed(&request, now, |response| response.rows.clone_from(&timed));
    assert!(!timing.awaits_renewal(&request[0].row));
    for seconds in [20, 40, 60] {
        assert!(timing.postpone(&request[0], Index(0), after(seconds), true).is_some(), "{seconds}");
        assert!(timing.awaits_renewal(&request[0].row));
    }
    timing.end_plain_renewal();
    assert!(!timing.awaits_renewal(&request[0].row));
    assert_eq!(timing.postpone(&request[0], Index(0), after(61), true), None);

    let pending = timing.begin_renewal(LEASE, after(62));
    timing.end_renewal(&pending, Some(&TimingResponse { rows: timed, ..vouching(&pending.request) }));
    timing.postpone(&request[0], Index(0), after(80), true).unwrap();
    assert!(timing.awaits_renewal(&request[0].row));
    timing.give_up(&request[0].row);
    assert!(!timing.awaits_renewal(&request[0].row), "no renewal lists it");
}

/// Response of servers at which nothing has ever changed.
fn vouching(request: &TimingRequest) -> TimingResponse {
    TimingResponse {
        is_applied: true,
        rows: vec![Some(RowTiming { changed: Index(0), ttl: None }); request.timed.len()],
        credentials: vec![Some(Index(0)); request.credentials.len()],
        ..TimingResponse::default()
    }
}

/// Timing after requests that a server has accepted twice, and a renewal whose response is changed.
fn renewed(requests: &[Repeat], now: Moment, change: impl Fn(&mut TimingResponse)) -> Timing {
    let mut timing = Timing::default();
    let accepted = Acceptance { after: Index(5), expires: Some(WallTime(60_000)), at: now.monotonic };
    for request in requests.iter().flat_map(|request| [request, request]) {
        timing.accept(request.clone(), accepted);
    }
    let pending = timing.begin_renewal(LEASE, now);
    let mut response = vouching(&pending.request);
    change(&mut response);
    timing.end_renewal(&pending, Some(&response));
    timing
}

fn start() -> Moment {
    Moment { monotonic: Instant::now(), wall: WallTime(0) }
}

#[test]
fn only_the_same_request_with_unchanged_rights_to_an_unchanged_row_is_answered() {
    let (now, request) = (start(), [repeat("c", "token", 1)]);
    let is_answered =
        |change: fn(&mut TimingResponse)| renewed(&request, now, change).answer(&request[0], Index(0), now);
    assert!(is_answered(|response| response.credentials = vec![Some(Index(5))]));
    assert!(!is_answered(|response| response.credentials = vec![Some(Index(6))]));
    assert!(!is_answered(|response| response.credentials = vec![None]));
    assert!(!is_answered(|response| response.rows = vec![Some(RowTiming { changed: Index(6), ttl: None })]));
    assert!(!is_answered(|response| response.rows.clear()));
    assert!(is_answered(|response| response.wall = WallTime(59_999 - WINDOW)));
    assert!(!is_answered(|response| response.wall = WallTime(60_000 - WINDOW)));
    assert!(!is_answered(|response| response.is_applied = false));

    let mut timing = renewed(&request, now, |_| {});
    assert!(timing.answer(&request[0], Index(0), now));
    assert!(!timing.answer(&request[0], Index(1), now), "the row has changed since the response");
    for other in [repeat("c", "other", 1), repeat("c", "token", 2), repeat("d", "token", 1)] {
        assert!(!timing.answer(&other, Index(0), now), "{other:?}");
    }
    assert!(
        !timing.answer(&request[0], Index(0), Moment { wall: WallTime(WINDOW), ..now }),
        "the machine was suspended"
    );
    let pending = timing.begin_renewal(LEASE, now);
    timing.doubt(|_| true);
    timing.end_renewal(&pending, Some(&vouching(&pending.request)));
    assert!(!timing.answer(&request[0], Index(0), now), "the renewal was sent before the change");
}

#[test]
fn a_miss_is_reported_also_while_the_repeats_need_a_server() {
    let (now, ttl) = (start(), Ttl::seconds(30));
    let timed = vec![Some(RowTiming { changed: Index(0), ttl: Some(ttl) })];
    let mut timing = renewed(&[repeat("c", "", 1)], now, |response| response.rows.clone_from(&timed));
    let pending = timing.begin_renewal(LEASE, now);
    timing.end_renewal(&pending, Some(&TimingResponse { rows: vec![None], ..vouching(&pending.request) }));
    let later = Moment { monotonic: now.monotonic + ttl.duration(), ..now };
    assert_eq!(timing.begin_renewal(LEASE, later).request.missed.len(), 1);
}

#[test]
fn with_old_servers_nothing_is_answered_or_listed() {
    let (now, request) = (start(), [repeat("c", "", 1)]);
    let mut timing = renewed(&request, now, |_| {});
    let pending = timing.begin_renewal(LEASE, now);
    timing.end_renewal(&pending, None);
    for _ in 0..2 {
        timing.accept(request[0].clone(), Acceptance { after: Index(0), expires: None, at: now.monotonic });
    }
    assert!(!timing.answer(&request[0], Index(0), now));
    assert_eq!(timing.next_renewal(now.monotonic), None);
}

#[test]
fn requests_beyond_the_bounds_go_to_a_server() {
    let now = start();
    let answered = |requests: Vec<Repeat>| {
        let mut timing = renewed(&requests, now, |_| {});
        requests.iter().filter(|request| timing.answer(request, Index(0), now)).count()
    };
    let many = || (0..=HOST_TIMED_ROWS_MAX).map(|number| format!("c{number}"));
    assert_eq!(answered(many().map(|id| repeat(&id, "", 1)).collect()), HOST_TIMED_ROWS_MAX);
    assert_eq!(answered(many().map(|id| repeat(&id, &id, 1)).collect()), HOST_CREDENTIALS_MAX);
    let long = |more| repeat("c", &"x".repeat(AGENT_REPEATS_CREDENTIAL_BYTES_MAX + more), 1);
    assert_eq!([answered(vec![long(0)]), answered(vec![long(1)])], [1, 0]);

    let mut play = Play::new(10_000);
    play.run(Fault::None, Program::Repeats, 20);
    play.forwarded = 0;
    play.run(Fault::None, Program::Repeats, AGENT_REPEATS_ANSWERED_FOR.as_secs() + 10);
    assert_eq!(play.forwarded, 1);
}

#[test]
fn a_renewal_is_put_off_for_busy_servers_only_as_long_as_the_rows_allow() {
    let now = start();
    let latest = |timing: Timing| {
        timing.latest_renewal(now.monotonic, now.monotonic).map(|at| (at - now.monotonic).as_secs())
    };
    let with_ttl = |seconds| {
        renewed(&[repeat("c", "", 1)], now, |response| {
            response.rows = vec![Some(RowTiming { changed: Index(0), ttl: Some(Ttl::seconds(seconds)) })];
        })
    };
    assert_eq!(latest(Timing::default()), None);
    assert_eq!(latest(with_ttl(60)), Some(18));
    let mut with_new_row = with_ttl(60);
    for _ in 0..2 {
        with_new_row
            .accept(repeat("d", "", 1), Acceptance { after: Index(5), expires: None, at: now.monotonic });
    }
    assert_eq!(latest(with_new_row), Some(0));
}
