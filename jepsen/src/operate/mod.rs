//! Sequences of the manual's tasks, typed on the machines of a secure cluster with a running application.
//!
//! ```text
//!  schedule ──► step ──► task: servers, recovery, newcomers, settings ──► checks, doctor
//!                          │ commands                 │ promises             ▲
//!                          ▼                          ▼                      │
//!                         site                      Model ───────────────────┘
//! ```
//!
//! A task types commands on the machines of the [`site`], and notes in the [`Model`] what their success has
//! promised. After each step the [`checks`] compare the cluster with the model. The first violation ends the
//! run, because the model says nothing about a cluster that has left it.

mod application;
mod checks;
mod defect;
mod doctor;
mod linking;
mod mistakes;
mod newcomers;
mod recovery;
mod schedule;
mod servers;
mod settings;
mod typing;
mod views;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::PathBuf,
    time::Instant,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

pub use self::{
    defect::Defect,
    schedule::{Manner, Step, Task},
};
use crate::site::{self, PATIENCE, Site};

/// Operator who types the tasks, and their machine. They are in every backup, and never revoked.
const OPERATOR: &str = "ada";
/// Host that is in every backup, and never revoked.
const FIRST_HOST: &str = "web";

/// Parameters of a run.
#[derive(Debug)]
pub struct OperatePlan {
    /// Steps, in their order.
    pub steps: Vec<Step>,
    /// Seed of the choices within the tasks.
    pub seed: u64,
    /// Defect that the checks must find.
    pub defect: Option<Defect>,
    /// True if servers and commands get longer timeouts than their defaults.
    pub is_slow: bool,
    /// Directory of the run.
    pub directory: PathBuf,
    /// Binary under test.
    pub binary: PathBuf,
}

/// Promise that a run checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A command of the manual succeeds, and one on the wrong machine fails.
    Command,
    /// An exit code of 0 meant what the command said.
    Effect,
    /// A dry run or a refused command changes nothing.
    NoChange,
    /// The application works, unless a command has said that it wouldn't.
    Application,
    /// `spine doctor` and the other views aren't content while something is broken.
    Doctor,
    /// The advice of `spine doctor`, followed as printed, heals.
    Advice,
    /// The recovery file restores the backups.
    Recovery,
    /// No server or agent panics, or ends by itself.
    Process,
}

/// Reason for which a run ends early.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Spine has broken a promise.
    #[error("the rule {0:?} is broken: {1}")]
    Violation(Rule, String),
    /// The run could not be carried out.
    #[error(transparent)]
    Harness(#[from] io::Error),
}

/// Result of a run.
#[derive(Debug)]
pub struct OperateReport {
    seed: u64,
    directory: PathBuf,
    /// Commands as they were typed, with their output.
    transcript: String,
    /// Title of the step that was begun last.
    last_step: String,
    /// Broken promise, with the evidence.
    pub violation: Option<(Rule, String)>,
}

/// State that the cluster must have, and that a backup keeps.
#[derive(Clone, Debug, Default)]
struct Model {
    /// Keys of the application, with their values.
    keys: BTreeMap<String, String>,
    /// Mode of access control.
    mode: &'static str,
    /// True if a command has said that DNS finds nothing.
    is_dns_off: bool,
    /// Hosts with a valid identity. Each runs an instance of the application.
    hosts: BTreeSet<String>,
    /// Operators with a valid identity.
    operators: BTreeSet<String>,
    /// True if a former server knows the keys in use.
    has_former_servers: bool,
    /// Number of the invitation with which the other cluster has linked to this one.
    link: u32,
}

/// Run in progress. Each server, host and operator has the name of its machine.
struct Scenario {
    site: Site,
    model: Model,
    servers: Vec<String>,
    /// Number of servers that were lost so far.
    lost_servers: usize,
    backups: Vec<recovery::Backup>,
    recovery_file: String,
    /// Version with which the application has registered last, by host.
    versions: BTreeMap<String, u32>,
    /// Manner of the present step, until its main command is typed.
    manner: Manner,
    rng: StdRng,
    /// Last number that was given to a name, a file or a value.
    serial: u32,
}

