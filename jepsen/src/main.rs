//! Command line of the harness, `spine-jepsen`.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for people at a terminal")]

use std::{
    collections::BTreeSet,
    error::Error,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, SystemTime},
};

use clap::{Args, Parser, Subcommand, ValueEnum};
use spine_jepsen::{
    access::Access,
    checker::{holders::HoldersReport, truth::TruthReport},
    db::{self, LogEngine, Shape},
    doctor,
    endpoint::{Endpoint, Endpoints},
    history::{Dialect, Workload},
    holders::{
        self, HoldersPlan,
        record::{HolderFault, Program, Target, Trial},
    },
    hosts::{self, HostFault, HostsPlan},
    links::{self, LinkFault, LinksPlan},
    matrix::{self, Grid, MatrixPlan},
    operate::{self, Defect, OperatePlan, OperateReport, Step, Task},
    report,
    run::{self, RunPlan},
    schedule::{FaultKind, Schedule},
    self_test, soak,
    truth::{self, TruthPlan, week::Event},
};
use spine_testbed::namespace;

/// Inject faults into a cluster of real servers, and check that it keeps its promises
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster, run workloads and faults on it, and check the recorded history
    Run(Run),
    /// Run services on ten hosts with agents under faults, and check which instances are listed
    Hosts(Hosts),
    /// Let real programs contend for locks under faults, on Spine, Consul and etcd, and compare them
    Holders(Holders),
    /// One trial of `holders`, which starts this command
    #[command(hide = true)]
    HoldersTrial {
        #[command(flatten)]
        trial: Trial,
        #[arg(long)]
        program: Vec<Program>,
        #[arg(long)]
        directory: PathBuf,
    },
    /// Hold a lock of the Rust client, as a program of `holders`
    #[command(hide = true)]
    Hold { actions: PathBuf, lock: String, addresses: String },
    /// Play the events of an ordinary week on Spine and Consul, and count the seconds of wrong lookups
    Truth(Truth),
    /// One trial of `truth`, which starts this command
    #[command(hide = true)]
    TruthTrial {
        #[command(flatten)]
        trial: truth::record::Trial,
        #[arg(long)]
        event: Vec<Event>,
        #[arg(long)]
        directory: PathBuf,
    },
    /// Type sequences of the manual's tasks on a secure cluster, and check what the commands have promised
    Operate(Operate),
    /// Break two linked clusters and the network between them, and check the copy and the failover
    Links(Links),
    /// Run a cluster under a steady load with ever new names, and check that it leaks nothing
    Soak(Soak),
    /// Check the history of an earlier run again, without a cluster
    Replay {
        /// Directory of the run
        directory: PathBuf,
    },
    /// Plant errors in valid histories, and check that the checkers find every one
    SelfTest {
        /// First seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Show which faults work on this machine, and why other faults don't
    Doctor,
    /// Run every workload under every fault
    Matrix(Matrix),
}

#[derive(Debug, Args)]
struct Run {
    /// Workloads, which all run at the same time
    #[arg(long, value_delimiter = ',', default_value = "register,set,watch,catalog")]
    workload: Vec<Workload>,
    /// Kinds of faults, which the command `doctor` lists; or `none`
    #[arg(long, value_delimiter = ',', default_value = "none")]
    fault: Vec<String>,
    /// Keep two faults of different kinds active at a time. Needs five servers. Without --fault: all kinds
    /// that can be paired
    #[arg(long)]
    pairs: bool,
    /// Setup of the cluster
    #[arg(long, default_value = "plain", conflicts_with = "attach")]
    shape: Shape,
    /// Engine of the servers' logs
    #[arg(long, default_value = "segment", conflicts_with = "attach")]
    log_engine: LogEngine,
    #[command(flatten)]
    options: RunOptions,
    /// Directory of the run, which must not exist yet. Default: a new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Use a running cluster instead of starting one: NAME=HTTP/GRPC/ETCD,… with an IP:PORT for each address.
    /// The last is needed only for the dialect `etcd`. Excludes faults
    #[arg(long, value_delimiter = ',', value_parser = endpoint)]
    attach: Vec<Endpoint>,
    /// Plant a defect: flushes of the servers do nothing. Power cuts must reveal it
    #[arg(long)]
    without_flushes: bool,
}

