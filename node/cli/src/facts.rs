//! Reports of commands: a line for each fact, or a JSON object for programs.

use serde::Serialize;

use super::{
    Format, Streams,
    exit::Failure,
    print::{self, Row},
};

/// A report that can be printed in both formats.
pub(super) trait Report: Serialize {
    /// Lines of the report.
    fn facts(&self) -> Vec<Fact>;
}

/// Prints a report.
pub(super) fn print_report<R: Report>(
    streams: &mut Streams<'_>,
    format: Format,
    report: &R,
) -> Result<(), Failure> {
    print::result(streams, format, report, |streams| print::rows(streams, format, &report.facts()))
}

/// A line of a report: a name and a value.
#[derive(Debug, Serialize)]
pub(super) struct Fact {
    what: String,
    value: String,
}

impl Fact {
    /// Creates a line.
    pub(super) fn new(what: &str, value: &(impl ToString + ?Sized)) -> Self {
        Self { what: what.to_owned(), value: value.to_string() }
    }
}

impl Row for Fact {
    const HEADER: &'static [&'static str] = &["WHAT", "VALUE"];
    /// A value may be a command that is copied from the terminal.
    const WRAPS: bool = false;

    fn cells(&self) -> Vec<String> {
        vec![self.what.clone(), self.value.clone()]
    }
}
