//! Threads for large requests and long responses, for which the threads that serve all clients must not wait.

use std::{num::NonZero, sync::Arc};

use futures::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    Error,
    compiling::{WorkQueue, run_in_turn},
    fair::{Client, Turns, Workload},
    filter::FilterThreads,
    limits::{self, REQUEST_DEADLINE},
};

tokio::task_local! {
    /// Set while a request runs outside of its task.
    static BEGINNING: ();
}

/// Few threads that take the long work of clients in turn, so that its intermediate forms exist only while it runs.
/// A server has one of these for all its dialects. Work that has a turn must not wait for another of the same queue.
pub struct Workers {
    /// Has threads of its own, so that a large write doesn't wait for long reads.
    decoding: WorkQueue,
    /// Threads for work of seconds.
    costly: WorkQueue,
    /// The same for work of milliseconds.
    brief: WorkQueue,
    /// A filter keeps its compiled patterns while it waits, so fewer of them may wait than in the other queues.
    pub filters: FilterThreads,
    /// Turns on the serving threads between the pieces of long responses. They pass within microseconds.
    pub sending: Turns,
    snapshots: Arc<Semaphore>,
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

/// Creates a queue for long responses, with threads of its own.
fn long_responses(workload: &Workload) -> WorkQueue {
    WorkQueue::with_limit(
        "requests for long responses",
        half_of_the_processors(),
        limits::LONG_RESPONSES_WAITING_MAX,
    )
    .counted_in(workload)
}

impl Workers {
    pub(crate) fn new(workload: &Workload) -> Self {
        // With a second thread, one slow request doesn't stop all others.
        let decoding = WorkQueue::new("large requests", half_of_the_processors().max(2));
        Self {
            decoding: decoding.with_patience(REQUEST_DEADLINE).counted_in(workload),
            costly: long_responses(workload),
            brief: long_responses(workload),
            filters: FilterThreads::new(workload),
            sending: Turns::new(half_of_the_processors(), 0).counted_in(workload),
            snapshots: Semaphore::new(limits::SNAPSHOTS_SENT_MAX).into(),
        }
    }

    /// Permit to send a snapshot. Callers check the sender's rights first, so that no stranger holds one.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if too many are being sent.
    pub fn begin_snapshot(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.snapshots.clone().try_acquire_owned().map_err(|_| Error::Overloaded {
            what: "snapshots in progress".into(),
            limit: limits::SNAPSHOTS_SENT_MAX as u64,
        })
    }

    /// Runs the handling of a large request on another thread until it first waits. That part decodes the
    /// request.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if too many others wait, or for too long. Nothing has run then.
    pub async fn begin<T: Send + 'static>(
        &self,
        client: &Client,
        handling: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let mut handling = handling.boxed();
        let begun = self
            .decoding
            .run(client, move || BEGINNING.sync_scope((), || (&mut handling).now_or_never()).ok_or(handling));
        Ok(match begun.await? {
            Ok(done) => done,
            Err(rest) => rest.await,
        })
    }

    /// Creates a long response, or a piece of it, on another thread. It is never refused, because its request
    /// may be applied already.
    pub async fn make<T: Send + 'static>(
        &self,
        client: &Client,
        effort: Effort,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_in_turn(self.queue(effort).turn(client).await, work).await
    }

    /// Does the same for a read whose response hasn't begun.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if too many requests wait, and the client has the most of them.
    pub async fn try_make<T: Send + 'static>(
        &self,
        client: &Client,
        effort: Effort,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.queue(effort).run(client, work).await
    }

    /// Queue for work of this effort.
    pub fn queue(&self, effort: Effort) -> &WorkQueue {
        match effort {
            Effort::Brief => &self.brief,
            Effort::Costly => &self.costly,
        }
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
    use futures::future::join_all;

    use super::*;
    use crate::fair::Turn;

    const FLOODER: &Client = &Client::Others;

    async fn occupy(queue: &WorkQueue) -> Vec<Turn> {
        join_all((0..half_of_the_processors()).map(|_| queue.turn(FLOODER))).await
    }

    #[tokio::test]
    async fn brief_work_does_not_wait_for_costly_work() {
        let workers = Workers::new(&Workload::default());
        let _busy = occupy(&workers.costly).await;
        let mut costly = Box::pin(workers.make(FLOODER, Effort::Costly, || ()));
        assert!(futures::poll!(&mut costly).is_pending());
        assert_eq!(workers.make(FLOODER, Effort::Brief, || 7).await, 7);
        assert!(futures::poll!(&mut costly).is_pending());
    }

    #[tokio::test]
    async fn a_full_queue_of_long_responses_refuses_only_the_client_that_has_filled_it() {
        let workers = Workers::new(&Workload::default());
        let mut busy = occupy(&workers.brief).await;
        let ask = |client| Box::pin(workers.try_make(client, Effort::Brief, || 7));
        let mut flood: Vec<_> =
            (busy.len()..limits::LONG_RESPONSES_WAITING_MAX).map(|_| ask(FLOODER)).collect();
        assert!(flood.iter_mut().all(|request| request.now_or_never().is_none()));
        tokio::task::yield_now().await;
        let refusal = ask(FLOODER).await.unwrap_err().to_string();
        assert!(refusal.contains("requests for long responses"), "{refusal}");
        let mut modest = ask(&Client::Local);
        assert!(futures::poll!(&mut modest).is_pending());
        flood.pop().unwrap().await.unwrap_err();
        busy.pop();
        assert_eq!(modest.await.unwrap(), 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_gets_no_thread_in_time_is_refused_unread() {
        let queue = WorkQueue::new("large requests", 0).with_patience(REQUEST_DEADLINE);
        let workers = Workers { decoding: queue, ..Workers::new(&Workload::default()) };
        let refused = workers.begin::<()>(FLOODER, async { unreachable!("there is no thread") }).await;
        assert!(matches!(refused, Err(Error::Overloaded { .. })), "{refused:?}");
    }
}
