//! Log entries of seeded random plays at any feature level, for [`crate::replay`].

use proptest::{
    prelude::*,
    sample::subsequence,
    strategy::ValueTree,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};
use spine_core::{Entry, Request, State, Ttl, WallTime};

use super::{
    FIRST_ROWS, OTHER_RIGHTS, Play,
    commands::{self, Author, Step},
    parse,
};

/// Number of random steps in a play.
const STEPS: usize = 200;

/// Entries of a play that begins at the feature level `first`, and is raised to `last` after half of its steps.
pub(crate) fn entries(seed: u8, first: u32, last: u32) -> Vec<Entry> {
    let mut bytes = [seed; 32];
    bytes[..4].copy_from_slice(&last.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let inputs = (
        "open|writes|all",
        prop::array::uniform3(subsequence(&OTHER_RIGHTS[..], 0..4)),
        prop::collection::vec(commands::step(), STEPS),
    );
    let inputs = inputs.new_tree(&mut TestRunner::new_with_rng(ProptestConfig::default(), rng));
    let (mode, rights, mut steps) = inputs.expect("no input is filtered out").current();
    let of_cluster = |line| Step { author: Author::Cluster { after: Ttl(0) }, line };
    steps.insert(STEPS / 2, of_cluster(format!("rules_raise {last}")));

    let (mut play, mut entries) = (Play::of(State::new()), Vec::new());
    for line in Play::first_lines(first, &mode, &rights) {
        entries.extend(play.append(None, Ttl(0), parse(&line)));
    }
    let mut play = Play::of(play.state);
    for step in FIRST_ROWS.into_iter().map(|(token, line)| Step::of(token, line)).chain(steps) {
        let request = play.request(&step);
        entries.extend(match step.author {
            Author::Cluster { after } => play.append(None, after, request),
            Author::Token(token) => {
                play.authorize(token, request).and_then(|request| play.append(Some(token), Ttl(0), request))
            }
        });
    }
    entries
}

impl Play {
    /// Applies a request, and returns its entry. `None` if the feature level lacks the command.
    fn append(&mut self, token: Option<usize>, after: Ttl, request: Request) -> Option<Entry> {
        self.state.admits(&request.command).ok()?;
        let time = self.state.time().after(after);
        let entry = Entry { time, wall: WallTime(time.0), requests: vec![request] };
        let applied = self.state.apply(&entry).applied.remove(0);
        self.note_creation(token, &applied);
        Some(entry)
    }
}
