//! Rows that the agent of a host times, compared with a naive model in random plays. The model moves the time of
//! each row at each renewal.

#![expect(clippy::unwrap_used, reason = "all of this is tests")]

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use spine_core::{
    CheckId, CheckKey, Command, Entry, InstanceId, InstanceKey, NodeName, Query, RenewalRequest, Request,
    State, Status, Time, TimedRows, WallTime,
    access::Authorization,
    limits,
    snapshot::{Header, Restore, chunks},
};

use crate::script::requests_of;

/// Names of the rows with their TTLs. The last one is an instance with heartbeats.
const ROWS: [(&str, u64); 4] = [("a", 10_000), ("b", 30_000), ("short", 9_999), ("@kiosk", 12_000)];
const KIOSK: usize = 3;
const HEARTBEAT: &str = "registration h service=kiosk stated=yes heartbeat=12s";

#[derive(Clone, Debug)]
enum Step {
    Wait(u64),
    Repeat(usize),
    Fail(usize),
    Session(usize),
    Renew { rows: [Listed; 4], window: u64, is_overtaken: bool },
    Snapshot,
}

/// Mention of a row in a renewal, with its age.
#[derive(Clone, Copy, Debug)]
enum Listed {
    No,
    Timed(u64),
    Missed(u64),
}

#[derive(Clone, Copy, Debug, Default)]
struct Row {
    is_alive: bool,
    is_timed: bool,
    has_session: bool,
    repeated: u64,
    answered_until: u64,
}

#[derive(Debug, Default)]
struct Model {
    now: u64,
    rows: [Row; 4],
    window_end: Option<u64>,
}

impl Model {
    fn run(&mut self, step: &Step) {
        match *step {
            Step::Wait(time) => self.now += time,
            Step::Repeat(at) => {
                let row = &mut self.rows[at];
                row.repeated = if row.is_timed { row.repeated.max(self.now) } else { self.now };
                row.is_alive = true;
            }
            Step::Fail(at) => {
                self.run(&Step::Repeat(at));
                self.rows[at].is_alive = false;
            }
            Step::Session(at) => self.rows[at].has_session = true,
            Step::Renew { rows, window, is_overtaken } => self.renew(rows, window, is_overtaken),
            Step::Snapshot => {}
        }
        self.window_end.take_if(|end| *end + limits::HOST_TIMED_TTL_MIN.0 <= self.now);
        for (row, (_, ttl)) in self.rows.iter_mut().zip(ROWS) {
            row.is_timed &= self.window_end.is_some();
            row.is_alive &= row.is_timed || self.now < row.repeated.max(row.answered_until) + ttl;
            row.has_session &= row.is_alive;
        }
    }

    fn renew(&mut self, listed: [Listed; 4], window: u64, is_overtaken: bool) {
        let end = (self.now + window).max(self.window_end.map_or(0, |end| end + 1));
        for ((row, (_, ttl)), listed) in self.rows.iter_mut().zip(ROWS).zip(listed) {
            let is_fit =
                ttl >= limits::HOST_TIMED_TTL_MIN.0 && !row.has_session && (row.is_alive || row.is_timed);
            match listed {
                Listed::Timed(age) if is_fit && age < ttl => {
                    if !row.is_timed {
                        row.repeated = row.repeated.max(row.answered_until);
                    }
                    (row.is_timed, row.answered_until, self.window_end) = (true, end, Some(end));
                }
                Listed::Missed(age) if row.is_timed && !is_overtaken => {
                    (row.is_timed, row.answered_until) = (false, self.now.saturating_sub(age));
                }
                Listed::No | Listed::Timed(_) | Listed::Missed(_) => row.is_timed = false,
            }
        }
    }
}

fn host() -> NodeName {
    NodeName::parse("h").unwrap()
}

/// Command of a step, in the language of the scripts.
fn line(step: &Step, state: &State) -> String {
    match *step {
        Step::Wait(_) | Step::Snapshot => "pulse".into(),
        Step::Repeat(KIOSK) => HEARTBEAT.into(),
        Step::Repeat(at) => format!("check_update h/{} passing", ROWS[at].0),
        Step::Fail(at) => format!("check_update h/{} critical", ROWS[at].0),
        Step::Session(at) => format!("lease_open {} node=h service-check={}", state.index(), ROWS[at].0),
        Step::Renew { rows, window, is_overtaken } => {
            let (mut timed, mut missed) = (Vec::new(), Vec::new());
            for ((name, _), listed) in ROWS.into_iter().zip(rows) {
                match listed {
                    Listed::No => {}
                    Listed::Timed(age) => timed.push(format!("{name}:{age}ms")),
                    Listed::Missed(age) => missed.push(format!("{name}:{age}ms")),
                }
            }
            let stamp = TimedRows { node: host(), rows: Vec::new() }.ask(state).value.stamp;
            let seen = stamp.filter(|_| !is_overtaken).map_or(0, |stamp| stamp.0);
            let (timed, missed) = (timed.join(","), missed.join(","));
            format!("host_timing h timed='{timed}' missed='{missed}' window={window}ms seen={seen}")
        }
    }
}

