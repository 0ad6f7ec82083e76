//! Waiting for a condition, with a time limit.

use std::{
    thread,
    time::{Duration, Instant},
};

/// Pause between two checks of the condition.
const PAUSE: Duration = Duration::from_millis(20);

/// Calls `condition` until it returns a value. Returns `None` if `within` has passed. The condition is
/// checked at least once.
pub fn until<T>(within: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let value = condition();
        if value.is_some() || start.elapsed() >= within {
            return value;
        }
        thread::sleep(PAUSE);
    }
}

/// Waits until `condition` returns true. Returns false if `within` has passed.
pub fn until_true(within: Duration, mut condition: impl FnMut() -> bool) -> bool {
    until(within, || condition().then_some(())).is_some()
}
