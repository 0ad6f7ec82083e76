//! Rows of a run: saved after each step, and shown as tables or as JSON.

use std::{fmt, fs, path::Path, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    ensure,
    figure::{Better, Label, Row, Samples, Target},
    options::Column,
};
use crate::BenchResult;

/// Figures of the finished steps.
#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    conditions: String,
    steps: Vec<String>,
    pub(super) rows: Vec<Row>,
    /// Duration of the steps.
    pub(super) took: Duration,
    /// Mean time for which a core of this virtual machine waited for its host during the steps.
    pub(super) stolen: Duration,
}

impl Report {
    pub(crate) fn new(conditions: String) -> Self {
        Self { conditions, steps: Vec::new(), rows: Vec::new(), took: Duration::ZERO, stolen: Duration::ZERO }
    }

    pub(super) fn read(file: &Path) -> BenchResult<Self> {
        let saved = fs::read(file).map_err(|error| format!("no figures in {}: {error}", file.display()))?;
        Ok(serde_json::from_slice(&saved)?)
    }

    /// Reads the report of an earlier run, which must have had the same conditions.
    pub(crate) fn resume(file: &Path, conditions: &str) -> BenchResult<Self> {
        let report = Self::read(file)?;
        ensure(report.conditions == conditions, || {
            format!(
                "{} is of other programs, or of another size or machine; run without --resume",
                file.display()
            )
        })?;
        Ok(report)
    }

    /// Replaces the file at once, so that an interruption leaves a whole one.
    pub(crate) fn save(&self, file: &Path) -> BenchResult {
        let new = file.with_extension("new");
        fs::write(&new, serde_json::to_vec(self)?)?;
        Ok(fs::rename(new, file)?)
    }

