//! Circuit breaker of an instance. Pure: the time is an argument.
//!
//! ```text
//!             failures in a row                 pause over: one request, the probe
//!   closed ──────────────────────► open ──────────────────────────────────────────────► probing
//!      ▲                            ▲                                                      │  │
//!      │                            └──────────────────── fails ───────────────────────────┘  │
//!      └────────────────────────────────────── succeeds ──────────────────────────────────────┘
//! ```

use std::time::{Duration, Instant};

use crate::limits::DURATION_MAX;

/// Pause after an outcome that says little about the next request, unless the policy's is shorter.
const SHORT_PAUSE: Duration = Duration::from_secs(1);

/// Settings of a circuit breaker: when an instance gets no more requests, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerPolicy {
    /// Failures in a row that open the breaker, so that the instance gets no more requests. 0 counts as 1.
    /// Default: 3.
    pub failures: u32,
    /// Pause after which one request is let through as a probe. It is limited to a year. Default: 30 s.
    pub pause: Duration,
}

impl BreakerPolicy {
    /// End of a pause that starts now.
    fn after_pause(&self, now: Instant) -> Instant {
        now + self.pause.min(DURATION_MAX)
    }

    /// Returns the same policy with a pause of at most a second.
    pub(crate) fn with_short_pause(self) -> Self {
        Self { pause: self.pause.min(SHORT_PAUSE), ..self }
    }
}

impl Default for BreakerPolicy {
    fn default() -> Self {
        Self { failures: 3, pause: Duration::from_secs(30) }
    }
}

/// Circuit breaker of one instance.
#[derive(Clone, Debug, Default)]
pub(crate) struct Breaker {
    state: State,
    generation: Generation,
}

/// Period between two state changes of a breaker in which a request was let through. The outcome of a request
/// only counts within the same period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation(u64);

#[derive(Clone, Copy, Debug)]
enum State {
    /// Requests pass. Contains the number of failures in a row.
    Closed(u32),
    /// No request passes before this time.
    Open(Instant),
    /// A probe is in progress. If its outcome isn't known at this time, it counts as lost, and another probe
    /// may follow.
    Probing(Instant),
}

impl Default for State {
    fn default() -> Self {
        Self::Closed(0)
    }
}

impl Breaker {
    /// Returns true if requests pass.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed(_))
    }

    /// Time of the next probe; `None` while requests pass.
    pub(crate) fn probe_at(&self) -> Option<Instant> {
        match self.state {
            State::Closed(_) => None,
            State::Open(until) | State::Probing(until) => Some(until),
        }
    }

    /// Period for a request that is sent whatever the state is. While the breaker is open, it counts as a probe.
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    /// Lets a request through, if the state permits it.
    pub(crate) fn enter(&mut self, now: Instant, policy: BreakerPolicy) -> Option<Generation> {
        match self.state {
            State::Closed(_) => Some(self.generation),
            State::Open(until) | State::Probing(until) if until <= now => {
                self.change(State::Probing(policy.after_pause(now)));
                Some(self.generation)
            }
            State::Open(_) | State::Probing(_) => None,
        }
    }

    /// Records that a request of this period succeeded.
    pub(crate) fn succeeded(&mut self, generation: Generation) {
        if generation != self.generation {
            return;
        }
        match self.state {
            State::Closed(_) => self.state = State::Closed(0),
            State::Open(_) | State::Probing(_) => self.change(State::Closed(0)),
        }
    }

    /// Records that a request of this period failed.
    pub(crate) fn failed(&mut self, generation: Generation, now: Instant, policy: BreakerPolicy) {
        if generation != self.generation {
            return;
        }
        match self.state {
            State::Closed(failures) if failures + 1 < policy.failures => {
                self.state = State::Closed(failures + 1);
            }
            State::Closed(_) | State::Open(_) | State::Probing(_) => {
                self.change(State::Open(policy.after_pause(now)));
            }
        }
    }

    /// Records that a request of this period ended without an outcome. If it was the probe, another one may
    /// follow at once.
    pub(crate) fn abandoned(&mut self, generation: Generation, now: Instant) {
        if generation == self.generation && matches!(self.state, State::Probing(_)) {
            self.change(State::Open(now));
        }
    }

    /// Ends the pause of an open breaker.
    pub(crate) fn end_pause(&mut self, now: Instant) {
        if let State::Open(until) = &mut self.state {
            *until = now.min(*until);
        }
    }

    fn change(&mut self, state: State) {
        self.state = state;
        self.generation = Generation(self.generation.0 + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: BreakerPolicy = BreakerPolicy { failures: 3, pause: Duration::from_secs(30) };

    fn fail(breaker: &mut Breaker, now: Instant, times: u32) {
        for _ in 0..times {
            let generation = breaker.enter(now, POLICY).unwrap();
            breaker.failed(generation, now, POLICY);
        }
    }

    #[test]
    fn three_failures_in_a_row_open_the_breaker_and_a_success_resets_the_count() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        fail(&mut breaker, now, 2);
        let generation = breaker.enter(now, POLICY).unwrap();
        breaker.succeeded(generation);
        fail(&mut breaker, now, 2);
        assert!(breaker.is_closed());
        fail(&mut breaker, now, 1);
        assert!(!breaker.is_closed() && breaker.enter(now, POLICY).is_none());
    }

    #[test]
    fn a_successful_probe_after_the_pause_closes_the_breaker() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        fail(&mut breaker, now, 3);
        let due = now + POLICY.pause;
        assert_eq!(breaker.probe_at(), Some(due));
        assert!(breaker.enter(due.checked_sub(Duration::from_millis(1)).unwrap(), POLICY).is_none());
        let probe = breaker.enter(due, POLICY).unwrap();
        assert!(breaker.enter(due, POLICY).is_none(), "one at a time");
        breaker.succeeded(probe);
        assert!(breaker.is_closed());
    }

    #[test]
    fn a_failed_probe_opens_the_breaker_again_and_an_abandoned_one_permits_another() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        fail(&mut breaker, now, 3);
        let due = now + POLICY.pause;
        let probe = breaker.enter(due, POLICY).unwrap();
        breaker.failed(probe, due, POLICY);
        assert_eq!(breaker.probe_at(), Some(due + POLICY.pause));
        let again = due + POLICY.pause;
        let probe = breaker.enter(again, POLICY).unwrap();
        breaker.abandoned(probe, again);
        let probe = breaker.enter(again, POLICY).unwrap();
        // The probe has no outcome for so long that it counts as lost.
        let lost = again + POLICY.pause;
        assert!(breaker.enter(lost, POLICY).is_some());
        breaker.succeeded(probe);
        assert!(!breaker.is_closed(), "it had its time");
    }

    #[test]
    fn the_pause_is_limited_to_a_year() {
        let policy = BreakerPolicy { failures: 1, pause: Duration::MAX };
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        for since in [now, now + DURATION_MAX] {
            let generation = breaker.enter(since, policy).unwrap();
            breaker.failed(generation, since, policy);
            assert_eq!(breaker.probe_at(), Some(since + DURATION_MAX));
        }
    }

    #[test]
    fn outcomes_from_before_a_state_change_are_ignored() {
        let (mut breaker, now) = (Breaker::default(), Instant::now());
        let early = breaker.enter(now, POLICY).unwrap();
        fail(&mut breaker, now, 3);
        breaker.succeeded(early);
        assert!(!breaker.is_closed());
        let probe = breaker.enter(now + POLICY.pause, POLICY).unwrap();
        breaker.succeeded(probe);
        for _ in 0..3 {
            breaker.failed(early, now, POLICY);
        }
        assert!(breaker.is_closed());
    }
}
