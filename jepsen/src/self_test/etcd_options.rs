//! Streams of etcd's API with filters, future revisions, fragments and a compaction, and errors in them.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    CheckerTest, fault,
    script::{HistoryBuilder, ms},
    store::Store,
};
use crate::{
    checker::{self, CheckContext, Findings},
    fault::{Compaction, Fault},
    history::{Call, Dialect, Filter, History, KeyEvent, Observation, Workload},
};

/// Revisions of a history. One takes 10 ms, and each fifth deletes all keys.
const REVISIONS: u64 = 40;
/// Revision of the compaction, a deletion.
const COMPACTED: u64 = 20;
/// Time of the compaction, in milliseconds: after the last revision.
const COMPACTED_AT: u64 = 1_000;
/// Revision after which the watcher of the future starts.
const AHEAD: u64 = 12;

/// The watchers.
const PLAIN: u64 = 1;
const NO_PUT: u64 = 2;
const NO_DELETE: u64 = 3;
const FUTURE: u64 = 4;
const BEHIND: u64 = 5;

pub(super) const CHECKER_TESTS: &[CheckerTest] = &[CheckerTest {
    name: "etcd options",
    good,
    check,
    errors: &[
        ("put despite NOPUT", |history, _| copy_events(history, 11, NO_PUT)),
        ("deletion despite NODELETE", |history, _| copy_events(history, 10, NO_DELETE)),
        ("NOPUT drops a deletion", |history, _| events(history, NO_PUT, 10).map(Vec::clear)),
        ("NODELETE drops a put", |history, _| events(history, NO_DELETE, 11).map(Vec::clear)),
        ("event before a future start", |history, _| {
            let early = events(history, PLAIN, AHEAD)?.clone();
            events(history, FUTURE, AHEAD + 1)?.splice(..0, early);
            Some(())
        }),
        ("future start skips an event", |history, _| events(history, FUTURE, AHEAD + 1).map(Vec::clear)),
        ("compacted deletion dropped", |history, _| events(history, BEHIND, COMPACTED).map(Vec::clear)),
        ("prev_kv lost too early", |history, _| row_before_lost(history, PLAIN, COMPACTED)),
        ("later prev_kv lost", |history, _| row_before_lost(history, BEHIND, COMPACTED + 5)),
        ("told another compaction", |history, _| {
            change(history, |seen| {
                if let Observation::WatchCompacted { revision, .. } = seen {
                    *revision += 1;
                }
            })
        }),
        ("compacted though not behind", |history, _| {
            change(history, |seen| {
                if let Observation::WatchStart { watcher: BEHIND, from, .. } = seen {
                    *from = COMPACTED - 1;
                }
            })
        }),
        ("compacted without notice", compacted_silently),
        ("a filter never works", |history, _| remove(history, |seen| is_of(seen, NO_PUT))),
        ("no future start works", |history, _| remove(history, |seen| is_of(seen, FUTURE))),
        ("no watcher is behind", |history, _| remove(history, |seen| is_of(seen, BEHIND))),
        ("no fragments", |history, _| {
            remove(history, |seen| matches!(seen, Observation::WatchFragments { .. }))
        }),
    ],
}];

fn check(history: &History) -> Findings {
    let compactions = vec![Compaction { revision: COMPACTED, sent: ms(COMPACTED_AT) }];
    let faults = [Fault { compactions, ..fault(1, 2) }];
    let histories = [(Workload::Watch, history.clone())].into();
    checker::check(&histories, CheckContext::faults(&faults)).into_values().next().unwrap_or_default()
}

fn good(seed: u64) -> History {
    let rng = &mut StdRng::seed_from_u64(seed);
    let (mut builder, mut store) = (HistoryBuilder::default(), Store::default());
    for revision in 1..=REVISIONS {
        let call = if revision.is_multiple_of(5) {
            Call::DeletePrefix { prefix: "w/".to_owned() }
        } else {
            Call::Write { key: format!("w/{}", rng.random_range(1..=3)), value: revision.to_string() }
        };
        let response = store.apply(&call);
        builder.answered(rng, ms(10 * revision), call, response);
    }
    let history = &mut builder.history;
    for operation in &mut history.operations {
        operation.dialect = Dialect::Etcd;
    }
    let start = |watcher, from, filter| Observation::WatchStart {
        watcher,
        dialect: Dialect::Etcd,
        prefix: "w/".to_owned(),
        from,
        resumed: watcher == PLAIN,
        filter,
        future: watcher == FUTURE,
    };
    history.saw(ms(0), "n2", start(PLAIN, 0, None));
    history.saw(ms(COMPACTED_AT + 1), "n1", start(BEHIND, 3, None));
    history.saw(
        ms(COMPACTED_AT + 2),
        "n1",
        Observation::WatchCompacted { watcher: BEHIND, revision: COMPACTED },
    );
    history.saw(ms(101), "n1", Observation::WatchFragments { watcher: PLAIN, revision: 10 });
    for (watcher, from, filter, opened) in [
        (PLAIN, 0, None, 1),
        (NO_PUT, 0, Some(Filter::NoPut), 1),
        (NO_DELETE, 0, Some(Filter::NoDelete), 1),
        (FUTURE, AHEAD, None, 1),
        (BEHIND, COMPACTED - 1, None, COMPACTED_AT + 3),
    ] {
        history.saw(ms(opened), "n1", start(watcher, from, filter));
        // A revision without events for this watcher becomes a progress notice.
        for index in from + 1..=REVISIONS {
            let mut events = store.log.clone();
            events.retain(|event| event.index == index && Filter::passes(filter, event.after.is_some()));
            if (watcher, index) == (BEHIND, COMPACTED) {
                for event in &mut events {
                    event.before = None;
                }
            }
            history.saw(
                ms(opened.max(10 * index + 2)),
                "n1",
                Observation::WatchBatch { watcher, index, events },
            );
        }
    }
    builder.end()
}

/// Returns the events that a watcher got for a revision.
fn events(history: &mut History, of: u64, revision: u64) -> Option<&mut Vec<KeyEvent>> {
    history.observations.iter_mut().find_map(|record| match &mut record.observation {
        Observation::WatchBatch { watcher, index, events } if (*watcher, *index) == (of, revision) => {
            Some(events)
        }
        _ => None,
    })
}

fn copy_events(history: &mut History, revision: u64, to: u64) -> Option<()> {
    let all = events(history, PLAIN, revision)?.clone();
    *events(history, to, revision)? = all;
    Some(())
}

fn row_before_lost(history: &mut History, watcher: u64, revision: u64) -> Option<()> {
    events(history, watcher, revision)?[0].before.take().map(drop)
}

/// Lets the stream that is behind the compaction go on with the events that are left.
fn compacted_silently(history: &mut History, _: &mut StdRng) -> Option<()> {
    remove(history, |seen| match seen {
        Observation::WatchStart { watcher, from, .. } => (*watcher, *from) == (BEHIND, COMPACTED - 1),
        other => matches!(other, Observation::WatchCompacted { .. }),
    })
}

fn change(history: &mut History, change: fn(&mut Observation)) -> Option<()> {
    let before = history.observations.clone();
    for record in &mut history.observations {
        change(&mut record.observation);
    }
    (history.observations != before).then_some(())
}

fn remove(history: &mut History, is_removed: fn(&Observation) -> bool) -> Option<()> {
    let removed = history.observations.extract_if(.., |record| is_removed(&record.observation));
    removed.last().map(drop)
}

fn is_of(observation: &Observation, watcher: u64) -> bool {
    observation.watcher() == Some(watcher)
}
