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
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use parking_lot::Mutex;
use spine_testbed::namespace;

use self::record::{HolderFault, Program, Target, Trial, TrialRecord, name};
use crate::checker::holders::HoldersReport;

/// File with the record, in the directory of a trial.
const RECORD: &str = "trial.json";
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
    fs::create_dir_all(&plan.directory)?;
    let is_missing = |trial: &Trial| !plan.directory.join(trial.to_string()).join(RECORD).exists();
    let waiting = Mutex::new(plan.trials().into_iter().filter(is_missing));
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..plan.jobs {
            scope.spawn(|| {
                while let Some(trial) = next() {
                    done(trial, &run_in_namespaces(plan, trial));
                }
            });
        }
    });
    let report = replay(&plan.directory)?;
    match plan.trials().into_iter().filter(is_missing).count() {
        0 => Ok(report),
        missing => Err(io::Error::other(format!(
            "{missing} trials have no result: repeat them with --directory {}",
            plan.directory.display()
        ))),
    }
}

/// Checks the trials in a directory, and writes the report.
///
/// # Errors
/// A record can't be read, or the report can't be written.
pub fn replay(directory: &Path) -> io::Result<HoldersReport> {
    let mut records: Vec<TrialRecord> = Vec::new();
    for entry in fs::read_dir(directory)? {
        let file = entry?.path().join(RECORD);
        if file.exists() {
            let record = serde_json::from_slice(&fs::read(&file)?);
            records.push(record.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))?);
        }
    }
    let report = HoldersReport::of(&records);
    fs::write(directory.join(REPORT), report.to_string())?;
    Ok(report)
}

fn run_in_namespaces(plan: &HoldersPlan, trial: Trial) -> io::Result<()> {
    let directory = plan.directory.join(trial.to_string());
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    let mut command = Command::new(env::current_exe()?);
    command.args(["holders-trial", "--target", &name(&trial.target), "--fault", &name(&trial.fault)]);
    command.args(["--run", &trial.run.to_string(), "--directory"]).arg(&directory);
    command.args(plan.programs.iter().map(|program| format!("--program={}", name(program))));
    let output = namespace::run(&mut command)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("ended with {}: {}", output.status, said.trim())));
    }
    Ok(())
}
