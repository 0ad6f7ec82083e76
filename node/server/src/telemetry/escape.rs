//! Escaping of control characters in the log. Fields hold texts of clients, which could forge lines with line
//! ends, or control the terminal of whoever reads the log.

use std::fmt::{self, Write};

use tracing::{Event, Subscriber};
use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::{DefaultFields, Writer},
    },
    registry::LookupSpan,
};

/// Format of the message and the fields of events and spans in a text log. The colours of the rest of the
/// line stay.
pub(super) struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut escaping = Escaping { writer, line_end: "\\n" };
        DefaultFields::new().format_fields(Writer::new(&mut escaping), fields)
    }
}

/// Format of events in a JSON log. JSON itself escapes only the first 32 characters.
pub(super) struct EscapedJson<F>(pub(super) F);

impl<S, N, F> FormatEvent<S, N> for EscapedJson<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        // The only line end that is left is that of the event.
        let mut escaping = Escaping { writer, line_end: "\n" };
        self.0.format_event(context, Writer::new(&mut escaping), event)
    }
}

/// Writer that replaces control characters by the escape sequences of JSON.
struct Escaping<'w> {
    writer: Writer<'w>,
    /// Text that is written for a line end.
    line_end: &'static str,
}

impl Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|c| match c {
            '\n' => self.writer.write_str(self.line_end),
            // Some programs break lines at Unicode's separators of lines and paragraphs.
            c if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') => {
                write!(self.writer, "\\u{:04x}", u32::from(c))
            }
            c => self.writer.write_char(c),
        })
    }
}
