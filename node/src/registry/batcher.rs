//! Batches of requests from the queue of a node: a leader makes an entry of each, a follower a call to the leader.
//!
//! Requests that arrive while batches are in flight share the next one. Each batch costs every server a flush and
//! several messages, so under load the next one waits a moment for the answer to the last. At most one batch of renewals is in flight, and
//! renewals wait for each other while many clients report ([`super::gather`]).

use std::{sync::Arc, time::Duration};

use spine_core::limits::{ENTRY_RENEWALS_MAX, ENTRY_REQUESTS_MAX};
use tokio::time::{Instant, sleep_until};

use super::{
    ask::{PendingCommand, PendingRenewal, RequestQueue, take_batch},
    gather::Gathering,
    numbers::{self, stamp_id},
};
use crate::forward::session::Session;

/// Longest time for which commands wait because other batches are in flight. Over long distances batches thus still follow
/// each other without waiting for a round trip.
const HOLD_MAX: Duration = Duration::from_millis(10);

/// Batches for one leader, from the queue.
pub(super) struct Batcher<'a> {
    pub(super) queue: &'a mut RequestQueue,
    /// Largest size of a batch in bytes.
    bytes_max: u64,
    gathering: Gathering,
    gathers_until: Option<Instant>,
    renewals_in_flight: bool,
    /// End of the pause after a batch without effect.
    paused_until: Option<Instant>,
    /// Time of the last batch of commands.
    commands_taken: Option<Instant>,
    /// Time until which the next batch of commands is held back.
    held_until: Option<Instant>,
}

impl<'a> Batcher<'a> {
    pub(super) fn new(queue: &'a mut RequestQueue, bytes_max: u64) -> Self {
        Self {
            queue,
            bytes_max,
            gathering: Gathering::default(),
            gathers_until: None,
            renewals_in_flight: false,
            paused_until: None,
            commands_taken: None,
            held_until: None,
        }
    }

    /// Returns whether the next commands wait for more. `is_busy` says that enough batches are in flight.
    pub(super) fn holds_commands(&mut self, is_busy: bool) -> bool {
        let has_room = (1..ENTRY_REQUESTS_MAX).contains(&self.queue.commands.len());
        let due = self
            .commands_taken
            .filter(|_| is_busy && has_room)
            .map(|taken| taken + HOLD_MAX);
        self.held_until = due.filter(|due| Instant::now() < *due);
        self.held_until.is_some()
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
        self.gathers_until = None;
        if self.renewals_in_flight || self.is_paused() {
            return Vec::new();
        }
        let now = Instant::now();
        self.gathers_until = self.gathering.wait(self.queue.renewals.len(), now);
        if self.gathers_until.is_some() {
            return Vec::new();
        }
        let batch = take_batch(&mut self.queue.renewals, ENTRY_RENEWALS_MAX, self.bytes_max, now);
        self.renewals_in_flight = !batch.is_empty();
        batch
    }

    /// Notes that no renewals are in flight any more.
    pub(super) fn renewals_landed(&mut self) {
        self.renewals_in_flight = false;
        self.queue.take_arrived();
        self.gathering.answered(self.queue.renewals.len());
    }

    /// Returns whether renewals are in flight.
    pub(super) fn has_renewals_in_flight(&self) -> bool {
        self.renewals_in_flight
    }

    /// Number of batches for the renewals that wait or are in flight.
    pub(super) fn renewal_batches(&self) -> usize {
        usize::from(self.renewals_in_flight) + self.queue.renewals.len().div_ceil(ENTRY_RENEWALS_MAX)
    }

    /// Makes no batches for some time. Further pauses that begin meanwhile are ignored.
    pub(super) fn pause(&mut self, time: Duration) {
        self.paused_until.get_or_insert_with(|| Instant::now() + time);
    }

    /// Returns whether no batches are made at present.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Waits until a further batch may be possible, or it is time for another turn. Without room for a batch, requests
    /// stay in the channel and don't end the wait. Nothing is lost if this future is dropped before its end.
    pub(super) async fn wait(&mut self, has_room: bool) {
        let (paused_until, gathers_until) = (self.paused_until, self.gathers_until);
        let held_until = self.held_until.take();
        tokio::select! {
            biased;
            () = self.queue.wait(has_room && paused_until.or(held_until).is_none()) => {}
            () = sleep_until_some(held_until) => {}
            () = sleep_until_some(paused_until) => self.paused_until = None,
            () = sleep_until_some(gathers_until) => {}
        }
    }
}

async fn sleep_until_some(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
