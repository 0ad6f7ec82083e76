//! Check for linearizability that doesn't trust any order claimed by the cluster.
//!
//! The algorithm is that of Wing and Gong with Lowe's memoization. The history is a doubly linked list of
//! operation starts and ends, in the order of time. An operation that starts before the first end in the list
//! may have taken effect first. The search applies it to the model and removes its start and end from the
//! list. If the next entry of the list is an end, its operation had to take effect by now and could not, so
//! the search undoes its last choice. It remembers each pair (operations placed, state reached), and searches
//! from none of them twice.
//!
//! An operation of unknown outcome has a start and no end: it may take effect at any time after its start, or
//! never. So the history is linearizable as soon as every operation with an end is placed.
//!
//! Operations of unknown outcome make the search long, because each may be placed or not. Of several with the
//! same input, the search tries only the earliest: it fits wherever a later one fits, and the later one then
//! remains available. So of a hundred lost deletions only the number that took effect matters, not which
//! ones.
//!
//! The search is exponential in the worst case. It is short where few operations overlap, so workloads move
//! to a new key after some hundreds of operations. A search that exceeds its time limit ends as `undecided`,
//! which is a fault in the design of the run.

use std::{
    collections::{HashMap, HashSet},
    hash::Hash,
    time::{Duration, Instant},
};

use crate::clock::Micros;

/// Sequential model of one key, or of anything that is checked as a whole.
pub trait Model {
    /// State of the model.
    type State: Clone + Eq + Hash;
    /// Operation on the model.
    type Input: Eq + Hash;
    /// Response to an operation.
    type Output;

    /// Returns the state before the first operation.
    fn initial(&self) -> Self::State;

    /// Returns the state after `input`, or `None` if the response can't have been `output`. Without an output
    /// every response is possible.
    fn step(
        &self,
        state: &Self::State,
        input: &Self::Input,
        output: Option<&Self::Output>,
    ) -> Option<Self::State>;
}

/// Operation on a model, with its start and end.
#[derive(Clone, Debug)]
pub struct Interval<I, O> {
    /// Time of the request.
    pub start: Micros,
    /// Time of the response. Without meaning if there was none.
    pub end: Micros,
    /// The operation.
    pub input: I,
    /// The response; `None`: the operation may have taken effect at any time after `start`, or never.
    pub output: Option<O>,
}

/// Result of the search for an order of effects that explains all responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Linearizability {
    /// Such an order exists.
    Holds,
    /// No such order exists.
    Violated {
        /// Positions of the most operations that could be placed, in an order that explains them.
        placed: Vec<usize>,
        /// Position of the operation that had to come next and could not.
        stuck: usize,
    },
    /// The time limit was reached first.
    Undecided,
}

/// Searches for an order of effects, for at most `limit`.
pub fn check<M: Model>(
    model: &M,
    operations: &[Interval<M::Input, M::Output>],
    limit: Duration,
) -> Linearizability {
    Search::new(model, operations).run(Instant::now() + limit)
}

/// Steps of the search between two checks of the time limit.
const STEPS_BETWEEN_LOOKS: u32 = 1024;

struct Search<'a, M: Model> {
    model: &'a M,
    operations: &'a [Interval<M::Input, M::Output>],
    list: List,
    state: M::State,
    placed: Vec<(usize, M::State)>,
    done: OperationSet,
    /// Number of operations with an end that are not placed yet.
    left: usize,
    /// For each operation of unknown outcome: the previous one with the same input.
    previous_equal: Vec<Option<usize>>,
    seen: HashSet<(OperationSet, M::State)>,
    deepest: Option<(Vec<usize>, usize)>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, operations: &'a [Interval<M::Input, M::Output>]) -> Self {
        Self {
            model,
            operations,
            list: List::new(operations),
            state: model.initial(),
            placed: Vec::new(),
            done: OperationSet::none(operations.len()),
            left: operations.iter().filter(|one| one.output.is_some()).count(),
            previous_equal: previous_equals(operations),
            seen: HashSet::new(),
            deepest: None,
        }
    }

    fn run(mut self, until: Instant) -> Linearizability {
        let mut at = self.list.first();
        let mut steps = 0_u32;
        while self.left > 0 {
            steps += 1;
            if steps.is_multiple_of(STEPS_BETWEEN_LOOKS) && Instant::now() > until {
                return Linearizability::Undecided;
            }
            at = match at.map(|entry| (entry, self.list.entries[entry].kind)) {
                Some((entry, EntryKind::Begin(operation))) => {
                    if self.place(operation) {
                        self.list.first()
                    } else {
                        self.list.entries[entry].next
                    }
                }
                found => {
                    // An operation with an end stays in the list until it is placed. So the search meets an
                    // end before it reaches the end of the list.
                    if let Some((_, EntryKind::End(operation))) = found {
                        self.note_stuck(operation);
                    }
                    let Some(operation) = self.take_back() else {
                        let (placed, stuck) = self.deepest.unwrap_or_default();
                        return Linearizability::Violated { placed, stuck };
                    };
                    self.list.entries[self.list.begin[operation]].next
                }
            };
        }
        Linearizability::Holds
    }

    /// Lets an operation take effect now, if its response allows that and the result is a new state of the
    /// search.
    fn place(&mut self, operation: usize) -> bool {
        if self.previous_equal[operation].is_some_and(|previous_equal| !self.done.has(previous_equal)) {
            return false;
        }
        let Interval { input, output, .. } = &self.operations[operation];
        let Some(next) = self.model.step(&self.state, input, output.as_ref()) else {
            return false;
        };
        // An operation of unknown outcome that changes nothing here explains nothing.
        if output.is_none() && next == self.state {
            return false;
        }
        self.done.flip(operation);
        if !self.seen.insert((self.done.clone(), next.clone())) {
            self.done.flip(operation);
            return false;
        }
        self.list.lift(operation);
        self.left -= usize::from(output.is_some());
        self.placed.push((operation, std::mem::replace(&mut self.state, next)));
        true
    }

    /// Undoes the last effect. Returns its operation.
    fn take_back(&mut self) -> Option<usize> {
        let (operation, before) = self.placed.pop()?;
        self.state = before;
        self.done.flip(operation);
        self.left += usize::from(self.operations[operation].output.is_some());
        self.list.put_back(operation);
        Some(operation)
    }

    fn note_stuck(&mut self, operation: usize) {
        let deepest = self.deepest.as_ref().map(|(placed, _)| placed.len());
        if deepest.is_none_or(|deepest| self.placed.len() > deepest) {
            let placed = self.placed.iter().map(|(operation, _)| *operation).collect();
            self.deepest = Some((placed, operation));
        }
    }
}

