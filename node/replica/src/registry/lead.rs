//! The task that handles writes, while this node leads: it makes log entries.
//!
//! Only this task gives them their timestamps in cluster time, so these rise in the order of the log. It puts
//! only requests into them that [`super::admission`] has admitted. Several entries are in flight at once.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use spine_core::{
    Applied, Command, Entry, Index, Outcome, RenewalRequest, Renewed, Request, SessionId, Time, codec, limits,
};
use spine_registry::{Error, hub::Hub};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use super::{
    admission::{self, Admission, RestoreRoom},
    ask::{Pending, PendingRenewal, PendingRequest, TURN_EVERY, WaitingClient, outcome_unknown, put_back},
    batcher::{Batcher, SentCommands},
    clock::Lag,
    host_extension::HostExtensions,
    intake::BatchSize,
    numbers::{self, CommandFate, RequestNumbering},
    outage::{Delays, OutageClock},
    submit::{StopReason, Submitter},
};
use crate::{
    condition::{
        PeerStatus, ReleaseRun,
        root_key::{RootKeyRequest, agreed},
    },
    forward::session::Session,
    leader::Policy,
    leader::{self, Duties, Duty, LastContacts, View},
    limits::ENTRIES_IN_FLIGHT_MAX,
    raft::{Consensus, Leader, Phase, ProposeError, WriteBrake},
    startup::identity::Identity,
    world::clock::Clock,
};

/// Bytes of an entry besides its requests.
pub(super) const ENTRY_OVERHEAD: u64 = 64;
/// Number of entries in flight at which the next one waits a moment: one is flushed while another is applied.
const BUSY_ENTRIES: usize = 2;
/// Pause after openraft refused an entry although this node still seems to lead. Leadership is being handed
/// over, or its lease has run out.
const AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Time between two turns while nothing is due soon. A turn advances cluster time and notices lost servers.
const IDLE_TURN_EVERY: Duration = Duration::from_millis(200);

/// Content of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EntryKind {
    /// Commands of clients.
    Commands(SentCommands),
    /// This number of renewals.
    Renewals(usize),
    /// Renewals by the leader after an outage.
    Extensions,
    /// Renewals by the leader during an overload.
    HostExtensions,
    Duty,
    /// A timestamp alone, made at this monotonic time.
    Stamp(Duration),
    /// The opening of a session.
    Session,
}

/// An entry that is no longer in flight.
#[derive(Clone, Copy, Debug)]
struct LandedEntry {
    kind: EntryKind,
    /// Set if it was not proposed.
    refused: bool,
}

/// An entry in flight. Reports its end when this is dropped, whatever happened to the entry.
struct InFlightEntry {
    landed: LandedEntry,
    sender: mpsc::UnboundedSender<LandedEntry>,
}

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        // The receiver is gone once this node no longer leads.
        let _ = self.sender.send(self.landed);
    }
}

/// Makes the entries of one leadership.
pub(super) struct LeaderWriter {
    consensus: Arc<Consensus>,
    hub: Arc<Hub>,
    clock: Arc<dyn Clock>,
    condition: Arc<PeerStatus>,
    time: OutageClock,
    host_extensions: HostExtensions,
    lag: Lag,
    duties: Duties,
    heard: LastContacts,
    members: BTreeMap<u64, String>,
    releases: BTreeMap<u64, ReleaseRun>,
    root_key: Option<RootKeyRequest>,
    /// Time of the next update of `heard`, `members`, `releases` and `root_key`.
    refresh_at: Duration,
    /// Id of this node, and the term in which it leads.
    node: u64,
    term: u64,
    identity: Identity,
    policy: Policy,
    admission: Admission,
    restore_room: RestoreRoom,
    brake: WriteBrake,
    in_flight: usize,
    in_flight_max: usize,
    /// Time at which an entry last landed, or the first of those in flight was proposed.
    progressed_at: Duration,
    /// Receives the session for this node's own requests while that is being opened.
    opening: Option<oneshot::Receiver<SessionId>>,
    landed_sender: mpsc::UnboundedSender<LandedEntry>,
    /// Ends of entries. There are no more of them than entries in flight.
    landed_entries: mpsc::UnboundedReceiver<LandedEntry>,
}

