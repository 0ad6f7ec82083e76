//! Threads for requests that compile something: regular expressions, filters and long discovery chains. That
//! may take a second, for which the threads that serve all clients must not wait.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use serde_json::{Map, Value};
use spine_core::{
    ConfigKind,
    access::{Access, Need, Resource},
    stored::ConfigKey,
};
use tokio::{sync::Semaphore, task::JoinError};

use crate::{
    access::{Demand, precheck},
    limits::COSTLY_REQUESTS_MAX,
    registry::{Context, Error, Registry},
};

/// Number of requests that compile at the same time. With a second one, a slow request doesn't stop all
/// others.
const THREADS: usize = 2;

static COMPILING: LazyLock<WorkQueue> =
    LazyLock::new(|| WorkQueue::new("requests that compile something", THREADS));

/// Runs `work` on another thread, once it is its turn. Callers check the sender's rights first.
///
/// # Errors
/// [`Error::Overloaded`] if the queue is full.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    COMPILING.run(work).await
}

/// Bounded queue of requests for a few threads.
#[derive(Debug)]
pub struct WorkQueue {
    /// Name of the requests in an error.
    what: &'static str,
    /// One permit for each request that waits or runs.
    places: Semaphore,
    limit: usize,
    threads: Arc<Semaphore>,
}

impl WorkQueue {
    /// Creates a queue with threads of its own. Errors call its requests `what`.
    pub fn new(what: &'static str, threads: usize) -> Self {
        Self {
            what,
            places: Semaphore::new(COSTLY_REQUESTS_MAX),
            limit: COSTLY_REQUESTS_MAX,
            threads: Arc::new(Semaphore::new(threads)),
        }
    }

    /// Another queue for the same threads, with a limit of its own.
    pub fn beside(&self, limit: usize) -> Self {
        Self { what: self.what, places: Semaphore::new(limit), limit, threads: self.threads.clone() }
    }

    /// Runs `work` on another thread, once it is its turn.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the queue is full.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let _place = self
            .places
            .try_acquire()
            .map_err(|_| Error::Overloaded { what: self.what.into(), limit: self.limit as u64 })?;
        Ok(run_in_turn(self.threads.clone().acquire_owned().await, work).await)
    }
}

/// Runs `work` on another thread. `turn` is a permit, which is held until the work ends, even if its request
/// is cancelled.
pub async fn run_in_turn<T: Send + 'static>(
    turn: impl Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let done = tokio::task::spawn_blocking(move || (work(), turn).0).await;
    match done.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and this task ends with it.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Decodes a config entry in JSON with `decode`, if the sender may write it.
pub async fn config_entry<T: Send + 'static>(
    registry: &dyn Registry,
    cx: &Context,
    json: Bytes,
    decode: fn(&[u8]) -> T,
) -> Result<T, Error> {
    // The leader authorizes the decoded entry. This check only keeps strangers from causing work.
    let need = config_key(&json)
        .map_or_else(|| Need::unnamed(Access::Write, Resource::Mesh), |key| key.write_need());
    precheck(registry, cx, &Demand::Right(need)).await?;
    run(move || decode(&json)).await
}

fn config_key(json: &[u8]) -> Option<ConfigKey> {
    let fields: Map<String, Value> = serde_json::from_slice(json).ok()?;
    let text = |wanted| {
        let mut named = fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case(wanted));
        named.find_map(|(_, value)| value.as_str())
    };
    Some(ConfigKey::new(ConfigKind::parse(text("Kind")?)?, text("Name").unwrap_or_default()))
}
