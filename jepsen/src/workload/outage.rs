//! Many instances that fall silent at once, as after a routing failure, and a few that
//! fail alone. Clients keep asking every server for the passing instances.

use rand::{RngExt, seq::IndexedRandom};
use tokio::task::JoinSet;

use super::{Context, Worker, instance::Instance};
use crate::history::{InstanceState, Workload};

const SERVICES: [&str; 2] = ["rack", "shelf"];
/// Instances of each service.
const SIZE: usize = 32;
/// Instances of each service that fall silent at once. They are more than two thirds of all instances, also beside
/// the 12 of the workload `catalog`, the 8 of `mesh`, and five servers.
const TOGETHER: usize = 31;
/// Instances of each service that fail alone.
const ALONE: usize = 3;
/// Time for which all instances are healthy, in milliseconds. It is longer than a server needs to notice the
/// change.
const WELL_MS: std::ops::Range<u64> = 5_000..8_000;
/// Time for which some instances are dead, in milliseconds. It is longer than a server needs to notice the
/// change.
const ILL_MS: std::ops::Range<u64> = 8_000..12_000;
/// Failed probes that make an instance critical.
const FAILURES: u32 = 1;

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let worker = Worker::new(context, Workload::Outage, 0);
    workers.spawn(run(worker));
    for node in context.clients() {
        workers.spawn(super::catalog::read_passing(context.clone(), node, Workload::Outage, SERVICES));
    }
}

async fn run(mut worker: Worker) {
    let mut services = Vec::new();
    for service in SERVICES {
        services.push(register(&mut worker, service).await);
    }
    for round in 0.. {
        let many = round % 2 == 0;
        let pause = worker.between(WELL_MS);
        if !worker.context.rest(pause).await {
            break;
        }
        let mut ill = Vec::new();
        for instances in &services {
            let count = if many { TOGETHER } else { ALONE };
            ill.extend(instances.sample(&mut worker.rng, count));
        }
        let observed = if worker.rng.random() { InstanceState::Failing } else { InstanceState::Stopped };
        let state = if many { InstanceState::Hung } else { observed };
        for (id, instance) in &ill {
            worker.set(id, instance, state);
        }
        let pause = worker.between(ILL_MS);
        let goes_on = worker.context.rest(pause).await;
        for (id, instance) in ill {
            worker.set(id, instance, InstanceState::Up);
        }
        if !goes_on {
            break;
        }
    }
    for (id, instance) in services.into_iter().flatten() {
        worker.end(&id, instance);
    }
}

/// Registers all instances of a service, or fewer if the workload must stop.
async fn register(worker: &mut Worker, service: &str) -> Vec<(String, Instance)> {
    let mut instances = Vec::new();
    while instances.len() < SIZE && !worker.context.is_stopped() {
        let Ok(instance) = Instance::start(worker.context.harness()).await else {
            worker.context.rest(super::catalog::PAUSE).await;
            continue;
        };
        let id = format!("{service}-{}", instances.len());
        worker.saw(&id, InstanceState::Up);
        worker.register(service, &id, &instance, FAILURES).await;
        instances.push((id, instance));
    }
    instances
}
