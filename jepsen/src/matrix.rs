//! Matrix of runs, one after another. Each has its own process, namespaces and directory, so that no run
//! affects the next.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    report::ReportRow,
    run::{Error, RunRecord, describe_binary},
};

/// Run that belongs to a matrix.
#[derive(Clone, Debug)]
pub struct MatrixRun {
    /// Directory of the run.
    pub directory: PathBuf,
    /// Arguments of `spine-jepsen run`, without the directory.
    pub arguments: Vec<String>,
}

impl MatrixRun {
    /// Returns the results. Starts the run only if the directory has no results of the same binary.
    ///
    /// # Errors
    /// The run could not be carried out.
    pub fn result(&self, binary: &Path) -> Result<Vec<ReportRow>, Error> {
        if let Some(rows) = self.stored_results(binary)? {
            return Ok(rows);
        }
        if self.directory.exists() {
            // The directory is that of another binary or of an interrupted run. It is kept under another
            // name, because it may contain traces of an error.
            fs::rename(&self.directory, self.free_name())?;
        }
        let mut run = Command::new(env::current_exe()?);
        run.arg("run").args(&self.arguments).arg("--directory").arg(&self.directory);
        let status = run.status()?;
        self.stored_results(binary)?.ok_or_else(|| {
            let directory = self.directory.display();
            Error::Io(io::Error::other(format!("the run of {directory} ended with {status}")))
        })
    }

    /// Returns the results in the directory, if a run with this binary has ended there.
    fn stored_results(&self, binary: &Path) -> Result<Option<Vec<ReportRow>>, Error> {
        let path = self.directory.join("run.json");
        if !path.exists() {
            return Ok(None);
        }
        let record = serde_json::from_slice(&fs::read(&path)?);
        let record: RunRecord = record.map_err(|error| Error::Json { path, error })?;
        let is_of_this = record.binary == describe_binary(binary)? && !record.rows.is_empty();
        Ok(is_of_this.then_some(record.rows))
    }

    fn free_name(&self) -> PathBuf {
        let name = |number: u32| {
            let mut name = self.directory.clone().into_os_string();
            name.push(format!(".{number}"));
            PathBuf::from(name)
        };
        (1..u32::MAX).map(name).find(|name| !name.exists()).unwrap_or_else(|| name(0))
    }
}
