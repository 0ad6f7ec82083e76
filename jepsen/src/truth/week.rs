//! Events of an ordinary week, and their order.

use clap::ValueEnum;
use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde::{Deserialize, Serialize};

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
    /// The three hosts of a zone shut down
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
    /// The three hosts of a zone lose power
    ZoneLoss,
    /// All hosts but one are cut off from the servers
    HostsCutOff,
}

impl Event {
    /// Returns the week of a seed. Consecutive seeds take turns with the large faults.
    pub fn week(seed: u64) -> Vec<Self> {
        const LARGE: [Event; 2] = [Event::ZoneLoss, Event::HostsCutOff];
        let mut of_server = [Self::ServerDies, Self::ServerHangs, Self::ServerCutOff];
        let all = Self::value_variants().iter().copied();
        let mut week: Vec<_> =
            all.filter(|event| !of_server.contains(event) && !LARGE.contains(event)).collect();
        week.push(LARGE[usize::from(seed % 2 == 1)]);
        let mut rng = StdRng::seed_from_u64(seed);
        week.shuffle(&mut rng);
        of_server.shuffle(&mut rng);
        // A server that has returned to Consul votes again only after a while. A second fault then costs the quorum.
        let distance = week.len() / of_server.len();
        for (at, event) in of_server.into_iter().enumerate() {
            week.insert(at * distance + distance / 2, event);
        }
        let [rollout, upgrade] = [Self::Rollout, Self::Upgrade]
            .map(|wanted| week.iter().position(|event| *event == wanted).expect("each week has both"));
        if upgrade < rollout {
            week.swap(rollout, upgrade);
        }
        week
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_seeds_have_every_event_and_each_upgrade_follows_its_rollout() {
        let seen: BTreeSet<_> = (1..=2).flat_map(Event::week).collect();
        assert_eq!(seen.len(), Event::value_variants().len());
        for seed in 0..20 {
            let week = Event::week(seed).into_iter();
            let both: Vec<_> =
                week.filter(|event| [Event::Rollout, Event::Upgrade].contains(event)).collect();
            assert_eq!(both, [Event::Rollout, Event::Upgrade]);
        }
    }
}
