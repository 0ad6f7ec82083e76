//! Detection of a simulation that hangs: a task that loops without waiting stops simulated time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use crate::cost::Cost;

/// Processor time after which a step counts as hung.
const STEP_MAX: Duration = Duration::from_secs(20);
/// Interval of the watchdog's checks.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Number of steps so far. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Steps(Arc<AtomicU64>);

impl Steps {
    /// Counts one step.
    pub(crate) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of steps.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Calls `hung` on a thread of its own when a step takes too much processor time.
    pub(crate) fn watch(&self, hung: impl FnOnce(u64) + Send + 'static) {
        let steps = self.clone();
        thread::spawn(move || {
            let mut last = (steps.get(), spent());
            loop {
                thread::sleep(LOOK_EVERY);
                if steps.get() != last.0 {
                    last = (steps.get(), spent());
                } else if spent().saturating_sub(last.1) > STEP_MAX {
                    return hung(last.0);
                }
            }
        });
    }
}

fn spent() -> Duration {
    Cost::so_far(Duration::ZERO).processor
}
