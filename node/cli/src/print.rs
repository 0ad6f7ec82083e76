//! Output of results: for people as text or a table, for programs as JSON or YAML.

pub(crate) mod colour;
pub(crate) mod escape;
mod list;
mod table;

use std::{fmt::Display, io};

use serde::Serialize;
use unicode_width::UnicodeWidthStr;

pub(crate) use self::list::{JsonList, ListPrinter};
use super::{Format, Streams, exit::Failure};

/// Separator between two columns.
const BETWEEN: &str = "  ";

/// A row of a table. The constants after the header say how it fits a narrow terminal.
pub(super) trait Row: Serialize {
    /// Names of the columns.
    const HEADER: &'static [&'static str];
    /// Columns that may be left out, the least important one first.
    const OPTIONAL: &'static [&'static str] = &[];
    /// Column of which the beginning is enough, so that it may be cut.
    const FREE_TEXT: Option<&'static str> = None;
    /// True if the last column may be broken between its words.
    const WRAPS: bool = true;
    /// Width up to which a column is aligned. One huge cell must not pad all other rows to its size.
    const ALIGNED_WIDTH_MAX: usize = 120;

    /// Text for each column.
    fn cells(&self) -> Vec<String>;
}

/// Prints the result of a command: `value` for programs, or the output of `for_people`.
pub(super) fn result<T: Serialize + ?Sized>(
    streams: &mut Streams<'_>,
    format: Format,
    value: &T,
    for_people: impl FnOnce(&mut Streams<'_>) -> io::Result<()>,
) -> Result<(), Failure> {
    Ok(match format {
        Format::Table => for_people(streams),
        Format::Json | Format::Yaml => data(streams, format, value),
    }?)
}

/// Prints a [`result`] that is one line for people.
pub(super) fn brief<T: Serialize>(
    streams: &mut Streams<'_>,
    format: Format,
    value: &T,
    line: impl Display,
) -> Result<(), Failure> {
    result(streams, format, value, |streams| writeln!(streams.out, "{line}"))
}

/// Prints rows: a table with aligned columns, or a list for programs.
pub(super) fn rows<R: Row>(streams: &mut Streams<'_>, format: Format, rows: &[R]) -> io::Result<()> {
    let mut printer = ListPrinter::new::<R>(streams, format);
    printer.measure(rows);
    printer.print(streams, rows)?;
    printer.finish(streams)
}

/// Prints one more row of a table whose end isn't known yet, without alignment.
pub(super) fn line(streams: &mut Streams<'_>, cells: &[String]) -> io::Result<()> {
    let cells: Vec<_> = cells.iter().map(|cell| sanitize(cell)).collect();
    writeln!(streams.out, "{}", cells.join(BETWEEN))
}

/// Prints a value that is no table: as YAML if that is asked for, otherwise as JSON.
pub(super) fn data<T: Serialize + ?Sized>(
    streams: &mut Streams<'_>,
    format: Format,
    value: &T,
) -> io::Result<()> {
    if format != Format::Yaml {
        return json(streams, value);
    }
    // The detour through JSON's values gives both formats the same structure.
    streams.out.write_all(escape::yaml(serde_json::to_value(value)?)?.as_bytes())
}

/// Prints a value as JSON, indented.
pub(super) fn json<T: Serialize + ?Sized>(streams: &mut Streams<'_>, value: &T) -> io::Result<()> {
    // Commands that can print raw bytes have no escaper in a pipe.
    writeln!(streams.out, "{}", escape::escaped(&serde_json::to_string_pretty(value)?))
}

/// Breaks a text between its words. A word is never cut, because it may be an address or an id.
pub(super) fn wrap(text: &str, room: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= room => {
                line.push(' ');
                line.push_str(word);
            }
            Some(_) | None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Replaces characters that would move the terminal's cursor or change the direction of the text. An empty
/// cell becomes "-".
pub(super) fn sanitize(cell: &str) -> String {
    let shown = |c: char| if escape::is_unsafe(c) { '·' } else { c };
    if cell.is_empty() { "-".to_owned() } else { cell.chars().map(shown).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_change_the_text_direction() {
        assert_eq!(sanitize("a\u{202e}b\n"), "a·b·");
        assert_eq!(sanitize("שלום"), "שלום");
        assert_eq!(sanitize(""), "-");
    }
}
