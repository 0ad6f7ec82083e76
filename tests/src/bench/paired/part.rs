//! Groups of rows that can be measured alone.

use futures::future::LocalBoxFuture;

use super::{plan::Plan, step::Step};
use crate::BenchResult;

type Measure = for<'a> fn(&'a mut Step<'_>) -> LocalBoxFuture<'a, BenchResult>;

/// A part, as `--only` names it.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) measure: Measure,
    pub(crate) has_production_column: bool,
    /// True if each pair is a step of its own, on new clusters.
    is_long: bool,
}

impl Part {
    /// Part that is one step, in the column `open`.
    pub(crate) const fn new(name: &'static str, measure: Measure) -> Self {
        Self { name, measure, has_production_column: false, is_long: false }
    }

    pub(crate) const fn also_in_production(self) -> Self {
        Self { has_production_column: true, ..self }
    }

    pub(crate) const fn long(self) -> Self {
        Self { is_long: true, ..self }
    }

    /// Number of steps in each column.
    pub(crate) fn steps(&self, plan: &Plan) -> usize {
        if self.is_long { plan.long_pairs } else { 1 }
    }
}