#[derive(Debug, Args)]
struct Hosts {
    /// Seed of the faults and of the services' changes
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Kinds of faults, in their order. Default: three that the seed chooses
    #[arg(long, value_delimiter = ',')]
    fault: Vec<HostFault>,
    /// Directory of the run, which must not exist yet. Default: a new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Truth {
    /// Registries
    #[arg(long, value_delimiter = ',', default_value = "spine,consul")]
    target: Vec<truth::record::Registry>,
    /// Sizes of the fleet
    #[arg(long, value_delimiter = ',', default_value = "large,small")]
    shape: Vec<truth::record::Shape>,
    /// Seeds. Each is a trial for each registry and shape
    #[arg(long, value_delimiter = ',', default_value = "1,2,3,4,5")]
    seed: Vec<u64>,
    /// Events, in their order. Default: the week of each seed
    #[arg(long, value_delimiter = ',')]
    event: Vec<Event>,
    /// Number of trials at a time
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Directory of the trials. Those that it already contains are checked too, and not repeated. Default: a
    /// new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Holders {
    /// Registries
    #[arg(long, value_delimiter = ',', default_value = "spine,consul,etcd")]
    target: Vec<Target>,
    /// Faults, each on a new cluster. Default: all
    #[arg(long, value_delimiter = ',')]
    fault: Vec<HolderFault>,
    /// Programs, which all run at the same time. Default: all
    #[arg(long, value_delimiter = ',')]
    program: Vec<Program>,
    /// Number of trials for each registry and fault. Those of a peer give the spread that Spine may have
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    runs: u8,
    /// Number of trials at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Directory of the trials. Those that it already contains are checked too, and not repeated. Default: a
    /// new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Operate {
    /// Seed of the tasks, and of the ways in which they are done
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of tasks that the seed chooses
    #[arg(long, default_value_t = 15)]
    steps: usize,
    /// Do these tasks instead, in their order
    #[arg(long, value_delimiter = ',', conflicts_with = "steps")]
    task: Vec<Task>,
    /// Plant a defect, and do a task that meets it. The rule of that name must break
    #[arg(long, conflicts_with_all = ["steps", "task"])]
    plant: Option<Defect>,
    /// Give servers and commands longer timeouts, because the machine is overloaded
    #[arg(long)]
    slow: bool,
    /// Directory of the run, which must not exist yet. Default: a new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Links {
    /// Seed of the faults' order, and of the choices within them
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Faults, in their order. Default: each one once
    #[arg(long, value_delimiter = ',')]
    fault: Vec<LinkFault>,
    /// Inject no faults, and time changes and lookups with this many instances
    #[arg(long, value_name = "INSTANCES", conflicts_with = "fault")]
    measure: Option<usize>,
    /// Directory of the run, which must not exist yet. Default: a new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Soak {
    /// Time of the load. A run of less than the default is void
    #[arg(long, default_value = "2h", value_parser = humantime::parse_duration)]
    time: Duration,
    /// Directory of the run, which must not exist yet. Default: a new one in jepsen-results
    #[arg(long)]
    directory: Option<PathBuf>,
}

/// Options of a single run and of a matrix.
#[derive(Debug, Args)]
struct RunOptions {
    /// Dialects of the workloads on keys. Their clients share each key
    #[arg(long, value_delimiter = ',', default_value = "native,consul,etcd")]
    dialect: Vec<Dialect>,
    /// Number of servers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: u8,
    /// Time in which faults are injected in a run, as 60s or 2m
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    time: Duration,
    /// Operations per second of each workload, over all its clients
    #[arg(long, default_value_t = 100)]
    rate: u32,
    /// Seed of the fault schedule and of the clients' operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Args)]
struct Matrix {
    /// Workloads to run
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "register,set,watch,catalog,outage,append,lock,lease,backup,revocation,mesh,mirror,secrets,tenants"
    )]
    workload: Vec<Workload>,
    /// Kinds of faults to run them with
    #[arg(long, value_delimiter = ',', default_values = FaultKind::ALL.map(FaultKind::name))]
    fault: Vec<String>,
    /// Setup of the clusters
    #[arg(long, default_value = "production")]
    shape: Shape,
    /// Engine of the servers' logs. Default: segment under every fault, and also sled under those that test a log
    #[arg(long)]
    log_engine: Option<LogEngine>,
    /// Run the workloads at the same time, so that there are two runs for each fault
    #[arg(long)]
    together: bool,
    /// Number of runs at a time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    #[command(flatten)]
    options: RunOptions,
    /// Directory of the matrix. Runs of the same binary and options that it already contains are not repeated
    #[arg(long, default_value = "jepsen-results/matrix")]
    resume: PathBuf,
}

