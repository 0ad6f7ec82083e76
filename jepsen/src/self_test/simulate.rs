//! Simulated clients of a [`Store`] without errors. Their operations overlap, fail and stay without a
//! response. Each takes effect at one moment between its start and its end.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::store::Store;
use crate::{
    clock::Micros,
    history::{Call, Dialect, Operation, Outcome, Process, Response, Row},
};

/// Parameters of a simulation.
pub(crate) struct SimulationPlan<F> {
    pub(crate) seed: u64,
    pub(crate) clients: u64,
    pub(crate) operations: usize,
    /// Operations that fail, in a thousand.
    pub(crate) failing: u32,
    /// Operations that stay without a response, in a thousand.
    pub(crate) unknown: u32,
    /// Draws the next call of a client, given the last read of each key.
    pub(crate) next: F,
}

/// Result of a simulation.
pub(crate) struct Simulation {
    pub(crate) operations: Vec<Operation>,
    pub(crate) store: Store,
    /// Time at which each index was assigned.
    pub(crate) moments: BTreeMap<u64, Micros>,
    pub(crate) end: Micros,
    pub(crate) rng: StdRng,
}

/// Last read of each key by one client.
pub(crate) type LastReads = BTreeMap<String, Option<Row>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Begin,
    Effect { operation: usize },
    End { operation: usize },
}

struct Client {
    process: Process,
    last_reads: LastReads,
}

/// Runs a simulation.
pub(crate) fn simulate<F>(mut plan: SimulationPlan<F>) -> Simulation
where
    F: FnMut(&mut StdRng, &LastReads) -> (Dialect, Call),
{
    let mut rng = StdRng::seed_from_u64(plan.seed);
    let mut processes = 0..;
    let mut process = || Process(processes.next().unwrap_or_default());
    let mut clients: Vec<Client> =
        (0..plan.clients).map(|_| Client { process: process(), last_reads: LastReads::new() }).collect();
    let mut due: BinaryHeap<_> = (0..clients.len())
        .map(|client| Reverse((rng.random_range(0..1000_u64), client, Stage::Begin)))
        .collect();
    let (mut operations, mut answers) = (Vec::<Operation>::new(), BTreeMap::new());
    let (mut store, mut moments, mut end) = (Store::default(), BTreeMap::new(), Micros(0));
    while let Some(Reverse((now, client, stage))) = due.pop() {
        end = Micros(now);
        match stage {
            Stage::Begin if operations.len() < plan.operations => {
                let (dialect, call) = (plan.next)(&mut rng, &clients[client].last_reads);
                let operation = operations.len();
                operations.push(Operation {
                    process: clients[client].process,
                    node: format!("n{}", rng.random_range(1..=3)),
                    dialect,
                    call,
                    start: Micros(now),
                    end: Micros::NEVER,
                    outcome: Outcome::Unknown("no answer".to_owned()),
                });
                let fate = rng.random_range(0..1000);
                let is_read = operations[operation].call.is_read();
                let later = now + rng.random_range(50..2000);
                if fate < plan.failing {
                    operations[operation].outcome = Outcome::Fail("refused".to_owned());
                    operations[operation].end = Micros(later);
                    due.push(Reverse((later + 1, client, Stage::Begin)));
                } else if fate < plan.failing + plan.unknown && !is_read {
                    // The operation takes effect soon, much later, or never. Its client does not wait for it.
                    let patience = now + 5000;
                    let effect = now + rng.random_range(50..20_000);
                    if rng.random_bool(0.6) {
                        due.push(Reverse((effect, client, Stage::Effect { operation })));
                    }
                    clients[client].process = process();
                    due.push(Reverse((patience, client, Stage::Begin)));
                } else {
                    due.push(Reverse((later, client, Stage::Effect { operation })));
                    let answered = later + rng.random_range(50..2000);
                    due.push(Reverse((answered, client, Stage::End { operation })));
                }
            }
            Stage::Begin => {}
            Stage::Effect { operation } => {
                let out = store.apply(&operations[operation].call);
                moments.entry(store.index()).or_insert(Micros(now));
                answers.insert(operation, out);
            }
            Stage::End { operation } => {
                let out = answers.remove(&operation).expect("an effect comes before its end");
                remember(&mut clients[client].last_reads, &operations[operation].call, &out);
                let operation = &mut operations[operation];
                operation.outcome = Outcome::Ok(as_returned_by(operation.dialect, out));
                operation.end = Micros(now);
                due.push(Reverse((now + rng.random_range(10..2000), client, Stage::Begin)));
            }
        }
    }
    Simulation { operations, store, moments, end, rng }
}

fn remember(last_reads: &mut LastReads, call: &Call, out: &Response) {
    if let (Call::Read { key, .. }, Response::Row { row, .. }) = (call, out) {
        last_reads.insert(key.clone(), row.clone());
    }
}

/// Removes from a response what the API does not return.
pub(crate) fn as_returned_by(dialect: Dialect, out: Response) -> Response {
    match (dialect, out) {
        (Dialect::Consul, Response::Row { row, .. }) => Response::Row { row, applied: None },
        (Dialect::Consul, Response::Rows { rows, .. }) => Response::Rows { rows, applied: None },
        (Dialect::Consul, Response::Members { members, .. }) => Response::Members { members, applied: None },
        (Dialect::Consul, Response::Written { done, .. }) => Response::Written { done, index: None },
        (Dialect::Consul, Response::Deleted { .. }) => Response::Deleted { count: None, index: None },
        (_, out) => out,
    }
}
