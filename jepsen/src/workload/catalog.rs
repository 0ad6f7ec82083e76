//! Services that register, fail, hang and deregister, while clients keep asking every server for the passing
//! instances.

use std::time::Duration;

use rand::RngExt;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{Context, Worker, instance::Instance};
use crate::{
    client::{NodeClient, RecordingClient},
    history::{Call, Dialect, InstanceState, Observation, Workload},
};

const SERVICES: [&str; 2] = ["photo", "video"];
/// Instances of each service that stay up for the whole run. They are half of it, so that no dead instance is
/// rightly listed while the servers hold a mass failure of the workload `outage`.
const STEADY: u64 = 3;
/// Instances of each service that fail and recover.
const UNSTEADY: u64 = 3;
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);
const FAILURES: u32 = 2;
/// Interval between two reads from a server.
const READ_INTERVAL: Duration = Duration::from_millis(150);
/// Time that an instance is up, in milliseconds. It is longer than a server needs to notice the change.
const UP_MS: std::ops::Range<u64> = 8_000..20_000;
/// Time that an instance is not up, in milliseconds. It is longer than a server needs to notice the change.
const DOWN_MS: std::ops::Range<u64> = 9_000..16_000;
pub(super) const PAUSE: Duration = Duration::from_millis(500);

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    let mut number = 0;
    for service in SERVICES {
        for at in 0..STEADY + UNSTEADY {
            number += 1;
            let worker = Worker::new(context, Workload::Catalog, number);
            let owner = InstanceOwner { worker, service, number };
            workers.spawn(owner.run(at < STEADY));
        }
    }
    for node in context.clients() {
        workers.spawn(read_passing(context.clone(), node, Workload::Catalog, SERVICES));
    }
}

/// Client that runs one instance after another.
struct InstanceOwner {
    worker: Worker,
    service: &'static str,
    number: u64,
}

impl InstanceOwner {
    async fn run(mut self, is_steady: bool) {
        let context = self.worker.context.clone();
        for life in 0.. {
            let id = format!("{}-{}-{life}", self.service, self.number);
            let Ok(instance) = Instance::start(context.harness()).await else {
                sleep(PAUSE).await;
                continue;
            };
            self.worker.saw(&id, InstanceState::Up);
            self.worker.register(self.service, &id, &instance, FAILURES).await;
            if is_steady {
                context.stop().await;
            } else if self.live(&id, &instance).await {
                self.deregister(&id).await;
            }
            if context.is_stopped() {
                return self.worker.end(&id, instance);
            }
        }
    }

    /// Lets the instance fail and recover several times. Returns false if the workload must stop.
    async fn live(&mut self, id: &str, instance: &Instance) -> bool {
        let context = self.worker.context.clone();
        while self.worker.rng.random_bool(0.8) {
            let up = self.worker.between(UP_MS);
            if !context.rest(up).await {
                return false;
            }
            let state = match self.worker.rng.random_range(0..4) {
                0 => InstanceState::Failing,
                1 => InstanceState::Hung,
                2 => InstanceState::Stopped,
                _ => InstanceState::Flapping,
            };
            self.worker.set(id, instance, state);
            let down = self.worker.between(DOWN_MS);
            let goes_on = context.rest(down).await;
            self.worker.set(id, instance, InstanceState::Up);
            if !goes_on {
                return false;
            }
        }
        true
    }

    /// Deregisters an instance through any server.
    async fn deregister(&mut self, id: &str) {
        loop {
            let call = Call::DeregisterInstance { service: self.service.to_owned(), id: id.to_owned() };
            let dialect = self.worker.any_dialect();
            let answer = self.worker.call(dialect, call).await;
            if answer.is_some() || !self.worker.context.rest(PAUSE).await {
                return;
            }
        }
    }
}

impl Worker {
    /// Sets the behaviour of an instance, and records it.
    pub(super) fn set(&self, id: &str, instance: &Instance, state: InstanceState) {
        instance.set(state);
        self.saw(id, state);
    }

    /// Ends an instance with its workload. That is recorded, because a read in flight may already miss it.
    pub(super) fn end(&self, id: &str, instance: Instance) {
        self.saw(id, InstanceState::Stopped);
        drop(instance);
    }

    /// Records the behaviour of an instance from now on.
    pub(super) fn saw(&self, id: &str, state: InstanceState) {
        let id = id.to_owned();
        let recorder = &self.context.recorder;
        recorder.saw(self.workload, "", Observation::Instance { id, state });
    }

    /// Registers an instance, with retries at the same server. Registrations at two servers would make two
    /// instances.
    pub(super) async fn register(&mut self, service: &str, id: &str, instance: &Instance, failures: u32) {
        let call = Call::RegisterInstance {
            service: service.to_owned(),
            id: id.to_owned(),
            address: instance.address(),
            interval_ms: u64::try_from(INTERVAL.as_millis()).unwrap_or(u64::MAX),
            timeout_ms: u64::try_from(TIMEOUT.as_millis()).unwrap_or(u64::MAX),
            failures,
        };
        let dialect = self.any_dialect();
        let node = self.rng.random_range(0..self.nodes.len());
        loop {
            let answer = self.client.call(&self.nodes[node], dialect, call.clone()).await;
            if answer.is_some() || !self.context.rest(PAUSE).await {
                return;
            }
        }
    }
}

/// Keeps asking one server for the passing instances, with each API and consistency mode in turn.
pub(super) async fn read_passing(
    context: Context,
    node: NodeClient,
    workload: Workload,
    services: [&'static str; 2],
) {
    let modes = [
        (Dialect::Native, false),
        (Dialect::Consul, true),
        (Dialect::Consul, false),
        (Dialect::Native, true),
    ];
    let modes = modes.iter().flat_map(|mode| services.map(|service| (mode, service)));
    let mut client = RecordingClient::new(&context.recorder, workload);
    let mut next = Instant::now();
    for ((dialect, stale), service) in modes.cycle() {
        let (service, stale) = (service.to_owned(), *stale);
        client.call(&node, *dialect, Call::Passing { service, stale }).await;
        next = (next + READ_INTERVAL).max(Instant::now());
        if !context.rest(next.saturating_duration_since(Instant::now())).await {
            return;
        }
    }
}
