//! Workload `holders`: real programs contend for locks under faults, on Spine and on its peers.
//!
//! A [`trial`] has one fault, a new cluster and a process of its own. [`fleet`] has its servers and agents,
//! [`programs`] the contenders, and [`nemesis`] the faults. The holders note their [`actions`], from which the
//! trial writes its [`record`]. The checker is [`crate::checker::holders`].

pub mod actions;
mod fleet;
mod nemesis;
mod programs;
pub mod record;
pub mod trial;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use self::record::{HolderFault, Program, Target, Trial, TrialRecord, name};
use crate::{checker::holders::HoldersReport, trials};

/// File with the report, in the directory of all trials.
pub const REPORT: &str = "holders.md";

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct HoldersPlan {
    /// Registries.
    pub targets: Vec<Target>,
    /// Faults. Each has its own trials.
    pub faults: Vec<HolderFault>,
    /// Programs, which contend side by side in each trial.
    pub programs: Vec<Program>,
    /// Trials for each registry and fault.
    pub runs: u8,
    /// Trials at a time.
    pub jobs: u8,
    /// Directory with a folder for each trial.
    pub directory: PathBuf,
}

impl HoldersPlan {
    /// Returns the trials that have a contest.
    pub fn trials(&self) -> Vec<Trial> {
        let mut trials = Vec::new();
        for run in 1..=self.runs {
            for &fault in &self.faults {
                trials.extend(self.targets.iter().map(|&target| Trial { target, fault, run }));
            }
        }
        trials.retain(|trial| !trial.contests(&self.programs).is_empty());
        trials
    }
}

/// Carries out the trials that the directory lacks, and checks all that it then has. `done` gets each trial
/// with its result.
///
/// # Errors
/// A trial could not be carried out. The others are kept.
pub fn run(plan: &HoldersPlan, done: impl Fn(Trial, &io::Result<()>) + Sync) -> io::Result<HoldersReport> {
    let arguments = |trial: Trial| {
        let mut arguments = vec![
            "holders-trial".to_owned(),
            format!("--target={}", name(&trial.target)),
            format!("--fault={}", name(&trial.fault)),
            format!("--run={}", trial.run),
        ];
        arguments.extend(plan.programs.iter().map(|program| format!("--program={}", name(program))));
        arguments
    };
    let outcome = trials::run(&plan.trials(), &plan.directory, plan.jobs, arguments, done);
    let report = replay(&plan.directory)?;
    outcome.map(|()| report)
}

/// Checks the trials in a directory, and writes the report.
///
/// # Errors
/// A record can't be read, or the report can't be written.
pub fn replay(directory: &Path) -> io::Result<HoldersReport> {
    let records: Vec<TrialRecord> = trials::records(directory)?;
    let report = HoldersReport::of(&records);
    fs::write(directory.join(REPORT), report.to_string())?;
    Ok(report)
}
