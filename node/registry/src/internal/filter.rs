//! Threads for the filters of requests. Anybody who may read something can send a costly one, so they have
//! queues of their own.

use spine_model::filter::{RequestFilter, ScannedFilter};

use crate::{
    access::{Demand, precheck},
    compiling::WorkQueue,
    limits::WAITERS_MAX,
    registry::{Context, Error, Registry},
    workers::half_of_the_processors,
};

/// Threads on which one API compiles and evaluates filters.
#[derive(Debug, Default)]
pub struct FilterThreads {
    costly: FilterQueues,
    /// For compiling, and for simple filters on short lists. These usually take milliseconds, and must not
    /// wait for a filter that takes seconds.
    quick: FilterQueues,
}

/// Two queues for the same threads.
#[derive(Debug)]
pub struct FilterQueues {
    /// Requests that have just arrived.
    pub asked: WorkQueue,
    /// Blocking queries that a change has woken. It may wake all of them at once.
    pub woken: WorkQueue,
}

impl Default for FilterQueues {
    fn default() -> Self {
        let asked = WorkQueue::new("requests with costly filters", half_of_the_processors());
        Self { woken: asked.beside(WAITERS_MAX), asked }
    }
}

impl FilterThreads {
    /// Compiles the regular expressions of a filter on another thread. An error in the expression is part of
    /// the result.
    ///
    /// # Errors
    /// It has regular expressions, and the sender may read nothing, or too many filters wait.
    pub async fn compile(
        &self,
        registry: &dyn Registry,
        cx: &Context,
        text: &str,
    ) -> Result<RequestFilter, Error> {
        let scanned = ScannedFilter::new(text);
        if scanned.has_patterns() {
            precheck(registry, cx, &Demand::AnyAccess).await?;
        }
        match scanned.cached() {
            Ok(filter) => Ok(filter),
            Err(scanned) => self.quick.asked.run(move || scanned.compile()).await,
        }
    }

    /// Queues for evaluating a filter on a list. `None` if it costs about as much as encoding the list.
    pub fn queues(&self, filter: &RequestFilter, is_list_large: bool) -> Option<&FilterQueues> {
        let is_quick = || !is_list_large && filter.is_simple();
        filter.is_costly().then(|| if is_quick() { &self.quick } else { &self.costly })
    }
}