fn main() -> ExitCode {
    let Arguments { command } = Arguments::parse();
    match command {
        Command::Run(run) => conclude(run.run()),
        Command::Hosts(hosts) => conclude(hosts.run()),
        Command::Holders(holders) => conclude_holders(holders.run()),
        Command::HoldersTrial { trial, program, directory } => {
            let done = namespace::enter().and_then(|()| holders::trial::run(trial, &program, &directory));
            finish(done.map(|()| (String::new(), true)).map_err(Into::into))
        }
        Command::Truth(truth) => finish(truth.run().map(|report| (report.to_string(), report.is_ok()))),
        Command::TruthTrial { trial, event, directory } => {
            let done = namespace::enter().and_then(|()| truth::trial::run(trial, &event, &directory));
            finish(done.map(|()| (String::new(), true)).map_err(Into::into))
        }
        Command::Hold { actions, lock, addresses } => {
            finish(holders::actions::hold(&actions, &lock, &addresses).map(|()| (String::new(), true)))
        }
        Command::Replay { directory } if directory.join(holders::REPORT).exists() => {
            conclude_holders(holders::replay(&directory).map_err(Into::into))
        }
        Command::Operate(operate) => {
            finish(operate.run().map(|report| (report.to_string(), report.violation.is_none())))
        }
        Command::Links(links) => finish(links.run()),
        Command::Soak(soak) => conclude_soak(soak.run()),
        Command::Replay { directory } if directory.join(soak::SAMPLES).exists() => {
            conclude_soak(soak::replay(&directory).map_err(Into::into))
        }
        Command::Replay { directory } => conclude(run::replay(&directory).map_err(Into::into)),
        Command::Matrix(matrix) => finish(matrix.run().map(|grid| (grid.to_string(), grid.is_ok()))),
        Command::Doctor => examine(),
        Command::SelfTest { seed } => self_test(seed),
    }
}

/// Prints the results as a table. Returns success only if every verdict is ok.
fn conclude(rows: Result<Vec<report::ReportRow>, Box<dyn Error>>) -> ExitCode {
    finish(rows.map(|rows| (report::table(&rows), report::all_ok(&rows))))
}

fn conclude_soak(report: Result<soak::SoakReport, Box<dyn Error>>) -> ExitCode {
    finish(report.map(|report| (report.to_string(), report.is_ok())))
}

fn conclude_holders(report: Result<HoldersReport, Box<dyn Error>>) -> ExitCode {
    finish(report.map(|report| (report.to_string(), report.is_ok())))
}

/// Prints a table or an error. The flag beside the table is true if all promises were kept.
fn finish(result: Result<(String, bool), Box<dyn Error>>) -> ExitCode {
    match result {
        Ok((table, is_ok)) => {
            print!("{table}");
            if is_ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("spine-jepsen: {error}");
            ExitCode::from(2)
        }
    }
}

impl Run {
    fn run(self) -> Result<Vec<report::ReportRow>, Box<dyn Error>> {
        let faults = self.faults()?;
        if self.options.dialect.contains(&Dialect::Etcd) && self.attach.iter().any(|node| node.etcd.is_none())
        {
            return Err(
                "--attach lacks an address of etcd's API: add it, or use --dialect native,consul".into()
            );
        }
        let attached = attached(self.attach);
        if attached.is_some() && !faults.is_empty() {
            return Err("--fault can't be used with --attach: leave one of them out".into());
        }
        if attached.is_none() {
            namespace::enter()?;
        }
        // With the faults in their names, different runs may begin in the same second.
        let directory = new_directory(self.directory, &self.fault.join("-"), self.options.seed)?;
        let nodes = attached.as_ref().and_then(|cluster| u8::try_from(cluster.nodes.len()).ok());
        let mut plan = RunPlan {
            workloads: self.workload.into_iter().collect(),
            dialects: self.options.dialect,
            faults,
            pairs: self.pairs,
            shape: self.shape,
            log_engine: self.log_engine,
            nodes: nodes.unwrap_or(self.options.nodes),
            time: self.options.time,
            rate: self.options.rate,
            seed: self.options.seed,
            directory,
            binary: match attached {
                // The binary of a running cluster is unknown, so this program takes its place in the records.
                Some(_) => std::env::current_exe()?,
                None if self.shape == Shape::Etcd => db::program("etcd")?,
                None => db::binary()?,
            },
            attached,
            without_flushes: self.without_flushes,
        };
        if plan.shape == Shape::Etcd {
            db::etcd::restrict(&mut plan)?;
        }
        print!("{}", plan.schedule());
        println!("writing to {}", plan.directory.display());
        Ok(run::run(&plan)?)
    }