impl LeaderWriter {
    /// Begins to lead in `term`, at the cluster time `time`.
    pub(super) fn begin(submitter: &Submitter, term: u64, time: OutageClock) -> Self {
        let Submitter { node, identity, policy, .. } = *submitter;
        let (landed_sender, landed_entries) = mpsc::unbounded_channel();
        let now = submitter.clock.monotonic();
        Self {
            consensus: submitter.consensus.clone(),
            hub: submitter.hub.clone(),
            clock: submitter.clock.clone(),
            condition: submitter.condition.clone(),
            time,
            host_extensions: HostExtensions::default(),
            lag: Lag::default(),
            duties: Duties::new(node, policy, now),
            heard: LastContacts::new(),
            members: BTreeMap::new(),
            releases: BTreeMap::new(),
            root_key: None,
            refresh_at: now,
            node,
            term,
            admission: submitter.admission.clone(),
            restore_room: RestoreRoom::default(),
            brake: WriteBrake::new(submitter.hub.memory().clone()),
            identity,
            policy,
            in_flight: 0,
            in_flight_max: ENTRIES_IN_FLIGHT_MAX,
            progressed_at: now,
            opening: None,
            landed_sender,
            landed_entries,
        }
    }

    /// Makes entries of the requests until another server leads, or no more requests can arrive.
    ///
    /// It also ends when this node leads in another term. Another leader's clock was used in between, and
    /// this one may be ahead of it.
    pub(super) async fn run(
        mut self,
        mut batcher: Batcher<'_>,
        leader_watch: &mut watch::Receiver<Option<Leader>>,
        numbering: &mut RequestNumbering,
    ) -> StopReason {
        self.refresh_memory();
        let mut turns = self.consensus.every(TURN_EVERY);
        let mut idle_turns = self.consensus.every(IDLE_TURN_EVERY);
        loop {
            let leader_now = leader_watch.borrow_and_update().as_ref().map(|leader| (leader.id, leader.term));
            if leader_now != Some((self.node, self.term)) {
                return StopReason::LeaderChanged;
            }
            batcher.queue.take_returned();
            // A new cluster, or one with old data, gets its feature level before anything else.
            let serves = !self.hub.newest().awaits_migration();
            if serves {
                self.send_renewals(&mut batcher).await;
                self.send_commands(&mut batcher, numbering).await;
            }
            let before_duties = self.clock.monotonic();
            self.do_duties(&mut batcher).await;
            if serves {
                self.send_extensions(&batcher).await;
                self.send_host_extensions(&batcher).await;
            }
            if batcher.queue.is_done() && self.in_flight == 0 {
                return StopReason::Drained;
            }
            let has_room = self.has_room(&batcher);
            let is_idle = self.is_idle();
            let sweep_in = self.time_until_sweep(before_duties);
            tokio::select! {
                biased;
                Some(landed) = self.landed_entries.recv() => self.entry_landed(landed, &mut batcher),
                changed = leader_watch.changed() => if changed.is_err() { return StopReason::Ended },
                () = batcher.wait(has_room), if serves => {}
                () = sleep(sweep_in.unwrap_or_default()), if sweep_in.is_some() => {}
                _ = turns.tick(), if !is_idle => {}
                _ = idle_turns.tick(), if is_idle => {}
            }
        }
    }

    /// Returns true if no duty can become urgent before the next idle turn.
    fn is_idle(&self) -> bool {
        let state = self.hub.newest();
        let is_near = |deadline: Time| deadline.since(self.time.stamp()) <= (2 * IDLE_TURN_EVERY).into();
        let has_work = self.in_flight > 0 || self.time.is_extending() || !state.kv().is_swept();
        !has_work && !state.next_deadline().is_some_and(is_near)
    }

    /// Time until the next entry for a sweep is due. `None` if it was due before the duties were done: then something
    /// else holds it up, and the next turn looks again.
    fn time_until_sweep(&self, before_duties: Duration) -> Option<Duration> {
        let at = self.duties.sweep_at(&self.hub.newest()).filter(|at| *at > before_duties)?;
        Some(at.saturating_sub(self.clock.monotonic()))
    }

