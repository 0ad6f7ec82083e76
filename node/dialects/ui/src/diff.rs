//! Lines in which two versions of a value differ.

use crate::{limits, pages::excerpt};

/// Unchanged lines that are shown on each side of a change.
const CONTEXT: usize = 2;
/// Unchanged bytes that are shown before the change in a long line.
const CONTEXT_BYTES: usize = 40;
/// Lines that one comparison shows.
const LINES_SHOWN: usize = 40;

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
    let kept = |line: &&str| DiffLine::Kept(excerpt(line));
    let mut lines: Vec<_> = old[start.saturating_sub(CONTEXT)..start].iter().map(kept).collect();
    lines.extend(align(&old[start..old.len() - end], &new[start..new.len() - end]));
    lines.extend(old[old.len() - end..].iter().take(CONTEXT).map(kept));
    let mut lines = without_distant_lines(&lines);
    if lines.len() > LINES_SHOWN {
        let more = lines.split_off(LINES_SHOWN).len();
        lines.push(DiffLine::Kept(format!("… and {more} more")));
    }
    Some(lines)
}

/// Keeps the longest common subsequence of the lines, and marks all others as removed or added.
fn align(old: &[&str], new: &[&str]) -> Vec<DiffLine> {
    // `common[o][n]` is the length of that subsequence for `old[o..]` and `new[n..]`.
    let mut common = vec![vec![0_usize; new.len() + 1]; old.len() + 1];
    for (o, before) in old.iter().enumerate().rev() {
        for (n, after) in new.iter().enumerate().rev() {
            common[o][n] = if before == after {
                common[o + 1][n + 1] + 1
            } else {
                common[o + 1][n].max(common[o][n + 1])
            };
        }
    }
    let (mut o, mut n, mut lines) = (0, 0, Vec::new());
    while o < old.len() || n < new.len() {
        if old.get(o) == new.get(n) {
            lines.push(DiffLine::Kept(excerpt(old[o])));
            o += 1;
            n += 1;
        } else if o < old.len() && (n == new.len() || common[o + 1][n] >= common[o][n + 1]) {
            lines.push(DiffLine::Removed(excerpt(old[o])));
            o += 1;
        } else {
            lines.push(DiffLine::Added(excerpt(new[n])));
            n += 1;
        }
    }
    lines
}

/// Replaces each run of lines that are far from any change by an ellipsis.
fn without_distant_lines(lines: &[DiffLine]) -> Vec<DiffLine> {
    let is_near = |at: usize| {
        let around = &lines[at.saturating_sub(CONTEXT)..lines.len().min(at + CONTEXT + 1)];
        around.iter().any(|line| !matches!(line, DiffLine::Kept(_)))
    };
    let shown = lines.iter().enumerate().filter_map(|(at, line)| {
        if is_near(at) {
            Some(line.clone())
        } else {
            (at > 0 && is_near(at - 1)).then(|| DiffLine::Kept("…".to_owned()))
        }
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_shown_where_it_differs() {
        let line = |same: usize, end: &str| format!("{}{end}", "é".repeat(same));
        let shown = |end| format!("…{}", line(CONTEXT_BYTES / 2, end));
        let expected = vec![DiffLine::Removed(shown("old")), DiffLine::Added(shown("new"))];
        assert_eq!(between(&line(1_000, "old"), &line(1_000, "new")), Some(expected));
    }
}
