//! Task that makes all calls of a guard, one after another.
//!
//! It runs on the background runtime and is never cancelled, so the deregistration follows the response to each
//! registration. One that has timed out isn't waited for: if it takes effect later, its instance is left to expire.
//! The task only reports while the program's runtime sends pulses.

use std::time::{Duration, Instant};

use tokio::{
    sync::{oneshot, watch},
    time::{sleep, timeout},
};
use tracing::{debug, info, warn};

use super::{
    OwnHealth, OwnMeta, State, Timing,
    instance::{Instance, Reached},
    run::Owner,
};
use crate::{
    error::{Error, Result},
    pool::{jittered, longer},
};

/// Shortest time between two reports, for a program that changes its status all the time.
const REPORT_GAP_MIN: Duration = Duration::from_millis(50);
/// Shortest deadline of a report, unless the client's is shorter. It covers an election.
const REPORT_DEADLINE_MIN: Duration = Duration::from_secs(2);
/// Shortest time between two warnings of a guard. Those in between are logged at the level `debug`.
const WARNING_GAP_MIN: Duration = Duration::from_secs(30);
/// Interval at which the program's metadata is written again. A restore may have brought back an earlier one.
const META_REPEATED_EVERY: Duration = Duration::from_mins(1);
/// First and longest pause before a failed removal is retried.
const REMOVAL_PAUSE_MIN: Duration = Duration::from_millis(500);
const REMOVAL_PAUSE_MAX: Duration = Duration::from_secs(15);
/// Time for which the removal of an instance that never expires is retried.
const REMOVAL_TIME_WITHOUT_EXPIRY: Duration = Duration::from_hours(1);

/// Inputs from the program.
#[derive(Clone, Debug)]
pub(super) struct Signals {
    /// Time at which its runtime was last seen to run.
    pub(super) pulse: Instant,
    pub(super) health: OwnHealth,
    pub(super) meta: OwnMeta,
    pub(super) is_stopping: bool,
}

pub(super) struct Keeper {
    instance: Instance,
    timing: Timing,
    signals: watch::Receiver<Signals>,
    state: watch::Sender<State>,
    /// Set after a registration with an unknown outcome, which may have left a copy on another node.
    may_have_copies: bool,
    /// Time since which the instance of another owner has been critical.
    other_critical_since: Option<Instant>,
    /// Metadata that the instance is known to have, and since when.
    written_meta: Option<(OwnMeta, Instant)>,
    warned_at: Option<Instant>,
    /// Set if a warning was logged about a state that still lasts.
    owes_recovery_event: bool,
}

impl Keeper {
    pub(super) fn new(
        instance: Instance,
        timing: Timing,
        signals: watch::Receiver<Signals>,
        state: watch::Sender<State>,
    ) -> Self {
        Self {
            instance,
            timing,
            signals,
            state,
            may_have_copies: false,
            other_critical_since: None,
            written_meta: None,
            warned_at: None,
            owes_recovery_event: false,
        }
    }

    /// Registers the instance, sends the result to `registered`, and keeps the instance until the guard stops.
    pub(super) async fn run(mut self, registered: oneshot::Sender<Result<()>>) -> Result<()> {
        let (ended, node) = match self.register_first().await {
            Ok(mut node) => {
                self.state.send_replace(State::Registered { node: node.clone() });
                info!(instance = self.instance.id(), node, "registered the instance");
                let _ = registered.send(Ok(()));
                self.keep(&mut node).await;
                self.state.send_replace(State::Draining);
                (self.leave(&node).await, Some(node))
            }
            Err(error) => {
                let _ = registered.send(Err(error));
                (self.remove_copies(None).await, None)
            }
        };
        self.state.send_replace(State::Stopped);
        if let Err(error) = &ended {
            warn!(instance = self.instance.id(), %error, "can't deregister the instance; retrying in the background");
            tokio::spawn(self.retry_removal(node));
        }
        ended
    }