    /// Returns whether another entry with commands may be proposed now.
    fn has_room(&self, batcher: &Batcher<'_>) -> bool {
        self.in_flight < self.in_flight_max && batcher.has_room_for_commands()
    }

    /// Proposes entries while there are commands, and room for more entries in flight.
    async fn send_commands(&mut self, batcher: &mut Batcher<'_>, numbering: &mut RequestNumbering) {
        let session = self.session(batcher, numbering).await;
        while self.has_room(batcher) && batcher.has_commands() {
            if batcher.holds_commands(self.in_flight >= BUSY_ENTRIES) {
                break;
            }
            let braked = self.brake.room();
            // Commands for which no number is free are proposed without one.
            batcher.draw_commands(session.as_ref(), braked.map_or(u64::MAX, |(bytes, _)| bytes));
            let batch = batcher.take_commands(limits::ENTRY_REQUESTS_MAX);
            if batch.is_empty() {
                if let Some((_, time)) = braked {
                    batcher.brake_commands(time);
                }
                break;
            }
            let state = self.hub.newest();
            self.admission.measure(&state);
            self.in_flight_max = self.admission.entries_in_flight_max();
            let mut admitted = self.admission.admit(batch, &state, &mut batcher.queue.commands);
            let excess = admission::take_excess(&mut admitted, self.admission.request_bytes_max);
            put_back(&mut batcher.queue.commands, excess);
            let (capacity, now) = (self.admission.state_capacity, self.clock.monotonic());
            let admitted = self.restore_room.admit(admitted, &state, capacity, now);
            drop(state);
            if admitted.is_empty() {
                // Refusals take time too, and reads share this thread.
                tokio::task::yield_now().await;
                continue;
            }
            let bytes: u64 = admitted.iter().map(|pending| pending.client.envelope.bytes()).sum();
            self.brake.passed(usize::try_from(bytes).expect("an entry fits into memory"));
            let sent = batcher.commands_sent(&admitted);
            let (requests, clients): (Vec<_>, Vec<_>) =
                admitted.into_iter().map(|Pending { content, client }| (*content, client)).unzip();
            let back = batcher.queue.give_back.clone();
            self.propose(EntryKind::Commands(sent), requests, move |result, requests| {
                answer_commands(result, clients, requests, &back);
            })
            .await;
        }
    }

