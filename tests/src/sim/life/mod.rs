//! Life of a cluster during faults: servers join, become voters, change their addresses, lose their disks and
//! are removed; leadership is transferred; members that are behind install snapshots.
//!
//! The code does what an operator does. It makes one membership change after another, and follows each to its
//! end, however long the faults delay it. No server is lost for good while another one is. It knows the
//! wanted members, and compares them with the real ones at the end.

mod count;
mod plan;
mod task;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    rc::Rc,
    time::Duration,
};

use spine_registry::Role;
use spine_tests::{disk::Rng, trace::Trace};
use turmoil::Sim;

use self::task::{Removal, RemovalMethod, Task};
pub(crate) use self::{
    count::{Event, EventCounts},
    plan::LifePlan,
};
use crate::{
    faults::Faults,
    fleet::Fleet,
    invariants::Invariants,
    node::{CommandResult, ServerCommand, SimServer},
};

/// Time limit of a leadership transfer.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);
/// Number of members from which on a server may be lost for good or kept away. Smaller clusters are spared.
const LOSS_MEMBERS_MIN: usize = 3;

/// Parts of the simulation that a step reads and changes.
pub(crate) struct SimContext<'a, 'b> {
    pub(crate) sim: &'a mut Sim<'b>,
    pub(crate) fleet: &'a mut Fleet,
    pub(crate) faults: &'a mut Faults,
    pub(crate) invariants: &'a Invariants,
}

impl SimContext<'_, '_> {
    /// Takes a server out of service, unless it already is.
    fn retire(&mut self, number: usize) {
        if !self.fleet.is_retired(number) {
            let subject = Rc::clone(self.fleet.subject(number));
            self.faults.retire(self.sim, &subject);
            self.fleet.retire(number);
        }
    }
}

/// Life of one cluster.
pub(crate) struct Life {
    plan: LifePlan,
    rng: Rng,
    /// Position in the plan's sizes.
    stage: usize,
    /// Number of changes before the next size.
    left: u64,
    founders: BTreeSet<usize>,
    /// Numbers of the servers that must be members in the end.
    wanted: BTreeSet<usize>,
    task: Option<Task>,
    next_task: Duration,
    transfer: Option<(Duration, CommandResult)>,
    next_transfer: Duration,
    next_absence: Duration,
    /// Servers that are no longer members, and the time at which each is stopped if it still runs.
    leaving: Vec<(Duration, usize)>,
    /// Servers that are started again although they were removed, and the time of that start.
    removed_restarts: BTreeMap<usize, Duration>,
    /// True once no new change may begin.
    resting: bool,
    count: EventCounts,
    trace: Trace,
}

impl Life {
    /// Creates the life of a cluster that has not begun.
    pub(crate) fn new(plan: LifePlan, trace: Trace) -> Self {
        let founders: BTreeSet<usize> = (1..=plan.sizes[0]).collect();
        Self {
            rng: plan.rng.clone(),
            stage: 0,
            left: 1,
            wanted: founders.clone(),
            founders,
            task: None,
            next_task: Duration::from_secs(2),
            transfer: None,
            next_transfer: Duration::from_secs(3),
            next_absence: Duration::from_secs(4),
            leaving: Vec::new(),
            removed_restarts: BTreeMap::new(),
            resting: false,
            count: EventCounts::default(),
            trace,
            plan,
        }
    }

    /// Does everything that is due.
    ///
    /// # Errors
    /// An event that must not happen.
    pub(crate) fn step(&mut self, scene: &mut SimContext<'_, '_>) -> Result<(), String> {
        let now = scene.sim.elapsed();
        self.restart_ended(scene, now);
        self.end_removed(scene, now);
        self.hand_over(scene, now);
        if !self.resting {
            self.interrupt_installs(scene);
            self.keep_away(scene, now);
        }
        let Some(members) = scene.invariants.committed_config() else {
            return Ok(());
        };
        match self.task.take() {
            Some(task) if task.is_done(scene.fleet, members) => self.end(task, scene, now),
            Some(task) => self.task = Some(self.go_on(task, scene, now)?),
            None if !self.resting && now >= self.next_task => {
                self.task = self.begin(scene, now);
                let begun = format!("{:?}", self.task);
                self.note(now, format_args!("{begun}"));
            }
            None => {}
        }
        Ok(())
    }

    /// Begins no more changes, and stops removed servers that still run.
    pub(crate) fn stop_changes(&mut self) {
        self.resting = true;
        self.leaving.iter_mut().for_each(|(at, _)| *at = Duration::ZERO);
        let removed_restarts = std::mem::take(&mut self.removed_restarts);
        self.leaving.extend(removed_restarts.into_keys().map(|number| (Duration::ZERO, number)));
    }

