//! Colours and symbols of conditions. The name of a condition is its class in `style.css`.

use std::{fmt::Display, iter};

pub(super) use spine_registry::status::{Condition, Tally};

use crate::{chart, page::Piece};

/// Text with the colour and the symbol of a condition.
pub(super) fn mark(condition: Condition, text: impl Display) -> Piece {
    match condition.status() {
        Some(status) => Piece::Health(status, text.to_string()),
        None => Piece::Text("health maintenance", text.to_string()),
    }
}

/// Bar of the proportions, followed by the counts.
pub(super) fn bar(tally: Tally) -> impl Iterator<Item = Piece> {
    let amounts = Condition::ALL.map(|condition| (condition.as_str(), tally.count(condition) as u64));
    iter::once(Piece::Bar(chart::segments(&amounts))).chain(counts(tally))
}

/// Counts that aren't zero, the worst first.
pub(super) fn counts(tally: Tally) -> impl Iterator<Item = Piece> {
    tally.present().map(move |it| mark(it, format!("{} {}", tally.count(it), it.after_number())))
}