    /// Session that numbers the requests of this node's own clients, if another node might lead next. If this
    /// node loses leadership, it sends them there. Nothing waits while a session is being opened.
    async fn session(
        &mut self,
        batcher: &Batcher<'_>,
        numbering: &mut RequestNumbering,
    ) -> Option<Arc<Session>> {
        if !batcher.has_commands() || self.members.len() < 2 || !self.has_room(batcher) {
            return None;
        }
        match self.opening.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(oneshot::error::TryRecvError::Empty)) => return None,
            Some(Ok(id)) => numbering.opened(id),
            None | Some(Err(oneshot::error::TryRecvError::Closed)) => {}
        }
        self.opening = None;
        if let Some(session) = numbering.session() {
            return Some(session);
        }
        let (sender, opening) = oneshot::channel();
        self.opening = Some(opening);
        let open = Request::internal(Command::OpenSession);
        self.propose(EntryKind::Session, vec![open], |result, _| {
            let applied = result.ok().and_then(|mut applied| applied.pop());
            if let Some(Ok(id)) = applied.and_then(numbers::opened) {
                // A session that is no longer awaited expires by itself.
                let _ = sender.send(id);
            }
        })
        .await;
        None
    }

    async fn send_renewals(&mut self, batcher: &mut Batcher<'_>) {
        // The next batch follows at once only if all renewals of this one are refused.
        loop {
            let batch = batcher.take_renewals();
            if batch.is_empty() {
                return;
            }
            self.propose_renewals(batch, batcher).await;
        }
    }

    /// Proposes all renewals that wait, so that a pulse which follows them in the log ends nothing of theirs.
    async fn send_all_renewals(&mut self, batcher: &mut Batcher<'_>) {
        batcher.queue.take_returned();
        batcher.queue.draw_renewals(BatchSize::ALL);
        while !batcher.queue.renewals.is_empty() {
            let batch = batcher.take_drawn_renewals();
            self.propose_renewals(batch, batcher).await;
        }
    }

    async fn propose_renewals(&mut self, batch: Vec<PendingRenewal>, batcher: &mut Batcher<'_>) {
        let mut admitted = self.admission.admit(batch, &self.hub.newest(), &mut batcher.queue.renewals);
        if admitted.is_empty() {
            return;
        }
        let excess = admission::take_excess(&mut admitted, self.admission.request_bytes_max);
        put_back(&mut batcher.queue.renewals, excess);
        let count = admitted.len();
        batcher.renewals_sent(count);
        let (renewals, clients): (Vec<_>, Vec<_>) =
            admitted.into_iter().map(|Pending { content, client }| (content, client)).unzip();
        let command = Request::internal(Command::Renew(renewals));
        let back = batcher.queue.give_back.clone();
        self.propose(EntryKind::Renewals(count), vec![command], move |result, requests| {
            answer_renewals(result, clients, requests, &back);
        })
        .await;
    }

    async fn send_extensions(&mut self, batcher: &Batcher<'_>) {
        if !self.time.is_extending() || batcher.is_paused() {
            return;
        }
        if let Some(renewals) = self.time.extensions(&self.hub.newest(), self.admission.request_bytes_max) {
            let request = Request::internal(Command::Renew(renewals));
            self.propose(EntryKind::Extensions, vec![request], |_, _| {}).await;
        }
    }

    async fn send_host_extensions(&mut self, batcher: &Batcher<'_>) {
        if batcher.is_paused() {
            return;
        }
        let (now, bytes_max) = (self.time.stamp(), self.admission.request_bytes_max);
        if let Some(renewals) = self.host_extensions.due(&self.hub.newest(), now, bytes_max) {
            let request = Request::internal(Command::Renew(renewals));
            self.propose(EntryKind::HostExtensions, vec![request], |_, _| {}).await;
        }
    }

    /// Updates cluster time and sends it to the followers.
    fn update_time(&mut self) -> Duration {
        let now = self.clock.monotonic();
        let applied = self.consensus.applied().borrow().position.map_or(0, |position| position.index);
        let lags = self.lag.update(self.consensus.committed(), applied, now);
        if self.in_flight == 0 {
            self.progressed_at = now;
        }
        let stall = now.saturating_sub(self.progressed_at);
        self.time.update(now, Delays { silence: self.consensus.majority_heard(), stall, lags });
        self.consensus.tell_time(self.term, self.time.stamp());
        now
    }

    /// Updates the servers' last answers, the members and the releases, but not on each turn: that copies all
    /// of Raft's metrics.
    fn refresh_servers(&mut self, now: Duration) {
        if now < self.refresh_at {
            return;
        }
        self.refresh_at = now + TURN_EVERY;
        let contacts = self.consensus.contacts().into_iter();
        self.heard = contacts.filter_map(|(id, ago)| Some((id, now.saturating_sub(ago?)))).collect();
        self.members = self.consensus.member_names();
        self.releases = self.condition.releases(self.node);
        self.root_key = self.requested_root_key();
        self.host_extensions.set_overloaded(self.condition.has_host_overload(&self.hub.newest()));
        self.refresh_memory();
    }

    /// Updates the limits that follow from the memory of the servers.
    fn refresh_memory(&mut self) {
        let memory = self.condition.majority_memory(&self.consensus, self.identity);
        let state = self.hub.newest();
        let capacity = self.policy.state_capacity(&state, memory);
        self.admission.set_capacity(capacity, &state);
        self.duties.set_state_capacity(capacity);
        self.duties.set_memory(memory.unwrap_or_else(|| self.hub.memory().limit()));
    }

    /// Root key that most voters request. `None` while the voters change, because then there are two
    /// majorities.
    fn requested_root_key(&self) -> Option<RootKeyRequest> {
        let requests = self.condition.root_key_requests(self.node);
        if requests.is_empty() {
            return None;
        }
        let composition = self.consensus.composition()?;
        let voters = composition.members.iter().filter(|(_, member)| member.votes);
        let voters = voters.map(|(id, _)| *id).collect();
        (composition.phase == Phase::Settled).then(|| agreed(&requests, &voters)).flatten()
    }

    async fn do_duties(&mut self, batcher: &mut Batcher<'_>) {
        let now = self.update_time();
        self.refresh_servers(now);
        if batcher.is_paused() {
            return;
        }
        let state = self.hub.newest();
        let deadline = self.duties.pulse_deadline(&state, self.time.stamp());
        let view = View {
            state: &state,
            time: self.time.stamp(),
            wall: self.condition.agreed_wall(self.clock.wall()),
            now,
            renewal_batches: batcher.renewal_batches(),
            lags: self.lag.is_over()
                || self.time.defers(deadline)
                || self.host_extensions.defers(self.time.stamp()),
            heard: &self.heard,
            members: &self.members,
            releases: &self.releases,
            root_key: self.root_key,
        };
        let requests = match self.duties.due(view) {
            None => return,
            Some(Duty::Propose(command)) => vec![Request::internal(command)],
            Some(Duty::Begin(commands)) => commands.into_iter().map(Request::internal).collect(),
            Some(Duty::Pulses(count)) => vec![Request::internal(Command::Pulse); count],
            Some(Duty::Stamp) => Vec::new(),
        };
        drop(state);
        if requests.first().is_some_and(|request| matches!(request.command, Command::Pulse)) {
            self.send_all_renewals(batcher).await;
        }
        let kind = if requests.is_empty() { EntryKind::Stamp(now) } else { EntryKind::Duty };
        self.propose(kind, requests, |result, requests| match result {
            Ok(applied) => {
                for (request, Applied { index, result }) in requests.iter().zip(applied) {
                    match result {
                        Ok(_) => leader::log_change(&request.command),
                        Err(error) => tracing::debug!(%index, %error, "a leader's duty was refused"),
                    }
                }
            }
            Err(error) => tracing::debug!(%error, "a leader's duty was not done"),
        })
        .await;
    }

    /// Gives an entry its timestamp, encodes and proposes it. `answer` gets the result, and the requests
    /// back.
    async fn propose(
        &mut self,
        kind: EntryKind,
        requests: Vec<Request>,
        answer: impl FnOnce(Result<Vec<Applied>, ProposeError>, Vec<Request>) + Send + 'static,
    ) {
        let now = self.update_time();
        let wall = self.condition.agreed_wall(self.clock.wall());
        let entry = Entry { time: self.time.stamp(), wall, requests };
        let bytes = Bytes::from(codec::encode_entry(&entry));
        let requests = entry.requests;
        let mut in_flight = InFlightEntry {
            // Stays true if Raft has ended, because no answer comes then. It causes a pause, without which
            // the same would be proposed again at once.
            landed: LandedEntry { kind, refused: true },
            sender: self.landed_sender.clone(),
        };
        self.in_flight += 1;
        self.duties.entry_made(now);
        let answer = move |result: Result<Vec<Applied>, ProposeError>| {
            if let Ok(applied) = &result {
                assert_eq!(applied.len(), requests.len(), "each request of an entry has one outcome");
            }
            in_flight.landed.refused = matches!(result, Err(ProposeError::NotLeader));
            answer(result, requests);
            drop(in_flight);
        };
        // If Raft has ended, the answer is dropped, with everything in it.
        if let Err(error) = self.consensus.propose(bytes, answer).await {
            tracing::debug!(%error, "an entry was not proposed");
        }
    }

    fn entry_landed(&mut self, landed: LandedEntry, batcher: &mut Batcher<'_>) {
        self.in_flight -= 1;
        self.progressed_at = self.clock.monotonic();
        if landed.refused {
            batcher.pause(AGAIN_AFTER);
        }
        match landed.kind {
            EntryKind::Session => {}
            EntryKind::Stamp(made) => self.duties.stamp_applied(made, self.progressed_at),
            EntryKind::Commands(sent) => batcher.commands_landed(sent, landed.refused),
            EntryKind::Renewals(count) => {
                batcher.renewals_landed(count);
                self.duties.renewals_applied();
            }
            EntryKind::Extensions => self.time.extensions_landed(landed.refused),
            EntryKind::HostExtensions => self.host_extensions.landed(landed.refused),
            EntryKind::Duty => self.duties.done(),
        }
    }
}

