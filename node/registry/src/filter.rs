//! Threads for the filters of requests. Anybody who may read something can send a costly one, so they have
//! queues of their own.

use spine_model::filter::{RequestFilter, ScannedFilter};

use crate::{
    access::{Demand, precheck},
    compiling::WorkQueue,
    fair::{Client, Workload},
    registry::{Context, Error, Registry},
    workers::half_of_the_processors,
};

/// Threads on which a server compiles and evaluates filters.
#[derive(Debug)]
pub struct FilterThreads {
    costly: WorkQueue,
    /// For compiling, and for simple filters on short lists. These usually take milliseconds, and must not
    /// wait for a filter that takes seconds.
    quick: WorkQueue,
}

impl FilterThreads {
    pub(crate) fn new(workload: &Workload) -> Self {
        let queue =
            || WorkQueue::new("requests with costly filters", half_of_the_processors()).counted_in(workload);
        Self { costly: queue(), quick: queue() }
    }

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
            Err(scanned) => self.quick.run(&Client::of(registry, cx), move || scanned.compile()).await,
        }
    }

    /// Queue for evaluating a filter on a list. `None` if it costs about as much as encoding the list.
    pub fn queue(&self, filter: &RequestFilter, is_list_large: bool) -> Option<&WorkQueue> {
        let is_quick = || !is_list_large && filter.is_simple();
        filter.is_costly().then(|| if is_quick() { &self.quick } else { &self.costly })
    }
}
