//! Decisions of a seed before the simulation begins: the cluster, its network, the clients' workloads and the
//! kinds of faults.

use std::time::Duration;

use spine_tests::disk::Rng;

use crate::{client::Workload, faults::FaultKind, life::LifePlan};

/// Plan of a simulation.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Number of nodes at the beginning.
    pub(crate) nodes: usize,
    /// Membership changes and other events of the cluster's life; `None` if the members stay the same.
    pub(crate) life: Option<LifePlan>,
    /// Length of the phase with faults.
    pub(crate) length: Duration,
    /// Length of one step of the simulation.
    pub(crate) tick: Duration,
    /// Longest latency of a message; the shortest is 1 ms.
    pub(crate) latency_max: Duration,
    /// Number of keys that the clients share.
    pub(crate) keys: u64,
    /// Longest pause between two operations of a client.
    pub(crate) pause: Duration,
    /// Deadline of a request.
    pub(crate) within: Duration,
    pub(crate) clients: Vec<Workload>,
    /// Typical interval between two requested checkpoints of a node.
    pub(crate) checkpoint_every: Option<Duration>,
    /// Kinds of faults that occur.
    pub(crate) kinds: Vec<FaultKind>,
    /// Longest pause between two faults.
    pub(crate) fault_pause: Duration,
    /// Source of all other random choices.
    pub(crate) rng: Rng,
}

impl Plan {
    /// Draws the plan of `seed`. Crashes and partitions are in every plan; of the other faults, each seed
    /// omits most. `lively` adds the life of a cluster, from a random generator of its own.
    pub(crate) fn draw(seed: u64, nodes: Option<usize>, length: Duration, lively: bool) -> Self {
        let life = lively.then(|| LifePlan::draw(seed, nodes));
        let mut plan = Self::draw_faults(seed, nodes, length);
        if let Some(life) = life {
            plan.nodes = life.sizes[0];
            plan.checkpoint_every = life.checkpoint_every.or(plan.checkpoint_every);
            plan.life = Some(life);
        }
        plan
    }

    fn draw_faults(seed: u64, nodes: Option<usize>, length: Duration) -> Self {
        let mut rng = Rng::new(seed);
        let ms = |rng: &mut Rng, from: u64, to: u64| Duration::from_millis(from + rng.below(to - from));
        let drawn = [1, 3, 3, 3, 5][usize::try_from(rng.below(5)).expect("below 5")];
        let fine = rng.one_in(10);
        let workers = 2 + rng.below(4);
        let works = [
            (Workload::Keys, workers),
            (Workload::Ttl, 1 + rng.below(2)),
            (Workload::Watch, 2),
            (Workload::Team, 3),
        ];
        let mut kinds = FaultKind::SOMETIMES.into_iter().filter(|_| rng.one_in(3)).collect::<Vec<_>>();
        // Not drawn, so that the other seeds keep their plans, with the defects that they find.
        kinds.extend((seed % 8 == 5).then_some(FaultKind::Delay));
        Self {
            seed,
            nodes: nodes.unwrap_or(drawn),
            life: None,
            length,
            tick: Duration::from_millis(if fine { 1 } else { 10 }),
            latency_max: ms(&mut rng, 2, 40),
            keys: 1 + rng.below(8),
            pause: ms(&mut rng, 20, 150),
            within: ms(&mut rng, 500, 4_000),
            clients: works.into_iter().flat_map(|(work, count)| (0..count).map(move |_| work)).collect(),
            checkpoint_every: (!rng.one_in(3)).then(|| ms(&mut rng, 500, 8_000)),
            kinds: FaultKind::ALWAYS.into_iter().chain(kinds).collect(),
            fault_pause: ms(&mut rng, 800, 6_000),
            rng,
        }
    }
}
