//! One change of the members or their addresses, from the request to its end.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use spine_tests::disk::Rng;

use crate::{
    config::MembershipConfig,
    faults::Faults,
    fleet::Fleet,
    invariants::Invariants,
    node::{CommandResult, ServerCommand, SimServer},
};

/// Timeout of a request to a server.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);
/// Pause before a request is sent again.
const ASK_AGAIN: Duration = Duration::from_millis(400);

/// A change in progress.
#[derive(Debug)]
pub(super) enum Task {
    /// Servers join and become voters.
    Join(BTreeSet<usize>),
    /// A server that lost its disk replaces its former member.
    Rejoin {
        /// Number of the server.
        number: usize,
        /// Node id of the former member.
        old: u64,
    },
    /// Servers change their addresses.
    Move {
        /// Numbers of the servers.
        moving: BTreeSet<usize>,
        /// Servers that must stop in order before they move, and the run in which each received the command.
        ending: BTreeMap<usize, Option<u64>>,
    },
    /// A server is removed.
    Remove(Removal),
}

/// Method of a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalMethod {
    /// Another server receives the request to remove it.
    Requested,
    /// The same, by force: the server is down for good.
    Forced,
    /// The server itself receives the request to leave.
    Leaves,
}

/// Removal of a server.
#[derive(Debug)]
pub(super) struct Removal {
    /// Number of the server.
    pub(super) number: usize,
    /// Node id in the server's data directory.
    id: u64,
    method: RemovalMethod,
    /// Time before which no request is sent.
    not_before: Duration,
    /// Request that has no response yet.
    asked: Option<PendingRequest>,
    /// Remaining members that were down at the first request, and the run that each had lost.
    down: Option<BTreeMap<usize, u64>>,
    /// True once the removal was seen in a leader's log.
    begun: bool,
}

/// Request to a server.
#[derive(Debug)]
struct PendingRequest {
    number: usize,
    run: u64,
    at: Duration,
    answer: CommandResult,
}

impl Task {
    /// Number of the server that is being removed.
    pub(super) fn victim(&self) -> Option<usize> {
        match self {
            Self::Remove(removal) => Some(removal.number),
            Self::Join(_) | Self::Rejoin { .. } | Self::Move { .. } => None,
        }
    }

    /// Returns whether the change is complete by the committed membership.
    pub(super) fn is_done(&self, fleet: &Fleet, members: &MembershipConfig) -> bool {
        let settled = members.is_settled();
        let votes = |number: usize| {
            let id = fleet.subject(number).node_id();
            id.is_some_and(|id| members.votes(id))
        };
        match self {
            Self::Join(numbers) => settled && numbers.iter().all(|number| votes(*number)),
            Self::Rejoin { number, old } => settled && votes(*number) && !members.servers.contains_key(old),
            Self::Move { moving, ending } => {
                let there = |number: &usize| {
                    let subject = fleet.subject(*number);
                    let id = subject.node_id().unwrap_or_default();
                    let server = members.servers.get(&id);
                    server.is_some_and(|server| server.peer_address == subject.peer_address())
                };
                ending.is_empty() && moving.iter().all(there)
            }
            Self::Remove(removal) => settled && !members.servers.contains_key(&removal.id),
        }
    }
}

impl Removal {
    /// Creates the removal of a server, which isn't requested before `not_before`.
    pub(super) fn new(subject: &SimServer, method: RemovalMethod, not_before: Duration) -> Self {
        Self {
            number: subject.number,
            id: subject.node_id().expect("it was a member"),
            method,
            not_before,
            asked: None,
            down: None,
            begun: false,
        }
    }

    /// Sends the request. Sends it again, perhaps to another server, if it failed or timed out.
    pub(super) fn go_on(
        &mut self,
        fleet: &Fleet,
        faults: &Faults,
        stay: &[Rc<SimServer>],
        rng: &mut Rng,
        now: Duration,
    ) {
        if let Some(asked) = &self.asked {
            let answered = asked.answer.borrow().is_some();
            let still_runs = fleet.subject(asked.number).starts() == asked.run;
            if !answered && still_runs && now < asked.at + ANSWER_WITHIN {
                return;
            }
            self.asked = None;
            self.not_before = now + ASK_AGAIN;
        }
        if now < self.not_before {
            return;
        }
        let (asked, order) = match self.method {
            RemovalMethod::Leaves => (Rc::clone(fleet.subject(self.number)), ServerCommand::Leave),
            RemovalMethod::Requested | RemovalMethod::Forced => {
                let place = usize::try_from(rng.below(stay.len() as u64)).expect("it is below a usize");
                let order = ServerCommand::Remove {
                    number: self.number,
                    forced: self.method == RemovalMethod::Forced,
                };
                (Rc::clone(&stay[place]), order)
            }
        };
        let Some(answer) = asked.send(order) else { return };
        self.down.get_or_insert_with(|| {
            let down = stay.iter().filter(|subject| faults.is_down(subject.number));
            down.map(|subject| (subject.number, subject.starts())).collect()
        });
        self.asked = Some(PendingRequest { number: asked.number, run: asked.starts(), at: now, answer });
    }

    /// Checks that a removal without force begins only if enough of the remaining members were up when it was
    /// requested. Otherwise nothing could be committed any more, the removal included.
    pub(super) fn look(
        &mut self,
        fleet: &Fleet,
        faults: &Faults,
        invariants: &Invariants,
    ) -> Result<(), String> {
        if self.begun || self.method == RemovalMethod::Forced {
            return Ok(());
        }
        let Some(committed) = invariants.committed_config().filter(|config| config.votes(self.id)) else {
            return Ok(());
        };
        // A leader that was cut off may have a membership from before the server joined.
        let configs = fleet.all().iter().filter_map(|subject| invariants.config(subject));
        let newer = configs.filter(|config| config.position >= committed.position);
        let Some(stay) = newer.filter_map(|config| config.sets.last()).find(|set| !set.contains(&self.id))
        else {
            return Ok(());
        };
        self.begun = true;
        let mut down = self.down.iter().flatten();
        let gone = |id: u64| {
            down.clone().any(|(number, life)| {
                let subject = fleet.subject(*number);
                subject.node_id() == Some(id) && subject.starts() == *life && faults.is_down(*number)
            })
        };
        let there = stay.iter().filter(|id| !gone(**id)).count();
        if there > stay.len() / 2 || down.next().is_none() {
            return Ok(());
        }
        Err(format!(
            "n{} is being removed though too few of those who stay have been there since that was asked for: {there} of {}",
            self.number,
            stay.len()
        ))
    }
}