    /// Retries the removal from `node`, and that of copies, until the instance would have expired.
    async fn retry_removal(mut self, node: Option<String>) {
        let Timing { ttl, remove_after, .. } = self.timing;
        let time = if remove_after.is_zero() { REMOVAL_TIME_WITHOUT_EXPIRY } else { ttl + remove_after };
        let (until, mut pause) = (Instant::now() + time, REMOVAL_PAUSE_MIN);
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            sleep(jittered(pause).min(left)).await;
            pause = (pause * 2).min(REMOVAL_PAUSE_MAX);
            let removal = async {
                if let Some(node) = &node {
                    self.instance.remove(node).await?;
                }
                self.remove_copies(None).await
            };
            match removal.await {
                Ok(()) => return,
                Err(error) => {
                    debug!(instance = self.instance.id(), %error, "can't deregister the instance yet");
                }
            }
        }
        warn!(
            instance = self.instance.id(),
            "giving up the deregistration; the instance may still be registered"
        );
    }

    /// Registers, and repeats that after an unknown outcome until the client's deadline.
    async fn register_first(&mut self) -> Result<String> {
        let until = Instant::now() + self.instance.deadline();
        let health = self.signals.borrow().health.clone();
        let (mut doubt, mut pause) = (None, longer(None));
        loop {
            let instance = self.instance.within(until.saturating_duration_since(Instant::now()));
            match instance.register(&health).await {
                Ok(node) => return Ok(node),
                Err(error) if error.is_not_applied() => return Err(error.after(doubt)),
                Err(error) => {
                    self.may_have_copies = true;
                    if Instant::now() + pause >= until || self.signals.borrow().is_stopping {
                        return Err(error);
                    }
                    doubt = Some(error);
                }
            }
            sleep(jittered(pause)).await;
            pause = longer(Some(pause));
        }
    }

    /// Reports at each signal of the program, and again after a failure, until the guard stops.
    async fn keep(&mut self, node: &mut String) {
        // A hung server must not use up the time to live.
        let deadline = self.timing.interval().max(REPORT_DEADLINE_MIN).min(self.instance.deadline());
        let instance = self.instance.within(deadline);
        let mut retry = self.may_have_copies.then(|| longer(None));
        loop {
            let until_stalled = self.timing.ttl.checked_sub(self.signals.borrow().pulse.elapsed());
            let wait = retry.map(jittered).or(until_stalled).unwrap_or(self.timing.ttl);
            let _ = timeout(wait, self.signals.changed()).await;
            let signals = self.signals.borrow_and_update().clone();
            if signals.is_stopping {
                return;
            }
            let state = if signals.pulse.elapsed() >= self.timing.ttl {
                State::Stalled
            } else {
                self.report(&instance, node, &signals).await.unwrap_or_else(State::Failing)
            };
            retry = matches!(&state, State::Failing(error) if error.is_transient()).then(|| longer(retry));
            self.publish(state);
            sleep(REPORT_GAP_MIN).await;
        }
    }

    /// Reports once, and registers the instance again if it is missing.
    async fn report(&mut self, instance: &Instance, node: &mut String, signals: &Signals) -> Result<State> {
        let Signals { health, meta, .. } = signals;
        let mut reached = instance.report(node, health).await?;
        if reached == Reached::One {
            // Either somebody has removed one check, or a successor has registered between the two calls.
            reached = instance.report(node, health).await?;
        }
        if reached == Reached::Neither && self.is_replaced(instance, node).await? {
            return Ok(State::Replaced);
        }
        self.other_critical_since = None;
        if reached != Reached::Both {
            self.written_meta = None;
            let registered = instance.register(health).await;
            self.may_have_copies |= registered.as_ref().is_err_and(|error| !error.is_not_applied());
            let former = std::mem::replace(node, registered?);
            if reached == Reached::One && !former.eq_ignore_ascii_case(node) {
                let removed = instance.remove(&former).await;
                self.may_have_copies |= removed.is_err();
            }
            self.warn(
                "the instance was missing, and is registered again; use a maintenance to take it out",
                None,
            );
        }
        if let Err(error) = self.remove_copies(Some(node)).await {
            debug!(instance = instance.id(), %error, "can't look for copies of the instance");
        }
        let is_written =
            |(written, at): &(OwnMeta, Instant)| written == meta && at.elapsed() < META_REPEATED_EVERY;
        if !meta.is_empty() && !self.written_meta.as_ref().is_some_and(is_written) {
            self.written_meta = None;
            instance.write_meta(node, meta).await?;
            self.written_meta = Some((meta.clone(), Instant::now()));
        }
        Ok(State::Registered { node: node.clone() })
    }

    /// Returns true if a registration would replace the instance of another process that may be alive.
    async fn is_replaced(&mut self, instance: &Instance, node: &str) -> Result<bool> {
        let listings = instance.listings(Some(node)).await?;
        let has = |owner| listings.iter().any(|listing| listing.owner == owner);
        self.may_have_copies |= has(Owner::ThisRun);
        if has(Owner::Other { is_critical: false }) {
            self.other_critical_since = None;
            return Ok(true);
        }
        let patience = self.timing.remove_after;
        Ok(has(Owner::Other { is_critical: true })
            && (patience.is_zero()
                || self.other_critical_since.get_or_insert_with(Instant::now).elapsed() < patience))
    }

    /// Removes the instances of this run on nodes other than `kept`, if there may be any. Servers merge most of
    /// them, but not those without an address, or with a loopback address.
    async fn remove_copies(&mut self, kept: Option<&str>) -> Result<()> {
        if self.may_have_copies {
            let mut own = self.instance.listings(None).await?;
            own.retain(|listing| listing.owner == Owner::ThisRun);
            for listing in own.iter().filter(|listing| kept != Some(&listing.node)) {
                self.instance.remove(&listing.node).await?;
            }
            // Lists leave out the nodes that the credential may not read.
            match self.instance.named_node() {
                _ if !own.is_empty() => {}
                Some(node) if kept.is_none() => self.instance.remove(node).await?,
                // A guard that stops after a successor has come finds nothing, either.
                None if *self.state.borrow() != State::Draining => warn!(
                    instance = self.instance.id(),
                    "a call with an unknown outcome may have left a copy of the instance, which is left to expire; \
                     name the node, or let the credential read nodes"
                ),
                Some(_) | None => {}
            }
            self.may_have_copies = false;
        }
        Ok(())
    }

    /// Drains and deregisters the instance.
    async fn leave(&mut self, node: &str) -> Result<()> {
        match self.instance.drain(node).await {
            Ok(true) => {
                sleep(self.timing.drain).await;
                self.instance.remove(node).await?;
                info!(instance = self.instance.id(), node, "deregistered the instance");
            }
            // It is gone, belongs to a successor, or was moved to another node.
            Ok(false) => self.may_have_copies = true,
            // Callers learn of the end only from the removal, so their time starts there.
            Err(_) => {
                self.instance.remove(node).await?;
                sleep(self.timing.drain).await;
            }
        }
        self.remove_copies(None).await
    }

    fn publish(&mut self, state: State) {
        match &state {
            State::Failing(error) => self.warn("can't report the health of the instance", Some(error)),
            State::Stalled => {
                self.warn("the program's runtime is stuck or gone, so the instance turns critical", None);
            }
            State::Replaced => {
                self.warn("another process has registered the same id; give each its own", None);
            }
            State::Registered { .. } | State::Draining | State::Stopped => {
                if std::mem::take(&mut self.owes_recovery_event) {
                    info!(instance = self.instance.id(), "the health of the instance is reported again");
                }
            }
        }
        self.state.send_if_modified(|before| std::mem::replace(before, state) != *before);
    }

    fn warn(&mut self, text: &str, error: Option<&Error>) {
        let (instance, error) = (self.instance.id(), error.map(tracing::field::display));
        if self.warned_at.is_some_and(|at| at.elapsed() < WARNING_GAP_MIN) {
            debug!(instance, error, "{text}");
        } else {
            warn!(instance, error, "{text}");
            (self.warned_at, self.owes_recovery_event) = (Some(Instant::now()), true);
        }
    }
}
