//! Alternation of the two sides, and the rows that it gives.

use std::time::Duration;

use super::{
    figure::{Figure, Row},
    options::{Column, Options, Program},
    plan::Plan,
    report::rounded,
    turn::within,
};
use crate::BenchResult;

/// Time limit of a turn on clusters that stay up.
const TURN_WITHIN: Duration = Duration::from_mins(5);
/// Time limit of a turn on a cluster of its own, and of loading a large state.
pub(crate) const LONG_TURN_WITHIN: Duration = Duration::from_mins(30);

/// A step in progress. In each array of two, Spine comes first and the peer second.
pub(crate) struct Step<'a> {
    pub(crate) options: &'a Options,
    pub(crate) plan: &'a Plan,
    pub(crate) column: Column,
    /// Number of pairs of each load.
    pub(crate) pairs: usize,
    /// True if the loads have the size for which their targets are set.
    pub(crate) has_full_size: bool,
    rows: Vec<Row>,
}

impl<'a> Step<'a> {
    pub(crate) fn new(options: &'a Options, column: Column) -> Self {
        let plan = &options.plan;
        Self {
            options,
            plan,
            column,
            pairs: plan.pairs,
            has_full_size: plan.is_measurement,
            rows: Vec::new(),
        }
    }

    pub(crate) fn into_rows(self) -> Vec<Row> {
        self.rows
    }

    pub(crate) fn programs(&self) -> [&'a Program; 2] {
        [&self.options.spine, &self.options.peer_program]
    }

    /// Returns whether the options ask for this load.
    pub(crate) fn wants(&self, load: &str) -> bool {
        let texts = &self.options.loads;
        texts.is_empty() || texts.iter().any(|text| load.contains(text))
    }

    /// Lets the two sides take turns with one load.
    pub(crate) async fn alternate<S>(
        &mut self,
        load: &str,
        peer: &str,
        [mut ours, mut theirs]: [S; 2],
        turn: impl AsyncFn(&mut S) -> BenchResult<Vec<Figure>>,
    ) -> BenchResult {
        if !self.wants(load) {
            return Ok(());
        }
        for _ in 0..self.pairs {
            let first = within(TURN_WITHIN, "a turn", turn(&mut ours)).await;
            let first = first.map_err(|error| format!("{load}, on Spine: {error}"))?;
            let second = within(TURN_WITHIN, "a turn", turn(&mut theirs)).await;
            let second = second.map_err(|error| format!("{load}, on {peer}: {error}"))?;
            self.add_pair(load, peer, [first, second]);
        }
        Ok(())
    }

    /// Records a turn of Spine that has no counterpart in the peer.
    pub(crate) fn add_own(&mut self, load: &str, figures: Vec<Figure>) {
        let missing =
            figures.iter().map(|figure| Figure { label: figure.label.clone(), value: None }).collect();
        self.add_pair(load, self.options.peer.name(), [figures, missing]);
    }

    /// Records turns that one side took after the other, as pairs.
    pub(crate) fn add_pairs(&mut self, load: &str, [ours, theirs]: [Vec<Vec<Figure>>; 2]) {
        for pair in ours.into_iter().zip(theirs) {
            self.add_pair(load, self.options.peer.name(), pair.into());
        }
    }

    /// Records a pair. Both turns have the same figures in the same order.
    pub(crate) fn add_pair(&mut self, load: &str, peer: &str, [ours, theirs]: [Vec<Figure>; 2]) {
        let beside =
            if peer == self.options.peer.name() { String::new() } else { format!(", beside {peer}") };
        for (at, (Figure { mut label, value }, other)) in ours.into_iter().zip(theirs).enumerate() {
            label.name = format!("{load}{beside}: {}", label.name);
            let pair = [value, other.value];
            if at == 0 {
                let values = pair.map(|value| value.map_or("-".into(), rounded));
                println!("  {}, {}: {}", label.name, label.unit, values.join(" : "));
            }
            self.rows.push(Row {
                label,
                column: self.column,
                peer: peer.into(),
                has_full_size: self.has_full_size,
                pairs: vec![pair],
            });
        }
    }
}

/// Prepares both sides at the same time.
pub(crate) async fn both<S, T>(
    [ours, theirs]: [S; 2],
    prepare: impl AsyncFn(S) -> BenchResult<T>,
) -> BenchResult<[T; 2]> {
    let limited = |side| within(TURN_WITHIN, "a preparation", Box::pin(prepare(side)));
    Ok(tokio::try_join!(limited(ours), limited(theirs))?.into())
}
