//! Memory of a server: the given limit, or that of its process, which it follows.

use std::{convert::identity, time::Duration};

use spine_registry::memory::{Budget, MemoryLimit};
use spine_replica::{Task, node::NodeMemory, world::memory};
use tokio::time::Instant;

use crate::config::Config;

/// Interval at which the limit of the process is read again. Kubernetes resizes running containers.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Interval at which the resident size is read while it is above half of the limit.
const MEASURE_EVERY: Duration = Duration::from_millis(50);
/// The same while it is below.
const MEASURE_SMALL_EVERY: Duration = Duration::from_secs(1);

/// Time after the start in which the resident size is watched closely, because the state is being loaded.
const STARTS_WITHIN: Duration = Duration::from_secs(10);

/// Creates the memory of a server, and the tasks that follow the limit and the size of its process.
pub(super) fn start(config: &Config, owns_process: bool) -> (NodeMemory, Vec<Task>) {
    let share: fn(MemoryLimit) -> MemoryLimit = if owns_process { identity } else { memory::embedded_share };
    let of_process = memory::of_process();
    let limit = config.memory_limit.unwrap_or_else(|| share(of_process));
    if limit < MemoryLimit::LEAST {
        tracing::warn!(%limit, "this server may run out of memory under load: give it at least {}", MemoryLimit::LEAST);
    }
    if limit > of_process {
        tracing::warn!(%limit, %of_process, "--memory-limit is above the memory of this process, which may be killed: lower it");
    }
    if config.given_limits.quota && config.quota.0 > limit.state_capacity() {
        tracing::warn!(%limit, "--state-quota-bytes allows a state that doesn't fit into this server's memory: lower it, or leave it out");
    }
    let budget = Budget::new(limit);
    let following = config.memory_limit.is_none().then(|| Task::spawn(follow(budget.clone(), share)));
    let measuring = owns_process.then(|| Task::spawn(measure(budget.clone())));
    let tasks = following.into_iter().chain(measuring).collect();
    (NodeMemory { budget, ceiling: config.history_ceiling, given: config.given_limits }, tasks)
}

async fn follow(budget: Budget, share: fn(MemoryLimit) -> MemoryLimit) {
    loop {
        tokio::time::sleep(READ_EVERY).await;
        if let Some(limit) = memory::read_limit().map(share).filter(|limit| *limit != budget.limit()) {
            tracing::info!(%limit, "the memory of this server has changed");
            budget.set_limit(limit);
        }
    }
}

async fn measure(budget: Budget) {
    let mut starting_until = Some(Instant::now() + STARTS_WITHIN);
    loop {
        // It can't be read while all file descriptors are in use. The last size then stays.
        let resident = memory::resident().inspect(|bytes| budget.set_resident(*bytes)).unwrap_or(0);
        let limit = budget.limit();
        starting_until = starting_until.filter(|until| Instant::now() < *until);
        // The size of a state is known only once it is loaded, which a server that is killed never gets to.
        if resident > limit.0 / 4 * 3 && starting_until.take().is_some() {
            tracing::warn!(%limit, "this server has used most of its memory at its start; if it is killed, give it more");
        }
        let is_near = starting_until.is_some() || resident > limit.0 / 2;
        tokio::time::sleep(if is_near { MEASURE_EVERY } else { MEASURE_SMALL_EVERY }).await;
    }
}

/// Warns if a server has opened a state that is too large for it.
pub(super) fn warn_if_too_small(budget: &Budget, live_bytes: u64) {
    let limit = budget.limit();
    if live_bytes > limit.state_capacity() {
        let advised = MemoryLimit::advised_for(live_bytes);
        tracing::warn!(%limit, %advised, "the state is too large for this server's memory: raise --memory-limit, or delete data");
    }
}