    /// Checks that no change is in progress. The error describes the one that is.
    pub(crate) fn check_done(&self) -> Result<(), String> {
        match &self.task {
            None => Ok(()),
            Some(task) => Err(format!("{task:?}")),
        }
    }

    /// Returns whether a server may stop for this reason: it was removed.
    pub(crate) fn explains_stop(&self, number: usize, reason: &str) -> bool {
        let victim = self.task.as_ref().and_then(Task::victim);
        let goes = !self.wanted.contains(&number) || victim == Some(number);
        goes && reason.contains("was removed from cluster")
    }

    /// Handles the stop of a removed server. Some servers are started once more on their old data directory.
    pub(crate) fn after_removal(&mut self, scene: &mut SimContext<'_, '_>, number: usize) {
        let now = scene.sim.elapsed();
        let again = !scene.fleet.is_retired(number) && !self.resting && self.rng.one_in(3);
        self.note(now, format_args!("n{number} was removed and has ended"));
        scene.retire(number);
        if again {
            let at = now + self.for_ms(500, 5_000);
            self.removed_restarts.insert(number, at);
        }
    }

    /// Servers that must be members.
    pub(crate) fn wanted(&self, fleet: &Fleet) -> Vec<Rc<SimServer>> {
        let wanted = self.wanted.iter();
        wanted.map(|number| Rc::clone(fleet.subject(*number))).collect()
    }

    /// Checks that each wanted member knows exactly the wanted members, as voters and with their addresses.
    pub(crate) fn check_members(&self, fleet: &Fleet) -> Result<(), String> {
        let wanted = self.wanted(fleet);
        let right: BTreeMap<_, _> =
            wanted.iter().map(|subject| (subject.node_id(), (subject.peer_address(), true))).collect();
        for subject in wanted {
            let roster = subject.roster().ok_or_else(|| format!("n{} knows no members", subject.number))?;
            let members = roster.members.into_iter();
            let found: BTreeMap<_, _> =
                members.map(|(id, member)| (Some(id), (member.peer.address, member.votes))).collect();
            if found != right {
                return Err(format!("n{} knows {found:?}, and wanted is {right:?}", subject.number));
            }
        }
        Ok(())
    }

    /// Number of events so far.
    pub(crate) fn counted(&self, fleet: &Fleet) -> EventCounts {
        let mut count = self.count;
        for subject in fleet.all() {
            count[Event::Installed] += subject.installs().whole();
            count[Event::Interrupted] += subject.installs().interrupted();
        }
        count
    }

    /// Reason why the simulation doesn't count yet.
    pub(crate) fn falls_short(&self, fleet: &Fleet) -> Option<String> {
        let count = self.counted(fleet);
        let enough = count.changes() > 0
            && (!self.plan.snapshots || count[Event::Installed] > 0)
            && (self.plan.transfers.is_none() || count[Event::Transferred] > 0);
        (!enough).then(|| format!("too little happened: {count}"))
    }

    fn begin(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) -> Option<Task> {
        let (target, there) = (self.plan.sizes[self.stage], self.wanted.len());
        if there < target {
            let most = (target - there).min(2) as u64;
            let comers = 1 + self.rng.below(most);
            return Some(self.add_servers(scene, comers));
        }
        if there > target {
            return self.remove_one(scene, now);
        }
        if self.left == 0 && self.stage + 1 < self.plan.sizes.len() {
            self.stage += 1;
            self.left = 1 + self.rng.below(3);
            return None;
        }
        self.left = self.left.saturating_sub(1);
        match self.rng.below(10) {
            // The new server replaces one that is removed next.
            0..3 => Some(self.add_servers(scene, 1)),
            3..6 if there >= LOSS_MEMBERS_MIN => self.rejoin(scene, now),
            6 if there >= LOSS_MEMBERS_MIN => self.remove_dead(scene, now),
            // The replacement joins after the removal.
            7..9 if there >= LOSS_MEMBERS_MIN => self.remove_one(scene, now),
            9 => Some(self.move_all(scene, now)),
            _ => self.move_one(scene),
        }
    }

    fn add_servers(&mut self, scene: &mut SimContext<'_, '_>, comers: u64) -> Task {
        let mut numbers = BTreeSet::new();
        for _ in 0..comers {
            let comer = scene.fleet.add_joining(scene.sim, self.rng.next_u64());
            numbers.insert(comer.number);
            self.wanted.insert(comer.number);
        }
        Task::Join(numbers)
    }

    fn rejoin(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) -> Option<Task> {
        let subject = self.one_of_wanted(scene.fleet);
        let old = subject.node_id()?;
        let until = now + self.for_ms(50, 3_000);
        scene.faults.take_down(scene.sim, &subject, until);
        subject.wipe(self.rng.next_u64());
        let number = subject.number;
        Some(Task::Rejoin { number, old })
    }

