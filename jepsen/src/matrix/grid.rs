//! Verdicts of a matrix as a table in Markdown, with a row for each fault and a column for each workload.

use std::fmt;

use super::{MatrixPlan, MatrixRow};
use crate::{
    history::Workload,
    report::{ReportRow, Verdict},
    schedule::FaultKind,
};

/// Results of a matrix.
#[derive(Debug)]
pub struct Grid {
    plan: MatrixPlan,
    /// Results of the runs, each with its row of the matrix.
    results: Vec<(MatrixRow, ReportRow)>,
}

impl Grid {
    pub(super) fn new(mut plan: MatrixPlan, results: Vec<(MatrixRow, ReportRow)>) -> Self {
        plan.workloads.retain(|workload| *workload != Workload::Cluster);
        plan.workloads.push(Workload::Cluster);
        Self { plan, results }
    }

    /// Returns whether every cell that makes sense is ok.
    pub fn is_ok(&self) -> bool {
        self.cells().all(|verdict| verdict == Some(Verdict::Ok))
    }

    /// Returns the verdict of each cell that makes sense.
    fn cells(&self) -> impl Iterator<Item = Option<Verdict>> {
        self.plan.rows().flat_map(move |row| {
            let workloads = self.plan.workloads.iter().filter(move |it| self.makes_sense(**it, row.fault));
            workloads.map(move |workload| self.verdict(*workload, row))
        })
    }

    /// The servers are sampled in each run.
    fn makes_sense(&self, workload: Workload, fault: FaultKind) -> bool {
        let has_run = |it: &Workload| *it != Workload::Cluster && self.plan.why_not(*it, fault).is_none();
        if workload == Workload::Cluster {
            self.plan.workloads.iter().any(has_run)
        } else {
            has_run(&workload)
        }
    }

    /// Returns the results of a cell.
    fn results(&self, workload: Workload, row: MatrixRow) -> impl Iterator<Item = &ReportRow> {
        let of_cell =
            self.results.iter().filter(move |(of, result)| *of == row && result.workload == workload);
        of_cell.map(|(_, result)| result)
    }

    /// Returns the worst verdict of a cell's results, or `None` if it has none.
    fn verdict(&self, workload: Workload, row: MatrixRow) -> Option<Verdict> {
        let worst_first = [Verdict::Fail, Verdict::Undecided, Verdict::Void, Verdict::Ok];
        worst_first
            .into_iter()
            .find(|verdict| self.results(workload, row).any(|result| result.verdict == *verdict))
    }
}

impl fmt::Display for Grid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let workloads = &self.plan.workloads;
        let names: Vec<_> = workloads.iter().map(|workload| workload.name()).collect();
        writeln!(f, "| fault | times | {} |\n|---|---|{}", names.join(" | "), "---|".repeat(names.len()))?;
        let runs = || self.plan.rows().flat_map(|row| self.results(Workload::Cluster, row));
        for row in self.plan.rows() {
            let times: usize = self.results(Workload::Cluster, row).map(|result| result.bitten).sum();
            write!(f, "| {row} | {times} |")?;
            for workload in workloads {
                match self.verdict(*workload, row) {
                    Some(verdict) => write!(f, " {verdict} |")?,
                    None if self.makes_sense(*workload, row.fault) => f.write_str(" no result |")?,
                    None => f.write_str(" - |")?,
                }
            }
            writeln!(f)?;
        }
        let count = |verdict| self.cells().filter(|it| *it == verdict).count();
        writeln!(
            f,
            "\n{} cells ok, {} failed, {} undecided, {} void, {} without a result; {} operations in {} runs, of \
             which {} were noisy",
            count(Some(Verdict::Ok)),
            count(Some(Verdict::Fail)),
            count(Some(Verdict::Undecided)),
            count(Some(Verdict::Void)),
            count(None),
            self.results.iter().map(|(_, result)| result.operations).sum::<usize>(),
            runs().count(),
            runs().filter(|result| result.noisy).count(),
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::plan::tests::plan, *};
    use crate::db::LogEngine;

    fn row(workload: &str, fault: &str, verdict: &str) -> (MatrixRow, ReportRow) {
        let row = json!({
            "workload": workload, "fault": fault, "verdict": verdict, "why": "", "seed": 1, "operations": 10,
            "ok": 10, "failed": 0, "unknown": 0, "faults": 3, "bitten": 2, "p99_ms": 1.0,
        });
        (
            MatrixRow { fault: fault.parse().unwrap(), log_engine: LogEngine::Segment },
            serde_json::from_value(row).unwrap(),
        )
    }

    #[test]
    fn a_matrix_is_ok_only_if_each_cell_that_makes_sense_has_that_result() {
        let cells = [
            ("mirror", "pause"),
            ("set", "pause"),
            ("lock", "pause"),
            ("cluster", "pause"),
            ("set", "upgrade"),
            ("lock", "upgrade"),
            ("cluster", "upgrade"),
        ];
        let mut rows = cells.map(|(workload, fault)| row(workload, fault, "ok")).to_vec();
        assert!(Grid::new(plan(), rows.clone()).is_ok());
        assert!(!Grid::new(plan(), rows[1..].to_vec()).is_ok());

        rows[0] = row("cluster", "pause", "void");
        assert_eq!(
            Grid::new(plan(), rows).to_string(),
            "| fault | times | set | lock | mirror | cluster |\n\
             |---|---|---|---|---|---|\n\
             | pause | 4 | ok | ok | no result | void |\n\
             | upgrade | 2 | ok | ok | - | ok |\n\n\
             5 cells ok, 0 failed, 0 undecided, 1 void, 1 without a result; 70 operations in 3 runs, of which 0 \
             were noisy\n"
        );
    }
}
