//! History that a leader keeps for clients of etcd's API. The clock is the test's own.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{collections::BTreeMap, time::Duration};

use spine_core::{
    Command, Dialect, Entry, Member, MemberAddresses, MemberName, NodeName, RULES_KNOWN, Request, Revision,
    State, Time, WallTime,
    access::RequestAuthor,
    etcd::ADDRESS_NAME,
    snapshot::{Header, Restore, chunks},
};
use spine_fixtures::node::put;
use spine_replica::leader::{Duties, Duty, HistoryCeiling, HistoryKept, Policy, Quota, RulesHold, View};

/// Usual limits, which the writes of a minute exceed.
const KEPT: HistoryKept = HistoryKept { revisions: 5, age: None, bytes: 1 << 20 };
const ROOMY: HistoryCeiling = HistoryCeiling { revisions: None, bytes: 1 << 30 };
const WRITES_PER_MINUTE: u64 = 10;

/// A leader and its state.
struct Play {
    state: State,
    policy: Policy,
    duties: Duties,
    now: Duration,
    value_bytes: usize,
}

fn serving(ceiling: HistoryCeiling) -> Policy {
    Policy {
        history: KEPT,
        history_ceiling: Some(ceiling),
        serves_etcd: true,
        rules_hold: RulesHold::Always,
        ..Policy::default()
    }
}

impl Play {
    fn new(policy: Policy, level: u32) -> Self {
        let duties = Duties::new(1, policy, Duration::ZERO);
        let mut play = Self { state: State::new(), policy, duties, now: Duration::ZERO, value_bytes: 0 };
        play.send(Dialect::Internal, Command::RulesRaise(level));
        play.pass_first_check();
        play
    }

    fn time(&self) -> Time {
        Time(self.now.as_millis().try_into().unwrap())
    }

    fn send(&mut self, dialect: Dialect, command: Command) {
        let authorization = RequestAuthor::new(dialect, None).into();
        let requests = vec![Request { authorization, ..Request::internal(command) }];
        let batch = self.state.apply(&Entry { time: self.time(), wall: WallTime(0), requests });
        batch.applied[0].result.as_ref().unwrap();
    }

    /// Writes once, and lets the leader do what is due.
    fn write(&mut self) {
        self.now += Duration::from_secs(60 / WRITES_PER_MINUTE);
        let value = self.state.index().to_string() + &" ".repeat(self.value_bytes);
        self.send(Dialect::Etcd, put("k", value));
        self.do_duty();
    }

    /// Goes on to a new leader's first check of the history, so that the later ones end the minutes of `run`.
    fn pass_first_check(&mut self) {
        self.now += Duration::from_secs(10);
        self.do_duty();
    }

    fn do_duty(&mut self) {
        let view = View {
            state: &self.state,
            time: self.time(),
            wall: WallTime(0),
            now: self.now,
            renewal_batches: 0,
            lags: false,
            heard: &BTreeMap::new(),
            members: &BTreeMap::new(),
            releases: &BTreeMap::new(),
            root_key: None,
        };
        if let Some(Duty::Propose(command)) = self.duties.due(view) {
            self.send(Dialect::Internal, command);
            self.duties.done();
        }
    }

    fn run(&mut self, minutes: u64) {
        (0..minutes * WRITES_PER_MINUTE).for_each(|_| self.write());
    }

    /// Lets a server lead that has read the state from its checkpoint.
    fn restart(&mut self) {
        let mut restore = Restore::new(Header::of(&self.state)).unwrap();
        chunks(&self.state).for_each(|chunk| restore.push(&chunk).unwrap());
        self.state = restore.finish().unwrap();
        self.duties = Duties::new(1, self.policy, self.now);
        self.pass_first_check();
    }

    fn compacted(&self) -> Revision {
        self.state.kv().compacted()
    }

    fn minutes_kept(&self) -> u64 {
        (self.state.revision().0 - self.compacted().0) / WRITES_PER_MINUTE
    }
}

#[test]
fn an_apiserver_is_the_only_one_to_compact_also_before_the_upgrade_is_final() {
    for (level, value_bytes) in [(RULES_KNOWN, 0), (RULES_KNOWN, 32 << 10), (spine_core::RULES_MIN, 0)] {
        let mut play = Play { value_bytes, ..Play::new(serving(ROOMY), level) };
        let mut compacted = Revision(0);
        play.run(5);
        for _ in 0..6 {
            let seen = play.state.revision();
            play.run(5);
            assert_eq!(play.compacted(), compacted);
            play.send(Dialect::Etcd, Command::Compact(seen));
            compacted = seen;
        }
        assert!(play.state.compacted_by_client_at().is_some());
    }
}

