//! Geometry of the small drawings: bars, the chart of instances by state, and the lanes of a timeline.
//!
//! The content security policy forbids inline styles, so sizes are attributes of SVG elements.

use std::time::Duration;

use askama::Template;
use spine_core::{CountSeries, InstanceCounts, Status, WallTime};

/// Length of a bar, and height of the chart, in the units of their SVG.
const FULL: u64 = 1_000;
/// Least length of a part that isn't empty, so that one failure among thousands of instances is visible.
const VISIBLE: u64 = 40;
const MINUTE: u64 = 60_000;
/// Periods that the lanes can cover, in minutes.
const PERIODS: [u64; 5] = [2, 10, 30, 120, 360];

/// Part of a bar or of a column.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) class: &'static str,
    pub(super) start: u64,
    pub(super) length: u64,
}

/// Divides a bar among amounts, each with its class in `style.css`.
pub(super) fn segments(amounts: &[(&'static str, u64)]) -> Vec<Segment> {
    stack(amounts, FULL)
}

fn stack(amounts: &[(&'static str, u64)], length: u64) -> Vec<Segment> {
    let total: u64 = amounts.iter().map(|(_, amount)| amount).sum();
    let parts = amounts.iter().filter(|(_, amount)| *amount > 0);
    let parts: Vec<_> = parts.map(|(class, amount)| (*class, (amount * FULL / total).max(VISIBLE))).collect();
    let stretched: u64 = parts.iter().map(|(_, part)| part).sum();
    let mut sum = 0;
    let segment = |(class, part)| {
        let start = sum * length / stretched;
        sum += part;
        Segment { class, start, length: sum * length / stretched - start }
    };
    parts.into_iter().map(segment).collect()
}

/// Labels of an axis that covers so many milliseconds, and ends now.
fn labels(period: u64) -> [String; 3] {
    let ago = |millis: u64| match millis / MINUTE {
        minutes if minutes % 60 == 0 => format!("{} h ago", minutes / 60),
        minutes => format!("{minutes} min ago"),
    };
    [ago(period), ago(period / 2), "now".to_owned()]
}

/// Instances by state over time.
#[derive(Template)]
#[template(path = "chart.html")]
pub(super) struct Chart {
    columns: Vec<Column>,
    /// Number of instances at the upper edge.
    top: u64,
    description: String,
    labels: [String; 3],
}

struct Column {
    title: String,
    segments: Vec<Segment>,
}

impl Chart {
    pub(super) fn new(series: &CountSeries) -> Self {
        let known = || series.counts.iter().flatten();
        let top = known().map(|counts| counts.total()).max().unwrap_or(0).max(1) as u64;
        let critical = known().map(|counts| counts.critical).max().unwrap_or(0);
        let labels = labels(series.step.0 * series.counts.len() as u64);
        let column = |(counts, number): (&Option<InstanceCounts>, u64)| {
            Column::new(WallTime(series.start.0 + number * series.step.0), *counts, top)
        };
        Self {
            columns: series.counts.iter().zip(0..).map(column).collect(),
            top,
            description: format!("Instances by state since {}: at most {critical} critical", labels[0]),
            labels,
        }
    }
}

impl Column {
    fn new(wall: WallTime, counts: Option<InstanceCounts>, top: u64) -> Self {
        let Some(counts) = counts else {
            return Self { title: format!("{wall}: unknown"), segments: segments(&[("unknown", 1)]) };
        };
        let [critical, warning, passing] =
            [counts.critical, counts.warning, counts.passing].map(|count| count as u64);
        let amounts = [("critical", critical), ("warning", warning), ("passing", passing)];
        Self {
            title: format!("{wall}: {critical} critical, {warning} warning, {passing} passing"),
            segments: stack(&amounts, (critical + warning + passing) * FULL / top),
        }
    }
}

/// Changes of health above other changes, on one axis of time.
#[derive(Template)]
#[template(path = "lanes.html")]
pub(super) struct Lanes {
    marks: Vec<Mark>,
    /// Width of the beginning in which changes may be missing, in percent.
    incomplete: Option<String>,
    labels: [String; 3],
}

struct Mark {
    /// Distance from the left edge, in percent.
    position: String,
    status: Option<Status>,
    title: String,
}

impl Lanes {
    /// Draws changes, the newest first, each with its new status and its text. `None` if all are too old.
    pub(super) fn new(
        changes: Vec<(WallTime, Option<Status>, String)>,
        complete_since: Option<WallTime>,
        now: WallTime,
    ) -> Option<Self> {
        let age = now.0.saturating_sub(changes.last()?.0.0);
        let fitting = PERIODS.into_iter().find(|minutes| minutes * MINUTE >= age);
        let period = fitting.unwrap_or(PERIODS[PERIODS.len() - 1]) * MINUTE;
        let start = now.0.saturating_sub(period);
        let position = |wall: WallTime| {
            let position = (wall.0.checked_sub(start)? * FULL / period).min(FULL);
            Some(format!("{}.{}", position / 10, position % 10))
        };
        let mark = |(wall, status, title)| Some(Mark { position: position(wall)?, status, title });
        let incomplete = position(complete_since.unwrap_or(now));
        // The newest mark is drawn last, on top of the others.
        let marks: Vec<_> = changes.into_iter().rev().filter_map(mark).collect();
        (!marks.is_empty()).then(|| Self { marks, incomplete, labels: labels(period) })
    }
}

/// Distance of a time from the present, such as "4 min ago".
pub(super) fn relative(wall: WallTime, now: WallTime) -> String {
    match wall.0.abs_diff(now.0) {
        0..1_000 => "just now".to_owned(),
        distance if wall < now => format!("{} ago", span(distance)),
        distance => format!("in {}", span(distance)),
    }
}

/// Milliseconds as text, without a part of a second.
pub(super) fn span(millis: u64) -> String {
    spine_core::span(Duration::from_secs(millis / 1_000))
}

#[cfg(test)]
mod tests {
    use super::{FULL, Lanes, MINUTE, WallTime, segments};

    #[test]
    fn lanes_shade_the_time_before_the_complete_history() {
        let at = |minute| WallTime(minute * MINUTE);
        let drawn = |complete_since| {
            let changes = vec![(at(91), None, String::new())];
            Lanes::new(changes, Some(at(complete_since)), at(100)).unwrap().to_string()
        };
        assert!(drawn(97).contains(r#"<rect class="unknown" width="70.0%""#));
        assert!(!drawn(89).contains("unknown"));
    }

    #[test]
    fn one_failure_among_thousands_is_visible() {
        let bar = segments(&[("critical", 1), ("warning", 0), ("passing", 170_000)]);
        assert_eq!(bar.len(), 2);
        assert!(bar[0].length > FULL / 50);
        assert_eq!((bar[1].start, bar[1].start + bar[1].length), (bar[0].length, FULL));
    }
}
