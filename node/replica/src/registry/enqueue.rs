//! Entry of a request into the [intake](super::intake): its client, its work, and the time for which it may gather.
//!
//! All of this is found on the task of the request, because there is only one task for all writes.

use std::{ops::Range, time::Duration};

use parking_lot::Mutex;
use spine_core::{
    Command, State,
    access::{Access, Need, Resource},
    limits::ENTRY_WORK_MAX,
    work::Work,
};
use spine_registry::{
    Error,
    access::{Sender, Write},
    fair::Client,
};
use tokio::time::Instant;

use super::{
    NodeRegistry, PendingAnswer,
    admission::Authorized,
    ask::{Envelope, Pending, PendingRequest},
    gather,
    intake::{COMMANDS, QueuePlace},
};
use crate::limits::SUBMIT_SHARES;

/// Estimated work of a config entry. Counting it would compile discovery chains.
const CONFIG_ENTRY_WORK: Work = Work(ENTRY_WORK_MAX / 32);
/// Time that a write must have had for its turn. With less, its deadline is the cause of its failure.
const TURN_WAIT_MIN: Duration = Duration::from_millis(100);

impl NodeRegistry {
    /// Queues a request for the task that handles writes.
    pub(super) fn submit<Q: Authorized, A>(
        &self,
        content: Q,
        mut envelope: Envelope,
    ) -> Result<PendingAnswer<A>, Error>
    where
        PendingRequest: From<Pending<Q, A>>,
    {
        let state = self.hub.newest();
        let sender = Sender::from(&envelope.requester);
        let mut place =
            QueuePlace { client: Client::of_sender(&self.access, &state, sender), gathers_until: None };
        let deadline = envelope.deadline;
        // A forwarded request has waited at its own server. Another wait would delay its whole call.
        if !envelope.forwarded
            && let Some(delay) = gather::host_delay(&state, content.write())
        {
            let now = Instant::now();
            place.gathers_until = Some(now + delay.min(deadline.saturating_duration_since(now) / 4));
        }
        if let Write::Command(command) = content.write()
            && self.may_count(command, &envelope, &state)
        {
            envelope.work = expected_work(command, &state);
        }
        let (pending, waiting) = Pending::new(content, envelope);
        self.intake.push(pending.into(), place)?;
        Ok(PendingAnswer { waiting, deadline })
    }

    /// Queues a request of this node's own client, and waits for the answer.
    pub(super) async fn submit_and_wait<Q: Authorized + Clone, A>(
        &self,
        content: Q,
        envelope: Envelope,
    ) -> Result<A, Error>
    where
        PendingRequest: From<Pending<Q, A>>,
    {
        let (began, deadline) = (Instant::now(), envelope.deadline);
        let host = gather::renewing_host(&self.hub.newest(), content.write());
        let host = host.map(|host| (host, envelope.requester.clone()));
        let answer = self.submit_retrying_for_jwt_keys(content, envelope).await;
        let answer = self.last_write.explain(answer, began..deadline, Instant::now());
        if let Some((host, requester)) = host {
            let need = || Need::named(Access::Write, Resource::Node, host.as_str());
            // The rights of a failed request may not have been checked yet.
            let has_right = || self.access.has_right(&self.hub.newest(), Sender::from(&requester), need());
            match answer {
                Ok(_) => self.condition.record_wait(host, began.elapsed()),
                Err(Error::Overloaded { .. }) if has_right() => {
                    self.condition.record_wait(host, began.elapsed());
                }
                Err(Error::NoLeader | Error::Unknown(_) | Error::Deadline(_)) if has_right() => {
                    self.condition.record_failed_renewal(host);
                }
                Err(_) => {}
            }
        }
        answer
    }

    /// Counting is work too. Beyond a few lookups it is done only for a valid command of a sender who may write.
    /// The admission refuses the others.
    fn may_count(&self, command: &Command, envelope: &Envelope, state: &State) -> bool {
        matches!(command, Command::Put(_) | Command::CheckUpdate(_) | Command::LeaseGrant(_))
            || (self.access.may_write(state, Sender::from(&envelope.requester))
                && (!envelope.forwarded || state.check_proposal(command).is_ok()))
    }
}

/// Time at which a write of this node's own clients was last answered with its outcome.
#[derive(Debug, Default)]
pub(super) struct LastWrite(Mutex<Option<Instant>>);

impl LastWrite {
    /// Notes the answer to a write, and corrects the error of one whose turn didn't come in its time to `wait`. If
    /// others succeeded in the second half of that, there is a leader, and the client should slow down.
    pub(super) fn explain<A>(
        &self,
        answer: Result<A, Error>,
        wait: Range<Instant>,
        now: Instant,
    ) -> Result<A, Error> {
        if answer.is_ok() {
            *self.0.lock() = Some(now);
        } else if matches!(answer, Err(Error::NoLeader))
            && now >= wait.end
            && wait.end >= wait.start + TURN_WAIT_MIN
            && *self.0.lock() > Some(wait.start + (now - wait.start) / 2)
        {
            return Err(Error::Overloaded { what: COMMANDS.into(), limit: SUBMIT_SHARES as u64 });
        }
        answer
    }
}

/// Work by which a valid command takes its turn.
fn expected_work(command: &Command, state: &State) -> Work {
    if matches!(command, Command::ConfigEntry(_)) {
        return CONFIG_ENTRY_WORK;
    }
    // The leader counts as far as this before it refuses the command.
    state.check_work(command).unwrap_or(Work(ENTRY_WORK_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_had_no_turn_while_others_succeeded_is_told_of_the_overload() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        for (written, deadline, ended, is_overload) in
            [(4, 5, 5, true), (1, 5, 5, false), (3, 5, 4, false), (1, 0, 1, false)]
        {
            let last = LastWrite::default();
            last.explain(Ok(()), began..at(5), at(written)).unwrap();
            let answer = last.explain::<()>(Err(Error::NoLeader), began..at(deadline), at(ended));
            assert_eq!(matches!(answer, Err(Error::Overloaded { .. })), is_overload, "{written} {ended}");
        }
    }
}
