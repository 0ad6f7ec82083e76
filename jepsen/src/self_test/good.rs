//! Valid histories: the responses of a cluster that keeps every promise.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    simulate::{LastReads, Simulation, SimulationPlan, as_returned_by, simulate},
    store::Store,
};
use crate::{
    clock::Micros,
    history::{
        Call, Dialect, Expect, History, InstanceState, KeyEvent, Observation, Operation, Outcome, Process,
        Response,
    },
};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Creates operations on single keys through the native API and Consul's. Some responses are lost.
pub(crate) fn register(seed: u64) -> History {
    keys(seed, 20, false)
}

/// Creates operations on single keys where every response arrives and states its index, so that nothing is in
/// doubt.
pub(crate) fn register_stated(seed: u64) -> History {
    keys(seed, 0, true)
}

fn keys(seed: u64, unknown: u32, native: bool) -> History {
    let mut value = 0_u64;
    let plan = SimulationPlan {
        seed,
        clients: 5,
        operations: 250,
        failing: 20,
        unknown,
        next: |rng: &mut StdRng, last_reads: &LastReads| {
            let (dialect, call) = key_call(rng, last_reads, &mut value);
            (if native { Dialect::Native } else { dialect }, call)
        },
    };
    let Simulation { operations, .. } = simulate(plan);
    History { operations, observations: Vec::new() }
}

fn key_call(rng: &mut StdRng, last_reads: &LastReads, value: &mut u64) -> (Dialect, Call) {
    *value += 1;
    let value = value.to_string();
    let key = format!("r/{}", rng.random_range(1..=2));
    let known = last_reads.get(&key);
    let call = match (rng.random_range(0..100), known) {
        (0..40, _) => Call::Read { key, stale: false },
        (40..45, _) => Call::Read { key, stale: true },
        (45..50, _) => Call::Delete { key },
        (50..80, Some(row)) => {
            let expect = Expect {
                index: row.as_ref().map_or(0, |row| row.modify),
                value: row.as_ref().map(|row| row.value.clone()),
            };
            Call::Cas { key, expect, value }
        }
        _ => Call::Write { key, value },
    };
    (dialect(rng, &call), call)
}

fn dialect(rng: &mut StdRng, call: &Call) -> Dialect {
    let deletes = matches!(call, Call::Delete { .. } | Call::DeletePrefix { .. });
    if rng.random_bool(if deletes { 0.1 } else { 0.4 }) { Dialect::Consul } else { Dialect::Native }
}

/// Creates operations on sets, with the final reads.
pub(crate) fn set(seed: u64) -> History {
    let mut member = 0_u64;
    let plan = SimulationPlan {
        seed,
        clients: 6,
        operations: 300,
        failing: 30,
        unknown: 30,
        next: |rng: &mut StdRng, _: &LastReads| {
            member += 1;
            let set = format!("s/{}/", member / 150);
            let call = if rng.random_bool(0.2) {
                let (stale, last) = (false, false);
                Call::Members { set, stale, last }
            } else {
                Call::Add { set, member }
            };
            (dialect(rng, &call), call)
        },
    };
    let mut simulation = simulate(plan);
    let sets: Vec<String> = (0..=member / 150).map(|set| format!("s/{set}/")).collect();
    let mut at = simulation.end;
    for (set, node) in sets.iter().flat_map(|set| NODES.map(|node| (set, node))) {
        for stale in [false, true] {
            let set = set.clone();
            let call = Call::Members { set, stale, last: true };
            let out = simulation.store.apply(&call);
            let operation = answered(&mut at, node, Dialect::Native, call, out);
            simulation.operations.push(operation);
        }
    }
    History { operations: simulation.operations, observations: Vec::new() }
}

/// Creates an operation by a new client, shortly after `at`, and moves `at` to its end.
fn answered(at: &mut Micros, node: &str, dialect: Dialect, call: Call, out: Response) -> Operation {
    let start = at.after(Duration::from_millis(1));
    *at = start.after(Duration::from_millis(1));
    Operation {
        process: Process(1_000_000 + start.0),
        node: node.to_owned(),
        dialect,
        call,
        start,
        end: *at,
        outcome: Outcome::Ok(as_returned_by(dialect, out)),
    }
}

