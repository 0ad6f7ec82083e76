//! Builder for histories that are written by hand, because the simulation of keys can't create them.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng};

use crate::{
    clock::Micros,
    history::{
        Call, Dialect, History, Observation, ObservationRecord, Operation, Outcome, Process, Response,
    },
};

/// History that is being built.
#[derive(Default)]
pub(super) struct HistoryBuilder {
    pub(super) history: History,
    processes: u64,
}

/// Converts milliseconds since the start into a time of the run.
pub(super) fn ms(ms: u64) -> Micros {
    Micros(0).after(Duration::from_millis(ms))
}

impl History {
    /// Adds an observation of a server; `node` is empty for one of the harness.
    pub(super) fn saw(&mut self, at: Micros, node: &str, observation: Observation) {
        let node = node.to_owned();
        self.observations.push(ObservationRecord { at, node, observation });
    }
}

impl HistoryBuilder {
    /// Adds an operation by a process of its own, at a random server.
    pub(super) fn operation(
        &mut self,
        rng: &mut StdRng,
        (start, end): (Micros, Micros),
        call: Call,
        outcome: Outcome,
    ) {
        self.processes += 1;
        let is_unknown = matches!(outcome, Outcome::Unknown(_));
        self.history.operations.push(Operation {
            process: Process(self.processes),
            node: format!("n{}", rng.random_range(1..=3)),
            dialect: Dialect::Native,
            call,
            start,
            end: if is_unknown { Micros::NEVER } else { end },
            outcome,
        });
    }

    /// Adds an operation with a response after one millisecond.
    pub(super) fn answered(&mut self, rng: &mut StdRng, at: Micros, call: Call, out: Response) {
        let end = at.after(Duration::from_millis(1));
        self.operation(rng, (at, end), call, Outcome::Ok(out));
    }

    /// Returns the history, in the order of time.
    pub(super) fn end(mut self) -> History {
        self.history.operations.sort_by_key(|operation| operation.start);
        self.history.observations.sort_by_key(|record| record.at);
        self.history
    }
}
