//! Kinds of faults of the workload `hosts`, and their choice by the seed.

use clap::ValueEnum;
use rand::{SeedableRng, rngs::StdRng, seq::SliceRandom};

/// Faults in a run.
const FAULTS_PER_RUN: usize = 3;

/// Kind of fault, as in `spine-jepsen hosts --fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum HostFault {
    /// Agents are killed and started again
    KillAgents,
    /// Agents are suspended
    PauseAgents,
    /// One server or all are killed and started again
    KillServers,
    /// One server or all are suspended
    PauseServers,
    /// Agents are cut off from one or two servers
    PartitionSome,
    /// Agents are cut off from all servers
    PartitionAll,
    /// Every server is replaced by one with another name and address
    ReplaceServers,
    /// Half of the hosts die or leave, and new ones start
    ReplaceHosts,
    /// A backup is restored into the running cluster
    Restore,
    /// A new cluster starts with a backup
    Rebuild,
    /// A new cluster starts empty
    Wipe,
    /// A node and two instances are removed at a server
    Remove,
    /// The token of some services and agents expires
    ExpiredTokens,
    /// The state reaches its quota
    Quota,
    /// Programs on some hosts exceed the limits for each client
    ClientLimits,
}

impl HostFault {
    /// Returns the faults of a seed. Consecutive seeds take turns at a shuffled deck of all kinds, so every
    /// five seeds from 1 on have each kind once.
    pub fn draw(seed: u64) -> Vec<Self> {
        let mut deck = Self::value_variants().to_vec();
        let (turn, hands) = (seed.wrapping_sub(1), (deck.len() / FAULTS_PER_RUN) as u64);
        deck.shuffle(&mut StdRng::seed_from_u64(turn / hands));
        let hand = usize::try_from(turn % hands).expect("less than the number of kinds");
        deck[hand * FAULTS_PER_RUN..][..FAULTS_PER_RUN].to_vec()
    }

    /// Returns the name of the kind.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no kind is hidden").get_name().to_owned()
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::from_str(name, false).ok()
    }

    /// Returns whether the catalog goes back to a backup.
    pub fn restores(self) -> bool {
        matches!(self, Self::Restore | Self::Rebuild)
    }

    /// Returns whether the catalog loses rows of the affected hosts.
    pub fn loses_rows(self) -> bool {
        self.restores() || matches!(self, Self::Wipe | Self::Remove)
    }

    /// Returns whether an agent's server may fall silent, or the cluster may elect a leader.
    pub fn needs_failover(self) -> bool {
        matches!(self, Self::KillServers | Self::PauseServers | Self::PartitionSome | Self::ReplaceServers)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::HostFault;

    #[test]
    fn thirty_seeds_have_each_kind_six_times() {
        let drawn: Vec<_> = (1..=30).flat_map(HostFault::draw).collect();
        for kind in HostFault::value_variants() {
            assert_eq!(drawn.iter().filter(|one| *one == kind).count(), 6, "{kind:?}");
            assert_eq!(HostFault::named(&kind.name()), Some(*kind));
        }
    }
}
