//! Figures, their targets, and the decision whether a target is met.

use serde::{Deserialize, Serialize};

use super::{float, options::Column};

/// Smallest number of pairs that decides about a target.
const PAIRS_MIN: usize = 5;
/// Part by which the production column may fall behind a target.
const PRODUCTION_ALLOWANCE: f64 = 0.1;

/// Direction in which a figure is better.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Better {
    Lower,
    Higher,
}

/// Bound that Spine should reach.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Target {
    /// Bound on the worst quartile of the ratios Spine : peer.
    Ratio(f64),
    /// Bound on the median of the ratios Spine : peer.
    MedianRatio(f64),
    /// Bound on the worst quartile of Spine's own figures.
    Own(f64),
    /// Bound on the median of Spine's own figures.
    Median(f64),
    /// Bound on each of Spine's own figures.
    Always(f64),
}

/// Name, unit and target of a figure.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) name: String,
    pub(crate) unit: String,
    pub(crate) better: Better,
    pub(crate) target: Option<Target>,
}

/// One number from one turn.
pub(crate) struct Figure {
    pub(crate) label: Label,
    /// `None` if it couldn't be measured.
    pub(crate) value: Option<f64>,
}

impl Figure {
    /// Figure that is better if it is lower. NaN means that it couldn't be measured.
    pub(crate) fn cost(name: impl Into<String>, unit: &str, value: f64) -> Self {
        Self {
            label: Label { name: name.into(), unit: unit.into(), better: Better::Lower, target: None },
            value: value.is_finite().then_some(value),
        }
    }

    /// Operations a second.
    pub(crate) fn rate(name: &str, value: f64) -> Self {
        let mut figure = Self::cost(name, "1/s", value);
        figure.label.better = Better::Higher;
        figure
    }

    pub(crate) fn target(mut self, target: impl Into<Option<Target>>) -> Self {
        self.label.target = target.into();
        self
    }
}

/// All pairs of one figure in one column.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) label: Label,
    pub(crate) column: Column,
    pub(crate) peer: String,
    /// True if the load has the size for which the target is set.
    pub(crate) has_full_size: bool,
    /// Figures of Spine and of the peer.
    pub(crate) pairs: Vec<[Option<f64>; 2]>,
}

impl Row {
    pub(crate) fn spine(&self) -> Option<Samples> {
        Samples::new(self.pairs.iter().map(|[spine, _]| *spine))
    }

    pub(crate) fn of_peer(&self) -> Option<Samples> {
        Samples::new(self.pairs.iter().map(|[_, peer]| *peer))
    }

    /// Ratios Spine : peer, pair by pair. A pair in which the peer has 0 has none.
    pub(crate) fn ratios(&self) -> Option<Samples> {
        Samples::new(self.pairs.iter().map(|&[spine, peer]| Some(spine? / peer?)))
    }

    /// Compares the figures with the target. `None` if either is missing.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let (samples, quarters, bound) = match self.label.target? {
            Target::Ratio(bound) => (self.ratios()?, 3, bound),
            Target::MedianRatio(bound) => (self.ratios()?, 2, bound),
            Target::Own(bound) => (self.spine()?, 3, bound),
            Target::Median(bound) => (self.spine()?, 2, bound),
            Target::Always(bound) => (self.spine()?, 4, bound),
        };
        let allowance = match self.column {
            Column::Open => 0.0,
            Column::Production => bound * PRODUCTION_ALLOWANCE,
        };
        let is_lower = self.label.better == Better::Lower;
        let judged = samples.quartile(if is_lower { quarters } else { 4 - quarters });
        Some(Verdict {
            judged,
            is_by_quartile: quarters == 3,
            is_met: if is_lower { judged <= bound + allowance } else { judged >= bound - allowance },
            is_decisive: self.has_full_size && samples.0.len() >= PAIRS_MIN,
        })
    }
}

/// Result of the comparison with a target.
#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    /// Number that was compared with the bound.
    pub(crate) judged: f64,
    /// True if that number is the worst quartile, which no other cell shows.
    pub(crate) is_by_quartile: bool,
    pub(crate) is_met: bool,
    /// False if the load was smaller than the target's, or had too few pairs.
    pub(crate) is_decisive: bool,
}

/// At least one number, in ascending order.
pub(crate) struct Samples(Vec<f64>);

impl Samples {
    pub(crate) fn new(values: impl IntoIterator<Item = Option<f64>>) -> Option<Self> {
        let mut values: Vec<_> = values.into_iter().flatten().filter(|value| value.is_finite()).collect();
        values.sort_unstable_by(f64::total_cmp);
        (!values.is_empty()).then_some(Self(values))
    }

    pub(crate) fn median(&self) -> f64 {
        self.quartile(2)
    }

    pub(crate) fn min_median_max(&self) -> [f64; 3] {
        [0, 2, 4].map(|quarters| self.quartile(quarters))
    }

    /// Interpolates between the two nearest samples.
    fn quartile(&self, quarters: usize) -> f64 {
        let position = (self.0.len() - 1) * quarters;
        let (below, above) = (self.0[position / 4], self.0[position.div_ceil(4)]);
        below + (above - below) * float(position % 4) / 4.0
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Better, Column, Label, Row, Target};

    /// Row in which the peer has 10 in each pair.
    pub(crate) fn row(better: Better, target: Target, spine: &[f64]) -> Row {
        Row {
            label: Label { name: "put".into(), unit: "ms".into(), better, target: Some(target) },
            column: Column::Open,
            peer: "etcd".into(),
            has_full_size: true,
            pairs: spine.iter().map(|&spine| [Some(spine), Some(10.0)]).collect(),
        }
    }

    #[test]
    fn the_worst_quartile_decides() {
        let is_met =
            |better, target| row(better, target, &[50.0, 10.0, 30.0, 20.0, 40.0]).verdict().unwrap().is_met;
        assert!(is_met(Better::Higher, Target::Ratio(2.0)));
        assert!(!is_met(Better::Higher, Target::Ratio(2.1)));
        assert!(is_met(Better::Lower, Target::Ratio(4.0)));
        assert!(!is_met(Better::Lower, Target::Ratio(3.9)));
        assert!(is_met(Better::Lower, Target::MedianRatio(3.0)));
        assert!(!is_met(Better::Lower, Target::MedianRatio(2.9)));
        assert!(!is_met(Better::Lower, Target::Own(39.0)));
        assert!(is_met(Better::Lower, Target::Median(30.0)));
        assert!(!is_met(Better::Lower, Target::Always(49.0)));
    }

    #[test]
    fn production_may_be_a_tenth_behind() {
        let is_met = |spine| {
            let mut row = row(Better::Higher, Target::Ratio(2.0), &[spine]);
            row.column = Column::Production;
            row.verdict().unwrap().is_met
        };
        assert_eq!([18.1, 17.9].map(is_met), [true, false]);
    }

    #[test]
    fn few_pairs_and_small_loads_decide_nothing() {
        let mut row = row(Better::Lower, Target::Ratio(1.0), &[1.0; 4]);
        assert!(!row.verdict().unwrap().is_decisive);
        row.pairs.push([Some(1.0); 2]);
        assert!(row.verdict().unwrap().is_decisive);
        row.has_full_size = false;
        assert!(!row.verdict().unwrap().is_decisive);
    }
}
