//! Batches of requests from the queue of a node: a leader makes an entry of each, a follower a call to the
//! leader.
//!
//! Requests that arrive while batches are in flight share the next one. Under load, it also waits a moment
//! for the answer to the last one, and for that one's clients ([`super::gather`]). At most one batch of
//! renewals is in flight.

use std::{sync::Arc, time::Duration};

use spine_core::limits::{ENTRY_RENEWALS_MAX, ENTRY_REQUESTS_MAX};
use tokio::time::{Instant, sleep_until};

use super::{
    ask::{PendingCommand, PendingRenewal, RequestQueue, take_batch},
    gather::{BatchDue, Gathering, WaitLimits},
    numbers::{self, stamp_id},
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
    commands: Gathering,
    renewals: Gathering,
    /// Conditions for which the next batches wait.
    commands_due: Option<BatchDue>,
    renewals_due: Option<BatchDue>,
    /// Number of renewals in flight.
    renewals_in_flight: usize,
    /// End of the pause after a batch without effect.
    paused_until: Option<Instant>,
    /// Time of the last batch of commands.
    commands_taken: Option<Instant>,
}

impl<'a> Batcher<'a> {
    pub(super) fn new(queue: &'a mut RequestQueue, bytes_max: u64, renewals: WaitLimits) -> Self {
        Self {
            queue,
            bytes_max,
            commands: Gathering::new(WaitLimits::COMMANDS),
            renewals: Gathering::new(renewals),
            commands_due: None,
            renewals_due: None,
            renewals_in_flight: 0,
            paused_until: None,
            commands_taken: None,
        }
    }

    /// Returns whether the next commands wait for more. `is_busy` says that enough batches are in flight.
    pub(super) fn holds_commands(&mut self, is_busy: bool) -> bool {
        let queued = self.queue.commands.len();
        let now = Instant::now();
        let held =
            self.commands_taken.map(|taken| BatchDue { size: ENTRY_REQUESTS_MAX, at: taken + HOLD_MAX });
        let held = held.filter(|due| is_busy && queued < due.size && now < due.at);
        self.commands_due = held.or_else(|| self.commands.due(queued, now));
        self.commands_due.is_some()
    }

    /// Notes that this number of commands was sent.
    pub(super) fn commands_sent(&mut self, count: usize) {
        self.commands.sent(count);
    }

    /// Notes that this number of commands is no longer in flight.
    pub(super) fn commands_landed(&mut self, count: usize) {
        self.commands.answered(count, self.queue.commands.len(), Instant::now());
    }

    /// Numbers the next commands that need it, until no number is free. Returns how many commands are ready.
    pub(super) fn number_commands(&mut self, session: &Arc<Session>) -> usize {
        numbers::number(self.queue.commands.iter_mut().take(ENTRY_REQUESTS_MAX), session)
    }

    /// Takes the next commands: at most `count_max`, and as many as fit into a batch.
    pub(super) fn take_commands(&mut self, count_max: usize) -> Vec<PendingCommand> {
        let mut batch = take_batch(
            &mut self.queue.commands,
            count_max.min(ENTRY_REQUESTS_MAX),
            self.bytes_max,
            *self.commands_taken.insert(Instant::now()),
        );
        batch.iter_mut().for_each(stamp_id);
        batch
    }

    /// Takes the next renewals; none while others are in flight, or while they wait for more.
    pub(super) fn take_renewals(&mut self) -> Vec<PendingRenewal> {
        if self.has_renewals_in_flight() || self.is_paused() || self.queue.renewals.is_empty() {
            return Vec::new();
        }
        let now = Instant::now();
        self.renewals_due = self.renewals.due(self.queue.renewals.len(), now);
        if self.renewals_due.is_some() {
            return Vec::new();
        }
        let batch = take_batch(&mut self.queue.renewals, ENTRY_RENEWALS_MAX, self.bytes_max, now);
        self.renewals_in_flight = batch.len();
        self.renewals.sent(batch.len());
        batch
    }

    /// Notes that no renewals are in flight any more.
    pub(super) fn renewals_landed(&mut self) {
        let count = std::mem::take(&mut self.renewals_in_flight);
        self.renewals.answered(count, self.queue.renewals.len(), Instant::now());
    }

    /// Returns whether renewals are in flight.
    pub(super) fn has_renewals_in_flight(&self) -> bool {
        self.renewals_in_flight > 0
    }

    /// Number of batches for the renewals that wait or are in flight.
    pub(super) fn renewal_batches(&self) -> usize {
        usize::from(self.has_renewals_in_flight()) + self.queue.renewals.len().div_ceil(ENTRY_RENEWALS_MAX)
    }

    /// Makes no batches for some time. Further pauses that begin meanwhile are ignored.
    pub(super) fn pause(&mut self, time: Duration) {
        self.paused_until.get_or_insert_with(|| Instant::now() + time);
    }

    /// Returns whether no batches are made at present.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Waits until a further batch may be possible, or it is time for another turn. Without room for a batch,
    /// requests stay in the channel and don't end the wait. Nothing is lost if this future is dropped before
    /// its end.
    pub(super) async fn wait(&mut self, has_room: bool) {
        let dues = [self.commands_due.take(), self.renewals_due.take()];
        let [commands, renewals] = dues.map(|due| due.map_or(1, |due| due.size));
        let may_renew = !self.has_renewals_in_flight();
        let has_batch = |queue: &RequestQueue| {
            queue.commands.len() >= commands || (may_renew && queue.renewals.len() >= renewals)
        };
        tokio::select! {
            biased;
            () = self.queue.wait(has_room && self.paused_until.is_none(), has_batch) => {}
            () = sleep_until_some(dues.iter().flatten().map(|due| due.at).min()) => {}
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
