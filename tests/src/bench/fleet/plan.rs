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

/// Time to live of a TTL check. Its program reports three times in it.
pub(super) const CHECK_TTL: Duration = Duration::from_secs(30);

/// Time by which a step may be late before it counts as failed.
pub(super) const PATIENCE: Duration = Duration::from_mins(1);

const USAGE: &str = "--fleet [--quick | --smoke] [--hosts N] [--ttl-checks] [--steady TIME] [--setup-within TIME] \
                     [--then none|kill,starve,floods,broadcast]";

/// Size of the load.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    hosts: u32,
    /// True if every second instance has a TTL check in place of a probe.
    pub(super) has_ttl_checks: bool,
    /// Time limit for the registration and for the start of the watches, if it is shorter than the usual one.
    setup_within: Duration,
    /// Time for which the servers get half of the CPU that they need.
    pub(super) starved: Duration,
    /// Duration of each flood.
    pub(super) flood: Duration,
    /// Divisor of the connections of a flood.
    pub(super) flood_divisor: usize,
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

/// Instance that a host registers.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub(super) service: usize,
    pub(super) has_ttl_check: bool,
}

/// Step that may follow the steady load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Kill,
    Starve,
    Floods,
    Broadcast,
}

impl Step {
    fn named(name: &str) -> BenchResult<Self> {
        match name {
            "kill" => Ok(Self::Kill),
            "starve" => Ok(Self::Starve),
            "floods" => Ok(Self::Floods),
            "broadcast" => Ok(Self::Broadcast),
            other => Err(format!("{other:?} is no step; usage: bench {USAGE}").into()),
        }
    }
}

impl Plan {
    const WHOLE: Self = Self {
        hosts: 10_000,
        has_ttl_checks: false,
        setup_within: Duration::MAX,
        starved: Duration::from_mins(2),
        flood: Duration::from_secs(20),
        flood_divisor: 1,
        steady: Duration::from_mins(1),
        lease: Duration::from_secs(30),
        broadcasts: 5,
    };
    const QUICK: Self = Self { steady: Duration::from_secs(20), broadcasts: 3, ..Self::WHOLE };
    const SMOKE: Self = Self {
        hosts: HOSTS_MIN,
        starved: Duration::from_secs(2),
        flood: Duration::from_secs(2),
        flood_divisor: 100,
        steady: Duration::from_secs(3),
        lease: Duration::from_secs(12),
        broadcasts: 1,
        ..Self::WHOLE
    };

    pub(super) fn parse(arguments: &[&str]) -> BenchResult<(Self, Vec<Step>)> {
        let sizes = [("--smoke", Self::SMOKE), ("--quick", Self::QUICK)];
        let mut plan = sizes.iter().find(|(name, _)| arguments.contains(name)).map_or(Self::WHOLE, |it| it.1);
        let mut steps = vec![Step::Kill, Step::Broadcast];
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            let time = |text| humantime::parse_duration(text).map_err(|error| format!("{argument}: {error}"));
            match argument {
                "--quick" | "--smoke" => {}
                "--hosts" => {
                    let number = value()?.parse().ok().filter(|it| *it >= HOSTS_MIN);
                    plan.hosts = number.ok_or(format!("--hosts takes a number from {HOSTS_MIN} on"))?;
                }
                "--ttl-checks" => plan.has_ttl_checks = true,
                "--steady" => plan.steady = time(value()?)?,
                "--setup-within" => plan.setup_within = time(value()?)?,
                "--then" => {
                    let names = value()?.split(',').filter(|name| *name != "none");
                    steps = names.map(Step::named).collect::<BenchResult<_>>()?;
                }
                other => return Err(format!("{other:?} is not understood; usage: bench {USAGE}").into()),
            }
        }
        Ok((plan, steps))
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
        self.setup_within.min(PATIENCE + Duration::from_millis(40) * self.hosts)
    }

    /// Time limit for the first responses of all watches.
    pub(super) fn watching_within(&self) -> Duration {
        self.setup_within.min(PATIENCE + Duration::from_millis(10) * self.hosts)
    }

    /// Instances on a host.
    pub(super) fn offered(&self, host: usize) -> impl Iterator<Item = Offer> {
        let (services, has_ttl_checks) = (self.services(), self.has_ttl_checks);
        (host * INSTANCES_OF_HOST..(host + 1) * INSTANCES_OF_HOST).map(move |number| {
            let (service, instance) = (number % services, number / services);
            Offer { service, has_ttl_check: has_ttl_checks && (service + instance) % 2 == 1 }
        })
    }

    /// Services that the programs of a host watch.
    pub(super) fn watched(&self, host: usize) -> impl Iterator<Item = usize> {
        let services = self.services();
        (0..WATCHES_OF_HOST).map(move |at| (host * WATCHES_OF_HOST + at) % services)
    }

    /// Instance of a service that its change with this number concerns. It fails, and passes with the next.
    /// It has no TTL check.
    pub(super) fn changed(&self, service: usize, number: usize) -> Placement {
        let instances = self.hosts() * INSTANCES_OF_HOST / self.services();
        // Neighbouring services have their first instances on the same host.
        let instance = (service + number / 2 * 2) % (instances / 2 * 2);
        Placement { host: (service + instance * self.services()) / INSTANCES_OF_HOST, service }
    }
}

#[cfg(test)]
mod tests {
    use super::{INSTANCES_OF_HOST, Plan};

    #[test]
    fn half_of_the_instances_have_ttl_checks_and_only_the_others_change() {
        for hosts in ["85", "301", "1000"] {
            let (plan, _) = Plan::parse(&["--hosts", hosts, "--ttl-checks"]).unwrap();
            let timed = (0..plan.hosts()).flat_map(|host| plan.offered(host)).filter(|it| it.has_ttl_check);
            assert!((2 * timed.count()).abs_diff(plan.hosts() * INSTANCES_OF_HOST) <= plan.services());
            for (service, number) in (0..plan.services()).flat_map(|it| (0..100).map(move |at| (it, at))) {
                let mut offers = plan.offered(plan.changed(service, number).host);
                assert!(offers.any(|it| it.service == service && !it.has_ttl_check), "{service} {number}");
            }
        }
    }
}