#[test]
fn compaction_is_left_to_a_client_for_30_minutes_whoever_leads() {
    let mut play = Play::new(serving(ROOMY), RULES_KNOWN);
    play.run(1);
    play.send(Dialect::Etcd, Command::Compact(Revision(2)));
    play.run(1);
    play.restart();
    play.run(28);
    assert_eq!(play.compacted(), Revision(2));
    play.run(1);
    assert_eq!(play.minutes_kept(), 15);
    // The leader's own compactions don't count as a client's.
    play.run(10);
    assert_eq!(play.minutes_kept(), 15);
}

#[test]
fn without_a_client_that_compacts_15_minutes_are_kept_beyond_the_bytes() {
    let history = HistoryKept { revisions: 100_000, ..KEPT };
    let mut play = Play::new(Policy { history, ..serving(ROOMY) }, RULES_KNOWN);
    play.value_bytes = 32 << 10;
    play.run(25);
    assert_eq!(play.minutes_kept(), 15);
}

#[test]
fn a_leader_keeps_more_only_if_a_server_of_its_cluster_serves_the_api() {
    let mut play = Play::new(Policy { serves_etcd: false, ..serving(ROOMY) }, RULES_KNOWN);
    play.run(5);
    assert_eq!(play.compacted().0, play.state.revision().0 - KEPT.revisions);

    let name = NodeName::parse("n1").unwrap();
    let member = Member {
        name: name.clone(),
        id: 1,
        node_uuid: "n1".into(),
        host: "n1".into(),
        peer_address: "n1:8300".into(),
        http_address: "".into(),
        grpc_address: "".into(),
        version: "test".into(),
        rules: RULES_KNOWN,
    };
    play.send(Dialect::Internal, Command::MemberUp(member));
    let addresses = [(ADDRESS_NAME.into(), "http://n1:2379".into())].into();
    let member = MemberName { name, id: 1 };
    play.send(Dialect::Internal, Command::MemberAddresses(MemberAddresses { member, addresses }));
    play.run(5);
    assert_eq!(play.minutes_kept(), 5);
}

#[test]
fn given_limits_hold_although_a_client_compacts() {
    let play = |policy| {
        let mut play = Play { value_bytes: 32 << 10, ..Play::new(policy, RULES_KNOWN) };
        play.write();
        play.send(Dialect::Etcd, Command::Compact(Revision(2)));
        (1..10 * WRITES_PER_MINUTE).for_each(|_| play.write());
        play
    };
    assert_eq!(play(serving(ROOMY)).compacted(), Revision(2));
    let counted = play(serving(HistoryCeiling { revisions: Some(KEPT.revisions), ..ROOMY }));
    assert_eq!(counted.compacted().0, counted.state.revision().0 - KEPT.revisions);
    let history = HistoryKept { age: Some(Duration::from_mins(4)), ..KEPT };
    assert_eq!(play(Policy { history, ..serving(ROOMY) }).minutes_kept(), 4);
    // The memory may allow more than the usual limit, or less.
    for bytes in [KEPT.bytes * 2, KEPT.bytes / 2] {
        let kept = play(serving(HistoryCeiling { bytes, ..ROOMY })).state.kv().history_bytes();
        assert!((bytes / 3..=bytes).contains(&kept), "{kept} of {bytes}");
    }
}

#[test]
fn history_for_clients_never_brings_the_state_near_its_quota() {
    let quota = Quota(16 << 20);
    let mut play = Play::new(Policy { quota, ..serving(ROOMY) }, RULES_KNOWN);
    play.value_bytes = 256 << 10;
    let mut most = 0;
    for number in 0..100 {
        if number % 4 == 0 {
            play.send(Dialect::Etcd, put(&format!("lasting/{number}"), vec![0; play.value_bytes]));
        }
        play.write();
        assert!(!quota.is_tight(play.state.bytes()), "{} bytes", play.state.bytes());
        most = most.max(play.state.kv().history_bytes());
    }
    assert!(most > 2 * KEPT.bytes, "{most}");
}
