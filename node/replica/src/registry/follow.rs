//! The task that handles writes, while another node leads: it forwards them to the leader.
//!
//! Requests that arrive while calls are in progress are sent with the next call. When the leader changes,
//! calls to the old one are given up, and their requests are sent to the new one at once. A command keeps its
//! number, so that it is applied once. A renewal needs none, because it has the same effect if it is applied
//! twice.
//!
//! The client's credential, address and API go with a request. This server answers once it has applied the request's
//! index, so that the client can read its own write. Invariant: a request is forwarded once at most, and never sent
//! again under another number.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use serde::Serialize;
use spine_core::{Applied, Command, Index, Rejection, Renewal, Renewed, Request, State, codec};
use spine_proto::internal::v1::{self as proto, answer::Result as Answered};
use spine_registry::Error;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout_at},
};

use super::{
    ask::{Pending, PendingCommand, PendingRenewal, PendingRequest, RequestQueue, WaitingClient, put_back},
    batcher::{Batcher, SentCommands},
    gather::WaitLimits,
    intake::BatchSize,
    numbers::{self, CommandFate, RequestNumbering},
    requester::Requester,
    submit::StopReason,
    window::Window,
};
use crate::{
    forward::{CallError, LeaderClient},
    limits,
    raft::{self, Leader},
    world::rng::Rng,
};

/// Pause after a call without effect. The leader may be gone, or may not have begun to lead.
const AGAIN_AFTER: Duration = Duration::from_millis(10);
/// Longest such pause. It doubles after each call without effect, up to a heartbeat. A new leader ends it.
const AGAIN_AFTER_MAX: Duration = Duration::from_millis(100);
/// Timeout of a call that opens a session.
const OPEN_WITHIN: Duration = Duration::from_secs(5);

/// Parts and state that forwarding needs, whichever server leads.
pub(super) struct Forwarder {
    pub(super) leader_client: Arc<dyn LeaderClient>,
    pub(super) applied: watch::Receiver<raft::Applied>,
    /// Largest size of the requests in a call, in bytes.
    pub(super) bytes_max: u64,
    /// Time in which a call with commands should be answered.
    pub(super) call_time: Duration,
    /// Numbers of the requests. They are kept while this node leads, too.
    pub(super) numbering: RequestNumbering,
    /// Random numbers for the pauses, so that servers whose calls failed together don't retry together.
    pub(super) rng: Arc<dyn Rng>,
}

/// Content of a call in progress.
enum SentCall {
    /// Request to open the session.
    Open,
    Commands(Vec<PendingCommand>, SentCommands),
    Renewals(Vec<PendingRenewal>),
}

type CallResult = Result<Vec<proto::Answer>, CallError>;

/// Forwards requests to one leader.
struct LeaderForwarder<'a> {
    forwarder: &'a mut Forwarder,
    batcher: Batcher<'a>,
    leader: Leader,
    calls: FuturesUnordered<BoxFuture<'static, (u64, CallResult)>>,
    sent: BTreeMap<u64, SentCall>,
    next_call: u64,
    commands_sent: usize,
    opening: bool,
    /// Length of the last pause, if no call has had an effect since.
    paused: Option<Duration>,
}

impl Forwarder {
    /// Forwards requests to `leader` until another server leads, or no more requests can arrive.
    pub(super) async fn run(
        &mut self,
        queue: &mut RequestQueue,
        leader: Leader,
        leader_watch: &mut watch::Receiver<Option<Leader>>,
    ) -> StopReason {
        let window = Window::new(self.call_time);
        let leader_forwarder = LeaderForwarder {
            batcher: Batcher::new(queue, self.bytes_max, window, WaitLimits::FORWARDED_RENEWALS),
            forwarder: self,
            leader,
            calls: FuturesUnordered::new(),
            sent: BTreeMap::new(),
            next_call: 0,
            commands_sent: 0,
            opening: false,
            paused: None,
        };
        leader_forwarder.run(leader_watch).await
    }
}

