//! Workload `hosts`: three servers and ten agents, whose services live, die and go into maintenance.
//!
//! It runs alone, because its faults replace and restore what other workloads rely on. [`fleet`] has the
//! processes, [`services`] the programs on the hosts, [`client`] their requests and the lookups, [`schedule`]
//! the kinds of faults, and [`nemesis`] injects them. The checker is [`crate::checker::hosts`].

mod client;
mod fleet;
mod nemesis;
mod schedule;
mod services;

use std::{fs, path::PathBuf, thread, time::Duration};

use rand::{SeedableRng, rngs::StdRng};

pub use self::schedule::HostFault;
use self::{client::Clients, fleet::Fleet, nemesis::Nemesis};
use crate::{
    checker::hosts::RETURNS_WITHIN,
    clock::{Clock, Micros},
    history::{Dialect, Observation, Recorder, Workload},
    load::LoadSampler,
    report::{self, ReportRow, RunConditions},
    run::{self, Error, FaultsFile, OVERLOAD_FACTOR, RunRecord},
};

/// Time for which reads go on after the last bound has passed. It is enough for a run that isn't void.
const LAST_READS: Duration = Duration::from_secs(7);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct HostsPlan {
    /// Faults in their order, no kind twice.
    pub faults: Vec<HostFault>,
    /// Seed of the faults' details and of the changes.
    pub seed: u64,
    /// Directory for all records. It must not exist yet.
    pub directory: PathBuf,
    /// The binary under test.
    pub binary: PathBuf,
}

/// Carries out a run, checks it, and writes all records. The process must be in its own namespaces.
///
/// # Errors
/// The harness itself failed, or the cluster did not start. The run then proves nothing.
pub fn run(plan: &HostsPlan) -> Result<Vec<ReportRow>, Error> {
    fs::create_dir_all(&plan.directory)?;
    let faults: Vec<String> = plan.faults.iter().map(|fault| fault.name()).collect();
    let mut record = RunRecord {
        asked: RunConditions { faults: faults.clone(), seed: plan.seed, noise: None },
        workloads: vec![Workload::Hosts],
        dialects: vec![Dialect::Consul],
        nodes: fleet::SERVERS,
        rate: client::LOOKUPS_PER_SECOND,
        binary: run::describe_binary(&plan.binary)?,
        schedule: faults,
        ..RunRecord::default()
    };
    let mut fleet = Fleet::start(plan)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _inside = runtime.enter();
    let recorder = Recorder::create(&plan.directory.join("history.jsonl"), Clock::start())?;
    let clients = Clients::new(recorder.clone(), fleet.agents_answer_locally);
    let load = LoadSampler::watch(&plan.directory.join("metrics.jsonl"))?;

    let mut file = FaultsFile::create(&plan.directory)?;
    let mut nemesis = Nemesis::new(&mut fleet, &clients, &mut file, StdRng::seed_from_u64(plan.seed));
    record.incidents.extend(nemesis.play(&plan.faults).err().map(|error| error.to_string()));
    record.time_s = recorder.clock().now().since(Micros(0)).as_secs_f64();
    clients.end_changes();
    recorder.saw(Workload::Hosts, "", Observation::FaultsOver);
    record.asked.noise = load.end()?;
    let factor = if record.asked.noise.is_some() { OVERLOAD_FACTOR } else { 1 };
    thread::sleep(RETURNS_WITHIN * factor + LAST_READS);
    runtime.block_on(clients.read_catalogs());
    record.incidents.extend(runtime.block_on(nemesis.end()));
    file.end()?;
    recorder.flush()?;

    record.incidents.extend(fleet.unexpected_failures()?);
    drop(fleet);
    let rows = run::check_records(&plan.directory, record)?;
    if report::all_ok(&rows) {
        fs::remove_dir_all(plan.directory.join(fleet::DATA))?;
    }
    Ok(rows)
}
