//! Requests in progress: their clients, their progress, and the queue in which they wait.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use spine_core::{Applied, Index, RenewalRequest, Renewed, Request, work::Work};
use spine_registry::Error;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::{Instant, Interval, MissedTickBehavior, interval},
};

use super::{
    intake::{BatchSize, Intake, Queued, WakeAt},
    requester::Requester,
};
use crate::forward::session::Number;

/// Longest time between two turns of a loop that handles the queue, while anything waits. It is a fraction of
/// the election timeout, which is the delay that deadlines may have.
pub(super) const TURN_EVERY: Duration = Duration::from_millis(50);

/// Time between two searches for abandoned requests in the intake. Each visits all requests under its lock.
const SWEEP_EVERY: Duration = Duration::from_millis(500);

/// Bytes as which a step of work counts. The work of a full entry so weighs as much as the least
/// [window](super::window).
const STEP_BYTES: u64 = 2;

/// A command in progress.
pub(super) type PendingCommand = Pending<Box<Request>, Applied>;
/// A renewal in progress.
pub(super) type PendingRenewal = Pending<RenewalRequest, (Index, Renewed)>;

/// A request in progress.
pub(super) enum PendingRequest {
    Command(PendingCommand),
    Renewal(PendingRenewal),
}

impl From<PendingCommand> for PendingRequest {
    fn from(pending: PendingCommand) -> Self {
        Self::Command(pending)
    }
}

impl From<PendingRenewal> for PendingRequest {
    fn from(pending: PendingRenewal) -> Self {
        Self::Renewal(pending)
    }
}

/// Progress of a request. It decides which error the client gets if no answer comes in time.
#[derive(Debug, Default)]
pub(super) struct RequestStage(AtomicU8);

impl RequestStage {
    const WAITING: u8 = 0;
    const PROPOSED: u8 = 1;
    const WITHDRAWN: u8 = 2;

    /// Notes that the request may take effect from now on. Returns `false` if it was withdrawn.
    fn propose(&self) -> bool {
        self.step(Self::WAITING, Self::PROPOSED)
    }

    /// Notes that the request was certainly not proposed after all.
    fn not_proposed(&self) {
        self.step(Self::PROPOSED, Self::WAITING);
    }

    /// Withdraws the request for a client that has given up. Returns `false` if it may have been proposed
    /// already.
    pub(super) fn withdraw(&self) -> bool {
        self.step(Self::WAITING, Self::WITHDRAWN)
    }

    fn step(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// A request and its client.
pub(super) struct Pending<Q, A> {
    /// The request itself.
    pub(super) content: Q,
    /// Client that waits for the answer.
    pub(super) client: WaitingClient<A>,
}

/// Data about a request besides its content.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    /// Client that sent the request.
    pub(super) requester: Requester,
    /// Size of the encoded content in bytes.
    pub(super) content_bytes: u64,
    /// Work of applying the request, as far as it is counted yet.
    pub(super) work: Work,
    /// Time at which the client gives up.
    pub(super) deadline: Instant,
    /// Index that was applied when the client's server received the request. Its outcome has a greater one.
    pub(super) received_at: Index,
    /// Set if another server forwarded the request. That server looks for the leader itself, so this one
    /// doesn't forward the request again.
    pub(super) forwarded: bool,
}

impl Envelope {
    /// Size of the whole request in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.content_bytes + self.requester.bytes()
    }

    /// Size and work of the request together, in bytes.
    pub(super) fn weight(&self) -> u64 {
        // A large deletion leaves most of its work to later entries.
        self.bytes() + STEP_BYTES * self.work.0.min(spine_core::limits::ENTRY_WORK_MAX)
    }
}

/// Client that waits for the answer to a request, and the progress of that request. If this is dropped
/// without an answer, the receiver of the answer checks the [`RequestStage`].
pub(super) struct WaitingClient<A> {
    pub(super) envelope: Envelope,
    /// Number of the request in this node's request session, once it has one.
    pub(super) number: Option<Number>,
    /// Set if an earlier attempt may still take effect.
    uncertain: bool,
    stage: Arc<RequestStage>,
    to: oneshot::Sender<Result<A, Error>>,
    /// Share of the limit for requests in progress, which the intake gives.
    pub(super) share: Option<OwnedSemaphorePermit>,
}

/// Receiver of the answer to a request.
pub(super) struct AnswerReceiver<A> {
    pub(super) answer: oneshot::Receiver<Result<A, Error>>,
    pub(super) stage: Arc<RequestStage>,
}