impl LeaderForwarder<'_> {
    async fn run(mut self, leader_watch: &mut watch::Receiver<Option<Leader>>) -> StopReason {
        let stop = loop {
            if leader_watch.borrow_and_update().as_ref() != Some(&self.leader) {
                break StopReason::LeaderChanged;
            }
            self.batcher.queue.take_returned();
            self.batcher.queue.return_forwarded();
            self.send();
            if self.batcher.queue.is_done() && self.sent.is_empty() {
                break StopReason::Drained;
            }
            let has_room = self.has_room();
            tokio::select! {
                biased;
                Some((call, answers)) = self.calls.next() => self.call_ended(call, answers),
                changed = leader_watch.changed() => if changed.is_err() { break StopReason::Ended },
                () = self.batcher.wait(has_room) => {}
            }
        };
        // Answers that have already arrived are still used.
        while let Some(Some((call, answers))) = self.calls.next().now_or_never() {
            self.call_ended(call, answers);
        }
        self.give_up_calls();
        stop
    }

    /// Returns the requests of abandoned calls to the queue, for the next leader.
    fn give_up_calls(self) {
        let queue = self.batcher.queue;
        for (_, sent) in self.sent.into_iter().rev() {
            match sent {
                SentCall::Open => {}
                SentCall::Commands(batch, _) => put_back(&mut queue.commands, marked_uncertain(batch)),
                SentCall::Renewals(batch) => put_back(&mut queue.renewals, marked_uncertain(batch)),
            }
        }
    }

    /// Returns whether another call with commands may be made now.
    fn has_room(&self) -> bool {
        self.commands_sent < limits::FORWARD_CALLS_MAX && self.batcher.has_room_for_commands()
    }

    fn send(&mut self) {
        self.send_renewals();
        while self.has_room() && self.batcher.has_commands() {
            if self.batcher.holds_commands(self.commands_sent > 0) {
                return;
            }
            let Some(session) = self.forwarder.numbering.session() else {
                return self.open_session();
            };
            let numbered = self.batcher.draw_commands(Some(&session), u64::MAX);
            let batch = self.batcher.take_commands(numbered);
            if batch.is_empty() {
                return;
            }
            let requests = batch.iter().map(|pending| forwarded(&*pending.content, &pending.client));
            let requests = requests.collect();
            let within = longest(&batch);
            let client = self.forwarder.leader_client.clone();
            let leader = self.leader.clone();
            let call = async move { client.propose(&leader, requests, within).await };
            self.commands_sent += 1;
            let sent = self.batcher.commands_sent(&batch);
            self.call(SentCall::Commands(batch, sent), call.boxed());
        }
    }

    fn send_renewals(&mut self) {
        let batch = self.batcher.take_renewals();
        if batch.is_empty() {
            return;
        }
        let renewals = batch.iter().map(|pending| forwarded(&pending.content, &pending.client));
        let renewals = renewals.collect();
        let within = longest(&batch);
        let client = self.forwarder.leader_client.clone();
        let leader = self.leader.clone();
        let call = async move { client.propose_renewals(&leader, renewals, within).await };
        self.batcher.renewals_sent(batch.len());
        self.call(SentCall::Renewals(batch), call.boxed());
    }

    fn open_session(&mut self) {
        if self.opening {
            return;
        }
        self.opening = true;
        let request = Request::internal(Command::OpenSession);
        let requests = vec![message(&request, &Requester::default(), OPEN_WITHIN)];
        let client = self.forwarder.leader_client.clone();
        let leader = self.leader.clone();
        let call = async move { client.propose(&leader, requests, OPEN_WITHIN).await };
        self.call(SentCall::Open, call.boxed());
    }

    fn call(&mut self, sent: SentCall, call: BoxFuture<'static, CallResult>) {
        let number = self.next_call;
        self.next_call += 1;
        self.sent.insert(number, sent);
        self.calls.push(call.map(move |answers| (number, answers)).boxed());
    }

    fn call_ended(&mut self, call: u64, answers: CallResult) {
        if let Err(error) = &answers {
            tracing::debug!(%error, leader = self.leader.name, "a call to the leader failed");
            self.pause();
        }
        match self.sent.remove(&call) {
            None => {}
            Some(SentCall::Open) => {
                self.opening = false;
                self.opened(answers);
            }
            Some(SentCall::Commands(batch, sent)) => {
                self.commands_sent -= 1;
                self.batcher.commands_landed(sent, answers.is_err());
                self.commands_answered(batch, answers);
            }
            Some(SentCall::Renewals(batch)) => {
                self.batcher.renewals_landed(batch.len());
                self.renewals_answered(batch, answers);
            }
        }
    }

    fn opened(&mut self, answers: CallResult) {
        let answer = answers.ok().and_then(|mut answers| answers.pop());
        match answer.and_then(|answer| answer.result) {
            Some(Answered::Applied(bytes)) => match codec::decode_row::<Applied>(&bytes) {
                Ok(applied) => match numbers::opened(applied) {
                    Some(Ok(id)) => {
                        self.paused = None;
                        self.forwarder.numbering.opened(id);
                    }
                    Some(Err(rejection)) => self.refuse_commands(&Error::Refused(rejection)),
                    None => self.pause(),
                },
                Err(_) => self.pause(),
            },
            // If a session was opened without an answer arriving here, it expires by itself after some idle
            // time.
            _ => self.pause(),
        }
    }

    fn refuse_commands(&mut self, error: &Error) {
        tracing::warn!(%error, "no request session could be opened for forwarding");
        self.batcher.queue.draw_commands(BatchSize::ALL);
        for pending in self.batcher.queue.commands.drain(..) {
            pending.client.refuse(error.clone());
        }
    }

    fn commands_answered(&mut self, batch: Vec<PendingCommand>, answers: CallResult) {
        let mut back = Vec::new();
        let mut settled = Vec::new();
        for (pending, verdict) in with_verdicts(batch, answers) {
            match verdict {
                RequestVerdict::Applied(bytes) => match codec::decode_row::<Applied>(&bytes) {
                    Ok(applied) => match numbers::command_fate(pending, applied) {
                        CommandFate::Final(pending, applied) => {
                            settled.push((applied.index, pending, applied));
                        }
                        CommandFate::Retry(pending) => back.push(pending),
                        CommandFate::AlreadyAnswered => {}
                    },
                    Err(error) => pending.client.answer(Err(Error::Unknown(error.to_string().into()))),
                },
                RequestVerdict::Refused(error) => pending.client.refuse(error),
                RequestVerdict::Retry => back.push(pending),
            }
        }
        self.return_for_retry(back, !settled.is_empty(), |queue| &mut queue.commands);
        answer_when_applied(self.forwarder.applied.clone(), settled, self.batcher.queue.give_back.clone());
    }

    fn renewals_answered(&mut self, batch: Vec<PendingRenewal>, answers: CallResult) {
        let mut back = Vec::new();
        let mut settled = Vec::new();
        for (pending, verdict) in with_verdicts(batch, answers) {
            match verdict {
                RequestVerdict::Applied(bytes) => match codec::decode_row::<(Index, Renewed)>(&bytes) {
                    Ok(renewed) => settled.push((renewed.0, pending, renewed)),
                    Err(error) => pending.client.answer(Err(Error::Unknown(error.to_string().into()))),
                },
                RequestVerdict::Refused(error) => pending.client.refuse(error),
                RequestVerdict::Retry => back.push(pending),
            }
        }
        self.return_for_retry(back, !settled.is_empty(), |queue| &mut queue.renewals);
        let state = self.forwarder.applied.borrow().state.clone();
        let at_once = settled.extract_if(.., |(_, pending, (_, renewed))| {
            matches!(renewed, Renewed::Until(_)) && is_known_lease(&pending.content.renewal, &state)
        });
        for (_, pending, renewed) in at_once {
            pending.client.answer(Ok(renewed));
        }
        answer_when_applied(self.forwarder.applied.clone(), settled, self.batcher.queue.give_back.clone());
    }

    /// Returns requests to the queue that have to be sent again. `done` is set if the call had an effect for
    /// other requests.
    fn return_for_retry<Q, A>(
        &mut self,
        back: Vec<Pending<Q, A>>,
        done: bool,
        to: impl FnOnce(&mut RequestQueue) -> &mut VecDeque<Pending<Q, A>>,
    ) {
        if done {
            self.paused = None;
        }
        if !back.is_empty() {
            self.pause();
            put_back(to(self.batcher.queue), back);
        }
    }

    /// Pauses all calls. Calls that fail together cause one pause.
    fn pause(&mut self) {
        if self.batcher.is_paused() {
            return;
        }
        let longest = self.paused.map_or(AGAIN_AFTER, |before| (before * 2).min(AGAIN_AFTER_MAX));
        self.paused = Some(longest);
        self.batcher.pause(jittered(longest, self.forwarder.rng.bits()));
    }
}

