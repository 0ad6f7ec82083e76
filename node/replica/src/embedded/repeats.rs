//! Limit on the events that an embedded node repeats to its program's subscriber.
//!
//! openraft warns of each failed call to a peer, twenty times a second, and describes each attempt at an
//! election. The binary filters that, but a program's subscriber doesn't know Spine. So the node's threads get
//! a subscriber that passes everything on, except the repeats of each statement beyond its allowance.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    callsite::Identifier,
    level_filters::LevelFilter,
    span::{Attributes, Id, Record},
    subscriber::{Interest, NoSubscriber},
};
use tracing_core::span::Current;

use crate::{limits, world::clock::Clock};

/// Returns a rate-limiting wrapper around the caller's subscriber. `None` without a subscriber: any other value
/// would hide one that is installed later, and end `tracing`'s output through `log` for the whole program.
pub(super) fn limit(clock: Arc<dyn Clock>) -> Option<Dispatch> {
    let program = tracing::dispatcher::get_default(Dispatch::clone);
    let exists = !program.is::<NoSubscriber>();
    exists.then(|| Dispatch::new(LimitedSubscriber { program, clock, allowances: Mutex::default() }))
}

struct LimitedSubscriber {
    program: Dispatch,
    clock: Arc<dyn Clock>,
    /// There are no more rows than statements in the code.
    allowances: Mutex<HashMap<Identifier, Allowance>>,
}

/// Events that a statement may send in a row. `None`: any number.
fn burst(metadata: &Metadata<'_>) -> Option<u32> {
    let level = *metadata.level();
    if !metadata.is_event() {
        None
    } else if metadata.target().starts_with("openraft") {
        (level <= Level::INFO).then_some(limits::RAFT_EVENT_BURST_MAX)
    } else {
        (level <= Level::WARN).then_some(limits::WARNING_BURST_MAX)
    }
}

/// Token bucket of a statement, which gains one event in each pause.
#[derive(Default)]
struct Allowance {
    full_at: Duration,
}

impl Allowance {
    fn take(&mut self, burst: u32, now: Duration) -> bool {
        let full_at = self.full_at.max(now) + limits::EVENT_REPEAT_PAUSE_MIN;
        let is_allowed = full_at <= now + limits::EVENT_REPEAT_PAUSE_MIN * burst;
        if is_allowed {
            self.full_at = full_at;
        }
        is_allowed
    }
}

impl Subscriber for LimitedSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Filters of layers keep their answer for the event that follows, so they are asked only if one does.
        burst(metadata).is_some() || self.program.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let passes = burst(metadata).is_none_or(|burst| {
            let now = self.clock.monotonic();
            let is_allowed = self.allowances.lock().entry(metadata.callsite()).or_default().take(burst, now);
            is_allowed && self.program.enabled(metadata)
        });
        if passes {
            self.program.event(event);
        }
    }

    /// `tracing` takes the greatest level of all subscribers, which include the program's.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.program.register_callsite(metadata)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.program.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.program.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.program.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.program.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.program.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.program.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.program.try_close(span)
    }

    fn current_span(&self) -> Current {
        self.program.current_span()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_has_a_burst_then_one_event_in_each_pause_and_a_new_burst_after_silence() {
        for burst in [limits::RAFT_EVENT_BURST_MAX, limits::WARNING_BURST_MAX] {
            let mut allowance = Allowance::default();
            let mut passed_after = |pauses: u32| {
                let now = limits::EVENT_REPEAT_PAUSE_MIN * pauses;
                (0..1_000).map(|_| u32::from(allowance.take(burst, now))).sum::<u32>()
            };
            assert_eq!([0, 0, 1, 2, 1_000].map(&mut passed_after), [burst, 0, 1, 1, burst]);
        }
    }
}
