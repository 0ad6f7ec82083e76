//! Threads for requests that compile something: regular expressions, filters and long discovery chains. That
//! may take a second, for which the threads that serve all clients must not wait.

use std::{any::Any, fmt, sync::LazyLock, time::Duration};

use bytes::Bytes;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use spine_core::{
    ConfigKind,
    access::{Access, Need, Resource},
    stored::ConfigKey,
};
use tokio::{task::JoinError, time::timeout};

use crate::{
    access::{Demand, precheck},
    fair::{Client, Turn, Turns, Workload},
    limits::COSTLY_REQUESTS_MAX,
    registry::{Context, Error, Registry},
};

/// Number of requests that compile at the same time. With a second one, a slow request doesn't stop all
/// others.
const THREADS: usize = 2;

static COMPILING: LazyLock<WorkQueue> =
    LazyLock::new(|| WorkQueue::new("requests that compile something", THREADS));

/// Runs `work` on another thread, once it is the client's turn. Callers check the sender's rights first.
///
/// # Errors
/// [`Error::Overloaded`] if the queue is full.
pub async fn run<T: Send + 'static>(
    client: &Client,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    COMPILING.run(client, work).await
}

/// Bounded queue of requests for a few threads, at which clients take turns.
#[derive(Debug)]
pub struct WorkQueue {
    /// Name of the requests in an error.
    what: &'static str,
    /// Number of requests that may wait or run.
    limit: usize,
    turns: Turns,
    /// Longest wait for a thread.
    patience: Duration,
}

impl WorkQueue {
    /// Creates a queue with threads of its own. Errors call its requests `what`.
    pub fn new(what: &'static str, threads: usize) -> Self {
        Self::with_limit(what, threads, COSTLY_REQUESTS_MAX)
    }

    /// Does the same with another limit for the requests that wait or run.
    pub fn with_limit(what: &'static str, threads: usize, limit: usize) -> Self {
        let turns = Turns::new(threads, limit.saturating_sub(threads));
        Self { what, limit, turns, patience: Duration::MAX }
    }

    /// The same queue, which refuses a request that has waited this long.
    #[must_use]
    pub(crate) fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// The same queue, whose work counts for its clients.
    #[must_use]
    pub fn counted_in(self, workload: &Workload) -> Self {
        Self { turns: self.turns.counted_in(workload), ..self }
    }

    /// Waits for the turn of a new request.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the queue is full, and the client has the most requests in it.
    pub async fn try_turn(&self, client: &Client) -> Result<Turn, Error> {
        let turn = timeout(self.patience, self.turns.try_take(client)).await.ok().flatten();
        turn.ok_or_else(|| Error::Overloaded { what: self.what.into(), limit: self.limit as u64 })
    }

    /// Waits for the turn of work that can't be refused. It doesn't count against the limit.
    pub async fn turn(&self, client: &Client) -> Turn {
        self.turns.take(client).await
    }

    /// Runs the work of a new request on another thread, once it is the client's turn.
    ///
    /// # Errors
    /// That of [`try_turn`](Self::try_turn).
    pub async fn run<T: Send + 'static>(
        &self,
        client: &Client,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        Ok(run_in_turn(self.try_turn(client).await?, work).await)
    }
}

/// Runs `work` on another thread. `turn` is a permit, which is held until the work ends, even if its request
/// is cancelled.
pub async fn run_in_turn<T: Send + 'static>(
    turn: impl Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let result = run_blocking(Box::new(move || Box::new((work(), turn).0))).await;
    *result.downcast().expect("it is the result of `work`")
}

/// Has no type parameter, because tokio's task would be compiled for each caller.
async fn run_blocking(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> Box<dyn Any + Send> {
    let done = tokio::task::spawn_blocking(work).await;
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
    run(&Client::of(registry, cx), move || decode(&json)).await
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