/// True for the renewal of a lease that this node has already. Its client can read nothing new afterwards, so
/// it needn't wait while this node applies other clients' writes.
fn is_known_lease(renewal: &Renewal, state: &State) -> bool {
    match renewal {
        Renewal::Lease(id) | Renewal::DoubledLease(id) => state.lease_deadline(*id).is_some(),
        Renewal::Check { check, .. } => state.health().check(check).is_some_and(|row| row.details.host_lease),
        // The client's next read here must show its registration or report, and an agent is told the new stamp.
        Renewal::Instance { .. } | Renewal::HostCheck { .. } | Renewal::HostTiming { .. } => false,
    }
}

/// Random time between half of a pause and all of it.
fn jittered(longest: Duration, bits: u64) -> Duration {
    let half = longest / 2;
    half + half * u32::from(bits.to_le_bytes()[0]) / u32::from(u8::MAX)
}

/// The leader's answer to one request.
enum RequestVerdict {
    /// The request was applied. The value is its encoded outcome.
    Applied(Bytes),
    /// The request was not proposed, and won't be.
    Refused(Error),
    /// The request has to be sent again.
    Retry,
}

/// Pairs each request with the leader's answer to it, or with what is known without an answer.
fn with_verdicts<Q, A>(
    batch: Vec<Pending<Q, A>>,
    answers: CallResult,
) -> Vec<(Pending<Q, A>, RequestVerdict)> {
    let not_sent = matches!(answers, Err(CallError::NotSent(_)));
    let mut answers = answers.unwrap_or_default().into_iter();
    let settle = |mut pending: Pending<Q, A>| {
        let verdict = match answers.next().and_then(|answer| answer.result) {
            Some(Answered::Applied(bytes)) => RequestVerdict::Applied(bytes),
            Some(Answered::Refused(bytes)) => RequestVerdict::Refused(refusal(&bytes)),
            Some(Answered::NotLeader(_)) => {
                pending.client.not_proposed();
                RequestVerdict::Retry
            }
            Some(Answered::Overloaded(_)) if pending.client.is_uncertain() => RequestVerdict::Retry,
            Some(Answered::Overloaded(proto::Overloaded { what, limit })) => {
                RequestVerdict::Refused(Error::Overloaded { what: what.into(), limit })
            }
            None if not_sent => {
                pending.client.not_proposed();
                RequestVerdict::Retry
            }
            Some(Answered::Unknown(_)) | None => {
                pending.client.mark_uncertain();
                RequestVerdict::Retry
            }
        };
        (pending, verdict)
    };
    batch.into_iter().map(settle).collect()
}

