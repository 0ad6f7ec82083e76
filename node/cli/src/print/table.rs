//! Layout of a table. In a pipe it is complete. On a narrow terminal it gives way in this order:
//!
//! 1. The column of free text is cut, and the last column is wrapped, down to a width that is still readable.
//! 2. Optional columns are left out.
//! 3. A last cell that has no room beside its row goes below it.
//!
//! *Invariant: no other column is cut, because a part of an ID, an address or a time is useless.*

use std::borrow::Cow;

use clap::builder::styling::Style;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::{BETWEEN, Row, colour, sanitize, wrap};

/// Least width of a column that is cut or wrapped.
const TEXT_WIDTH_MIN: usize = 20;
/// Indentation of a cell below its row.
const BELOW: &str = "    ";

/// Table whose layout is decided.
pub(super) struct Table {
    columns: Vec<Column>,
    /// Width of the terminal, if the last column is wrapped to it.
    wrapped_at: Option<usize>,
    /// Names of the columns that are left out although they have content.
    pub(super) left_out: Vec<&'static str>,
}

struct Column {
    name: &'static str,
    /// The name, and then the text for each row.
    cells: Vec<String>,
    width: usize,
    is_cut: bool,
}

impl Table {
    /// Lays rows out for a terminal of this width, or for a pipe.
    pub(super) fn new<R: Row>(rows: &[R], terminal: Option<usize>) -> Self {
        let column = |name: &&'static str| Column {
            name,
            cells: vec![(*name).to_owned()],
            width: name.width(),
            is_cut: terminal.is_some() && R::FREE_TEXT == Some(*name),
        };
        let mut columns: Vec<_> = R::HEADER.iter().map(column).collect();
        for row in rows {
            for (column, cell) in columns.iter_mut().zip(row.cells()) {
                let cell = sanitize(&cell);
                column.width = column.width.max(cell.width().min(R::ALIGNED_WIDTH_MAX));
                column.cells.push(cell);
            }
        }
        let mut table = Self { columns, wrapped_at: terminal.filter(|_| R::WRAPS), left_out: Vec::new() };
        if let Some(terminal) = terminal {
            table.fit(R::OPTIONAL, terminal);
        }
        table
    }

    fn fit(&mut self, optional: &[&str], terminal: usize) {
        // A column without content goes first, however important it is otherwise.
        for with_content in [false, true] {
            for name in optional {
                let is_next = |column: &Column| column.name == *name && column.has_content() == with_content;
                if self.least_width() > terminal
                    && let Some(at) = self.columns.iter().position(is_next)
                {
                    let column = self.columns.remove(at);
                    self.left_out.extend(with_content.then_some(column.name));
                }
            }
        }
        let spare = terminal.saturating_sub(self.least_width());
        if let Some(column) = self.columns.iter_mut().find(|column| column.is_cut) {
            column.width = column.width.min(TEXT_WIDTH_MIN + spare);
        }
    }

    /// Width of the table if its texts are cut and wrapped as far as they may be.
    fn least_width(&self) -> usize {
        let last = self.columns.len().saturating_sub(1);
        let widths = self.columns.iter().enumerate().map(|(at, column)| {
            if column.is_cut {
                column.width.min(TEXT_WIDTH_MIN)
            } else if at == last && self.wrapped_at.is_some() {
                let words = column.cells.iter().flat_map(|cell| cell.split(' '));
                column.width.min(words.map(UnicodeWidthStr::width).fold(TEXT_WIDTH_MIN, usize::max))
            } else {
                column.width
            }
        });
        widths.sum::<usize>() + last * BETWEEN.len()
    }

    /// Text of the header and of each row. That of a wrapped row has several lines.
    pub(super) fn rows(&self, is_coloured: bool) -> impl Iterator<Item = String> {
        let count = self.columns.first().map_or(0, |column| column.cells.len());
        (0..count).map(move |row| self.row(row, is_coloured))
    }

    fn row(&self, row: usize, is_coloured: bool) -> String {
        let mut parts = Vec::new();
        // Counted apart, because colours have bytes and no width.
        let mut used = 0;
        for (at, column) in self.columns.iter().enumerate() {
            let whole = column.cells.get(row).map_or("", String::as_str);
            let cell = if column.is_cut { cut(whole, column.width) } else { whole.into() };
            let style = if is_coloured { colour::of_cell(column.name, whole) } else { Style::new() };
            let is_last = at + 1 == self.columns.len();
            if let Some(terminal) = self.wrapped_at.filter(|_| is_last && at > 0)
                && used + cell.width() > terminal
            {
                return with_wrapped(&parts.join(BETWEEN), used, &cell, terminal);
            }
            let blanks = if is_last { 0 } else { column.width.saturating_sub(cell.width()) };
            parts.push(format!("{style}{cell}{style:#}{:blanks$}", ""));
            used += cell.width() + blanks + BETWEEN.len();
        }
        parts.join(BETWEEN).trim_end().to_owned()
    }
}

impl Column {
    fn has_content(&self) -> bool {
        self.cells.iter().skip(1).any(|cell| cell != "-")
    }
}

/// Completes a row with a last cell that is too long for the rest of the line, which begins at `used`.
fn with_wrapped(begin: &str, used: usize, cell: &str, terminal: usize) -> String {
    let room = terminal.saturating_sub(used);
    let beside = wrap(cell, room);
    if room >= TEXT_WIDTH_MIN && beside.iter().all(|line| line.width() <= room) {
        return format!("{begin}{BETWEEN}{}", beside.join(&format!("\n{:used$}", "")));
    }
    let mut lines = vec![begin.trim_end().to_owned()];
    if cell != "-" {
        lines.extend(wrap(cell, terminal.saturating_sub(BELOW.len())));
    }
    lines.join(&format!("\n{BELOW}"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_text_ends_with_an_ellipsis_and_fits() {
        assert_eq!(cut("photo", 5), "photo");
        assert_eq!(cut("photos", 5), "phot…");
        assert_eq!(cut("写真写真", 5), "写真…");
    }
}