impl<Q, A> Pending<Q, A> {
    /// Creates a request in progress and the receiver of its answer.
    pub(super) fn new(content: Q, envelope: Envelope) -> (Self, AnswerReceiver<A>) {
        let (to, answer) = oneshot::channel();
        let stage = Arc::new(RequestStage::default());
        let waiting = AnswerReceiver { answer, stage: stage.clone() };
        let client = WaitingClient { envelope, number: None, uncertain: false, stage, to, share: None };
        (Self { content, client }, waiting)
    }
}

impl<A> WaitingClient<A> {
    /// Returns whether the client still waits.
    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        now < self.envelope.deadline && !self.to.is_closed()
    }

    /// Notes that the request may take effect from now on. Returns `false` if its client has given up.
    pub(super) fn propose(&self) -> bool {
        self.uncertain || self.stage.propose()
    }

    /// Notes that the last attempt certainly took no effect.
    pub(super) fn not_proposed(&self) {
        if !self.uncertain {
            self.stage.not_proposed();
        }
    }

    /// Notes that the last attempt may or may not take effect.
    pub(super) fn mark_uncertain(&mut self) {
        self.uncertain = true;
    }

    /// Returns whether an earlier attempt may take effect. Then the refusal of a later one doesn't mean that
    /// the request failed.
    pub(super) fn is_uncertain(&self) -> bool {
        self.uncertain
    }

    /// Answers the client, which may have given up.
    pub(super) fn answer(self, answer: Result<A, Error>) {
        // The client may send its next request at once.
        drop(self.share);
        let _ = self.to.send(answer);
    }

    /// Answers the client that the last attempt was refused before it was proposed.
    pub(super) fn refuse(self, error: Error) {
        let error = if self.uncertain { outcome_unknown() } else { error };
        self.answer(Err(error));
    }
}

/// Error for a request that was sent and has an unknown outcome.
pub(super) fn outcome_unknown() -> Error {
    Error::Unknown("leadership changed before the write was committed".into())
}

/// Requests that wait to be proposed or forwarded: those in the intake, and before them those that have had their
/// turn. Each holds a share of a limit for requests in progress, which also bounds the queue.
pub(super) struct RequestQueue {
    /// Commands that have had their turn: the next batch, and those that are sent again.
    pub(super) commands: VecDeque<PendingCommand>,
    /// The same for renewals.
    pub(super) renewals: VecDeque<PendingRenewal>,
    intake: Arc<Intake>,
    back: mpsc::UnboundedReceiver<PendingRequest>,
    /// Returns requests to the queue that were not proposed after all.
    pub(super) give_back: mpsc::UnboundedSender<PendingRequest>,
    turn: Interval,
    swept_at: Instant,
}

