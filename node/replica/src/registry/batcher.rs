//! Batches of requests from the queue of a node: a leader makes an entry of each, a follower a call to the
//! leader.
//!
//! Requests that arrive while batches are in flight share the next one. Under load, it also waits a moment
//! for the answer to the last one, and for that one's clients ([`super::gather`]). A [`Window`] limits the
//! commands in flight. Renewals wait for no command, but for the renewals in flight.

use std::{sync::Arc, time::Duration};

use spine_core::limits::{ENTRY_RENEWALS_MAX, ENTRY_REQUESTS_MAX};
use tokio::time::{Instant, sleep_until};

use super::{
    ask::{PendingCommand, PendingRenewal, RequestQueue, take_batch},
    gather::{BatchDue, Gathering, WaitLimits},
    intake::{BatchSize, Queued, WakeAt},
    numbers::{self, stamp_id},
    window::{Flight, Window},
};
use crate::forward::session::Session;

/// Longest time for which commands wait because other batches are in flight. Over long distances batches thus
/// still follow each other without waiting for a round trip.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// Batches for one leader, from the queue.
pub(super) struct Batcher<'a> {
    pub(super) queue: &'a mut RequestQueue,
    /// Largest size of a batch in bytes.
    bytes_max: u64,
    window: Window,
    commands: Gathering,
    renewals: Gathering,
    /// Reasons for which the next batches wait.
    commands_hold: Option<Hold>,
    renewals_hold: Option<Hold>,
    /// Number of batches of renewals in flight.
    renewal_batches: usize,
    /// End of the pause after a batch without effect.
    paused_until: Option<Instant>,
    /// Time of the last batch of commands.
    commands_taken: Option<Instant>,
}

/// Batch of commands in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SentCommands {
    count: usize,
    flight: Flight,
}

/// Reason for which a batch waits.
#[derive(Clone, Copy, Debug)]
enum Hold {
    /// More requests are expected at once.
    Busy(BatchDue),
    /// All of its requests are those of hosts, which gather until this time.
    Hosts(Instant),
    /// Its first command is too large for now. A shorter one may arrive and pass.
    Braked(Instant),
}

impl Hold {
    fn for_hosts(queued: Queued, now: Instant) -> Option<Self> {
        queued.gathers_until.filter(|until| now < *until).map(Self::Hosts)
    }

    fn end(self) -> Instant {
        match self {
            Self::Busy(due) => due.at,
            Self::Hosts(until) | Self::Braked(until) => until,
        }
    }

    fn is_ended_by(self, queued: Queued) -> bool {
        match self {
            Self::Busy(due) => queued.len >= due.size,
            Self::Hosts(until) => queued.gathers_until < Some(until),
            Self::Braked(_) => true,
        }
    }
}

impl<'a> Batcher<'a> {
    pub(super) fn new(
        queue: &'a mut RequestQueue,
        bytes_max: u64,
        window: Window,
        renewals: WaitLimits,
    ) -> Self {
        Self {
            queue,
            bytes_max,
            window,
            commands: Gathering::new(WaitLimits::COMMANDS),
            renewals: Gathering::new(renewals),
            commands_hold: None,
            renewals_hold: None,
            renewal_batches: 0,
            paused_until: None,
            commands_taken: None,
        }
    }

    /// Returns whether any command waits.
    pub(super) fn has_commands(&self) -> bool {
        self.queue.queued_commands().len > 0
    }

    /// Returns whether another batch of commands may be sent, as far as the batcher decides that.
    pub(super) fn has_room_for_commands(&self) -> bool {
        self.window.is_open() && !self.is_paused()
    }

    /// Returns whether the next commands wait for more. `is_busy` says that enough batches are in flight.
    pub(super) fn holds_commands(&mut self, is_busy: bool) -> bool {
        let queued = self.queue.queued_commands();
        let now = Instant::now();
        let held =
            self.commands_taken.map(|taken| BatchDue { size: ENTRY_REQUESTS_MAX, at: taken + HOLD_MAX });
        let held = held.filter(|due| is_busy && queued.len < due.size && now < due.at);
        self.commands_hold = Hold::for_hosts(queued, now)
            .or_else(|| held.or_else(|| self.commands.due(queued.len, now)).map(Hold::Busy));
        self.commands_hold.is_some()
    }

    /// Ends the next wait after this time, because no command could be drawn before.
    pub(super) fn brake_commands(&mut self, time: Duration) {
        self.commands_hold = Some(Hold::Braked(Instant::now() + time));
    }

    /// Gives the commands of the next batch their turn, at most `drawn_bytes` of them. Numbers those that need
    /// it, until no number is free. Returns how many commands are ready.
    pub(super) fn draw_commands(&mut self, session: Option<&Arc<Session>>, drawn_bytes: u64) -> usize {
        self.queue.draw_commands(BatchSize { drawn_bytes, ..self.commands_size(ENTRY_REQUESTS_MAX) });
        let next = self.queue.commands.iter_mut().take(ENTRY_REQUESTS_MAX);
        match session {
            Some(session) => numbers::number(next, session),
            None => next.len(),
        }
    }

