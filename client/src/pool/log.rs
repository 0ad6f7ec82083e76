//! Log events about retries and changes of server, at a limited rate. They contain no part of a request.

use std::{
    fmt, mem,
    sync::{Mutex, PoisonError},
};

use tokio::time::Instant;

use crate::{
    error::Error,
    limits::{LOG_EVENTS_MAX, LOG_PERIOD},
};

/// Log of one client.
#[derive(Debug, Default)]
pub(super) struct Log {
    retries: Mutex<Rate>,
    changes: Mutex<Rate>,
}

impl Log {
    pub(super) fn retry(&self, error: &Error) {
        if let Some(omitted) = admit(&self.retries) {
            tracing::debug!(target: "spine_client", %error, omitted, "retrying");
        }
    }

    pub(super) fn left(&self, server: &str, next: &str, reason: &dyn fmt::Display) {
        if let Some(omitted) = admit(&self.changes) {
            tracing::info!(target: "spine_client", server, next, %reason, omitted, "leaving a server");
        }
    }
}

/// Events of one kind in the current period.
#[derive(Debug, Default)]
struct Rate {
    period_ends: Option<Instant>,
    emitted: u32,
    omitted: u64,
}

/// Counts an event. If it may be emitted, returns how many were omitted before it.
fn admit(rate: &Mutex<Rate>) -> Option<u64> {
    let now = Instant::now();
    let mut rate = rate.lock().unwrap_or_else(PoisonError::into_inner);
    if rate.period_ends.is_none_or(|ends| ends <= now) {
        (rate.period_ends, rate.emitted) = (Some(now + LOG_PERIOD), 0);
    }
    if rate.emitted == LOG_EVENTS_MAX {
        rate.omitted += 1;
        return None;
    }
    rate.emitted += 1;
    Some(mem::take(&mut rate.omitted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn events_beyond_the_limit_are_counted() {
        let rate = Mutex::default();
        assert_eq!((0..LOG_EVENTS_MAX + 7).filter_map(|_| admit(&rate)).count(), LOG_EVENTS_MAX as usize);
        tokio::time::advance(LOG_PERIOD).await;
        assert_eq!([admit(&rate), admit(&rate)], [Some(7), Some(0)]);
    }
}
