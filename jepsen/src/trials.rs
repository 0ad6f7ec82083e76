//! Runs that consist of trials. Each trial has a process in its own namespaces, and a folder with its record.

use std::{env, fmt::Display, fs, io, path::Path, process::Command, thread};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use spine_testbed::namespace;

/// File with the record, in the folder of a trial.
const RECORD: &str = "trial.json";

/// Carries out the trials that have no record in `directory` yet, `jobs` at a time. `arguments` gives the command of this
/// program for a trial, without `--directory`. `done` gets each trial with its result.
///
/// # Errors
/// A trial could not be carried out. The others are kept.
pub(crate) fn run<T: Copy + Display + Send + Sync>(
    trials: &[T],
    directory: &Path,
    jobs: u8,
    arguments: impl Fn(T) -> Vec<String> + Sync,
    done: impl Fn(T, &io::Result<()>) + Sync,
) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let is_missing = |trial: &T| !directory.join(trial.to_string()).join(RECORD).exists();
    let waiting = Mutex::new(trials.iter().copied().filter(is_missing));
    let next = || waiting.lock().next();
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(trial) = next() {
                    done(trial, &run_in_namespaces(&arguments(trial), &directory.join(trial.to_string())));
                }
            });
        }
    });
    match trials.iter().copied().filter(is_missing).count() {
        0 => Ok(()),
        missing => Err(io::Error::other(format!(
            "{missing} trials have no result: repeat them with --directory {}",
            directory.display()
        ))),
    }
}

/// Writes the record of a trial to its folder.
pub(crate) fn write(folder: &Path, record: &impl Serialize) -> io::Result<()> {
    fs::write(folder.join(RECORD), serde_json::to_vec(record)?)
}

/// Reads the records of all trials in a directory.
pub(crate) fn records<R: DeserializeOwned>(directory: &Path) -> io::Result<Vec<R>> {
    let mut records = Vec::new();
    for entry in fs::read_dir(directory)? {
        let file = entry?.path().join(RECORD);
        if file.exists() {
            let record = serde_json::from_slice(&fs::read(&file)?);
            records.push(record.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))?);
        }
    }
    Ok(records)
}

fn run_in_namespaces(arguments: &[String], folder: &Path) -> io::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    let output =
        namespace::run(Command::new(env::current_exe()?).args(arguments).arg("--directory").arg(folder))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("ended with {}: {}", output.status, said.trim())));
    }
    Ok(())
}
