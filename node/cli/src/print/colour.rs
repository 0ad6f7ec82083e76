//! Colours of states on a terminal. The word always says the state, too.

use std::env;

use clap::builder::styling::{AnsiColor, Style};

use crate::Streams;

pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const DOUBTFUL: Style = AnsiColor::Yellow.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default().bold();

/// Returns true if the output is a terminal with colours, and the user hasn't set `NO_COLOR`.
pub(crate) fn is_wanted(streams: &Streams<'_>) -> bool {
    streams.terminal
        && env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && env::var_os("TERM").is_some_and(|name| name != "dumb")
}

/// Style of a cell. It depends on the column, so that a service named `critical` doesn't look like a state.
pub(super) fn of_cell(column: &str, cell: &str) -> Style {
    let is_state = matches!(column, "STATUS" | "STATE" | "ACTION");
    let is_some = cell.parse::<u64>().is_ok_and(|count| count > 0);
    match cell {
        "passing" | "alive" | "valid" | "allow" if is_state => GOOD,
        "warning" | "degraded" | "unknown" | "expired" if is_state => DOUBTFUL,
        "critical" | "down" | "failed" | "revoked" | "deny" if is_state => BAD,
        _ if is_some && column == "WARNING" => DOUBTFUL,
        _ if is_some && column == "CRITICAL" => BAD,
        _ => Style::new(),
    }
}
