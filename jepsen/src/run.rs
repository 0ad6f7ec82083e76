//! Runs workloads and faults on a cluster, and checks the records of the run. The records can be checked
//! again later, without a cluster.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    checker::{self, CheckContext},
    clock::Clock,
    db::{self, AGENTS, Cluster, ClusterSpec, LogEngine, Shape, etcd},
    endpoint::Endpoints,
    fault::Fault,
    history::{Dialect, History, Observation, ReadError, Recorder, Workload},
    load::LoadSampler,
    nemesis::{Nemesis, Stop as StopFaults},
    net::Node,
    report::{self, ReportRow, RunConditions},
    schedule::{FaultKind, Schedule},
    workload::{self, Context, Migration, RunningWorkload, Sidecars},
};

/// Time for which the clients continue after the last fault: the cluster must recover, and the history must
/// show that.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
/// Time limit at the end of a run for all servers to catch up, and again for their contents to become equal.
const CAUGHT_UP_WITHIN: Duration = Duration::from_mins(1);

/// Factor for all time limits of a run on an overloaded machine. The rows of such a run are marked.
pub(crate) const OVERLOAD_FACTOR: u32 = 2;

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// Workloads, which all run at the same time.
    pub workloads: BTreeSet<Workload>,
    /// Dialects of the workloads on keys; at least one.
    pub dialects: Vec<Dialect>,
    /// Kinds of faults to inject.
    pub faults: Vec<FaultKind>,
    /// True if two of them are active at a time.
    pub pairs: bool,
    /// Setup of the cluster.
    pub shape: Shape,
    /// Engine of the servers' logs.
    pub log_engine: LogEngine,
    /// Number of servers.
    pub nodes: u8,
    /// Time in which faults are injected.
    pub time: Duration,
    /// Operations per second of each workload.
    pub rate: u32,
    /// Seed of the fault schedule and of the clients' operations.
    pub seed: u64,
    /// Directory for all records. It must not exist yet.
    pub directory: PathBuf,
    /// Running cluster to use instead of starting one. It excludes faults.
    pub attached: Option<Endpoints>,
    /// The binary under test.
    pub binary: PathBuf,
    /// True if flushes do nothing: a planted defect that power cuts must reveal.
    pub without_flushes: bool,
}

impl RunPlan {
    /// Draws the faults.
    pub fn schedule(&self) -> Schedule {
        let draw = if self.pairs { Schedule::draw_pairs } else { Schedule::draw };
        draw(self.seed, &self.faults, self.nodes, self.time)
    }
}

/// Content of `run.json`: the parameters of a run, and its results.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunRecord {
    /// Fault kinds, seed and machine load.
    #[serde(flatten)]
    pub asked: RunConditions,
    /// The workloads.
    pub workloads: Vec<Workload>,
    /// Dialects of the workloads on keys.
    #[serde(default)]
    pub dialects: Vec<Dialect>,
    /// Setup of the cluster.
    #[serde(default)]
    pub shape: Shape,
    /// Engine of the servers' logs.
    #[serde(default)]
    pub log_engine: LogEngine,
    /// Number of servers.
    pub nodes: u8,
    /// Time in which faults were injected, in seconds.
    pub time_s: f64,
    /// Operations per second of each workload.
    pub rate: u32,
    /// Path of the binary under test, and a checksum of its bytes.
    pub binary: String,
    /// The planned faults.
    pub schedule: Vec<String>,
    /// Failures that no fault explains, as the nemesis saw them. Each of them breaks a promise.
    pub incidents: Vec<String>,
    /// The results.
    pub rows: Vec<ReportRow>,
}

/// Error because of which there is no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file, process or other resource of the harness failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The history can't be read.
    #[error("{0}")]
    History(#[from] ReadError),
    /// A file in the directory of the run has another format than expected.
    #[error("{path}: {error}")]
    Json {
        /// Path of the file.
        path: PathBuf,
        /// The error.
        error: serde_json::Error,
    },
    /// A client of the harness panicked.
    #[error("a client failed: {0}")]
    Client(String),
}

