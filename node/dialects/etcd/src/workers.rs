//! Threads for large requests and long responses, for which the threads that serve all clients must not wait.

use std::{num::NonZero, sync::Arc};

use futures::FutureExt;
use spine_registry::{
    Error,
    compiling::{WorkQueue, run_in_turn},
};
use tokio::sync::Semaphore;

tokio::task_local! {
    /// Set while a request runs outside of its task.
    static BEGINNING: ();
}

/// Few threads that take long work in turn, so that its intermediate forms exist only while it runs.
pub(crate) struct Workers {
    /// Has threads of its own, so that a large write doesn't wait for long reads.
    decoding: WorkQueue,
    /// One permit for each thread that creates responses.
    making: Arc<Semaphore>,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get).div_ceil(2);
        Self {
            // With a second thread, one slow request doesn't stop all others.
            decoding: WorkQueue::new("large requests", threads.max(2)),
            making: Arc::new(Semaphore::new(threads)),
        }
    }

    /// Runs the handling of a large request on another thread until it first waits. That part decodes the
    /// request. Fails, and runs nothing, if too many others wait.
    pub(crate) async fn begin<T: Send + 'static>(
        &self,
        handling: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let mut handling = handling.boxed();
        let begun = self
            .decoding
            .run(move || BEGINNING.sync_scope((), || (&mut handling).now_or_never()).ok_or(handling));
        Ok(match begun.await? {
            Ok(done) => done,
            Err(rest) => rest.await,
        })
    }

    /// Creates a long response, or a piece of it, on another thread. It is never refused, because its request
    /// may be applied already.
    pub(crate) async fn make<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        run_in_turn(self.making.clone().acquire_owned().await, work).await
    }
}

/// Runs a future that waits for a turn in a task, which ends when this is dropped. A stream isn't polled
/// while its client doesn't read, and would keep its turn from all others.
pub(crate) async fn in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Error> {
    let task = tokio::spawn(work);
    let _abort = scopeguard::guard(task.abort_handle(), |task| task.abort());
    task.await.map_err(|_| Error::ShuttingDown)
}

/// Ends the part of a request that [`Workers::begin`] runs. A write is traced only within the request's task.
pub(crate) async fn return_to_task() {
    if BEGINNING.try_with(|()| ()).is_ok() {
        tokio::task::yield_now().await;
    }
}
