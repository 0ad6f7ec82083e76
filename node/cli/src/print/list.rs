//! Lists that are printed in pieces, with the same bytes as if they were printed at once.

use std::io;

use super::{Row, colour, data, escape, table::Table, wrap};
use crate::{Format, Streams};

/// Printer of rows. For a table, all rows are [measured](Self::measure) before the first one is printed.
pub(crate) struct ListPrinter {
    format: Format,
    table: Table,
    json: JsonList,
    is_begun: bool,
}

impl ListPrinter {
    pub(crate) fn new<R: Row>(streams: &Streams<'_>, format: Format) -> Self {
        Self { format, table: Table::new::<R>(streams.width), json: JsonList::default(), is_begun: false }
    }

    /// Widens the columns for these rows.
    pub(crate) fn measure<R: Row>(&mut self, rows: &[R]) {
        if self.format == Format::Table {
            for row in rows {
                self.table.measure(&row.cells());
            }
        }
    }

    /// Prints the next rows.
    pub(crate) fn print<R: Row>(&mut self, streams: &mut Streams<'_>, rows: &[R]) -> io::Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        match self.format {
            Format::Json => {
                self.json.extend(streams, &escape::escaped(&serde_json::to_string_pretty(rows)?))?;
            }
            Format::Yaml => data(streams, Format::Yaml, rows)?,
            Format::Table => {
                self.begin_table(streams)?;
                let is_coloured = colour::is_wanted(streams);
                let lines = rows.iter().map(|row| self.table.row(&row.cells(), is_coloured) + "\n");
                streams.out.write_all(lines.collect::<String>().as_bytes())?;
            }
        }
        self.is_begun = true;
        Ok(())
    }

    /// Ends the list.
    pub(crate) fn finish(mut self, streams: &mut Streams<'_>) -> io::Result<()> {
        match self.format {
            Format::Json => self.json.finish(streams),
            Format::Yaml if self.is_begun => Ok(()),
            Format::Yaml => data(streams, Format::Yaml, &[(); 0]),
            Format::Table => {
                self.begin_table(streams)?;
                if self.table.left_out.is_empty() {
                    return Ok(());
                }
                let names = self.table.left_out.join(", ");
                let note = format!("note: no room for {names}; `| cat` shows all columns");
                writeln!(streams.err, "{}", wrap(&note, streams.width.unwrap_or(usize::MAX)).join("\n"))
            }
        }
    }

    fn begin_table(&mut self, streams: &mut Streams<'_>) -> io::Result<()> {
        if self.is_begun {
            return Ok(());
        }
        self.table.fit();
        let header = self.table.header(colour::is_wanted(streams));
        writeln!(streams.out, "{header}")
    }
}

/// Indented list in JSON. Until it is finished, the output is no valid JSON.
#[derive(Default)]
pub(crate) struct JsonList {
    is_begun: bool,
}

impl JsonList {
    /// Prints the elements of another indented list.
    pub(crate) fn extend(&mut self, streams: &mut Streams<'_>, list: &str) -> io::Result<()> {
        // An empty list has no line feed.
        let Some(elements) = list.strip_prefix('[').and_then(|list| list.strip_suffix("\n]")) else {
            return Ok(());
        };
        let before = if std::mem::replace(&mut self.is_begun, true) { ',' } else { '[' };
        write!(streams.out, "{before}{elements}")
    }

    pub(crate) fn finish(self, streams: &mut Streams<'_>) -> io::Result<()> {
        streams.out.write_all(if self.is_begun { b"\n]\n" } else { b"[]\n" })
    }
}
