//! Workload `truth`: the events of an ordinary week, on Spine and on Consul. The harness owns the instances, so it knows
//! which of them serve, and counts the seconds in which lookups say something else.
//!
//! ```text
//!  s1 s2 s3   servers, with default settings          callers at one server
//!  h0         agent, and the Envoy of the caller web  callers at this agent
//!  h1 h2 h3   agents and instances of one zone
//!  h4 h5 h6   agents and instances of the other zone. The small shape may have fewer hosts
//! ```
//!
//! A seed draws the [`week`]. A [`trial`] plays it on a new `fleet` with its `instances`, while the `callers` fill
//! its [`record`]. The checker is [`crate::checker::truth`].

mod callers;
mod fleet;
mod instances;
pub mod record;
pub mod trial;
pub mod week;

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use self::{
    record::{Registry, Shape, Trial},
    week::Event,
};
use crate::{checker::truth::TruthReport, holders::record::name, trials};

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct TruthPlan {
    /// Registries.
    pub registries: Vec<Registry>,
    /// Sizes of the fleet.
    pub shapes: Vec<Shape>,
    /// Seeds. Each is a trial for each registry and shape.
    pub seeds: BTreeSet<u64>,
    /// Events, in their order. Empty: the week of each seed.
    pub events: Vec<Event>,
    /// Trials at a time.
    pub jobs: u8,
    /// Directory with a folder for each trial.
    pub directory: PathBuf,
}

/// Carries out the trials that the directory lacks, checks all that it then has, and writes the report to `truth.md`.
/// `done` gets each trial with its result.
///
/// # Errors
/// A trial could not be carried out. The others are kept.
pub fn run(plan: &TruthPlan, done: impl Fn(Trial, &io::Result<()>) + Sync) -> io::Result<TruthReport> {
    let mut all = Vec::new();
    for &seed in &plan.seeds {
        for &shape in &plan.shapes {
            all.extend(plan.registries.iter().map(|&target| Trial { target, shape, seed }));
        }
    }
    let arguments = |Trial { target, shape, seed }| {
        let mut arguments = vec![
            "truth-trial".to_owned(),
            format!("--target={}", name(&target)),
            format!("--shape={}", name(&shape)),
            format!("--seed={seed}"),
        ];
        arguments.extend(plan.events.iter().map(|event| format!("--event={}", name(event))));
        arguments
    };
    let outcome = trials::run(&all, &plan.directory, plan.jobs, arguments, done);
    let report = TruthReport::of(&trials::records(&plan.directory)?);
    fs::write(plan.directory.join("truth.md"), report.to_string())?;
    outcome.map(|()| report)
}
