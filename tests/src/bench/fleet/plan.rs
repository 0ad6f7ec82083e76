//! Size of a fleet, and the place of each instance, watch and change in it.
//!
//! Services and changes grow with the hosts. So each service has 85 instances and 25 watchers at any size,
//! and changes every 20 s.

use std::time::Duration;

use crate::BenchResult;

pub(super) const INSTANCES_OF_HOST: usize = 17;
pub(super) const WATCHES_OF_HOST: usize = 5;
const HOSTS_FOR_SERVICE: usize = 5;
/// Interval between two changes on one host, on average.
const HOST_CHANGES_EVERY: Duration = Duration::from_secs(100);
/// Smallest fleet in which the instances of a host belong to different services.
const HOSTS_MIN: u32 = 85;

/// Time by which a step may be late before it counts as failed.
pub(super) const PATIENCE: Duration = Duration::from_mins(1);

const USAGE: &str = "--fleet [--hosts N] [--quick | --smoke]";

/// Size of the load.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    hosts: u32,
    /// Duration of the measurement in which only statuses change.
    pub(super) steady: Duration,
    /// Lease of each host. The fleet is observed for longer than this after the leader was killed.
    pub(super) lease: Duration,
    /// Changes that all hosts watch.
    pub(super) broadcasts: usize,
}

/// Instance of a service on a host.
#[derive(Clone, Copy)]
pub(super) struct Placement {
    pub(super) host: usize,
    pub(super) service: usize,
}

impl Plan {
    const WHOLE: Self =
        Self { hosts: 10_000, steady: Duration::from_mins(1), lease: Duration::from_secs(30), broadcasts: 5 };

    pub(super) fn parse<'a>(mut arguments: impl Iterator<Item = &'a str>) -> BenchResult<Self> {
        let mut plan = Self::WHOLE;
        let mut hosts = None;
        while let Some(argument) = arguments.next() {
            match argument {
                "--quick" => plan = Self { steady: Duration::from_secs(20), broadcasts: 3, ..Self::WHOLE },
                "--smoke" => {
                    let (steady, lease) = (Duration::from_secs(3), Duration::from_secs(12));
                    plan = Self { hosts: HOSTS_MIN, steady, lease, broadcasts: 1 };
                }
                "--hosts" => {
                    let number =
                        arguments.next().and_then(|it| it.parse().ok()).filter(|it| *it >= HOSTS_MIN);
                    hosts = Some(number.ok_or(format!("--hosts takes a number from {HOSTS_MIN} on"))?);
                }
                other => return Err(format!("{other:?} is not understood; usage: bench {USAGE}").into()),
            }
        }
        Ok(Self { hosts: hosts.unwrap_or(plan.hosts), ..plan })
    }

    pub(super) fn hosts(&self) -> usize {
        self.hosts as usize
    }

    pub(super) fn services(&self) -> usize {
        self.hosts() / HOSTS_FOR_SERVICE
    }

    /// Interval between two changes in the fleet.
    pub(super) fn change_interval(&self) -> Duration {
        HOST_CHANGES_EVERY / self.hosts
    }

    /// Time limit for the registration of all hosts. On two cores, a host takes up to 25 ms.
    pub(super) fn registered_within(&self) -> Duration {
        PATIENCE + Duration::from_millis(40) * self.hosts
    }

    /// Time limit for the first responses of all watches.
    pub(super) fn watching_within(&self) -> Duration {
        PATIENCE + Duration::from_millis(10) * self.hosts
    }

    /// Services that have an instance on a host.
    pub(super) fn offered(&self, host: usize) -> impl Iterator<Item = usize> {
        let services = self.services();
        (0..INSTANCES_OF_HOST).map(move |at| (host * INSTANCES_OF_HOST + at) % services)
    }

    /// Services that the programs of a host watch.
    pub(super) fn watched(&self, host: usize) -> impl Iterator<Item = usize> {
        let services = self.services();
        (0..WATCHES_OF_HOST).map(move |at| (host * WATCHES_OF_HOST + at) % services)
    }

    /// Instance of a service that its change with this number concerns. It fails, and passes with the next.
    pub(super) fn changed(&self, service: usize, number: usize) -> Placement {
        let instances = self.hosts() * INSTANCES_OF_HOST / self.services();
        // Neighbouring services have their first instances on the same host.
        let instance = (service + number / 2) % instances;
        Placement { host: (service + instance * self.services()) / INSTANCES_OF_HOST, service }
    }
}
