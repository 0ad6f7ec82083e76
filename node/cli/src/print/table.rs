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

/// Layout of a table. It keeps no rows: all are measured, then it is fitted, and then each is formatted.
pub(super) struct Table {
    columns: Vec<Column>,
    optional: &'static [&'static str],
    aligned_width_max: usize,
    terminal: Option<usize>,
    /// Width of the terminal, if the last column is wrapped to it.
    wrapped_at: Option<usize>,
    /// Names of the columns that are left out although they have content.
    pub(super) left_out: Vec<&'static str>,
}

struct Column {
    name: &'static str,
    /// Position among the cells of a row.
    cell: usize,
    width: usize,
    /// Width of the longest word, if the table wraps.
    word_width: usize,
    has_content: bool,
    is_cut: bool,
}

impl Table {
    /// Begins a layout for a terminal of this width, or for a pipe.
    pub(super) fn new<R: Row>(terminal: Option<usize>) -> Self {
        let column = |(cell, name): (usize, &&'static str)| Column {
            name,
            cell,
            width: name.width(),
            word_width: word_width(name),
            has_content: false,
            is_cut: terminal.is_some() && R::FREE_TEXT == Some(*name),
        };
        Self {
            columns: R::HEADER.iter().enumerate().map(column).collect(),
            optional: R::OPTIONAL,
            aligned_width_max: R::ALIGNED_WIDTH_MAX,
            terminal,
            wrapped_at: terminal.filter(|_| R::WRAPS),
            left_out: Vec::new(),
        }
    }

    /// Widens the columns for a row.
    pub(super) fn measure(&mut self, cells: &[String]) {
        for (column, cell) in self.columns.iter_mut().zip(cells) {
            let cell = sanitize(cell);
            column.width = column.width.max(cell.width().min(self.aligned_width_max));
            column.has_content |= cell != "-";
            if self.wrapped_at.is_some() {
                column.word_width = column.word_width.max(word_width(&cell));
            }
        }
    }

    /// Narrows the table to its terminal.
    pub(super) fn fit(&mut self) {
        let Some(terminal) = self.terminal else {
            return;
        };
        // A column without content goes first, however important it is otherwise.
        for with_content in [false, true] {
            for name in self.optional {
                let is_next = |column: &Column| column.name == *name && column.has_content == with_content;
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
                column.width.min(column.word_width.max(TEXT_WIDTH_MIN))
            } else {
                column.width
            }
        });
        widths.sum::<usize>() + last * BETWEEN.len()
    }

    /// Text of the header.
    pub(super) fn header(&self, is_coloured: bool) -> String {
        self.line(|column| column.name.to_owned(), is_coloured)
    }

    /// Text of a row. That of a wrapped row has several lines.
    pub(super) fn row(&self, cells: &[String], is_coloured: bool) -> String {
        self.line(|column| cells.get(column.cell).map_or_default(|cell| sanitize(cell)), is_coloured)
    }

    fn line(&self, text_of: impl Fn(&Column) -> String, is_coloured: bool) -> String {
        let mut parts = Vec::new();
        // Counted apart, because colours have bytes and no width.
        let mut used = 0;
        for (at, column) in self.columns.iter().enumerate() {
            let whole = &*text_of(column);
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

fn word_width(cell: &str) -> usize {
    cell.split(' ').map(UnicodeWidthStr::width).max().unwrap_or(0)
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
