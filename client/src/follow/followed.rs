//! Handle of a value that follows keys, and the task that updates it.

use std::{fmt, future::pending, sync::Arc, time::Instant};

use bytes::Bytes;
use tokio::{
    sync::{oneshot, watch},
    task::spawn_blocking,
};

use super::{
    Update,
    source::{SILENCE_MAX, UpdateSource, silence},
    task_ended,
    value::{Keys, Parsed, ParsedKeys},
};
use crate::{
    error::Error,
    kv::{KeyRange, Kv},
    runtime::{OwnedTask, background},
};

/// Newest good value of a key or a prefix; see [`Kv::follow_key`]. Clones are cheap and share one watch, which
/// ends with the last of them.
pub struct Followed<T> {
    state: watch::Receiver<State<T>>,
    task: Arc<OwnedTask>,
}

struct State<T> {
    value: Arc<T>,
    /// Reason for which the stored keys don't yield a value.
    rejected: Option<Problem>,
    /// Error since the last message of a server.
    error: Option<Error>,
    /// Arrival of the last message that was processed.
    confirmed: Instant,
}

impl<T> Followed<T> {
    /// Returns the newest good value, without waiting. [`problem`](Self::problem) says whether it is current.
    pub fn get(&self) -> Arc<T> {
        self.state.borrow().value.clone()
    }

    /// Waits for a good value that is newer than the one this method last returned, or than the first one.
    /// Values in between may be skipped. Dropping the future loses nothing.
    pub async fn changed(&mut self) -> Arc<T> {
        if self.state.changed().await.is_err() {
            // Without the task there are no changes, which `problem` reports.
            pending::<()>().await;
        }
        self.state.borrow_and_update().value.clone()
    }

    /// Returns the reason for which the value may differ from the stored keys. `None` means that a server
    /// has confirmed it within the last 5 s.
    pub fn problem(&self) -> Option<Problem> {
        let state = self.state.borrow();
        // The clock decides, because the task may be held up, for example by a parser.
        let error = state.error.clone().or_else(|| (state.confirmed.elapsed() > SILENCE_MAX).then(silence));
        error.map(Problem::Read).or_else(|| state.rejected.clone())
    }
}

impl<T: Send + Sync + 'static> Followed<T> {
    pub(super) async fn start(
        kv: &Kv,
        range: KeyRange,
        parse: impl FnMut(&Keys) -> Result<T, Problem> + Send + 'static,
    ) -> Result<Self, Problem> {
        let (report, started) = oneshot::channel();
        let (kv, keys) = (kv.clone(), ParsedKeys::new(range.start(), Box::new(parse)));
        let task = OwnedTask(background()?.spawn(async move {
            match Updater::start(&kv, range, keys).await {
                Ok(updater) => {
                    let _ = report.send(Ok(updater.state.subscribe()));
                    updater.run().await;
                }
                Err(problem) => drop(report.send(Err(problem))),
            }
        }));
        Ok(Self { state: started.await.map_err(|_| task_ended())??, task: Arc::new(task) })
    }
}

impl<T> Clone for Followed<T> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone(), task: self.task.clone() }
    }
}

/// Leaves out the value, which may be secret.
impl<T> fmt::Debug for Followed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Followed").finish_non_exhaustive()
    }
}

/// Reason for which a followed value isn't that of the stored keys, or may not be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// A stored value can't be parsed.
    #[error("the value of \"{}\" is invalid: {reason}", key.escape_ascii())]
    Invalid {
        /// Key of the value, or the prefix if no single key is known to be the cause.
        key: Bytes,
        /// Message of the parser. It may quote the value, so the client doesn't log it.
        reason: String,
    },
    /// A key that the value needs doesn't exist.
    #[error("the key \"{}\" doesn't exist", key.escape_ascii())]
    Missing {
        /// Key.
        key: Bytes,
    },
    /// The keys can't be read: no server confirms them, or the credential is refused.
    #[error(transparent)]
    Read(#[from] Error),
}

impl Problem {
    pub(super) fn invalid(key: &[u8], reason: impl fmt::Display) -> Self {
        Self::Invalid { key: Bytes::copy_from_slice(key), reason: reason.to_string() }
    }
}

/// A missing or invalid value becomes [`Error::Config`].
impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        match problem {
            Problem::Read(error) => error,
            Problem::Invalid { .. } | Problem::Missing { .. } => Self::Config(problem.to_string()),
        }
    }
}

/// Task that keeps a value up to date.
struct Updater<T> {
    source: UpdateSource,
    keys: ParsedKeys<T>,
    state: watch::Sender<State<T>>,
}

impl<T: Send + Sync + 'static> Updater<T> {
    async fn start(kv: &Kv, range: KeyRange, mut keys: ParsedKeys<T>) -> Result<Self, Problem> {
        let (source, listing) = UpdateSource::start(kv, range).await?;
        let confirmed = Instant::now();
        let parsing = spawn_blocking(move || keys.first(listing).map(|value| (keys, value)));
        let (keys, value) = parsing.await.map_err(|_| task_ended())??;
        let state =
            State { value: Arc::new(value), rejected: None, error: source.unconfirmed.clone(), confirmed };
        Ok(Self { source, keys, state: watch::Sender::new(state) })
    }

    async fn run(mut self) {
        loop {
            let next = self.source.next().await;
            let arrived = self.source.arrived;
            match next {
                Ok(updates) if updates.is_empty() => self.publish(None, arrived),
                Ok(updates) => {
                    // The program's parser must not hold up the background thread, which has the timers of locks.
                    let applying = spawn_blocking(move || self.apply(updates, arrived));
                    let Ok(updater) = applying.await else { return };
                    self = updater;
                }
                Err(error) => self.report(error),
            }
        }
    }

    fn apply(mut self, updates: Vec<Update>, arrived: Instant) -> Self {
        let parsed = self.keys.apply(updates);
        match parsed.as_ref().and_then(|parsed| parsed.rejected.as_ref()) {
            Some(Problem::Invalid { key, .. }) => tracing::warn!(
                key = %key.escape_ascii(),
                expected = std::any::type_name::<T>(),
                "a followed value is invalid; keeping the last good one"
            ),
            Some(Problem::Missing { key }) => {
                tracing::warn!(key = %key.escape_ascii(), "a followed key is missing; keeping the last good value");
            }
            Some(Problem::Read(_)) | None => {}
        }
        self.publish(parsed, arrived);
        self
    }

    /// Records a message of a server. Only a new value wakes the handles.
    fn publish(&self, parsed: Option<Parsed<T>>, arrived: Instant) {
        // Dropped after the lock is released, because the value's destructor is the program's code.
        let mut replaced = None;
        let mut ended = None;
        self.state.send_if_modified(|state| {
            state.confirmed = arrived;
            ended = state.error.take();
            if let Some(Parsed { value, rejected }) = parsed {
                state.rejected = rejected;
                replaced = value.map(|value| std::mem::replace(&mut state.value, Arc::new(value)));
            }
            replaced.is_some()
        });
        if ended.is_some() {
            tracing::info!(key = %self.keys.name.escape_ascii(), "a followed value is confirmed again");
        }
    }

    fn report(&self, error: Error) {
        if self.state.borrow().error.is_none() {
            tracing::warn!(key = %self.keys.name.escape_ascii(), %error, "a followed value may be outdated");
        }
        self.state.send_if_modified(|state| {
            state.error = Some(error);
            false
        });
    }
}
