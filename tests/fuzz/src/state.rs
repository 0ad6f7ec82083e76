//! States that are made from an input, and their checks.

use spine_core::{
    AllChecks, AllEndpoints, AllLeases, AllPreparedQueries, Command, Entry, EventsFrom, Index, KeyRange,
    Members, NewestEvents, Query, RULES_KNOWN, Request, ServiceSummaries, Services, State, Time, TimedLeases,
    Ttl, WallTime, codec,
    snapshot::{self, Header, Proof, Restore},
    state::restore_plan::{Planner, Survey},
};

/// Entry with commands of the cluster itself.
pub(crate) fn entry(commands: impl IntoIterator<Item = Command>) -> Entry {
    Entry {
        time: Time(0),
        wall: WallTime(0),
        requests: commands.into_iter().map(Request::internal).collect(),
    }
}

/// Encoded entries, after one that allows all commands.
pub(crate) fn newest_level(entries: &[Vec<u8>]) -> Vec<Vec<u8>> {
    [&[codec::encode_entry(&entry([Command::RulesRaise(RULES_KNOWN)]))], entries].concat()
}

/// State after encoded entries. `None` if one can't be decoded.
pub(crate) fn after(entries: &[impl AsRef<[u8]>]) -> Option<State> {
    let mut state = State::new();
    for bytes in entries.iter().map(AsRef::as_ref) {
        let entry = codec::decode_entry(bytes).ok()?;
        assert_eq!(codec::decode_entry(&codec::encode_entry(&entry)).as_ref(), Ok(&entry));
        assert_eq!(state.apply(&entry).applied.len(), entry.requests.len());
    }
    Some(state)
}

/// Checks that a state answers queries, can be saved and loaded, can be restored in both ways, and outlives
/// its deadlines.
pub(crate) fn check_usable(state: &State) {
    state.check_references().unwrap();
    ask(state);
    check_saved(state);
    plan_restore(state);
    let mut resumed = state.resumed(1_000);
    let time = resumed.time().after(Ttl::seconds(1_000_000));
    resumed.apply(&Entry { time, ..entry([Command::Pulse]) });
    check_saved(&resumed);
}

fn ask(state: &State) {
    let kv = state.kv();
    assert_eq!(kv.list(&KeyRange::all(), None).rows.len(), kv.len());
    let _ = kv.list_at(&KeyRange::all(), kv.compacted(), None);
    let _ = kv.changes_from(kv.compacted(), &|_| true);
    Services.ask(state);
    ServiceSummaries.ask(state);
    AllEndpoints.ask(state);
    AllChecks { status: None }.ask(state);
    AllLeases { node: None, after: None, limit: None }.ask(state);
    TimedLeases { only: None, with_keys: true }.ask(state);
    AllPreparedQueries.ask(state);
    Members.ask(state);
    NewestEvents { before: None }.ask(state);
    EventsFrom { from: Index(1), interest: Vec::new(), limit: 100 }.ask(state);
}

/// Checks that both readers of snapshots accept that of a state.
fn check_saved(state: &State) {
    let header = Header::of(state);
    let (mut restore, mut proof) = (Restore::new(header).unwrap(), Proof::new(header).unwrap());
    for chunk in snapshot::chunks(state) {
        restore.push(&chunk).unwrap();
        proof.push(&chunk).unwrap();
    }
    proof.finish().unwrap();
    restore.finish().unwrap();
}

/// Plans all steps of a restore into an empty cluster.
fn plan_restore(saved: &State) {
    let empty = State::new().with_newest_rules();
    let Ok(mut rows) = Survey::new(&empty, None).of_state(saved) else { return };
    let Ok(mut planner) = Planner::begin(&empty, &mut rows, None) else { return };
    while let Ok(Some(_)) = planner.next_step(&empty, &mut rows) {}
}
