//! Threads for large requests and long responses, for which the threads that serve all clients must not wait.

use std::{num::NonZero, sync::Arc};

use futures::FutureExt;
use tokio::sync::Semaphore;

use crate::{
    Error,
    compiling::{WorkQueue, run_in_turn},
    limits::REQUEST_DEADLINE,
};

tokio::task_local! {
    /// Set while a request runs outside of its task.
    static BEGINNING: ();
}

/// Few threads that take long work in turn, so that its intermediate forms exist only while it runs.
pub struct Workers {
    /// Has threads of its own, so that a large write doesn't wait for long reads.
    decoding: WorkQueue,
    /// One permit for each thread that does work of seconds.
    costly: Arc<Semaphore>,
    /// The same for work of milliseconds.
    brief: Arc<Semaphore>,
}

/// Time that a long response may take. Each kind has threads of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// A piece of a response, or a list for discovery.
    Brief,
    /// A transaction or a search, whose cost its client chooses.
    Costly,
}

/// Number of threads for one kind of long work.
pub fn half_of_the_processors() -> usize {
    (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).max(1)
}

impl Default for Workers {
    fn default() -> Self {
        let threads = half_of_the_processors();
        Self {
            // With a second thread, one slow request doesn't stop all others.
            decoding: WorkQueue::new("large requests", threads.max(2)).with_patience(REQUEST_DEADLINE),
            costly: Arc::new(Semaphore::new(threads)),
            brief: Arc::new(Semaphore::new(threads)),
        }
    }
}

impl Workers {
    /// Runs the handling of a large request on another thread until it first waits. That part decodes the
    /// request.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if too many others wait, or for too long. Nothing has run then.
    pub async fn begin<T: Send + 'static>(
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
    pub async fn make<T: Send + 'static>(
        &self,
        effort: Effort,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let threads = match effort {
            Effort::Brief => &self.brief,
            Effort::Costly => &self.costly,
        };
        run_in_turn(threads.clone().acquire_owned().await, work).await
    }
}

/// Ends the part of a request that [`Workers::begin`] runs. A write is traced only within the request's task.
pub async fn return_to_task() {
    if BEGINNING.try_with(|()| ()).is_ok() {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn brief_work_does_not_wait_for_costly_work() {
        let workers = Workers::default();
        let all = u32::try_from(half_of_the_processors()).unwrap();
        let _busy = workers.costly.acquire_many(all).await;
        let mut costly = Box::pin(workers.make(Effort::Costly, || ()));
        assert!(futures::poll!(&mut costly).is_pending());
        assert_eq!(workers.make(Effort::Brief, || 7).await, 7);
        assert!(futures::poll!(&mut costly).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_gets_no_thread_in_time_is_refused_unread() {
        let queue = WorkQueue::new("large requests", 0).with_patience(REQUEST_DEADLINE);
        let workers = Workers { decoding: queue, ..Workers::default() };
        let refused = workers.begin::<()>(async { unreachable!("there is no thread") }).await;
        assert!(matches!(refused, Err(Error::Overloaded { .. })), "{refused:?}");
    }
}