/// Carries out a run, checks it, and writes all records.
///
/// # Errors
/// The harness itself failed, or the cluster did not start. The run then proves nothing.
pub fn run(plan: &RunPlan) -> Result<Vec<ReportRow>, Error> {
    check_workloads(plan).map_err(io::Error::other)?;
    fs::create_dir_all(&plan.directory)?;
    let schedule = plan.schedule();
    let mut record = RunRecord {
        asked: RunConditions {
            faults: plan.faults.iter().map(ToString::to_string).collect(),
            seed: plan.seed,
            noise: None,
        },
        workloads: plan.workloads.iter().copied().collect(),
        dialects: plan.dialects.clone(),
        shape: plan.shape,
        log_engine: plan.log_engine,
        nodes: plan.nodes,
        time_s: plan.time.as_secs_f64(),
        rate: plan.rate,
        binary: describe_binary(&plan.binary)?,
        schedule: schedule.steps.iter().map(ToString::to_string).collect(),
        ..RunRecord::default()
    };
    write_record(&plan.directory, &record)?;
    let mut cluster = match plan.attached {
        Some(_) => None,
        None => Some(Cluster::start(&spec(plan)?)?),
    };
    let endpoints = match (&plan.attached, &cluster) {
        (Some(endpoints), _) => endpoints.clone(),
        (None, Some(cluster)) => cluster.endpoints(),
        (None, None) => unreachable!("a run without a cluster is attached to one"),
    };
    let load = LoadSampler::watch(&plan.directory.join("metrics.jsonl"))?;
    record.incidents = run_workloads(plan, &schedule, cluster.as_mut(), endpoints)?;
    record.asked.noise = load.end()?;
    if let Some(mut cluster) = cluster {
        record.incidents.extend(cluster.problems_of_agents());
        record.incidents.extend(cluster.unexpected_failures()?);
        cluster.stop()?;
    }
    write_record(&plan.directory, &record)?;
    let rows = check_records(&plan.directory, record)?;
    if report::all_ok(&rows) && plan.attached.is_none() {
        remove_data(plan)?;
    }
    Ok(rows)
}

/// Refuses workloads that can't run in the shape of the plan, or with each other.
fn check_workloads(plan: &RunPlan) -> Result<(), String> {
    let has = |workload| plan.workloads.contains(&workload);
    let secure = [Workload::Secrets, Workload::Tenants].into_iter().find(|workload| has(*workload));
    if let Some(workload) = secure.filter(|_| plan.shape != Shape::Production) {
        return Err(format!("the workload {workload} needs a secure cluster: add --shape production"));
    }
    if has(Workload::Secrets) && has(Workload::Backup) {
        return Err("backup restores with the sealing key that secrets replaces: run them apart".to_owned());
    }
    Ok(())
}

/// Removes the servers' data and the snapshots. They are large, and of use only if something went wrong. Logs
/// and histories stay.
fn remove_data(plan: &RunPlan) -> io::Result<()> {
    for folder in
        AGENTS.iter().chain([&workload::BACKUPS, &workload::OLD_DATA]).map(|name| plan.directory.join(name))
    {
        if folder.exists() {
            fs::remove_dir_all(folder)?;
        }
    }
    let guests = u8::from(plan.faults.contains(&FaultKind::Membership));
    for node in Node::first(plan.nodes + guests) {
        for entry in fs::read_dir(plan.directory.join(node.to_string()))? {
            let entry = entry?;
            let removed = if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())
            } else {
                fs::remove_file(entry.path())
            };
            match removed {
                // The directory is the mount point of a disk until the run's namespaces end. Its content has
                // been removed.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                removed => removed?,
            }
        }
    }
    Ok(())
}