fn answer_commands(
    result: Result<Vec<Applied>, ProposeError>,
    clients: Vec<WaitingClient<Applied>>,
    requests: Vec<Request>,
    back: &mpsc::UnboundedSender<PendingRequest>,
) {
    match result {
        Ok(applied) => {
            let batch = clients.into_iter().zip(requests);
            for ((client, request), applied) in batch.zip(applied) {
                let content = Box::new(request);
                match numbers::command_fate(Pending { content, client }, applied) {
                    CommandFate::Final(pending, applied) => pending.client.answer(Ok(applied)),
                    CommandFate::Retry(pending) => drop(back.send(PendingRequest::from(pending))),
                    CommandFate::AlreadyAnswered => {}
                }
            }
        }
        Err(error) => {
            for (client, request) in clients.into_iter().zip(requests) {
                // With an id it may be proposed again, even if the log has it already.
                let may_be_repeated = request.id.is_some();
                let content = Box::new(request);
                retry_or_answer(Pending { content, client }, &error, may_be_repeated, back);
            }
        }
    }
}

fn answer_renewals(
    result: Result<Vec<Applied>, ProposeError>,
    clients: Vec<WaitingClient<(Index, Renewed)>>,
    requests: Vec<Request>,
    back: &mpsc::UnboundedSender<PendingRequest>,
) {
    let applied = match result {
        Ok(mut applied) => applied.pop().expect("an entry of renewals holds one request"),
        Err(error) => {
            for (client, content) in clients.into_iter().zip(renewals(requests)) {
                // A renewal has the same effect if it is applied twice.
                retry_or_answer(Pending { content, client }, &error, true, back);
            }
            return;
        }
    };
    match applied.result {
        Ok(Outcome::Renewed(outcomes)) => {
            let batch = clients.into_iter().zip(renewals(requests));
            for ((client, content), renewed) in batch.zip(outcomes) {
                if matches!(renewed, Renewed::StaleAuthorization(_)) {
                    client.not_proposed();
                    drop(back.send(PendingRequest::from(Pending { content, client })));
                } else {
                    client.answer(Ok((applied.index, renewed)));
                }
            }
        }
        Ok(other) => unreachable!("renewals have no outcome {other:?}"),
        Err(rejection) => {
            for client in clients {
                client.answer(Err(Error::Refused(rejection.clone())));
            }
        }
    }
}

fn renewals(requests: Vec<Request>) -> Vec<RenewalRequest> {
    let commands = requests.into_iter().map(|request| request.command);
    commands
        .flat_map(|command| match command {
            Command::Renew(renewals) => renewals,
            _ => Vec::new(),
        })
        .collect()
}

/// Handles a request whose entry was not applied. It returns to the queue for the next leader, if that can do
/// no harm.
fn retry_or_answer<Q, A>(
    mut pending: Pending<Q, A>,
    error: &ProposeError,
    may_be_repeated: bool,
    back: &mpsc::UnboundedSender<PendingRequest>,
) where
    PendingRequest: From<Pending<Q, A>>,
{
    match error {
        ProposeError::NotLeader => pending.client.not_proposed(),
        ProposeError::Unknown if may_be_repeated && !pending.client.envelope.forwarded => {
            pending.client.mark_uncertain();
        }
        ProposeError::Unknown => return pending.client.answer(Err(outcome_unknown())),
        ProposeError::Ended => return pending.client.refuse(Error::NoLeader),
    }
    // A closed queue means that the node ends. The client's error then depends on the progress of its
    // request.
    let _ = back.send(PendingRequest::from(pending));
}