    /// Returns the kinds of faults, if they fit the other options.
    fn faults(&self) -> Result<Vec<FaultKind>, String> {
        let mut faults = kinds(&self.fault)?;
        if !self.pairs {
            return Ok(faults);
        }
        if self.options.nodes < Schedule::NODES_FOR_PAIRS {
            return Err("--pairs needs a quorum without two servers: use --nodes 5 or more".into());
        }
        let has_partner =
            |kind: FaultKind, kinds: &[FaultKind]| kinds.iter().any(|other| kind.pairs_with(*other));
        if faults.is_empty() {
            faults.extend(FaultKind::ALL.into_iter().filter(|kind| has_partner(*kind, &FaultKind::ALL)));
        }
        match faults.iter().find(|kind| !has_partner(**kind, &faults)) {
            Some(kind) => Err(format!(
                "{kind} can't be paired with any other kind of --fault: leave it out, or add one"
            )),
            None => Ok(faults),
        }
    }
}

impl Operate {
    fn run(self) -> Result<OperateReport, Box<dyn Error>> {
        namespace::enter()?;
        let Self { seed, steps, task, plant, slow, directory } = self;
        let steps = match plant {
            Some(defect) => defect.steps(),
            None if task.is_empty() => Step::draw(seed, steps),
            None => Step::draw_for(seed, &task),
        };
        let directory = new_directory(directory, "operate", seed)?;
        println!("writing to {}", directory.display());
        let plan =
            OperatePlan { steps, seed, defect: plant, is_slow: slow, directory, binary: db::binary()? };
        Ok(operate::run(&plan, |line| println!("{line}"))?)
    }
}

impl Links {
    /// Returns the report, and whether all is well.
    fn run(self) -> Result<(String, bool), Box<dyn Error>> {
        namespace::enter()?;
        let Self { seed, fault, measure, directory } = self;
        let directory = new_directory(directory, "links", seed)?;
        println!("writing to {}", directory.display());
        let plan = LinksPlan { seed, faults: fault, measure, directory, binary: db::binary()? };
        Ok(match links::run(&plan, &|line| println!("{line}"))? {
            None => (format!("seed {seed}: ok\n"), true),
            Some(violation) => (format!("seed {seed}: FAIL: {violation}\n"), false),
        })
    }
}

impl Soak {
    fn run(self) -> Result<soak::SoakReport, Box<dyn Error>> {
        namespace::enter()?;
        let directory = new_directory(self.directory, "soak", 0)?;
        println!("writing to {}", directory.display());
        Ok(soak::run(&db::binary()?, &directory, self.time)?)
    }
}

impl Hosts {
    fn run(self) -> Result<Vec<report::ReportRow>, Box<dyn Error>> {
        let faults = if self.fault.is_empty() { HostFault::draw(self.seed) } else { self.fault };
        if faults.iter().collect::<BTreeSet<_>>().len() < faults.len() {
            return Err("--fault names a kind twice: name each once".into());
        }
        namespace::enter()?;
        let directory = new_directory(self.directory, "hosts", self.seed)?;
        println!("writing to {}", directory.display());
        Ok(hosts::run(&HostsPlan { faults, seed: self.seed, directory, binary: db::binary()? })?)
    }
}

impl Truth {
    fn run(self) -> Result<TruthReport, Box<dyn Error>> {
        let Self { target, shape, seed, event, jobs, directory } = self;
        let directory =
            directory.unwrap_or_else(|| format!("jepsen-results/{}-truth", unix_seconds()).into());
        let seeds = seed.into_iter().collect();
        println!("writing to {}", directory.display());
        let (registries, shapes) = (each_once(&target), each_once(&shape));
        let plan = TruthPlan { registries, shapes, seeds, events: event, jobs, directory };
        Ok(truth::run(&plan, |trial, result| match result {
            Ok(()) => println!("{trial} is done"),
            Err(error) => eprintln!("{trial}: {error}"),
        })?)
    }
}