    /// Programs, size and machine as a list, with the noise of that machine.
    pub(super) fn description(&self) -> String {
        let percent = 100.0 * self.stolen.div_duration_f64(self.took.max(Duration::from_nanos(1)));
        format!("{}\n- CPU time stolen by the machine's host: {percent:.0} %", self.conditions)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn has_step(&self, name: &str) -> bool {
        self.steps.iter().any(|step| step == name)
    }

    /// Adds the rows of a step. Rows of the same name and column are merged.
    pub(crate) fn add_step(&mut self, name: String, rows: Vec<Row>) {
        self.steps.push(name);
        for row in rows {
            match self.position(&row.label.name, row.column) {
                Some(at) => self.rows[at].pairs.extend(row.pairs),
                None => self.rows.push(row),
            }
        }
    }

    pub(crate) fn row(&self, name: &str, column: Column) -> Option<&Row> {
        self.position(name, column).map(|at| &self.rows[at])
    }

    fn position(&self, name: &str, column: Column) -> Option<usize> {
        self.rows.iter().position(|row| row.label.name == name && row.column == column)
    }

    pub(crate) fn to_json(&self) -> Value {
        let summary = |samples: Option<Samples>| {
            let [min, median, max] = samples?.min_median_max();
            Some(json!({"min": min, "median": median, "max": max}))
        };
        let rows = self.rows.iter().map(|row| {
            json!({
                "name": row.label.name,
                "column": row.column.name(),
                "peer_name": row.peer,
                "unit": row.label.unit,
                "better": row.label.better,
                "spine": summary(row.spine()),
                "peer": summary(row.of_peer()),
                "ratio": summary(row.ratios()),
                "target": target_text(&row.label),
                "judged": row.verdict().map(|verdict| verdict.judged),
                "met": row.verdict().filter(|verdict| verdict.is_decisive).map(|verdict| verdict.is_met),
                "pairs": row.pairs,
            })
        });
        rows.collect()
    }

    /// Writes the rows that have a target, or all others.
    fn write_table(&self, f: &mut fmt::Formatter<'_>, with_targets: bool) -> fmt::Result {
        let mut columns = Column::ALL.to_vec();
        columns.retain(|&column| self.rows.iter().any(|row| row.column == column));
        let mut heads = vec!["figure".to_owned(), "unit".into()];
        heads.extend(with_targets.then(|| "target".into()));
        for column in &columns {
            heads.extend([format!("Spine, {}", column.name()), "peer".into(), "ratio".into()]);
            heads.extend(with_targets.then(|| "met".into()));
        }
        writeln!(f, "| {} |\n{}|", heads.join(" | "), "|---".repeat(heads.len()))?;
        for (at, Row { label, .. }) in self.rows.iter().enumerate() {
            let is_written = self.rows[..at].iter().any(|row| row.label.name == label.name);
            if is_written || label.target.is_some() != with_targets {
                continue;
            }
            let mut cells = vec![label.name.clone(), label.unit.clone()];
            cells.extend(target_text(label));
            for &column in &columns {
                let row = self.row(&label.name, column);
                cells
                    .extend([Row::spine, Row::of_peer, Row::ratios].map(|of| samples_text(row.and_then(of))));
                cells.extend(with_targets.then(|| row.map_or("-".into(), verdict_text)));
            }
            writeln!(f, "| {} |", cells.join(" | "))?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{}\n\nCells are min / median / max, or - if not measured. A row may name another peer.\n",
            self.description()
        )?;
        self.write_table(f, false)?;
        writeln!(
            f,
            "\n`met` shows the number that is compared with the target. In parentheses it decides nothing: the load was \
             smaller than the target's, or had too few pairs.\n"
        )?;
        self.write_table(f, true)
    }
}

fn target_text(label: &Label) -> Option<String> {
    let sign = match label.better {
        Better::Lower => "<=",
        Better::Higher => ">=",
    };
    Some(match label.target? {
        Target::Ratio(bound) => format!("ratio {sign} {bound}"),
        Target::MedianRatio(bound) => format!("median ratio {sign} {bound}"),
        Target::Own(bound) => format!("Spine {sign} {bound}"),
        Target::Median(bound) => format!("Spine's median {sign} {bound}"),
        Target::Always(bound) => format!("Spine always {sign} {bound}"),
    })
}

fn verdict_text(row: &Row) -> String {
    let Some(verdict) = row.verdict() else {
        return "not measured".into();
    };
    let rule = if verdict.is_by_quartile { "worst quartile " } else { "" };
    let text = format!("{}: {rule}{}", if verdict.is_met { "yes" } else { "NO" }, rounded(verdict.judged));
    if verdict.is_decisive { text } else { format!("({text})") }
}

fn samples_text(samples: Option<Samples>) -> String {
    samples.map_or("-".into(), |samples| samples.min_median_max().map(rounded).join(" / "))
}

/// Number with about three significant digits.
pub(crate) fn rounded(number: f64) -> String {
    let bounds = [100.0, 10.0, 1.0, 0.1].into_iter();
    let decimals = bounds.filter(|&bound| number != 0.0 && number.abs() < bound).count();
    format!("{number:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::{super::figure::tests::row, Better, Report, Target, json, verdict_text};

    #[test]
    fn a_resumed_run_adds_its_pairs() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("progress.json");
        let rows = |spine| vec![row(Better::Lower, Target::Ratio(0.6), spine)];
        let mut first = Report::new("here".into());
        first.add_step("one".into(), rows(&[1.0, 2.0]));
        first.save(&file).unwrap();
        assert!(first.to_json()[0]["met"].is_null());
        assert!(Report::resume(&file, "elsewhere").is_err());

        let mut second = Report::resume(&file, "here").unwrap();
        assert!(second.has_step("one") && !second.has_step("two"));
        second.add_step("two".into(), rows(&[3.0, 5.0, 9.0]));
        let found = &second.to_json()[0];
        assert_eq!(found["ratio"], json!({"min": 0.1, "median": 0.3, "max": 0.9}));
        assert_eq!(found["met"], true);
        assert!(second.to_string().ends_with("| 0.100 / 0.300 / 0.900 | yes: worst quartile 0.500 |\n"));
    }

    #[test]
    fn a_miss_shows_the_number_that_has_missed() {
        let text = |target| verdict_text(&row(Better::Higher, target, &[10.0, 19.0, 22.0, 23.0, 24.0]));
        assert_eq!(text(Target::Ratio(2.0)), "NO: worst quartile 1.90");
        assert_eq!(text(Target::MedianRatio(2.5)), "NO: 2.20");
    }
}
