//! Checks which structures point to a record, and that none keeps a dropped value alive.

use super::{KeyRange, Record, Txn, TxnOp};
use crate::{
    command::{Command, Delete, Entry, Guard, Put, Repeat, Request},
    limits,
    snapshot::{self, Header, Restore},
    state::State,
    time::{Time, WallTime},
};

fn apply(state: &mut State, command: Command) {
    let entry = Entry { time: Time(0), wall: WallTime(0), requests: vec![Request::internal(command)] };
    assert!(state.apply(&entry).applied[0].result.is_ok());
}

/// Applies the entries without requests that an idle leader proposes.
fn sweep(state: &mut State) {
    while !state.kv().is_swept() {
        state.apply(&Entry { time: Time(0), wall: WallTime(0), requests: Vec::new() });
    }
}

fn put(key: &str, value: &'static str) -> Put {
    Put {
        key: key.to_owned().into(),
        value: value.into(),
        flags: 0,
        lease: None,
        guard: Guard::Always,
        repeat: Repeat::Write,
    }
}

fn delete(range: KeyRange) -> Delete {
    Delete { range, guard: Guard::Always }
}

fn txn(then: Vec<TxnOp>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

#[test]
fn a_restored_state_shares_its_records_as_the_saved_one_does() {
    let mut state = State::new().with_newest_rules();
    apply(&mut state, txn(["c", "a", "b"].map(|key| TxnOp::Put(put(key, "1"))).into()));
    apply(&mut state, Command::Put(put("a", "2")));
    apply(&mut state, Command::Delete(delete(KeyRange::one("b".into()))));
    let mut restore = Restore::new(Header::of(&state)).unwrap();
    snapshot::chunks(&state).for_each(|chunk| restore.push(&chunk).unwrap());
    for state in [restore.finish().unwrap(), state] {
        let kv = state.kv();
        let present: Vec<_> = kv.records(&KeyRange::all()).map(Record::holders).collect();
        let old: Vec<_> = kv.history.iter().map(|(version, ())| version.0.holders()).collect();
        // A row is held by its table, its revision and its event, and an old row also by the next event.
        // The last version is the tombstone, which no event holds.
        assert_eq!((present, old), (vec![3, 3], vec![4, 4, 2]));
    }
}

#[test]
fn nothing_keeps_a_compacted_row_alive() {
    // Enough keys for branches in the table and in the history.
    let keys: Vec<_> = (0..100).map(|number| format!("k{number}")).collect();
    let mut state = State::new().with_newest_rules();
    let mut old = Vec::new();
    for value in ["1", "2", "3"] {
        old.extend(state.kv().records(&KeyRange::all()).cloned());
        for key in &keys {
            apply(&mut state, Command::Put(put(key, value)));
        }
    }
    // Sweeps all but a few versions of another key, so that branches of the history stay.
    let floor = state.revision().next();
    for _ in 0..=limits::LOG_EVENTS_MAX {
        apply(&mut state, Command::Put(put("z", "")));
    }
    apply(&mut state, Command::Compact(floor));
    sweep(&mut state);
    assert_eq!(old.iter().map(Record::holders).collect::<Vec<_>>(), [1; 200]);
}

#[test]
fn events_that_a_deletion_pushes_out_are_freed_without_further_requests() {
    const KEYS: usize = limits::SHORT_LOG_EVENTS_MAX + 1;
    let mut state = State::new().with_newest_rules();
    for number in 0..KEYS {
        apply(&mut state, Command::Put(put(&format!("k{number}"), "1")));
    }
    let old: Vec<_> = state.kv().records(&KeyRange::all()).cloned().collect();
    apply(&mut state, Command::Delete(delete(KeyRange::prefix("k".into()))));
    sweep(&mut state);
    // A row is held by the history, its revision and this test.
    assert_eq!(old.iter().map(Record::holders).collect::<Vec<_>>(), [3; KEYS]);
}

#[test]
fn revisions_keep_no_value_that_the_history_has_dropped() {
    let mut state = State::new().with_newest_rules();
    let puts = ["1", "2", "3"].map(|value| TxnOp::Put(put("a", value)));
    apply(&mut state, txn(puts.into()));
    let listed = state.kv().revisions.iter().map(|(_, key)| (key.0.key(), key.0.if_row()));
    assert_eq!(listed.collect::<Vec<_>>(), [(&b"a"[..], None); 3]);
}
