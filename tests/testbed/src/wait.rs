//! Waiting for a condition, with a time limit.

use std::{
    thread,
    time::{Duration, Instant},
};

/// Longest pause between two checks of the condition.
const PAUSE: Duration = Duration::from_millis(20);
/// Pause after a failed attempt, which may cost as much as the start of a program.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Calls `condition` until it returns a value. Returns `None` if `within` has passed. The condition is
/// checked at least once.
pub fn until<T>(within: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    poll(within, PAUSE, condition)
}

/// Like [`until`], for a wait whose duration is measured. The pauses add at most 2 ms or 2 % to it.
pub(crate) fn until_precisely<T>(within: Duration, condition: impl FnMut() -> Option<T>) -> Option<T> {
    poll(within, Duration::from_millis(2), condition)
}

fn poll<T>(within: Duration, first_pause: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let value = condition();
        if value.is_some() || start.elapsed() >= within {
            return value;
        }
        thread::sleep((start.elapsed() / 50).clamp(first_pause, PAUSE));
    }
}

/// Waits until `condition` returns true. Returns false if `within` has passed.
pub fn until_true(within: Duration, mut condition: impl FnMut() -> bool) -> bool {
    until(within, || condition().then_some(())).is_some()
}

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// The error of the last attempt, if `within` has passed.
pub fn until_ok<T, E>(within: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < within => thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
}