    fn move_one(&mut self, scene: &mut SimContext<'_, '_>) -> Option<Task> {
        let subject = self.one_of_wanted(scene.fleet);
        subject.node_id()?;
        let number = subject.number;
        Some(Task::Move { moving: [number].into(), ending: [(number, None)].into() })
    }

    fn move_all(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) -> Task {
        for subject in self.wanted(scene.fleet) {
            let until = now + self.for_ms(50, 1_500);
            scene.faults.take_down(scene.sim, &subject, until);
            subject.change_address();
        }
        Task::Move { moving: self.wanted.clone(), ending: BTreeMap::new() }
    }

    /// Stops a server for good, and removes it by force.
    fn remove_dead(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) -> Option<Task> {
        let subject = self.one_of_wanted(scene.fleet);
        subject.node_id()?;
        scene.retire(subject.number);
        let not_before = now + self.for_ms(0, 2_000);
        Some(Task::Remove(Removal::new(&subject, RemovalMethod::Forced, not_before)))
    }

    fn remove_one(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) -> Option<Task> {
        let leader = leader(scene.fleet).filter(|leader| self.wanted.contains(&leader.number));
        let founders: Vec<usize> = self.founders.intersection(&self.wanted).copied().collect();
        let going = match leader.clone() {
            Some(leader) if self.rng.one_in(3) => leader,
            _ if !founders.is_empty() && !self.rng.one_in(4) => {
                Rc::clone(scene.fleet.subject(founders[self.below(founders.len())]))
            }
            _ => self.one_of_wanted(scene.fleet),
        };
        going.node_id()?;
        if self.rng.one_in(4) {
            return Some(Task::Remove(Removal::new(&going, RemovalMethod::Leaves, now)));
        }
        // A member that is to stay goes down, just before the removal or long before it. The removal must not
        // rely on it.
        let stays = |subject: &Rc<SimServer>| {
            let leads = leader.as_ref().is_some_and(|leader| leader.number == subject.number);
            subject.number != going.number && !leads
        };
        let mut stay = self.wanted(scene.fleet);
        stay.retain(stays);
        let mut not_before = now;
        if !stay.is_empty() && self.rng.one_in(2) {
            let down = Rc::clone(&stay[self.below(stay.len())]);
            let until = now + self.for_ms(2_000, 9_000);
            scene.faults.take_down(scene.sim, &down, until);
            not_before += self.for_ms(0, 900);
        }
        Some(Task::Remove(Removal::new(&going, RemovalMethod::Requested, not_before)))
    }

    fn go_on(
        &mut self,
        mut task: Task,
        scene: &mut SimContext<'_, '_>,
        now: Duration,
    ) -> Result<Task, String> {
        match &mut task {
            Task::Join(_) | Task::Rejoin { .. } => {}
            Task::Move { ending, .. } => ending.retain(|number, told| {
                let subject = Rc::clone(scene.fleet.subject(*number));
                if scene.faults.is_down(*number) {
                    subject.change_address();
                    return false;
                }
                if *told != Some(subject.starts()) && subject.send(ServerCommand::Stop).is_some() {
                    *told = Some(subject.starts());
                }
                true
            }),
            Task::Remove(removal) => {
                removal.look(scene.fleet, scene.faults, scene.invariants)?;
                let mut stay = self.wanted(scene.fleet);
                stay.retain(|subject| subject.number != removal.number);
                removal.go_on(scene.fleet, scene.faults, &stay, &mut self.rng, now);
            }
        }
        Ok(task)
    }

    /// Records the end of a change.
    fn end(&mut self, task: Task, scene: &SimContext<'_, '_>, now: Duration) {
        self.note(now, format_args!("is done: {task:?}"));
        match task {
            Task::Join(numbers) => self.count[Event::Joined] += numbers.len() as u64,
            Task::Rejoin { .. } => self.count[Event::Rejoined] += 1,
            Task::Move { moving, .. } => self.count[Event::Moved] += moving.len() as u64,
            Task::Remove(removal) => {
                self.count[Event::Removed] += 1;
                self.wanted.remove(&removal.number);
                if scene.fleet.is_retired(removal.number) {
                    // It was removed by force, and turns out not to be dead.
                    if self.rng.one_in(2) {
                        let at = now + self.for_ms(500, 5_000);
                        self.removed_restarts.insert(removal.number, at);
                    }
                } else {
                    if self.rng.one_in(2) {
                        scene.fleet.book.remove_for_clients(removal.number);
                    }
                    let at = now + self.for_ms(0, 6_000);
                    self.leaving.push((at, removal.number));
                }
            }
        }
        let pause_max = u64::try_from(self.plan.pause_max.as_millis()).expect("seconds");
        self.next_task = now + self.for_ms(100, pause_max);
    }