impl Holders {
    fn run(self) -> Result<HoldersReport, Box<dyn Error>> {
        let plan = HoldersPlan {
            targets: each_once(&self.target),
            faults: each_once(&self.fault),
            programs: each_once(&self.program),
            runs: self.runs,
            jobs: self.jobs,
            directory: self
                .directory
                .unwrap_or_else(|| format!("jepsen-results/{}-holders", unix_seconds()).into()),
        };
        if plan.trials().is_empty() {
            return Err(
                "none of these programs runs on these targets under these faults: choose others".into()
            );
        }
        println!("writing {} trials to {}", plan.trials().len(), plan.directory.display());
        Ok(holders::run(&plan, |trial, result| match result {
            Ok(()) => println!("{trial} is done"),
            Err(error) => eprintln!("{trial}: {error}"),
        })?)
    }
}

/// Returns the chosen values without repetitions, or all values if none is chosen.
fn each_once<T: ValueEnum + PartialEq>(chosen: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| chosen.is_empty() || chosen.contains(value)).cloned().collect()
}

impl Matrix {
    fn run(self) -> Result<Grid, Box<dyn Error>> {
        let plan = MatrixPlan {
            workloads: self.workload,
            faults: kinds(&self.fault)?,
            shape: self.shape,
            log_engine: self.log_engine,
            together: self.together,
            seed: self.options.seed,
            options: vec![
                format!("--dialect={}", Dialect::list(&self.options.dialect)),
                format!("--nodes={}", self.options.nodes),
                format!("--time={}", humantime::format_duration(self.options.time)),
                format!("--rate={}", self.options.rate),
            ],
        };
        if plan.runs().is_empty() {
            return Err("no cell of this matrix makes sense: choose other workloads or faults".into());
        }
        for (workload, fault, why) in plan.left_out() {
            println!("left out: {workload} under {fault}, because {why}");
        }
        let binary = if self.shape == Shape::Etcd { db::program("etcd") } else { db::binary() }?;
        println!("writing {} runs to {}", plan.runs().len(), self.resume.display());
        Ok(matrix::run(&plan, &binary, &self.resume, self.jobs, |result| match result {
            Ok(rows) => println!("{}", report::table(rows)),
            Err(error) => eprintln!("spine-jepsen: {error}"),
        })?)
    }
}

/// Returns the directory of a run, which doesn't exist yet.
fn new_directory(chosen: Option<PathBuf>, name: &str, seed: u64) -> Result<PathBuf, String> {
    let name = format!("{}-{name}-seed-{seed}", unix_seconds());
    let directory = chosen.unwrap_or_else(|| Path::new("jepsen-results").join(name));
    if directory.exists() {
        return Err(format!("{} exists already: choose another --directory", directory.display()));
    }
    Ok(directory)
}

fn kinds(names: &[String]) -> Result<Vec<FaultKind>, String> {
    let names = names.iter().filter(|name| *name != "none");
    names.map(|name| name.parse()).collect()
}

fn attached(nodes: Vec<Endpoint>) -> Option<Endpoints> {
    let harness = nodes.first()?.http.ip();
    Some(Endpoints { nodes, agents: Vec::new(), harness })
}

fn endpoint(text: &str) -> Result<Endpoint, String> {
    let parse = || {
        let (name, addresses) = text.split_once('=')?;
        let mut addresses = addresses.splitn(3, '/').map(str::parse);
        Some(Endpoint {
            name: name.to_owned(),
            http: addresses.next()?.ok()?,
            grpc: addresses.next()?.ok()?,
            etcd: addresses.next().transpose().ok()?,
            access: Access::default(),
        })
    };
    parse().ok_or_else(|| {
        format!("{text:?} is not NAME=HTTP/GRPC[/ETCD]: write for example n1=127.0.0.1:8500/127.0.0.1:8502")
    })
}

fn unix_seconds() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

fn self_test(seed: u64) -> ExitCode {
    let trials = self_test::run(seed);
    print!("{}", self_test::table(&trials));
    if trials.iter().all(self_test::Trial::passed) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints which faults work on this machine. Returns failure unless all do.
fn examine() -> ExitCode {
    if let Err(error) = namespace::enter() {
        eprintln!("spine-jepsen: {error}");
        return ExitCode::FAILURE;
    }
    let findings = doctor::examine(&std::env::temp_dir());
    print!("{findings}");
    if findings.against(&FaultKind::ALL).is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