    /// Takes the drawn commands: at most `count_max`, and as many as fit into a batch.
    pub(super) fn take_commands(&mut self, count_max: usize) -> Vec<PendingCommand> {
        let size = self.commands_size(count_max.min(ENTRY_REQUESTS_MAX));
        let mut batch =
            take_batch(&mut self.queue.commands, size, *self.commands_taken.insert(Instant::now()));
        batch.iter_mut().for_each(stamp_id);
        batch
    }

    fn commands_size(&self, count: usize) -> BatchSize {
        BatchSize { count, weight: self.bytes_max.min(self.window.batch_weight_max()), ..BatchSize::ALL }
    }

    /// Notes that these commands are sent.
    pub(super) fn commands_sent(&mut self, batch: &[PendingCommand]) -> SentCommands {
        self.commands.sent(batch.len());
        let weight = batch.iter().map(|pending| pending.client.envelope.weight()).sum();
        SentCommands { count: batch.len(), flight: self.window.sent(weight, Instant::now()) }
    }

    /// Notes that commands are no longer in flight.
    pub(super) fn commands_landed(&mut self, sent: SentCommands, has_failed: bool) {
        let (queued, now) = (self.queue.queued_commands().len, Instant::now());
        self.commands.answered(sent.count, queued, now);
        if has_failed {
            self.window.failed(sent.flight);
        } else {
            self.window.answered(sent.flight, now);
        }
        if queued == 0 {
            self.window.rest();
        }
    }

    /// Takes the next renewals; none while others are in flight, or while they wait for more.
    pub(super) fn take_renewals(&mut self) -> Vec<PendingRenewal> {
        let queued = self.queue.queued_renewals();
        if self.renewal_batches > 0 || self.is_paused() || queued.len == 0 {
            return Vec::new();
        }
        let now = Instant::now();
        self.renewals_hold =
            Hold::for_hosts(queued, now).or_else(|| self.renewals.due(queued.len, now).map(Hold::Busy));
        if self.renewals_hold.is_some() {
            return Vec::new();
        }
        self.queue.draw_renewals(self.renewals_size());
        self.take_drawn_renewals()
    }

    /// Takes a batch of the renewals that have had their turn, whatever is in flight.
    pub(super) fn take_drawn_renewals(&mut self) -> Vec<PendingRenewal> {
        let size = self.renewals_size();
        take_batch(&mut self.queue.renewals, size, Instant::now())
    }

    fn renewals_size(&self) -> BatchSize {
        BatchSize { count: ENTRY_RENEWALS_MAX, weight: self.bytes_max, ..BatchSize::ALL }
    }

    /// Notes that a batch with this number of renewals is sent.
    pub(super) fn renewals_sent(&mut self, count: usize) {
        self.renewal_batches += 1;
        self.renewals.sent(count);
    }

    /// Notes that such a batch is no longer in flight.
    pub(super) fn renewals_landed(&mut self, count: usize) {
        self.renewal_batches -= 1;
        self.renewals.answered(count, self.queue.queued_renewals().len, Instant::now());
    }

    /// Number of batches of renewals in flight.
    pub(super) fn renewal_batches(&self) -> usize {
        self.renewal_batches
    }

    /// Makes no batches for some time. Further pauses that begin meanwhile are ignored.
    pub(super) fn pause(&mut self, time: Duration) {
        self.paused_until.get_or_insert_with(|| Instant::now() + time);
    }

    /// Returns whether no batches are made at present.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Waits until a further batch may be possible, or it is time for another turn. Commands end the wait only
    /// if there is room for them. Nothing is lost if this future is dropped before its end.
    pub(super) async fn wait(&mut self, has_room_for_commands: bool) {
        let (commands, renewals) = (self.commands_hold.take(), self.renewals_hold.take());
        let may_renew = self.renewal_batches == 0;
        let is_batch =
            |hold: Option<Hold>, queued: Queued| hold.map_or(queued.len > 0, |hold| hold.is_ended_by(queued));
        let has_batch = |queue: &RequestQueue| {
            (has_room_for_commands && is_batch(commands, queue.queued_commands()))
                || (may_renew && is_batch(renewals, queue.queued_renewals()))
        };
        let least_size = |has_room: bool, hold| match hold {
            _ if !has_room || self.is_paused() => usize::MAX,
            Some(Hold::Busy(due)) => due.size,
            Some(Hold::Hosts(_) | Hold::Braked(_)) | None => 1,
        };
        let wake_at = WakeAt {
            commands: least_size(has_room_for_commands, commands),
            renewals: least_size(may_renew, renewals),
        };
        tokio::select! {
            biased;
            () = self.queue.wait(wake_at, has_batch) => {}
            () = sleep_until_some(commands.into_iter().chain(renewals).map(Hold::end).min()) => {}
            () = sleep_until_some(self.paused_until) => self.paused_until = None,
        }
    }
}

async fn sleep_until_some(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
