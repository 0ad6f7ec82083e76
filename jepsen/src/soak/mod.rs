//! Soak: a cluster of the production shape under a steady load, to find leaks.
//!
//! [`setup`] prepares the cluster and fills its bounded histories, [`churn`] is the load, [`sample`] measures
//! the processes, and [`verdict`] judges the samples.

mod churn;
mod login;
mod sample;
mod setup;
mod verdict;
mod watcher;

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

pub use self::verdict::SoakReport;
use self::{
    churn::Churn,
    sample::{Sample, Usage},
};
use crate::{
    db::{Cluster, ClusterSpec, Shape},
    run::describe_binary,
};

/// File with the samples, in the directory of a soak.
pub const SAMPLES: &str = "samples.jsonl";
/// File with the [`SoakRecord`]. An interrupted run has none.
const RECORD: &str = "soak.json";
const SAMPLE_EVERY: Duration = Duration::from_secs(5);

/// Facts about a run that has ended.
#[derive(Debug, Serialize, Deserialize)]
struct SoakRecord {
    /// Path of the binary under test, and a checksum of its bytes.
    binary: String,
    /// Processes that ended or panicked, and problems of agents.
    incidents: Vec<String>,
}

/// Carries out a soak, judges it, and writes all records. The process must be in its own namespaces.
///
/// # Errors
/// The harness itself failed, or the cluster did not start. The run then proves nothing.
pub fn run(binary: &Path, directory: &Path, time: Duration) -> io::Result<SoakReport> {
    let mut record = SoakRecord { binary: describe_binary(binary)?, incidents: Vec::new() };
    let mut cluster = Cluster::start(&ClusterSpec {
        binary: binary.to_owned(),
        shape: Shape::Production,
        nodes: 3,
        settings: setup::SETTINGS,
        directory: directory.to_owned(),
        ..ClusterSpec::default()
    })?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let failures = File::create_new(directory.join("failures.log"))?;
    let churn = Arc::new(runtime.block_on(Churn::new(&cluster.endpoints(), failures))?);
    let prepared = runtime.block_on(setup::prepare(&churn));
    prepared.map_err(|failure| io::Error::other(format!("the setup failed: {}", failure.into_text())))?;
    churn.start(runtime.handle());
    runtime.spawn(setup::fill_last_lists(Arc::clone(&churn)));

    let mut file = File::create_new(directory.join(SAMPLES))?;
    let start = Instant::now();
    let mut seconds = 0;
    while seconds < time.as_secs() && record.incidents.is_empty() {
        thread::sleep(SAMPLE_EVERY);
        seconds = start.elapsed().as_secs();
        let mut sample = Sample { seconds, rounds: churn.rounds(), ..Sample::default() };
        let servers = cluster.nodes().into_iter().map(|node| cluster.server(node));
        let servers = servers.map(|server| (server.endpoint(), server.process(), server.data()));
        let agents = cluster.agents().iter().map(|agent| (&agent.endpoint, &agent.process, &*agent.data));
        for (endpoint, process, data) in servers.chain(agents) {
            match Usage::of(process, data) {
                Ok(usage) => drop(sample.usage.insert(endpoint.name.clone(), usage)),
                Err(error) => record.incidents.push(format!("{} can't be measured: {error}", endpoint.name)),
            }
        }
        // One write for each line, so that a replay during the run reads only whole ones.
        file.write_all((serde_json::to_string(&sample)? + "\n").as_bytes())?;
    }
    runtime.shutdown_background();

    record.incidents.extend(cluster.problems_of_agents());
    record.incidents.extend(cluster.unexpected_failures()?);
    fs::write(directory.join(RECORD), serde_json::to_vec_pretty(&record)?)?;
    cluster.stop()?;
    let report = replay(directory)?;
    if report.is_ok() {
        cluster.nodes().into_iter().try_for_each(|node| cluster.server(node).wipe())?;
        cluster.agents().iter().try_for_each(|agent| fs::remove_dir_all(&agent.data))?;
    }
    Ok(report)
}

/// Judges the samples of a soak, and writes the report.
///
/// # Errors
/// A file in the directory can't be read or written.
pub fn replay(directory: &Path) -> io::Result<SoakReport> {
    let lines = fs::read_to_string(directory.join(SAMPLES))?;
    let samples = lines.lines().map(serde_json::from_str).collect::<Result<Vec<Sample>, _>>()?;
    let record: Option<SoakRecord> = match fs::read(directory.join(RECORD)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(serde_json::from_slice(&read?)?),
    };
    let report = verdict::judge(&samples, record.as_ref().map(|record| &record.incidents[..]));
    fs::write(directory.join("report.txt"), report.to_string())?;
    Ok(report)
}
