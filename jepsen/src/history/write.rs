//! Writer for histories.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use super::{Call, Dialect, Line, Observation, Process, Response, StampedLine, Workload};
use crate::{
    client::Failure,
    clock::{Clock, Micros},
};

/// Recorder of events as they happen. Clones write to the same file.
#[derive(Clone, Debug)]
pub struct Recorder {
    clock: Clock,
    /// A lock instead of a task: a line is only a copy into a buffer, and no queue of lines can be lost when
    /// the harness dies.
    sink: Arc<Mutex<Sink>>,
}

#[derive(Debug)]
struct Sink {
    file: BufWriter<File>,
    next_process: u64,
    /// First error. A history with a gap proves nothing, so the run ends with this error.
    broken: Option<io::Error>,
}

impl Recorder {
    /// Creates a history file at `path`.
    pub fn create(path: &Path, clock: Clock) -> io::Result<Self> {
        let sink = Sink { file: BufWriter::new(File::create_new(path)?), next_process: 1, broken: None };
        Ok(Self { clock, sink: Arc::new(Mutex::new(sink)) })
    }

    /// Returns the clock that stamps the lines.
    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns an unused process number.
    pub fn process(&self) -> Process {
        let mut sink = self.sink.lock().unwrap_or_else(PoisonError::into_inner);
        sink.next_process += 1;
        Process(sink.next_process - 1)
    }

    /// Records the start of an operation.
    pub fn invoke(
        &self,
        p: Process,
        w: Workload,
        node: &str,
        dialect: Dialect,
        call: Call,
    ) -> Invocation<'_> {
        let node = node.to_owned();
        self.write(self.clock.now(), Line::Invoke { p, w, node, dialect, call });
        Invocation { recorder: self, p }
    }

    /// Records an observation.
    pub fn saw(&self, w: Workload, node: &str, observation: Observation) {
        let node = node.to_owned();
        self.write(self.clock.now(), Line::Saw { w, node, sight: observation });
    }

    fn write(&self, t: Micros, line: Line) {
        let mut sink = self.sink.lock().unwrap_or_else(PoisonError::into_inner);
        if sink.broken.is_some() {
            return;
        }
        if let Err(error) = write_line(&mut sink.file, &StampedLine { t, line }) {
            sink.broken = Some(error);
        }
    }

    /// Writes all buffered lines to the file.
    ///
    /// # Errors
    /// The first error since the history was created.
    pub fn flush(&self) -> io::Result<()> {
        let mut sink = self.sink.lock().unwrap_or_else(PoisonError::into_inner);
        match sink.broken.take() {
            Some(error) => Err(error),
            None => sink.file.flush(),
        }
    }
}

/// Writes one line.
pub(crate) fn write_line(to: &mut impl Write, line: &StampedLine) -> io::Result<()> {
    serde_json::to_writer(&mut *to, line)?;
    to.write_all(b"\n")
}

/// Operation in progress. If it is dropped without a call of `end`, its outcome is unknown.
#[derive(Debug)]
#[must_use]
pub struct Invocation<'a> {
    recorder: &'a Recorder,
    p: Process,
}

impl Invocation<'_> {
    /// Records the end of the operation. Returns the response, if there is one, and the process number under
    /// which the client continues.
    pub fn end(self, result: Result<Response, Failure>) -> (Option<Response>, Process) {
        let p = self.p;
        let t = self.recorder.clock.now();
        let (line, answer, next) = match result {
            Ok(out) => (Line::Ok { p, out: out.clone() }, Some(out), p),
            Err(Failure::Fail(error)) => (Line::Fail { p, error }, None, p),
            Err(Failure::Unknown(error)) => (Line::Unknown { p, error }, None, self.recorder.process()),
        };
        self.recorder.write(t, line);
        (answer, next)
    }
}