/// Creates key changes, with watch streams and blocking queries.
pub(crate) fn watch(seed: u64) -> History {
    let mut value = 0_u64;
    let plan = SimulationPlan {
        seed,
        clients: 5,
        operations: 250,
        failing: 20,
        unknown: 20,
        next: |rng: &mut StdRng, _: &LastReads| {
            value += 1;
            let key = format!("w/{}", rng.random_range(1..=6));
            let value = value.to_string();
            let prefix = "w/".to_owned();
            let call = match rng.random_range(0..100) {
                0..15 => Call::Delete { key },
                15..20 => Call::DeletePrefix { prefix },
                20..30 => Call::List { prefix, stale: false },
                _ => Call::Write { key, value },
            };
            (dialect(rng, &call), call)
        },
    };
    let mut simulation = simulate(plan);
    let mut history = History::default();
    for watcher in 1..=4 {
        let node = NODES[watcher % 3];
        stream(&mut simulation, watcher as u64, node, &mut history);
    }
    history.observations.sort_by_key(|record| record.at);
    let mut operations = std::mem::take(&mut simulation.operations);
    for (watcher, (key, recurse)) in [("w/1", false), ("w/2", false), ("w/", true)].iter().enumerate() {
        operations.extend(queries(&simulation, 10 + watcher as u64, key, *recurse));
    }
    operations.sort_by_key(|operation| operation.start);
    history.operations = operations;
    history
}

/// Adds a watch. Each batch contains one or several complete requests, and the stream is resumed now and
/// then.
fn stream(simulation: &mut Simulation, watcher: u64, node: &str, history: &mut History) {
    let Simulation { store, moments, rng, .. } = simulation;
    let Store { log, .. } = store;
    let mut saw = |at, observation| history.saw(at, node, observation);
    let start = |from, resumed| Observation::WatchStart {
        watcher,
        dialect: Dialect::Native,
        prefix: "w/".to_owned(),
        from,
        resumed,
        filter: None,
        future: false,
    };
    saw(Micros(0), start(0, false));
    let half = log.len() / 2;
    let mut has_resumed = false;
    let (mut events, mut last) = (Vec::<KeyEvent>::new(), Micros(0));
    for (at, event) in log.iter().enumerate() {
        events.push(event.clone());
        let is_whole = log.get(at + 1).is_none_or(|next| next.index != event.index);
        let is_last = at + 1 == log.len();
        if is_whole && (is_last || at == half || rng.random_bool(0.5)) {
            last = moments[&event.index].after(Duration::from_micros(rng.random_range(10..500))).max(last);
            let (index, events) = (event.index, std::mem::take(&mut events));
            saw(last, Observation::WatchBatch { watcher, index, events });
            if at >= half && !is_last && (!has_resumed || rng.random_bool(0.1)) {
                has_resumed = true;
                let error = "left".to_owned();
                saw(last, Observation::WatchEnd { watcher, error });
                saw(last, start(index, true));
            }
        }
    }
}

/// Creates the blocking queries of one watcher, one after another.
fn queries(simulation: &Simulation, watcher: u64, key: &str, recurse: bool) -> Vec<Operation> {
    let is_meant = |event: &KeyEvent| event.key == key || (recurse && event.key.starts_with(key));
    let wait = Duration::from_millis(20);
    let (mut rows, mut index, mut behind) = (BTreeMap::new(), 1_u64, 0_u64);
    let mut log = simulation.store.log.iter().filter(|event| is_meant(event)).peekable();
    let (mut at, mut operations) = (Micros(0), Vec::new());
    while at <= simulation.end.after(wait) {
        let start = at;
        let wakes = log.peek().map(|event| simulation.moments[&event.index].max(start));
        let end = wakes
            .filter(|moment| behind > 0 && *moment < start.after(wait))
            .unwrap_or(if behind == 0 { start } else { start.after(wait) });
        let end = end.after(Duration::from_micros(50));
        while let Some(event) = log.next_if(|event| simulation.moments[&event.index] <= end) {
            index = event.index;
            rows.remove(&event.key);
            if let Some(after) = &event.after {
                rows.insert(event.key.clone(), after.clone());
            }
        }
        operations.push(Operation {
            process: Process(2_000_000 + watcher),
            node: "n1".to_owned(),
            dialect: Dialect::Consul,
            call: Call::Block { watcher, key: key.to_owned(), recurse, index: behind, wait_ms: 20 },
            start,
            end,
            outcome: Outcome::Ok(Response::Changed { index, rows: rows.values().cloned().collect() }),
        });
        (behind, at) = (index, end.after(Duration::from_micros(20)));
    }
    operations
}

