//! Warnings that are logged on the thread of a test.

use std::{fmt::Debug, sync::Arc};

use parking_lot::Mutex;
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Id, Record},
    subscriber::DefaultGuard,
};

pub(crate) struct Warnings {
    lines: Lines,
    _default: DefaultGuard,
    /// While there is only one subscriber, a thread without it can switch an event off for all threads.
    _second: Dispatch,
}

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub(crate) fn capture() -> Self {
        let lines = Lines::default();
        Self {
            _second: Dispatch::new(Lines::default()),
            _default: tracing::subscriber::set_default(lines.clone()),
            lines,
        }
    }

    pub(crate) fn count(&self, text: &str) -> usize {
        self.lines.0.lock().iter().filter(|line| line.contains(text)).count()
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn Debug| self.0.lock().push(format!("{value:?}")));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