    /// Restarts the servers that stopped in order.
    fn restart_ended(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) {
        for subject in scene.fleet.present() {
            if subject.has_stopped() {
                let until = now + self.for_ms(50, 2_000);
                scene.faults.take_down(scene.sim, &subject, until);
            }
        }
    }

    /// Stops removed servers that did not notice their removal, and starts some removed servers again.
    fn end_removed(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) {
        let (due, later) = std::mem::take(&mut self.leaving).into_iter().partition(|(at, _)| now >= *at);
        self.leaving = later;
        for (_, number) in due {
            scene.retire(number);
        }
        let due: Vec<usize> =
            self.removed_restarts.iter().filter(|(_, at)| now >= **at).map(|(number, _)| *number).collect();
        for number in due {
            self.removed_restarts.remove(&number);
            self.note(now, format_args!("n{number} is started, though it was removed"));
            scene.fleet.revive(number);
            scene.sim.bounce(crate::node::name(number));
            let at = now + self.for_ms(3_000, 8_000);
            self.leaving.push((at, number));
        }
    }

    fn hand_over(&mut self, scene: &SimContext<'_, '_>, now: Duration) {
        if let Some((at, answer)) = &self.transfer {
            let answered = answer.borrow().as_ref().map(Result::is_ok);
            if answered.is_none() && now < *at + TAKEN_WITHIN {
                return;
            }
            let event = if answered == Some(true) { Event::Transferred } else { Event::NotTaken };
            self.count[event] += 1;
            self.transfer = None;
        }
        let Some(pause_max) = self.plan.transfers else {
            return;
        };
        let several = scene
            .invariants
            .committed_config()
            .is_some_and(|config| config.sets.iter().all(|set| set.len() > 1));
        if self.resting || now < self.next_transfer || !several {
            return;
        }
        let order = leader(scene.fleet).and_then(|leader| leader.send(ServerCommand::TransferLeadership));
        if let Some(answer) = order {
            self.transfer = Some((now, answer));
            let pause_max = u64::try_from(pause_max.as_millis()).expect("seconds");
            self.next_transfer = now + self.for_ms(500, pause_max);
        }
    }

    /// Interrupts some installations of snapshots.
    fn interrupt_installs(&mut self, scene: &mut SimContext<'_, '_>) {
        for subject in self.wanted(scene.fleet) {
            if !subject.installs().begins() || !self.rng.one_in(2) {
                continue;
            }
            let sender = leader(scene.fleet).filter(|leader| leader.number != subject.number);
            match (self.rng.below(3), sender) {
                (0, Some(sender)) => scene.faults.crash(scene.sim, &sender),
                (1, Some(sender)) => {
                    scene.faults.disconnect(scene.sim, sender.number, subject.number);
                }
                (_, _) => scene.faults.crash(scene.sim, &subject),
            }
        }
    }

    /// Keeps a member away until the log entries that it lacks are purged.
    fn keep_away(&mut self, scene: &mut SimContext<'_, '_>, now: Duration) {
        if !self.plan.snapshots || now < self.next_absence || self.wanted.len() < LOSS_MEMBERS_MIN {
            return;
        }
        let victim = self.task.as_ref().and_then(Task::victim);
        let subject = self.one_of_wanted(scene.fleet);
        let until = now + self.for_ms(3_000, 9_000);
        if victim == Some(subject.number) || scene.faults.is_down(subject.number) {
            return;
        }
        if self.rng.one_in(2) {
            scene.faults.take_down(scene.sim, &subject, until);
        } else {
            let present = scene.fleet.present();
            scene.faults.cut_off(scene.sim, &subject, &present, until);
        }
        self.next_absence = until + self.for_ms(3_000, 12_000);
    }

    fn one_of_wanted(&mut self, fleet: &Fleet) -> Rc<SimServer> {
        let wanted = self.wanted(fleet);
        Rc::clone(&wanted[self.below(wanted.len())])
    }

    fn for_ms(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.rng.below(to - from))
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).expect("it is below a usize")
    }

    fn note(&self, now: Duration, what: fmt::Arguments<'_>) {
        self.trace.record_at(now, "life", what);
    }
}

/// Server that reports itself as the leader of the newest term.
fn leader(fleet: &Fleet) -> Option<Rc<SimServer>> {
    let leads = |subject: &Rc<SimServer>| {
        let status = subject.status()?;
        (status.role == Role::Leader).then_some((status.term, Rc::clone(subject)))
    };
    let leaders = fleet.present().iter().filter_map(leads).collect::<Vec<_>>();
    leaders.into_iter().max_by_key(|(term, _)| *term).map(|(_, subject)| subject)
}
