//! Output of rows as a table, as JSON or as YAML.

use std::{borrow::Cow, io};

use serde::Serialize;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::{Format, Streams};

/// Width limit of a cell in a table, in columns of the terminal. Longer text is cut.
const CELL_WIDTH_MAX: usize = 61;
/// Lower limit for the width of a column that is narrowed to fit the terminal.
const COLUMN_WIDTH_MIN: usize = 8;
/// Separator between two columns.
const BETWEEN: &str = "  ";

/// A row of a table.
pub(super) trait Row: Serialize {
    /// Names of the columns.
    const HEADER: &'static [&'static str];
    /// Text for each column.
    fn cells(&self) -> Vec<String>;
    /// Returns true if long cells are cut.
    fn is_cut() -> bool {
        true
    }
}

/// Prints rows: a table with aligned columns, or a list for programs.
pub(super) fn rows<R: Row>(streams: &mut Streams<'_>, format: Format, rows: &[R]) -> io::Result<()> {
    match format {
        Format::Json | Format::Yaml => data(streams, format, &rows),
        Format::Table => {
            let header = R::HEADER.iter().map(ToString::to_string).collect();
            let cells = rows.iter().map(|row| row.cells().iter().map(|cell| sanitize(cell)).collect());
            let lines: Vec<Vec<String>> = std::iter::once(header).chain(cells).collect();
            let mut widths = widths(&lines);
            if R::is_cut() {
                fit(&mut widths, streams.width);
            }
            table(streams, &lines, &widths)
        }
    }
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
    let text = serde_saphyr::to_string(&serde_json::to_value(value)?).map_err(io::Error::other)?;
    streams.out.write_all(text.as_bytes())
}

/// Prints a value as JSON, indented.
pub(super) fn json<T: Serialize + ?Sized>(streams: &mut Streams<'_>, value: &T) -> io::Result<()> {
    serde_json::to_writer_pretty(&mut *streams.out, value)?;
    writeln!(streams.out)
}

fn table(streams: &mut Streams<'_>, lines: &[Vec<String>], widths: &[usize]) -> io::Result<()> {
    for line in lines {
        let cells = line.iter().zip(widths);
        let padded: Vec<_> = cells
            .map(|(cell, width)| {
                let cell = cut(cell, *width);
                let missing = width.saturating_sub(cell.width());
                format!("{cell}{:missing$}", "")
            })
            .collect();
        writeln!(streams.out, "{}", padded.join(BETWEEN).trim_end())?;
    }
    Ok(())
}

/// Width that each column needs.
fn widths(lines: &[Vec<String>]) -> Vec<usize> {
    let columns = lines.first().map_or(0, Vec::len);
    let width = |column: usize| lines.iter().map(|line| line[column].width()).max().unwrap_or(0);
    (0..columns).map(width).collect()
}

/// Narrows the widest columns until each cell is within its limit and the table fits the terminal.
fn fit(widths: &mut [usize], terminal: Option<usize>) {
    for width in &mut *widths {
        *width = (*width).min(CELL_WIDTH_MAX);
    }
    let between = BETWEEN.len() * widths.len().saturating_sub(1);
    let room = terminal.map_or(usize::MAX, |terminal| terminal.saturating_sub(between));
    while widths.iter().sum::<usize>() > room {
        let Some(widest) = widths.iter_mut().max().filter(|width| **width > COLUMN_WIDTH_MIN) else {
            return;
        };
        *widest -= 1;
    }
}

/// Cuts a text to the width of its column.
fn cut(cell: &str, room: usize) -> Cow<'_, str> {
    if cell.width() <= room {
        return cell.into();
    }
    let mut left = room.saturating_sub(1);
    let fits = |c: &char| {
        let width = c.width().unwrap_or(0);
        let fits = width <= left;
        left = left.saturating_sub(width);
        fits
    };
    let begin: String = cell.chars().take_while(fits).collect();
    (begin + "…").into()
}

/// Replaces characters that would move the terminal's cursor or change the direction of the text. An empty
/// cell becomes "-".
fn sanitize(cell: &str) -> String {
    let is_mark = |c| matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let shown = |c: char| if c.is_control() || is_mark(c) { '·' } else { c };
    if cell.is_empty() { "-".to_owned() } else { cell.chars().map(shown).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_no_wider_than_the_terminal() {
        let mut widths = vec![4, 40, 100, 6];
        fit(&mut widths, Some(60));
        assert_eq!(widths, [4, 22, 22, 6]);
        assert_eq!(widths.iter().sum::<usize>() + 3 * BETWEEN.len(), 60);
        let mut widths = vec![4, 40, 100];
        fit(&mut widths, None);
        assert_eq!(widths, [4, 40, CELL_WIDTH_MAX]);
        let mut widths = vec![20; 10];
        fit(&mut widths, Some(10));
        assert_eq!(widths, [COLUMN_WIDTH_MIN; 10], "each column remains readable");
    }

    #[test]
    fn cut_text_ends_with_an_ellipsis_and_fits() {
        assert_eq!(cut("photo", 5), "photo");
        assert_eq!(cut("photos", 5), "phot…");
        assert_eq!(cut("写真写真", 5), "写真…");
    }

    #[test]
    fn a_name_cannot_change_the_text_direction() {
        assert_eq!(sanitize("a\u{202e}b\n"), "a·b·");
        assert_eq!(sanitize("שלום"), "שלום");
        assert_eq!(sanitize(""), "-");
    }
}
