//! Decisions of a seed about the life of a cluster.

use std::time::Duration;

use spine_tests::disk::Rng;

/// Possible sequences of cluster sizes.
const SHAPES: [&[usize]; 6] = [&[1, 3, 5, 3], &[1, 3], &[3, 5, 3], &[3], &[3], &[5]];

/// Plan for the life of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct LifePlan {
    /// Numbers of members, one after another. The first is the number of servers that found the cluster.
    pub(crate) sizes: Vec<usize>,
    /// True if no log is kept for members that are behind. They must install snapshots again and again.
    pub(crate) snapshots: bool,
    /// Longest pause between two leadership transfers; `None` for no transfers.
    pub(crate) transfers: Option<Duration>,
    /// Longest pause between two membership changes.
    pub(crate) pause_max: Duration,
    /// Upper limit of the padding of a stored value, in bytes. It makes the state larger.
    pub(crate) padding: u64,
    /// Typical interval between two requested checkpoints.
    pub(crate) checkpoint_every: Option<Duration>,
    /// Source of all other random choices.
    pub(crate) rng: Rng,
}

impl LifePlan {
    /// Draws the plan of `seed`. It has a random generator of its own, so nothing else that the seed decides
    /// depends on it.
    pub(crate) fn draw(seed: u64, nodes: Option<usize>) -> Self {
        let mut rng = Rng::new(seed ^ 0x6c69_6665);
        let ms = |rng: &mut Rng, from: u64, to: u64| Duration::from_millis(from + rng.below(to - from));
        let shape = SHAPES[usize::try_from(rng.below(SHAPES.len() as u64)).expect("below 6")];
        let snapshots = !rng.one_in(3);
        Self {
            sizes: nodes.map_or_else(|| shape.to_vec(), |nodes| vec![nodes]),
            snapshots,
            transfers: (!rng.one_in(4)).then(|| ms(&mut rng, 2_000, 12_000)),
            pause_max: ms(&mut rng, 300, 4_000),
            padding: if snapshots { 1 << (4 + rng.below(8)) } else { 0 },
            checkpoint_every: snapshots.then(|| ms(&mut rng, 300, 1_500)),
            rng,
        }
    }
}
