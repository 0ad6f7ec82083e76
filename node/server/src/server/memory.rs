//! Memory of a server: the given limit, or that of its process, which it follows.

use std::time::Duration;

use spine_registry::memory::{Budget, MemoryLimit};
use spine_replica::{Task, node::NodeMemory, world::memory};

use crate::config::Config;

/// Interval at which the limit of the process is read again. Kubernetes resizes running containers.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Creates the memory of a server, and the task that follows the limit of its process unless one is given.
pub(super) fn start(config: &Config, owns_process: bool) -> (NodeMemory, Option<Task>) {
    let available = if owns_process { memory::of_process } else { memory::of_embedded_node };
    let limit = config.memory_limit.unwrap_or_else(available);
    if limit < MemoryLimit::LEAST {
        tracing::warn!(%limit, "this server may run out of memory under load: give it at least {}", MemoryLimit::LEAST);
    }
    let of_process = memory::of_process();
    if limit > of_process {
        tracing::warn!(%limit, %of_process, "--memory-limit is above the memory of this process, which may be killed: lower it");
    }
    let budget = Budget::new(limit);
    let following = config.memory_limit.is_none().then(|| Task::spawn(follow(budget.clone(), available)));
    (NodeMemory { budget, ceiling: config.history_ceiling, given: config.given_limits }, following)
}

async fn follow(budget: Budget, available: fn() -> MemoryLimit) {
    loop {
        tokio::time::sleep(READ_EVERY).await;
        let limit = available();
        if limit != budget.limit() {
            tracing::info!(%limit, "the memory of this server has changed");
            budget.set_limit(limit);
        }
    }
}

/// Warns if a server has opened a state that is too large for it.
pub(super) fn warn_if_too_small(budget: &Budget, live_bytes: u64) {
    let limit = budget.limit();
    if live_bytes > limit.state_capacity() {
        let needed = MemoryLimit::for_state(live_bytes);
        tracing::warn!(%limit, %needed, "the state is too large for this server's memory: raise --memory-limit, or delete data");
    }
}
