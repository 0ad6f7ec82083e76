//! Reader for recorded histories.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use super::{Call, Dialect, Line, Observation, Process, Response, StampedLine, Workload};
use crate::clock::Micros;

/// Error of an operation whose `invoke` line has no end.
const NO_END: &str = "no end was recorded";

/// Error while reading a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file can't be read.
    #[error("the history can't be read: {0}")]
    Io(#[from] io::Error),
    /// A line is not valid.
    #[error("line {number} of the history is not valid: {error}")]
    Line {
        /// Line number, from 1.
        number: usize,
        /// The cause.
        error: serde_json::Error,
    },
    /// A process starts an operation before its last one has ended, or ends one that it has not started.
    #[error("line {number} of the history does not match the previous line of process {}", process.0)]
    Unpaired {
        /// Line number, from 1.
        number: usize,
        /// The process.
        process: Process,
    },
}

/// Operation with its start, end and outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// Client process that ran it.
    pub process: Process,
    /// Name of the server that was called.
    pub node: String,
    /// API of the call.
    pub dialect: Dialect,
    /// The call.
    pub call: Call,
    /// Time of the request.
    pub start: Micros,
    /// Time of the response; [`Micros::NEVER`] for an unknown outcome, which may take effect at any time.
    pub end: Micros,
    /// The outcome.
    pub outcome: Outcome,
}

/// Outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The response.
    Ok(Response),
    /// Error of an operation that had no effect and never will.
    Fail(String),
    /// Error of an operation that may have had an effect, or may still have one.
    Unknown(String),
}

/// Observation with its time and server.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservationRecord {
    /// Time of the observation.
    pub at: Micros,
    /// Name of the server; empty for the harness.
    pub node: String,
    /// The observation.
    pub observation: Observation,
}

/// History of one workload.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The operations, in the order of their start.
    pub operations: Vec<Operation>,
    /// The observations, in the order of time.
    pub observations: Vec<ObservationRecord>,
}

impl History {
    /// Reads a history file, one line at a time, and separates it by workload.
    pub fn read(path: &Path) -> Result<BTreeMap<Workload, Self>, ReadError> {
        let lines = BufReader::new(File::open(path)?).lines();
        Self::of(lines.enumerate().map(|(at, line)| {
            let number = at + 1;
            let line = serde_json::from_str(&line?).map_err(|error| ReadError::Line { number, error })?;
            Ok(line)
        }))
    }

    /// Builds the histories from lines.
    pub fn of(
        lines: impl IntoIterator<Item = Result<StampedLine, ReadError>>,
    ) -> Result<BTreeMap<Workload, Self>, ReadError> {
        let mut histories: BTreeMap<Workload, Self> = BTreeMap::new();
        // Workload and position of each process's open operation.
        let mut open: BTreeMap<Process, (Workload, usize)> = BTreeMap::new();
        for (at, line) in lines.into_iter().enumerate() {
            let StampedLine { t, line } = line?;
            let unpaired = |process| ReadError::Unpaired { number: at + 1, process };
            let (process, outcome) = match line {
                Line::Invoke { p, w, node, dialect, call } => {
                    let operations = &mut histories.entry(w).or_default().operations;
                    if open.insert(p, (w, operations.len())).is_some() {
                        return Err(unpaired(p));
                    }
                    operations.push(Operation {
                        process: p,
                        node,
                        dialect,
                        call,
                        start: t,
                        end: Micros::NEVER,
                        outcome: Outcome::Unknown(NO_END.to_owned()),
                    });
                    continue;
                }
                Line::Saw { w, node, sight: observation } => {
                    let observations = &mut histories.entry(w).or_default().observations;
                    observations.push(ObservationRecord { at: t, node, observation });
                    continue;
                }
                Line::Ok { p, out } => (p, Outcome::Ok(out)),
                Line::Fail { p, error } => (p, Outcome::Fail(error)),
                Line::Unknown { p, error } => (p, Outcome::Unknown(error)),
            };
            let (workload, at) = open.remove(&process).ok_or_else(|| unpaired(process))?;
            let history = histories.get_mut(&workload).expect("it was opened in this one");
            let operation = &mut history.operations[at];
            if !matches!(outcome, Outcome::Unknown(_)) {
                operation.end = t;
            }
            operation.outcome = outcome;
        }
        for history in histories.values_mut() {
            // Two clients may write to the file in another order than the clock's.
            history.operations.sort_by_key(|operation| operation.start);
        }
        Ok(histories)
    }
}

impl Operation {
    /// Returns the response, if there is one.
    pub fn response(&self) -> Option<&Response> {
        match &self.outcome {
            Outcome::Ok(out) => Some(out),
            Outcome::Fail(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Returns whether it had no effect and never will.
    pub fn failed(&self) -> bool {
        matches!(self.outcome, Outcome::Fail(_))
    }

    /// Returns whether it may have had an effect, or may still have one.
    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown(_))
    }

    /// Returns whether it was still under way when its client ended.
    pub fn is_unfinished(&self) -> bool {
        matches!(&self.outcome, Outcome::Unknown(error) if error == NO_END)
    }

    /// Describes the operation for a report: process, server, dialect, time, call and outcome.
    pub fn describe(&self) -> String {
        let Self { process, node, dialect, call, start, .. } = self;
        let outcome = match &self.outcome {
            Outcome::Ok(out) => format!("ok at {}: {}", self.end, json(out)),
            Outcome::Fail(error) => format!("failed at {}: {error}", self.end),
            Outcome::Unknown(error) => format!("unknown: {error}"),
        };
        format!("p{} at {start} on {node} ({dialect}): {}; {outcome}", process.0, json(call))
    }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