/// Applies a command, and then what is due. Checks that a renewal in its place has the same effect.
fn apply(state: &mut State, now: u64, line: &str) {
    let run = |state: &mut State, command| {
        let entry = Entry { time: Time(now), wall: WallTime(0), requests: vec![Request::internal(command)] };
        state.apply(&entry).applied.remove(0).result.unwrap();
    };
    let command = requests_of(line).unwrap().remove(0).command;
    let renewed = state.as_renewal(&command).map(|renewal| {
        let (mut state, authorization) = (state.clone(), Authorization::internal());
        run(&mut state, Command::Renew(vec![RenewalRequest { authorization, renewal }]));
        state.digest()
    });
    run(state, command);
    assert!(renewed.is_none_or(|digest| digest == state.digest()), "{line}");
    while state.next_deadline().is_some_and(|at| at.0 <= now) {
        run(state, Command::Pulse);
    }
    state.check_references().unwrap();
}

fn is_alive(state: &State, name: &str) -> bool {
    if let Some(id) = name.strip_prefix('@') {
        return state
            .catalog()
            .instance(&InstanceKey { node: host(), id: InstanceId::parse(id).unwrap() })
            .is_some();
    }
    let key = CheckKey { node: host(), id: CheckId::parse(name).unwrap() };
    state.health().check(&key).unwrap().status != Status::Critical
}

fn step() -> impl Strategy<Value = Step> {
    let age = || select(&[0, 0, 0, 4_000, 10_000, 30_000][..]);
    let listed = prop_oneof![1 => Just(Listed::No), 8 => age().prop_map(Listed::Timed), 1 => age().prop_map(Listed::Missed)];
    let renewal =
        (prop::array::uniform4(listed), select(&[15_000, 15_000, 1_000][..]), prop::bool::weighted(0.2));
    prop_oneof![
        8 => select(&[1_000, 1_000, 2_000, 5_000, 9_000, 14_000][..]).prop_map(Step::Wait),
        6 => (0..ROWS.len()).prop_map(Step::Repeat),
        1 => (0..KIOSK).prop_map(Step::Fail),
        1 => (0..KIOSK).prop_map(Step::Session),
        5 => renewal.prop_map(|(rows, window, is_overtaken)| Step::Renew { rows, window, is_overtaken }),
        1 => Just(Step::Snapshot),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn timed_rows_behave_like_their_model(steps in prop::collection::vec(step(), 1..60)) {
        let (mut state, mut model) = (State::new().with_newest_rules(), Model::default());
        apply(&mut state, 0, "registration h node-id=h node-address=h 'serfHealth:ttl:3600s,status=passing' host-lease=yes");
        apply(&mut state, 0, "register h service=web 'a@web:ttl:10s' 'b@web:ttl:30s' 'short@web:ttl:9999ms'");
        for now in [0, 3_000, 6_000] {
            model.now = now;
            model.run(&Step::Repeat(KIOSK));
            apply(&mut state, now, HEARTBEAT);
        }
        for step in (0..KIOSK).map(Step::Repeat).chain(steps) {
            // A removed instance would count its heartbeats anew, and a critical check takes no session.
            if matches!(step, Step::Repeat(at @ KIOSK) | Step::Session(at) if !model.rows[at].is_alive) {
                continue;
            }
            if matches!(step, Step::Snapshot) {
                let mut restore = Restore::new(Header::of(&state)).unwrap();
                chunks(&state).for_each(|chunk| restore.push(&chunk).unwrap());
                state = restore.finish().unwrap();
            }
            model.run(&step);
            let line = line(&step, &state);
            apply(&mut state, model.now, &line);
            assert_eq!(ROWS.map(|(name, _)| is_alive(&state, name)), model.rows.map(|row| row.is_alive), "{line}");
        }
    }
}