/// Creates three instances, and lists of the passing ones from all servers. One instance stays healthy, one
/// fails and recovers, and one is deregistered.
pub(crate) fn catalog(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let second = |seconds: u64| Micros(seconds * 1_000_000);
    let states = [
        ("alive", 0, InstanceState::Up),
        ("mortal", 0, InstanceState::Up),
        ("mortal", 20, InstanceState::Failing),
        ("mortal", 40, InstanceState::Up),
        ("leaver", 0, InstanceState::Up),
        ("flapper", 0, InstanceState::Flapping),
        ("flapper", 60, InstanceState::Up),
    ];
    let mut history = History::default();
    for (id, at, state) in states {
        let id = id.to_owned();
        history.saw(second(at), "", Observation::Instance { id, state });
    }
    for id in ["alive", "mortal", "leaver", "flapper"] {
        let mut at = second(1);
        let call = Call::RegisterInstance {
            service: "photo".to_owned(),
            id: id.to_owned(),
            address: SocketAddr::from(([127, 0, 0, 1], 80)),
            interval_ms: 1000,
            timeout_ms: 500,
            failures: 2,
        };
        let out = Response::Registered { index: Some(1) };
        let operation = answered(&mut at, "n1", Dialect::Native, call, out);
        history.operations.push(operation);
    }
    let mut leaving = second(50);
    let call = Call::DeregisterInstance { service: "photo".to_owned(), id: "leaver".to_owned() };
    let out = Response::Registered { index: Some(9) };
    let operation = answered(&mut leaving, "n2", Dialect::Native, call, out);
    history.operations.push(operation);
    let mut at = second(0);
    while at < second(70) {
        at = at.after(Duration::from_millis(rng.random_range(50..150)));
        let (node, stale) = (NODES[rng.random_range(0..3)], rng.random_bool(0.5));
        let lag = Duration::from_millis(if stale { 50 } else { 0 });
        let passing = |id: &&str| {
            let now = second(0).after(at.since(Micros(0)).saturating_sub(lag));
            match *id {
                "alive" => now >= second(3),
                "mortal" => (second(3)..second(23)).contains(&now) || now >= second(42),
                // The result of its last failed probe arrives after it has recovered.
                "flapper" => (second(3)..second(61)).contains(&now) || now >= second(62),
                _ => now >= second(3) && now < leaving,
            }
        };
        let ids = ["alive", "flapper", "leaver", "mortal"].iter().filter(|id| passing(id));
        let out = Response::Passing { ids: ids.map(|id| (*id).to_owned()).collect() };
        let service = "photo".to_owned();
        let call = Call::Passing { service, stale };
        // No read overlaps the deregistration: each comes before it or after it.
        if at > leaving || leaving.since(at) >= Duration::from_millis(5) {
            let mut start = at;
            let view = answered(&mut start, node, Dialect::Consul, call, out);
            history.operations.push(view);
        }
    }
    history.operations.sort_by_key(|operation| operation.start);
    history
}

/// Creates samples of three servers during a fault, and their content at the end.
pub(crate) fn cluster(seed: u64) -> History {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut history = History::default();
    let (mut term, mut index) = (1, 10);
    let over = Micros(30_000_000);
    for round in 0..100_u64 {
        let at = Micros(round * 500_000);
        if round == 60 {
            history.saw(over, "", Observation::FaultsOver);
        }
        term += u64::from(rng.random_bool(0.05));
        index += rng.random_range(0..50);
        for node in NODES {
            let is_led = rng.random_bool(0.9);
            let leader = if is_led { "n1".to_owned() } else { String::new() };
            let observation = Observation::Status { term, index, leader, ready: true };
            history.saw(at, node, observation);
        }
    }
    for node in NODES {
        let observation = Observation::Content { index, checksum: "5eed".to_owned() };
        history.saw(Micros(50_000_000), node, observation);
    }
    // The samples belong to the `cluster` workload. These writes stand for those of another one.
    let mut at = Micros(0);
    while at < Micros(50_000_000) {
        let (key, value) = ("r/1".to_owned(), at.0.to_string());
        let out = Response::Written { done: true, index: None };
        let call = Call::Write { key, value };
        history.operations.push(answered(&mut at, "n1", Dialect::Consul, call, out));
        at = at.after(Duration::from_millis(500));
    }
    history
}