fn refusal(bytes: &[u8]) -> Error {
    match codec::decode_row::<Rejection>(bytes) {
        Ok(rejection) => Error::Refused(rejection),
        // A newer server refused it, for a reason that this one doesn't know.
        Err(error) => Error::Unsupported(format!("the leader refused it: {error}").into()),
    }
}

fn marked_uncertain<Q, A>(mut batch: Vec<Pending<Q, A>>) -> Vec<Pending<Q, A>> {
    for pending in &mut batch {
        pending.client.mark_uncertain();
    }
    batch
}

fn forwarded<T: Serialize, A>(content: &T, client: &WaitingClient<A>) -> proto::Forwarded {
    let envelope = &client.envelope;
    let remaining = envelope.deadline.saturating_duration_since(Instant::now());
    message(content, &envelope.requester, remaining)
}

fn message<T: Serialize>(content: &T, requester: &Requester, remaining: Duration) -> proto::Forwarded {
    proto::Forwarded {
        content: codec::encode_row(content).into(),
        remaining_ms: u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX),
        requester: Some(requester.into()),
    }
}

/// Time until the last of these clients gives up.
fn longest<Q, A>(batch: &[Pending<Q, A>]) -> Duration {
    let last = batch.iter().map(|pending| pending.client.envelope.deadline).max();
    last.map_or(Duration::ZERO, |last| last.saturating_duration_since(Instant::now()))
}

/// Answers each client once this node has applied its request, so that the client's next read here shows it.
/// Until then the queue is not done: `give_back` can still return requests to it.
fn answer_when_applied<Q, A: Send + 'static>(
    mut applied: watch::Receiver<raft::Applied>,
    mut settled: Vec<(Index, Pending<Q, A>, A)>,
    give_back: mpsc::UnboundedSender<PendingRequest>,
) {
    if settled.is_empty() {
        return;
    }
    settled.sort_by_key(|(index, ..)| *index);
    let settled = settled.into_iter().map(|(index, Pending { mut client, .. }, answer)| {
        // The answer has arrived, so the session needs to remember it no longer.
        client.number = None;
        // Nobody can displace these requests. With the shares of their content, a flood at a node that lags
        // would leave none to other clients.
        client.share = client.share.and_then(|mut shares| shares.split(1));
        (index, client, answer)
    });
    let settled: Vec<_> = settled.collect();
    tokio::spawn(async move {
        let _give_back = give_back;
        for (index, client, answer) in settled {
            let reached = applied.wait_for(|applied| applied.state.index() >= index);
            match timeout_at(client.envelope.deadline, reached).await {
                Ok(Ok(_)) => client.answer(Ok(answer)),
                // The node ends.
                Ok(Err(_)) => return,
                // Its client has given up.
                Err(_) => {}
            }
        }
    });
}

#[cfg(test)]
mod tests;