impl RequestQueue {
    /// Creates a queue for the requests that arrive at `intake`.
    pub(super) fn new(intake: Arc<Intake>) -> Self {
        let (give_back, back) = mpsc::unbounded_channel();
        let mut turn = interval(TURN_EVERY);
        turn.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            commands: VecDeque::new(),
            renewals: VecDeque::new(),
            intake,
            back,
            give_back,
            turn,
            swept_at: Instant::now(),
        }
    }

    /// Summary of all waiting commands.
    pub(super) fn queued_commands(&self) -> Queued {
        with_drawn(self.intake.commands(), self.commands.len())
    }

    /// Summary of all waiting renewals.
    pub(super) fn queued_renewals(&self) -> Queued {
        with_drawn(self.intake.renewals(), self.renewals.len())
    }

    /// Gives commands their turn, until `commands` has a batch of this size.
    pub(super) fn draw_commands(&mut self, size: BatchSize) {
        self.intake.draw_commands(&mut self.commands, size);
    }

    /// Does the same for renewals.
    pub(super) fn draw_renewals(&mut self, size: BatchSize) {
        self.intake.draw_renewals(&mut self.renewals, size);
    }

    /// Waits until it is time for another turn, or enough requests have arrived, or none can arrive any more.
    /// `has_enough` must be false below `wake_at`. With [`WakeAt::NEVER`], only the next turn ends the wait. No
    /// request is lost if this future is dropped before its end.
    pub(super) async fn wait(&mut self, wake_at: WakeAt, has_enough: impl Fn(&Self) -> bool) {
        let has_room = wake_at != WakeAt::NEVER;
        loop {
            // Without requests there is nothing to give up, and the end of the queue can't be near.
            let needs_turns = self.intake.is_closed() || !self.is_empty();
            // The first request always wakes this task, so that the turns begin.
            let missing = if needs_turns { self.missing(wake_at) } else { WakeAt::EACH };
            let returned = tokio::select! {
                biased;
                _ = self.turn.tick(), if needs_turns || !has_room => return self.remove_abandoned(Instant::now()),
                Some(returned) = self.back.recv(), if has_room => Some(returned),
                () = self.intake.changed(missing), if has_room => None,
            };
            if let Some(returned) = returned {
                self.push(returned);
            }
            if self.intake.is_closed() || has_enough(self) {
                return;
            }
        }
    }

    /// Thresholds for the intake, which lacks the requests that have had their turn.
    fn missing(&self, wake_at: WakeAt) -> WakeAt {
        WakeAt {
            commands: wake_at.commands.saturating_sub(self.commands.len()),
            renewals: wake_at.renewals.saturating_sub(self.renewals.len()),
        }
    }

    /// Takes all requests that were given back, without waiting.
    pub(super) fn take_returned(&mut self) {
        while let Ok(returned) = self.back.try_recv() {
            self.push(returned);
        }
    }

    /// Removes the requests whose clients no longer wait.
    pub(super) fn remove_abandoned(&mut self, now: Instant) {
        self.commands.retain(|pending| pending.client.is_waiting(now));
        self.renewals.retain(|pending| pending.client.is_waiting(now));
        if now >= self.swept_at + SWEEP_EVERY || self.intake.is_closed() {
            self.swept_at = now;
            self.intake.remove_abandoned(now);
        }
    }

    /// Refuses the requests that other servers forwarded, because this node doesn't lead.
    pub(super) fn return_forwarded(&mut self) {
        return_forwarded(&mut self.commands);
        return_forwarded(&mut self.renewals);
        self.intake.return_forwarded();
    }

    /// Returns whether no request waits, none can arrive, and none in progress might return to the queue.
    /// Entries of a leadership that was handed over are answered under the next leader.
    pub(super) fn is_done(&self) -> bool {
        let may_return = self.back.sender_strong_count() > 1;
        self.intake.is_closed() && self.is_empty() && self.back.is_empty() && !may_return
    }

    fn is_empty(&self) -> bool {
        self.queued_commands().len == 0 && self.queued_renewals().len == 0
    }

    fn push(&mut self, returned: PendingRequest) {
        match returned {
            PendingRequest::Command(pending) => self.commands.push_back(pending),
            PendingRequest::Renewal(pending) => self.renewals.push_back(pending),
        }
    }
}

/// The registry keeps the intake, so the clients in it must be told that nobody handles their requests.
impl Drop for RequestQueue {
    fn drop(&mut self) {
        self.intake.close();
        self.draw_commands(BatchSize::ALL);
        self.draw_renewals(BatchSize::ALL);
    }
}

/// Adds the requests that have had their turn. They wait for no others.
fn with_drawn(queued: Queued, drawn: usize) -> Queued {
    Queued { len: queued.len + drawn, gathers_until: queued.gathers_until.filter(|_| drawn == 0) }
}

fn return_forwarded<Q, A>(batch: &mut VecDeque<Pending<Q, A>>) {
    for _ in 0..batch.len() {
        let Some(pending) = batch.pop_front() else { return };
        if pending.client.envelope.forwarded {
            pending.client.refuse(Error::NoLeader);
        } else {
            batch.push_back(pending);
        }
    }
}

/// Takes the requests for one message or entry. From then on they may take effect.
pub(super) fn take_batch<Q, A>(
    waiting: &mut VecDeque<Pending<Q, A>>,
    size: BatchSize,
    now: Instant,
) -> Vec<Pending<Q, A>> {
    let mut drafted = Vec::new();
    let mut weight = 0;
    while drafted.len() < size.count {
        let fits =
            |next: &mut Pending<Q, A>| weight == 0 || weight + next.client.envelope.weight() <= size.weight;
        let Some(pending) = waiting.pop_front_if(fits) else {
            break;
        };
        if pending.client.is_waiting(now) && pending.client.propose() {
            weight += pending.client.envelope.weight();
            drafted.push(pending);
        }
    }
    drafted
}

/// Returns requests to the front of the queue, in their order.
pub(super) fn put_back<Q, A>(waiting: &mut VecDeque<Pending<Q, A>>, batch: Vec<Pending<Q, A>>) {
    for pending in batch.into_iter().rev() {
        waiting.push_front(pending);
    }
}
