//! Audit trail: random plays of writes, waits and retentions against a naive list of all records.

use std::collections::VecDeque;

use proptest::{prelude::*, sample::select};
use spine_core::{
    Command, Entry, GovernanceChange, GovernanceUpdate, Guard, Index, Put, Repeat, Request, State, Time, Ttl,
    WallTime,
    access::{AccessSettings, Mode},
    audit::{AuditRetention, BrokenLink, ChainVerifier, LinkedRecord, ReadableRecord},
    limits,
    snapshot::{Header, Restore, chunks},
};

use crate::script::access::with;

const DAY: u64 = 24 * 3600;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Write this number of keys in one entry.
    Write(usize),
    /// Let this number of seconds pass.
    Wait(u64),
    /// Keep another part of the records.
    Keep(AuditRetention),
    /// Continue with a state that was restored from a snapshot.
    Restore,
}

fn step() -> impl Strategy<Value = Step> {
    let retention = (select(vec![1_000, 1_200]), select(vec![DAY, 3 * DAY]));
    let retention = retention.prop_map(|(records, age)| AuditRetention { records, age: Ttl::seconds(age) });
    prop_oneof![
        6 => (0..600_usize).prop_map(Step::Write),
        3 => (0..2 * DAY).prop_map(Step::Wait),
        2 => retention.prop_map(Step::Keep),
        1 => Just(Step::Restore),
    ]
}

/// State with the naive list of its records.
struct Play {
    state: State,
    now: Time,
    written: u64,
    retention: AuditRetention,
    /// Index and time of each record that should be kept.
    kept: VecDeque<(Index, Time)>,
}

impl Play {
    fn begin() -> Self {
        let mut play = Self {
            state: State::new().with_newest_rules(),
            now: Time(0),
            written: 0,
            retention: AuditRetention::default(),
            kept: VecDeque::new(),
        };
        let settings = with(|settings: &mut AccessSettings| settings.mode = Mode::Writes);
        let change = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
        play.apply(vec![Command::Governance(Box::new(change))]);
        play.kept.push_back((play.state.index(), play.now));
        play
    }

    fn apply(&mut self, commands: Vec<Command>) {
        let batch = self.state.apply(&Entry {
            time: self.now,
            wall: WallTime(self.now.0),
            requests: commands.into_iter().map(Request::internal).collect(),
        });
        assert!(batch.applied.iter().all(|applied| applied.result.is_ok()));
    }

    fn put(&mut self) -> Command {
        self.written += 1;
        Command::Put(Put {
            key: format!("key/{}", self.written % 7).into(),
            value: self.written.to_string().into(),
            flags: 0,
            lease: None,
            guard: Guard::Always,
            repeat: Repeat::Skip,
        })
    }

    fn step(&mut self, step: Step) {
        let mut requests = 0;
        match step {
            Step::Write(count) => {
                let commands = (0..count).map(|_| self.put()).collect();
                let first = self.state.index().0 + 1;
                self.apply(commands);
                let written = (first..first + count as u64).map(|index| (Index(index), self.now));
                self.kept.extend(written);
                requests = count;
            }
            Step::Wait(seconds) => {
                self.now = self.now.after(Ttl::seconds(seconds));
                self.apply(Vec::new());
            }
            Step::Keep(retention) => {
                self.apply(vec![Command::AuditKeep(retention)]);
                (self.retention, requests) = (retention, 1);
            }
            Step::Restore => {
                let mut restore = Restore::new(Header::of(&self.state)).expect("the format is known");
                for chunk in chunks(&self.state) {
                    restore.push(&chunk).expect("the rows are whole");
                }
                self.state = restore.finish().expect("the digest is that of the header");
                return;
            }
        }
        let mut dropped = 0;
        while dropped < limits::AUDIT_DROPPED_PER_ENTRY + 2 * requests && self.has_surplus() {
            self.kept.pop_front();
            dropped += 1;
        }
    }

    fn has_surplus(&self) -> bool {
        let is_old = |(_, time): &(Index, Time)| self.now.since(*time) > self.retention.age;
        self.kept.len() as u64 > self.retention.records || self.kept.front().is_some_and(is_old)
    }

    fn check(&self) {
        let records: Vec<_> = self.state.audit().records(Index(0)).collect();
        let found = records.iter().map(|linked| linked.record.index);
        assert!(found.eq(self.kept.iter().map(|(index, _)| *index)));
        assert_eq!(verify(&records), Ok(()));
        // Converting all of them takes long in a test build.
        for linked in records.iter().step_by(97) {
            assert_eq!(ReadableRecord::from(linked).linked().as_ref(), Some(linked));
        }
    }
}

fn verify(records: &[LinkedRecord]) -> Result<(), BrokenLink> {
    let mut verifier = ChainVerifier::default();
    records.iter().try_for_each(|linked| verifier.verify(linked))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_newest_records_are_kept_as_one_chain(steps in prop::collection::vec(step(), 1..12)) {
        let mut play = Play::begin();
        for step in steps {
            play.step(step);
            play.check();
        }
    }
}

#[test]
fn the_first_broken_link_is_named() {
    let mut play = Play::begin();
    play.step(Step::Write(5));
    let records: Vec<_> = play.state.audit().records(Index(0)).collect();
    let changed = |at: usize, change: &dyn Fn(&mut LinkedRecord)| {
        let mut records = records.clone();
        change(&mut records[at]);
        verify(&records)
    };
    let index = |at: usize| records[at].record.index;
    let missing = |at: usize| Err(BrokenLink::Missing { last: index(at - 1), next: index(at) });
    let broken = [
        changed(2, &|linked| linked.record.author.principal = "somebody".into()),
        changed(2, &|linked| linked.record.wall.0 += 1),
        changed(2, &|linked| linked.record.items.clear()),
        changed(2, &|linked| linked.hash.0[31] ^= 1),
    ];
    assert_eq!(broken, [Err(BrokenLink::Changed(index(2))); 4]);
    assert_eq!(changed(0, &|linked| linked.previous.0[0] ^= 1), Err(BrokenLink::Changed(index(0))));
    assert_eq!(changed(2, &|linked| linked.previous.0[0] ^= 1), missing(2));
    let without = [&records[..2], &records[3..]].concat();
    assert_eq!(verify(&without), Err(BrokenLink::Missing { last: index(1), next: index(3) }));
}
