//! Events of an ordinary week, and their order.

use clap::ValueEnum;
use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde::{Deserialize, Serialize};

use super::record::{Registry, Shape};

/// Something that happens to instances, hosts or servers. Each event ends with as many living instances as it began with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[value(rename_all = "snake_case")]
pub enum Event {
    /// 24 new instances replace the old ones, which deregister
    Deployment,
    /// The same, but the old ones are killed and stay registered. Then a new one crashes
    DeploymentWithoutDeregistration,
    /// 22 of a service's 30 instances deregister and end
    ScaleIn,
    /// The same, but they stay registered
    ScaleInWithoutDeregistration,
    /// 20 of 24 instances answer with an error to drain, and another goes into maintenance
    Drain,
    /// A job of 20 instances starts and ends, and stays registered
    BatchJob,
    /// Two of a database's three instances crash, and one in the mesh
    Crash,
    /// Two thirds of a service's instances accept connections and never respond, and one in the mesh
    Hang,
    /// `spine rollout` moves a service of the mesh to a new version
    Rollout,
    /// A further version replaces that one, and nobody changes the split
    Upgrade,
    /// The agents of two hosts restart
    AgentRestart,
    /// The agents of two hosts are suspended for half of their lease
    AgentPause,
    /// Half of the hosts, a zone, shut down
    Shutdown,
    /// One host loses power
    PowerLoss,
    /// The leader is killed, and then an instance crashes
    ServerDies,
    /// The leader is suspended, and then an instance crashes
    ServerHangs,
    /// The leader is cut off from all machines, and then an instance crashes
    ServerCutOff,
    /// The leader is cut off from the hosts only, and then an instance crashes
    ServerLosesHosts,
    /// The round trip between servers grows to 250 ms, and then an instance crashes
    Delay,
    /// All servers run for 10 ms in 100, and then an instance crashes
    Throttle,
    /// The hosts of a zone lose power
    ZoneLoss,
    /// All hosts but one are cut off from the servers
    HostsCutOff,
    /// All hosts are cut off from the servers for 5 to 25 s
    Outage,
    /// The same again, 15 s later
    RepeatedOutage,
    /// The hosts of one service are cut off from the servers for 5 to 25 s
    PartialOutage,
    /// All packets to one host are lost
    HostReceivesNothing,
    /// All packets from one host are lost
    HostSendsNothing,
    /// A running host gets a new address. One of its instances names the old one
    NewAddress,
    /// The same across a reboot
    RebootWithNewAddress,
    /// Each server's machine runs a program on the same port, with a check of the loopback address. One crashes
    CrashBesideServer,
    /// The servers restart one by one, while such programs run
    RollingRestart,
    /// A server's machine loses power, with such a program and one without a check
    ServerMachineDies,
    /// Four programs without a check repeat their registration at agents and servers, and stop that. Two of them have ended
    HeartbeatsStop,
    /// All servers and all hosts but one are lost, and a backup is restored. Counts from the end of the restore
    Restore,
    /// A host's clock is 23 hours behind, and the servers restart one by one. Not on Consul
    SlowClock,
    /// `spine split` gives a running version the share 0. Not on Consul
    Split,
}

impl Event {
    /// Returns the week of a seed. Consecutive seeds take turns with the large faults.
    pub fn week(shape: Shape, seed: u64) -> Vec<Self> {
        let mut of_server = [Self::ServerDies, Self::ServerHangs, Self::ServerCutOff];
        let mut week = Self::value_variants().to_vec();
        week.retain(|event| {
            event.is_in(shape) && !of_server.contains(event) && *event != Self::RepeatedOutage
        });
        if shape == Shape::Large {
            let left_out = if seed % 2 == 1 { Self::ZoneLoss } else { Self::HostsCutOff };
            week.retain(|event| *event != left_out);
        }
        let mut rng = StdRng::seed_from_u64(seed);
        week.shuffle(&mut rng);
        of_server.shuffle(&mut rng);
        // A server that has returned to Consul votes again only after a while. A second fault then costs the quorum.
        let distance = week.len() / of_server.len();
        for (at, event) in of_server.into_iter().enumerate() {
            week.insert(at * distance + distance / 2, event);
        }
        let position = |week: &[Self], wanted| week.iter().position(|event| *event == wanted);
        if let [Some(rollout), Some(upgrade)] =
            [Self::Rollout, Self::Upgrade].map(|event| position(&week, event))
            && upgrade < rollout
        {
            week.swap(rollout, upgrade);
        }
        week.insert(position(&week, Self::Outage).expect("each week has one") + 1, Self::RepeatedOutage);
        week
    }

    /// False if a registry can't take part. Consul has no split for lookups, and Go ignores the library that sets a clock.
    pub fn applies_to(self, registry: Registry) -> bool {
        registry != Registry::Consul || !matches!(self, Self::SlowClock | Self::Split)
    }

    /// True if the weeks of a shape have the event. One whose effect doesn't depend on the fleet's size is played once.
    fn is_in(self, shape: Shape) -> bool {
        match self {
            Self::Deployment
            | Self::DeploymentWithoutDeregistration
            | Self::ScaleIn
            | Self::ScaleInWithoutDeregistration
            | Self::Drain
            | Self::BatchJob
            | Self::Hang
            | Self::Rollout
            | Self::Upgrade
            | Self::Delay
            | Self::Throttle
            | Self::HostsCutOff => shape == Shape::Large,
            Self::NewAddress
            | Self::RebootWithNewAddress
            | Self::CrashBesideServer
            | Self::RollingRestart
            | Self::ServerMachineDies
            | Self::HeartbeatsStop
            | Self::SlowClock
            | Self::Split => shape == Shape::Small,
            Self::Crash
            | Self::AgentRestart
            | Self::AgentPause
            | Self::Shutdown
            | Self::PowerLoss
            | Self::ServerDies
            | Self::ServerHangs
            | Self::ServerCutOff
            | Self::ServerLosesHosts
            | Self::ZoneLoss
            | Self::Outage
            | Self::RepeatedOutage
            | Self::PartialOutage
            | Self::HostReceivesNothing
            | Self::HostSendsNothing
            | Self::Restore => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_seeds_have_every_event_and_each_follows_the_one_that_it_needs() {
        let of_seed = |seed| [Shape::Large, Shape::Small].map(|shape| Event::week(shape, seed)).concat();
        let seen: BTreeSet<_> = (1..=2).flat_map(of_seed).collect();
        assert_eq!(seen.len(), Event::value_variants().len());
        for seed in 0..20 {
            let week = Event::week(Shape::Large, seed);
            assert!(week.windows(2).any(|pair| pair == [Event::Outage, Event::RepeatedOutage]));
            let both: Vec<_> =
                week.into_iter().filter(|event| [Event::Rollout, Event::Upgrade].contains(event)).collect();
            assert_eq!(both, [Event::Rollout, Event::Upgrade]);
        }
    }
}
