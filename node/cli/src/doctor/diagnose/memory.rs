//! Checks of the servers' memory.

use spine_client::proto::ServerMemory;
use spine_registry::memory::MemoryLimit;

use super::{ClusterFacts, Finding, size};

const CHECK: &str = "memory";
/// Part of its room, in percent, from which a state causes a warning.
const WARN_PERCENT: u64 = 80;

/// Checks that the state has room to grow, and that each server has memory for it.
pub(super) fn room(facts: &ClusterFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut servers = Vec::new();
    for (name, reached) in facts.reached() {
        match reached.answer.memory {
            Some(memory) => servers.push((name, memory)),
            None => {
                findings.push(Finding::unmeasured(CHECK, format!("the release of {name} doesn't report it")));
            }
        }
    }
    let state = servers.iter().map(|(_, memory)| memory.state).max().unwrap_or(0);
    // A server that has just started may not know the others yet.
    let capacity = servers.iter().filter_map(|(_, memory)| memory.state_capacity).min();
    findings.extend(capacity.and_then(|capacity| filling(state, capacity)));
    findings.extend(servers.iter().filter_map(|(name, memory)| too_small(name, memory, capacity)));
    let least = servers.iter().map(|(_, memory)| memory.state_fitting).min().unwrap_or(0);
    facts.conclude(findings, CHECK, || format!("the state takes {} of {}", size(state), size(least)))
}

fn percent(state: u64, room: u64) -> u64 {
    state.saturating_mul(100) / room.max(1)
}

fn filling(state: u64, capacity: u64) -> Option<Finding> {
    let percent = percent(state, capacity);
    let measured =
        format!("the state takes {percent} % of the {} that most servers have room for", size(capacity));
    let remedy = format!(
        "delete data or audit records (spine audit keep), or give each server more memory: --memory-limit {}",
        MemoryLimit::advised_for(state)
    );
    match percent {
        100.. => Some(Finding::fail(CHECK, "", format!("{measured}, so its growth is refused"), remedy)),
        WARN_PERCENT.. => Some(Finding::warn(CHECK, "", measured, remedy)),
        _ => None,
    }
}

/// Finding for a server that the state may outgrow, because no refusal protects it.
fn too_small(name: &str, memory: &ServerMemory, capacity: Option<u64>) -> Option<Finding> {
    let limit = MemoryLimit(memory.limit);
    let percent = percent(memory.state, memory.state_fitting);
    let remedy = format!("give it more memory: --memory-limit {}", MemoryLimit::advised_for(memory.state));
    let is_protected = capacity.is_some_and(|capacity| capacity <= memory.state_fitting);
    if percent >= WARN_PERCENT && !is_protected {
        let measured = format!("the state takes {percent} % of the room that its {limit} have");
        return Some(if percent >= 100 {
            let harm =
                "it may be killed, and once most servers are this small and have no quota, growth is refused";
            Finding::fail(CHECK, name, format!("{measured}: {harm}"), remedy)
        } else {
            Finding::warn(CHECK, name, measured, remedy)
        });
    }
    (limit < MemoryLimit::LEAST).then(|| {
        Finding::warn(CHECK, name, format!("{limit} are too little for a server under load"), remedy)
    })
}
