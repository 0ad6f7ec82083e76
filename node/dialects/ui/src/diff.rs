//! Lines in which two versions of a value differ.

use std::time::Instant;

use similar::{
    DiffOp, DiffTag,
    algorithms::{Capture, Compact, Replace, myers},
};

use crate::{limits, pages::excerpt};

/// Unchanged lines that are shown on each side of a change.
const CONTEXT: usize = 2;
/// Unchanged bytes that are shown before the change in a long line.
const CONTEXT_BYTES: usize = 40;
/// Lines that one comparison shows.
const LINES_SHOWN: usize = 40;
/// Removed lines that are shown before the lines that replace them, so that these have room, too.
const REPLACED_SHOWN: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DiffLine {
    Kept(String),
    Removed(String),
    Added(String),
}

/// Compares two texts. `None` if they are too long, or differ over too many lines.
pub(super) fn between(old: &str, new: &str) -> Option<Vec<DiffLine>> {
    if old.len().max(new.len()) > limits::UI_DIFF_BYTES_MAX {
        return None;
    }
    let [old, new] = [old, new].map(|text| text.lines().collect::<Vec<_>>());
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(old, new)| old == new).count();
    // The work grows with the square of the lines between the first difference and the last.
    if old.len().max(new.len()) - start - end > limits::UI_DIFF_LINES_MAX {
        return None;
    }
    if let ([before], [after]) = (&old[start..old.len() - end], &new[start..new.len() - end]) {
        // Two long lines, such as compact JSON, would be cut before their difference.
        let same = before.bytes().zip(after.bytes()).take_while(|(old, new)| old == new).count();
        if same > limits::UI_OUTPUT_BYTES_MAX / 2 {
            let rest =
                |line: &str| format!("…{}", excerpt(&line[line.floor_char_boundary(same - CONTEXT_BYTES)..]));
            return Some(vec![DiffLine::Removed(rest(before)), DiffLine::Added(rest(after))]);
        }
    }
    let mut lines = Vec::new();
    for hunk in similar::group_diff_ops(line_changes(&old, &new, None), CONTEXT) {
        if !lines.is_empty() {
            lines.push(DiffLine::Kept("…".to_owned()));
        }
        for (tag, before, after) in hunk.iter().map(DiffOp::as_tag_tuple) {
            let before = before.map(|at| excerpt(old[at]));
            let added = after.map(|at| DiffLine::Added(excerpt(new[at])));
            match tag {
                DiffTag::Equal => lines.extend(before.map(DiffLine::Kept)),
                DiffTag::Delete => lines.extend(before.map(DiffLine::Removed)),
                DiffTag::Insert => lines.extend(added),
                DiffTag::Replace => {
                    lines.extend(cut(before.map(DiffLine::Removed).collect(), REPLACED_SHOWN));
                    lines.extend(added);
                }
            }
        }
    }
    Some(cut(lines, LINES_SHOWN))
}

/// First lines, and the number of the others.
fn cut(mut lines: Vec<DiffLine>, shown: usize) -> Vec<DiffLine> {
    if lines.len() > shown {
        let more = lines.split_off(shown).len();
        lines.push(DiffLine::Kept(format!("… and {more} more")));
    }
    lines
}

/// Changes from some lines to others. After the deadline, the rest counts as replaced.
pub fn line_changes(old: &[&str], new: &[&str], deadline: Option<Instant>) -> Vec<DiffOp> {
    // The library's usual functions choose among all its algorithms, which adds megabytes of code.
    let mut changes = Compact::new(Replace::new(Capture::new()), old, new);
    let Ok(()) = myers::diff_deadline_raw(&mut changes, old, 0..old.len(), new, 0..new.len(), deadline);
    changes.into_inner().into_inner().into_ops()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewritten_value_shows_old_and_new_lines() {
        let lines = between(&"old\n".repeat(50), &"new\n".repeat(50)).unwrap();
        let more = |count| DiffLine::Kept(format!("… and {count} more"));
        assert_eq!(lines[15..18], [DiffLine::Removed("old".into()), more(34), DiffLine::Added("new".into())]);
        assert_eq!(lines[LINES_SHOWN..], [more(27)]);
    }

    #[test]
    fn a_long_line_is_shown_where_it_differs() {
        let line = |same: usize, end: &str| format!("{}{end}", "é".repeat(same));
        let shown = |end| format!("…{}", line(CONTEXT_BYTES / 2, end));
        let expected = vec![DiffLine::Removed(shown("old")), DiffLine::Added(shown("new"))];
        assert_eq!(between(&line(1_000, "old"), &line(1_000, "new")), Some(expected));
    }
}
