//! Every workload under every fault. [`plan`] says which runs that takes, and [`grid`] shows their verdicts.
//!
//! Each run has its own process, namespaces and directory, so that no run affects another.

mod grid;
mod plan;

use std::{
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use parking_lot::Mutex;

pub use self::{
    grid::Grid,
    plan::{MatrixPlan, MatrixRow, MatrixRun},
};
use crate::{
    report::ReportRow,
    run::{Error, RunRecord, describe_binary},
};

/// File of a run with its arguments, by which a later matrix recognizes the same run.
const ARGUMENTS: &str = "arguments.txt";

/// Carries out the runs whose results `directory` lacks, `jobs` at a time, and writes `matrix.md` there.
/// `tell` gets the result of each run. A run that can't be carried out leaves its cells empty.
///
/// # Errors
/// The directory can't be written, or the binary can't be read.
pub fn run(
    plan: &MatrixPlan,
    binary: &Path,
    directory: &Path,
    jobs: u8,
    tell: impl Fn(&Result<Vec<ReportRow>, Error>) + Sync,
) -> io::Result<Grid> {
    fs::create_dir_all(directory)?;
    let binary = describe_binary(binary)?;
    let (waiting, rows) = (Mutex::new(plan.runs().into_iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(run) = next() {
                    let result = run.result(&binary, &directory.join(&run.name));
                    tell(&result);
                    rows.lock().extend(result.into_iter().flatten().map(|result| (run.row, result)));
                }
            });
        }
    });
    let grid = Grid::new(plan.clone(), rows.into_inner());
    fs::write(directory.join("matrix.md"), grid.to_string())?;
    Ok(grid)
}

impl MatrixRun {
    /// Returns the results. Starts the run only if the directory has none of the same binary and arguments.
    fn result(&self, binary: &str, directory: &Path) -> Result<Vec<ReportRow>, Error> {
        if let Some(rows) = self.stored_results(binary, directory) {
            return Ok(rows);
        }
        if directory.exists() {
            // The directory of another or an interrupted run may contain traces of an error.
            fs::rename(directory, free_name(directory))?;
        }
        let path = directory.with_extension("out");
        let output = File::create(&path)?;
        let mut run = Command::new(env::current_exe()?);
        run.arg("run").args(&self.arguments).arg("--directory").arg(directory);
        let status = run.stdout(output.try_clone()?).stderr(output).status()?;
        if directory.exists() {
            fs::write(directory.join(ARGUMENTS), self.arguments.join(" "))?;
        }
        self.stored_results(binary, directory).ok_or_else(|| {
            let why =
                format!("the run {} ended with {status} and no result: see {}", self.name, path.display());
            io::Error::other(why).into()
        })
    }

    fn stored_results(&self, binary: &str, directory: &Path) -> Option<Vec<ReportRow>> {
        let arguments = fs::read_to_string(directory.join(ARGUMENTS)).ok()?;
        let record: RunRecord = serde_json::from_slice(&fs::read(directory.join("run.json")).ok()?).ok()?;
        let is_same = record.binary == binary && arguments == self.arguments.join(" ");
        (is_same && !record.rows.is_empty()).then_some(record.rows)
    }
}

fn free_name(directory: &Path) -> PathBuf {
    let mut names = (1..u32::MAX).map(|number| directory.with_extension(number.to_string()));
    names.find(|name| !name.exists()).expect("a disk has fewer directories")
}