/// Checks the records of an earlier run again.
///
/// # Errors
/// A file in the directory can't be read.
pub fn replay(directory: &Path) -> Result<Vec<ReportRow>, Error> {
    let path = directory.join("run.json");
    let record = serde_json::from_reader(BufReader::new(File::open(&path)?));
    let record = record.map_err(|error| Error::Json { path, error })?;
    check_records(directory, record)
}

fn spec(plan: &RunPlan) -> io::Result<ClusterSpec> {
    Ok(ClusterSpec {
        binary: plan.binary.clone(),
        old_binary: plan.faults.contains(&FaultKind::Upgrade).then(db::old_binary).transpose()?,
        shape: plan.shape,
        nodes: plan.nodes,
        own_disks: plan.faults.iter().any(|kind| kind.needs_disks()) || plan.without_flushes,
        own_clocks: plan.faults.iter().any(|kind| kind.needs_clocks()),
        changes: plan.faults.contains(&FaultKind::Membership),
        governed: plan.workloads.contains(&Workload::Revocation)
            || plan.workloads.contains(&Workload::Mirror),
        sealed: plan.workloads.contains(&Workload::Mesh),
        https: false,
        without_flushes: plan.without_flushes,
        settings: plan.log_engine.settings(),
        directory: plan.directory.clone(),
        seed: plan.seed,
    })
}

/// Runs the clients and the faults, until both have ended and the cluster has recovered or used up its time.
/// Returns the incidents of the nemesis.
fn run_workloads(
    plan: &RunPlan,
    schedule: &Schedule,
    cluster: Option<&mut Cluster>,
    endpoints: Endpoints,
) -> Result<Vec<String>, Error> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let has_mirror = plan.workloads.contains(&Workload::Mirror);
    let migration = has_mirror.then(|| Migration::start(&endpoints.nodes, plan.seed, &plan.directory));
    let migration = migration.map(|start| runtime.block_on(start)).transpose()?;
    // The sidecars must serve before the time of the faults begins.
    let has_mesh = plan.workloads.contains(&Workload::Mesh);
    let sidecars = has_mesh.then(|| runtime.block_on(Sidecars::start(&endpoints, &plan.directory)));
    let sidecars = sidecars.transpose()?;
    if plan.workloads.contains(&Workload::Tenants) {
        runtime.block_on(workload::create_tenants(&endpoints))?;
    }
    let clock = Clock::start();
    let recorder = Recorder::create(&plan.directory.join("history.jsonl"), clock)?;
    let (context, stop) =
        Context::new(recorder.clone(), endpoints, &plan.dialects, plan.rate, plan.seed, &plan.directory);
    let context = context.with_sidecars(sidecars).with_migration(migration).with_shape(plan.shape);
    let context = context.with_upgrade(plan.faults.contains(&FaultKind::Upgrade));
    let workloads = plan.workloads.iter().copied().chain([Workload::Cluster]);
    let running: Vec<RunningWorkload> = {
        let _inside = runtime.enter();
        workloads.map(|workload| workload::start(workload, &context)).collect()
    };
    let mut faults = FaultsFile::create(&plan.directory)?;
    let mut incidents = Vec::new();
    if let Some(cluster) = cluster {
        let mut nemesis = Nemesis::new(cluster, clock);
        if plan.workloads.contains(&Workload::Secrets) {
            nemesis.rotate_sealing_key(recorder.clone());
        }
        let played = nemesis.play(schedule, &StopFaults::default(), |fault| faults.record(fault));
        incidents = nemesis.incidents();
        played?;
    }
    faults.end()?;
    wait_until(clock, plan.time);
    recorder.saw(Workload::Cluster, "", Observation::FaultsOver);
    let recovered_by = clock.now().since(crate::clock::Micros(0)) + RECOVERY_TIME;
    wait_until(clock, recovered_by);
    stop.now();
    let finished: Result<(), String> = runtime.block_on(async {
        workload::await_caught_up(&context, CAUGHT_UP_WITHIN).await;
        for running in running {
            running.finish().await?;
        }
        workload::await_same_content(&context, CAUGHT_UP_WITHIN).await;
        Ok(())
    });
    recorder.flush()?;
    finished.map_err(Error::Client)?;
    Ok(incidents)
}

