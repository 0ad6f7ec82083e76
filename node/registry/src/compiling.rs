//! Threads for requests that compile something: regular expressions, filters and long discovery chains. That
//! may take a second, for which the threads that serve all clients must not wait.

use std::{
    fmt,
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use spine_core::{
    ConfigKind,
    access::{Access, Need, Resource},
    stored::ConfigKey,
};
use tokio::{sync::Semaphore, task::JoinError, time::timeout};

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
    /// Longest wait for a thread.
    patience: Duration,
}

impl WorkQueue {
    /// Creates a queue with threads of its own. Errors call its requests `what`.
    pub fn new(what: &'static str, threads: usize) -> Self {
        Self {
            what,
            places: Semaphore::new(COSTLY_REQUESTS_MAX),
            limit: COSTLY_REQUESTS_MAX,
            threads: Arc::new(Semaphore::new(threads)),
            patience: Duration::MAX,
        }
    }

    /// The same queue, which refuses a request that has waited this long.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Another queue for the same threads, with a limit of its own.
    pub fn beside(&self, limit: usize) -> Self {
        Self { places: Semaphore::new(limit), limit, threads: self.threads.clone(), ..*self }
    }

    /// Runs `work` on another thread, once it is its turn.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the queue is full.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let overloaded = || Error::Overloaded { what: self.what.into(), limit: self.limit as u64 };
        let _place = self.places.try_acquire().map_err(|_| overloaded())?;
        let turn = timeout(self.patience, self.threads.clone().acquire_owned()).await;
        Ok(run_in_turn(turn.map_err(|_| overloaded())?, work).await)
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

/// Reads kind and name without building the rest of the entry, for which the sender may lack the right.
fn config_key(json: &[u8]) -> Option<ConfigKey> {
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    serde_json::Deserializer::from_slice(json).deserialize_map(KindAndName).ok()?
}

struct KindAndName;

impl<'de> Visitor<'de> for KindAndName {
    type Value = Option<ConfigKey>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a config entry")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let (mut kind, mut name) = (None::<String>, None::<String>);
        while let Some(field) = fields.next_key::<String>()? {
            if field.eq_ignore_ascii_case("Kind") {
                kind = kind.or(fields.next_value()?);
            } else if field.eq_ignore_ascii_case("Name") {
                name = name.or(fields.next_value()?);
            } else {
                fields.next_value::<IgnoredAny>()?;
            }
        }
        let kind = kind.and_then(|kind| ConfigKind::parse(&kind));
        Ok(kind.map(|kind| ConfigKey::new(kind, name.as_deref().unwrap_or_default())))
    }
}