fn previous_equals<I: Eq + Hash, O>(operations: &[Interval<I, O>]) -> Vec<Option<usize>> {
    let mut order: Vec<usize> = (0..operations.len()).collect();
    order.retain(|at| operations[*at].output.is_none());
    order.sort_by_key(|at| operations[*at].start);
    let mut previous_equals = vec![None; operations.len()];
    let mut last: HashMap<&I, usize> = HashMap::new();
    for at in order {
        previous_equals[at] = last.insert(&operations[at].input, at);
    }
    previous_equals
}

/// Linked list of operation starts and ends, in the order of time. Operations can be removed and put back.
struct List {
    /// The entries. Entry 0 is the head of the list.
    entries: Vec<ListEntry>,
    /// Entry of each operation's start.
    begin: Vec<usize>,
    /// Entry of each operation's end, if it has one.
    end: Vec<Option<usize>>,
}

struct ListEntry {
    kind: EntryKind,
    previous: usize,
    next: Option<usize>,
}

#[derive(Clone, Copy)]
enum EntryKind {
    Head,
    Begin(usize),
    End(usize),
}

impl List {
    fn new<I, O>(operations: &[Interval<I, O>]) -> Self {
        let begins = operations.iter().enumerate();
        let begins = begins.map(|(at, one)| (one.start, false, EntryKind::Begin(at)));
        let ends = operations.iter().enumerate();
        let ends =
            ends.filter(|(_, one)| one.output.is_some()).map(|(at, one)| (one.end, true, EntryKind::End(at)));
        let mut order: Vec<_> = begins.chain(ends).collect();
        // An end and a start in the same microsecond count as overlapping.
        order.sort_by_key(|(time, is_end, _)| (*time, *is_end));
        let mut list = Self {
            entries: vec![ListEntry { kind: EntryKind::Head, previous: 0, next: None }],
            begin: vec![0; operations.len()],
            end: vec![None; operations.len()],
        };
        for (_, _, kind) in order {
            let at = list.entries.len();
            match kind {
                EntryKind::Begin(operation) => list.begin[operation] = at,
                EntryKind::End(operation) => list.end[operation] = Some(at),
                EntryKind::Head => {}
            }
            list.entries[at - 1].next = Some(at);
            list.entries.push(ListEntry { kind, previous: at - 1, next: None });
        }
        list
    }

    fn first(&self) -> Option<usize> {
        self.entries[0].next
    }

    fn lift(&mut self, operation: usize) {
        self.unlink(self.begin[operation]);
        if let Some(end) = self.end[operation] {
            self.unlink(end);
        }
    }

    /// Reverts [`List::lift`]. Operations must be put back in reverse order, because each entry still has its
    /// former neighbours.
    fn put_back(&mut self, operation: usize) {
        if let Some(end) = self.end[operation] {
            self.relink(end);
        }
        self.relink(self.begin[operation]);
    }

    fn unlink(&mut self, at: usize) {
        let ListEntry { previous, next, .. } = self.entries[at];
        self.entries[previous].next = next;
        if let Some(next) = next {
            self.entries[next].previous = previous;
        }
    }

    fn relink(&mut self, at: usize) {
        let ListEntry { previous, next, .. } = self.entries[at];
        self.entries[previous].next = Some(at);
        if let Some(next) = next {
            self.entries[next].previous = at;
        }
    }
}

/// Set of operations, with one bit for each.
#[derive(Clone, PartialEq, Eq, Hash)]
struct OperationSet(Box<[u64]>);

impl OperationSet {
    fn none(operations: usize) -> Self {
        Self(vec![0; operations.div_ceil(64)].into())
    }

    fn has(&self, operation: usize) -> bool {
        self.0[operation / 64] >> (operation % 64) & 1 == 1
    }

    fn flip(&mut self, operation: usize) {
        self.0[operation / 64] ^= 1 << (operation % 64);
    }
}