/// Sets a cluster up, and does the steps. `progress` gets a line after each. Needs a process in its own
/// namespaces ([`spine_testbed::namespace`]).
///
/// # Errors
/// The run could not be carried out.
pub fn run(plan: &OperatePlan, progress: impl Fn(&str)) -> io::Result<OperateReport> {
    let mut site = Site::build(&plan.directory, &plan.binary, plan.seed)?;
    site.is_slow = plan.is_slow;
    if let Some(defect) = plan.defect {
        site.program = defect.plant(site::BINARY.as_ref())?;
    }
    let mut scenario = Scenario {
        site,
        model: Model { mode: settings::PUBLIC_DISCOVERY, ..Model::default() },
        servers: Vec::new(),
        lost_servers: 0,
        backups: Vec::new(),
        recovery_file: String::new(),
        versions: BTreeMap::new(),
        manner: Manner::Once,
        rng: StdRng::seed_from_u64(plan.seed),
        serial: 0,
    };
    let mut last_step = String::new();
    let steps = [None].into_iter().chain(plan.steps.iter().map(Some));
    let outcome = steps.enumerate().try_for_each(|(number, step)| {
        last_step = step.map_or_else(|| "setup".to_owned(), |step| format!("step {number}: {step}"));
        scenario.site.note(&format!("\n## {last_step}"))?;
        let start = Instant::now();
        match step {
            None => scenario.set_up()?,
            Some(step) => scenario.take(step)?,
        }
        scenario.check(step.is_some_and(|step| step.heeds_warnings))?;
        progress(&format!("{last_step} ({} s)", start.elapsed().as_secs()));
        Ok(())
    });
    let violation = match outcome {
        Ok(()) => None,
        Err(Failure::Violation(rule, evidence)) => Some((rule, evidence)),
        Err(Failure::Harness(error)) => return Err(error),
    };
    let transcript = scenario.site.transcript()?;
    if violation.is_none() {
        scenario.site.remove_data()?;
    }
    Ok(OperateReport { seed: plan.seed, directory: plan.directory.clone(), transcript, last_step, violation })
}

impl Scenario {
    fn set_up(&mut self) -> Result<(), Failure> {
        self.found()?;
        self.add_operator("n1", OPERATOR)?;
        self.install_application()?;
        self.add_host(FIRST_HOST)?;
        self.invite_host()?;
        self.link_both_ways()?;
        self.back_up()
    }

    fn take(&mut self, step: &Step) -> Result<(), Failure> {
        // A change in one task leaves the choices of the other steps as they are.
        self.rng = StdRng::seed_from_u64(step.seed);
        self.manner = step.manner;
        match step.task {
            Task::ReplaceServer => self.replace_server(),
            Task::MoveServer => self.move_server(),
            Task::MoveAll => self.move_all(),
            Task::Restart => self.restart_all(),
            Task::Rotate => self.rotate(),
            Task::NewRecoveryFile => self.replace_recovery_file(),
            Task::BackUp => self.back_up(),
            Task::Restore => self.restore(),
            Task::InviteHost => self.invite_host().map(drop),
            Task::RevokeHost => self.revoke_host(),
            Task::InviteOperator => self.invite_operator().map(drop),
            Task::RevokeOperator => self.revoke_operator(),
            Task::ChangeMode => self.change_mode(),
            Task::Apply => self.apply(),
            Task::PruneInUse => self.prune_policy_in_use(),
            Task::MakeMistakes => self.make_mistakes(),
            Task::BreakService => self.break_service(),
        }
    }

    /// Returns a number that is greater than all before, and than those of the first servers.
    fn next_number(&mut self) -> u32 {
        self.serial = self.serial.max(3) + 1;
        self.serial
    }

    fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(..choices.len())].clone()
    }
}

impl Rule {
    /// Reports a violation of this rule, unless `holds`.
    fn require(self, holds: bool, evidence: impl FnOnce() -> String) -> Result<(), Failure> {
        if holds { Ok(()) } else { Err(self.broken(evidence())) }
    }

    fn broken(self, evidence: impl Into<String>) -> Failure {
        Failure::Violation(self, evidence.into())
    }
}

impl fmt::Display for OperateReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, directory, transcript, last_step, violation } = self;
        let Some((rule, evidence)) = violation else { return writeln!(f, "seed {seed}: ok") };
        writeln!(f, "{transcript}")?;
        writeln!(
            f,
            "seed {seed}: FAIL in {last_step}: the rule {rule:?} is broken\n{}",
            evidence.trim_end()
        )?;
        writeln!(f, "the logs and the machines' files are in {}", directory.display())
    }
}
