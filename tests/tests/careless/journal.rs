//! Record of a seed: its steps, the amount of its work, and the invariants that it has violated.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::{Display, Write},
    sync::Mutex,
    time::{Duration, Instant},
};

/// Number of steps that are printed before a violation.
const LAST_STEPS: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Invariant {
    /// With a quorum, a call succeeds again within 5 s, also under the caller's own timeouts.
    CallsSucceed,
    /// A waiting client gets a released lock within that time.
    WaiterGetsLock,
    /// A holder learns within that time that its key was deleted.
    HolderIsTold,
    /// Dropped guards and leases and cancelled acquisitions leave no key, long before their lease would end.
    PlacesAreReleased,
    /// Two holders of a lock never both believe that they hold it.
    OneHolder,
    /// An acknowledged write is stored, one that is called not applied isn't, and none is applied twice.
    OutcomesAreTrue,
    /// A copy that follows a watch gets each change once, and ends equal to the state.
    CopyIsEqual,
    /// Tasks, threads and descriptors return to their number.
    ResourcesReturn,
    /// No task or thread of the program panics.
    NoPanic,
    /// The seed has done enough to prove something.
    NotVoid,
}

/// Work that a seed counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Faults,
    Runtimes,
    Blocks,
    Cancelled,
    Acquired,
    Stored,
    NotApplied,
    Unknown,
    BulkKib,
    Events,
}

/// Least work of a seed that isn't void.
const LEAST: [(Work, usize); 9] = [
    (Work::Faults, 3),
    (Work::Runtimes, 2),
    (Work::Blocks, 1),
    (Work::Cancelled, 100),
    (Work::Acquired, 20),
    (Work::Stored, 20),
    (Work::Unknown, 1),
    (Work::BulkKib, 4096),
    (Work::Events, 30),
];
/// Least time on the witness's clock. No time limit is checked while it stands still.
const AVAILABLE_MIN: Duration = Duration::from_secs(10);

pub(crate) struct Journal {
    began: Instant,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    /// Faults and changes of the runtime. They are few, and explain most failures.
    turns: Vec<String>,
    last_steps: VecDeque<String>,
    work: BTreeMap<Work, usize>,
    violations: BTreeMap<Invariant, Violations>,
}

struct Violations {
    steps_before: Vec<String>,
    cases: Vec<String>,
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), entries: Mutex::default() }
    }

    pub(crate) fn turn(&self, what: impl Display) {
        self.entries.lock().unwrap().turns.push(self.line(what));
    }

    pub(crate) fn step(&self, what: impl Display) {
        let steps = &mut self.entries.lock().unwrap().last_steps;
        if steps.len() == LAST_STEPS {
            steps.pop_front();
        }
        steps.push_back(self.line(what));
    }

    pub(crate) fn count(&self, work: Work, amount: usize) {
        *self.entries.lock().unwrap().work.entry(work).or_default() += amount;
    }

    pub(crate) fn violate(&self, invariant: Invariant, case: impl Display) {
        let mut entries = self.entries.lock().unwrap();
        let first = Violations { steps_before: entries.last_steps.clone().into(), cases: Vec::new() };
        entries.violations.entry(invariant).or_insert(first).cases.push(self.line(case));
    }

    /// Describes the work that is missing.
    pub(crate) fn lacks(&self, available: Duration) -> Vec<String> {
        let entries = self.entries.lock().unwrap();
        let lack = |(work, least): &(Work, usize)| {
            let done = entries.work.get(work).copied().unwrap_or_default();
            (done < *least).then(|| format!("{work:?}: {done} of {least}"))
        };
        let time =
            (available < AVAILABLE_MIN).then(|| format!("available: {available:?} of {AVAILABLE_MIN:?}"));
        LEAST.iter().filter_map(lack).chain(time).collect()
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.entries.lock().unwrap().violations.is_empty()
    }

    pub(crate) fn report(&self) -> String {
        let entries = self.entries.lock().unwrap();
        let mut report = format!("{:.1?} in all, {:?}", self.began.elapsed(), entries.work);
        if !entries.violations.is_empty() {
            write!(report, "\nfaults and runtimes:\n{}", entries.turns.join("\n")).unwrap();
        }
        for (invariant, Violations { steps_before, cases }) in &entries.violations {
            let (count, first) = (cases.len(), cases[..cases.len().min(8)].join("\n"));
            write!(report, "\nVIOLATED: {invariant:?}, {count} times:\n{first}").unwrap();
            write!(report, "\n  steps before the first:\n  {}", steps_before.join("\n  ")).unwrap();
        }
        report
    }

    fn line(&self, what: impl Display) -> String {
        format!("{:8.3} {what}", self.began.elapsed().as_secs_f64())
    }
}