/// Waits for a time of the run. The main thread has nothing else to do: the clients run on the runtime's
/// threads, and the nemesis has ended.
fn wait_until(clock: Clock, moment: Duration) {
    let passed = clock.now().since(crate::clock::Micros(0));
    thread::sleep(moment.saturating_sub(passed));
}

/// Reads the records of a run, checks them, and writes the report.
pub(crate) fn check_records(directory: &Path, mut record: RunRecord) -> Result<Vec<ReportRow>, Error> {
    let histories = History::read(&directory.join("history.jsonl"))?;
    let faults = read_faults(&directory.join("faults.jsonl"))?;
    let context = CheckContext {
        faults: &faults,
        time_factor: if record.asked.noise.is_some() { OVERLOAD_FACTOR } else { 1 },
    };
    let mut findings = checker::check(&histories, context);
    if record.shape == Shape::Etcd {
        for found in findings.values_mut() {
            found.ignore(|rule| etcd::NOT_PROMISED.contains(&rule));
        }
    }
    let has_hosts = record.workloads.contains(&Workload::Hosts);
    let cluster = findings.entry(if has_hosts { Workload::Hosts } else { Workload::Cluster }).or_default();
    for incident in &record.incidents {
        cluster.violation("incident", incident.clone());
    }
    record.rows = report::rows(&record.asked, &histories, &faults, &findings);
    write_record(directory, &record)?;
    let page = report::page(&record.rows, &faults, &findings, &notes(&record));
    fs::write(directory.join("report.md"), page)?;
    Ok(record.rows)
}

fn notes(record: &RunRecord) -> Vec<String> {
    let mut notes = vec![format!(
        "shape {}, {} nodes, {} s, {} operations a second, dialects {}; binary {}",
        record.shape,
        record.nodes,
        record.time_s,
        record.rate,
        Dialect::list(&record.dialects),
        record.binary
    )];
    notes.extend(record.asked.noise.iter().map(|noise| format!("noisy: {noise}")));
    notes
}

fn write_record(directory: &Path, record: &RunRecord) -> Result<(), Error> {
    let path = directory.join("run.json");
    let json =
        serde_json::to_vec_pretty(record).map_err(|error| Error::Json { path: path.clone(), error })?;
    Ok(fs::write(path, json)?)
}

/// Writer for `faults.jsonl`. It keeps its first error until the end of the run.
pub(crate) struct FaultsFile {
    file: File,
    broken: Option<io::Error>,
}

impl FaultsFile {
    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        let file = File::create_new(directory.join("faults.jsonl"))?;
        Ok(Self { file, broken: None })
    }

    pub(crate) fn record(&mut self, fault: &Fault) {
        let line = serde_json::to_string(fault).map_err(io::Error::from);
        if let Err(error) = line.and_then(|line| writeln!(self.file, "{line}")) {
            self.broken.get_or_insert(error);
        }
    }

    pub(crate) fn end(self) -> io::Result<()> {
        self.broken.map_or(Ok(()), Err)
    }
}

fn read_faults(path: &Path) -> Result<Vec<Fault>, Error> {
    let mut faults = Vec::new();
    for line in BufReader::new(File::open(path)?).lines() {
        let fault = serde_json::from_str(&line?);
        faults.push(fault.map_err(|error| Error::Json { path: path.to_owned(), error })?);
    }
    Ok(faults)
}

/// Describes the binary under test by its path and a checksum, which differs between builds.
///
/// # Errors
/// The file can't be read.
pub fn describe_binary(path: &Path) -> io::Result<String> {
    use std::hash::{DefaultHasher, Hasher};
    let mut hasher = DefaultHasher::new();
    hasher.write(&fs::read(path)?);
    Ok(format!("{} {:016x}", path.display(), hasher.finish()))
}
