//! Cells of a matrix, and the runs that fill them.

use std::fmt;

use crate::{
    db::{LogEngine, Shape, etcd},
    history::Workload,
    schedule::FaultKind,
};

/// Workloads that run apart from the others. The restarts of `secrets` would excuse the time limits of those.
const APART: [Workload; 3] = [Workload::Mirror, Workload::Secrets, Workload::Tenants];

/// Parameters of a matrix.
#[derive(Clone, Debug)]
pub struct MatrixPlan {
    /// Its columns.
    pub workloads: Vec<Workload>,
    /// Faults of its rows.
    pub faults: Vec<FaultKind>,
    /// Setup of the clusters.
    pub shape: Shape,
    /// Engine of the servers' logs. `None`: the default one, and further rows with sled.
    pub log_engine: Option<LogEngine>,
    /// True if the workloads share runs as far as they can.
    pub together: bool,
    /// Seed of the first kind of fault. Each further kind has the next one.
    pub seed: u64,
    /// Further arguments of `spine-jepsen run`.
    pub options: Vec<String>,
}

/// Row of a matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatrixRow {
    /// Kind of its faults.
    pub fault: FaultKind,
    /// Engine of the servers' logs.
    pub log_engine: LogEngine,
}

impl fmt::Display for MatrixRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.log_engine {
            LogEngine::Segment => write!(f, "{}", self.fault),
            LogEngine::Sled => write!(f, "{}-sled", self.fault),
        }
    }
}

/// Run that belongs to a matrix.
#[derive(Clone, Debug)]
pub struct MatrixRun {
    /// Row whose cells it fills.
    pub row: MatrixRow,
    /// Name of its directory.
    pub name: String,
    /// Arguments of `spine-jepsen run`, without the directory.
    pub arguments: Vec<String>,
}

impl MatrixPlan {
    /// Returns its rows.
    pub fn rows(&self) -> impl Iterator<Item = MatrixRow> {
        let log_engine = self.log_engine.unwrap_or_default();
        let adds_sled = self.log_engine.is_none() && self.shape != Shape::Etcd;
        let with_sled = self.faults.iter().filter(move |fault| adds_sled && fault.tests_log());
        let rows = self.faults.iter().map(move |&fault| MatrixRow { fault, log_engine });
        rows.chain(with_sled.map(|&fault| MatrixRow { fault, log_engine: LogEngine::Sled }))
    }

    /// Returns the reason why a cell makes no sense, or `None` if it must be ok.
    pub fn why_not(&self, workload: Workload, fault: FaultKind) -> Option<&'static str> {
        match (self.shape, workload) {
            (Shape::Etcd, _) if !etcd::WORKLOADS.contains(&workload) || !etcd::FAULTS.contains(&fault) => {
                Some("etcd lacks what the workload or the fault needs")
            }
            (Shape::Plain, Workload::Secrets | Workload::Tenants) => {
                Some("the workload needs a cluster from `spine init`")
            }
            (_, Workload::Mirror) if fault == FaultKind::Upgrade => {
                Some("the mirror is upgraded after the servers")
            }
            _ => None,
        }
    }

    /// Returns the cells that make no sense, with the reasons.
    pub fn left_out(&self) -> impl Iterator<Item = (Workload, FaultKind, &'static str)> {
        self.faults.iter().flat_map(move |fault| {
            let cell = move |workload: &Workload| Some((*workload, *fault, self.why_not(*workload, *fault)?));
            self.workloads.iter().filter_map(cell)
        })
    }

    /// Returns the runs for all other cells.
    pub fn runs(&self) -> Vec<MatrixRun> {
        let mut runs = Vec::new();
        for row in self.rows() {
            let workloads =
                self.workloads.iter().copied().filter(|it| self.why_not(*it, row.fault).is_none());
            let groups: Vec<Vec<Workload>> = if self.together {
                let (apart, others) = workloads.partition(|workload| APART.contains(workload));
                vec![others, apart]
            } else {
                workloads.map(|workload| vec![workload]).collect()
            };
            runs.extend(groups.iter().filter(|group| !group.is_empty()).map(|group| self.run(group, row)));
        }
        runs
    }

    fn run(&self, workloads: &[Workload], row: MatrixRow) -> MatrixRun {
        let names: Vec<_> = workloads.iter().map(|workload| workload.name()).collect();
        let arguments = [
            format!("--workload={}", names.join(",")),
            format!("--fault={}", row.fault),
            format!("--log-engine={}", row.log_engine),
            format!("--shape={}", self.shape),
            // The seed also decides whether the mirror copies from Consul or from etcd.
            format!("--seed={}", self.seed.wrapping_add(row.fault as u64)),
        ];
        MatrixRun {
            row,
            name: format!("{row}-{}", names[0]),
            arguments: arguments.into_iter().chain(self.options.iter().cloned()).collect(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::matrix) fn plan() -> MatrixPlan {
        MatrixPlan {
            workloads: vec![Workload::Set, Workload::Lock, Workload::Mirror],
            faults: vec![FaultKind::Pause, FaultKind::Upgrade],
            shape: Shape::Production,
            log_engine: None,
            together: true,
            seed: 10,
            options: vec!["--time=1m".to_owned()],
        }
    }

    #[test]
    fn each_cell_that_makes_sense_is_in_one_run() {
        let names = |plan: MatrixPlan| plan.runs().into_iter().map(|run| run.name).collect::<Vec<_>>();
        assert_eq!(names(plan()), ["pause-set", "pause-mirror", "upgrade-set"]);
        assert_eq!(
            names(MatrixPlan { together: false, ..plan() }),
            ["pause-set", "pause-lock", "pause-mirror", "upgrade-set", "upgrade-lock"]
        );
        let runs = plan().runs();
        assert_eq!(
            runs[0].arguments.join(" "),
            "--workload=set,lock --fault=pause --log-engine=segment --shape=production --seed=11 --time=1m"
        );
    }

    #[test]
    fn faults_that_test_a_log_also_run_with_sled() {
        let rows = |log_engine, shape| {
            let plan =
                MatrixPlan { faults: vec![FaultKind::Kill, FaultKind::Pause], log_engine, shape, ..plan() };
            plan.rows().map(|row| row.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(rows(None, Shape::Production), ["kill", "pause", "kill-sled"]);
        assert_eq!(rows(None, Shape::Etcd), ["kill", "pause"]);
        assert_eq!(rows(Some(LogEngine::Segment), Shape::Plain), ["kill", "pause"]);
        assert_eq!(rows(Some(LogEngine::Sled), Shape::Plain), ["kill-sled", "pause-sled"]);
    }
}
