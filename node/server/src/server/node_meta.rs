//! Metadata of a server's own node, from `--node-meta`.
//!
//! A server's announcement registers its node without metadata, at each start. So they are added afterwards,
//! and again whenever they are missing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use spine_core::{Command, Dialect, ExistingChecks, HeadOf, NodeServices, Register, Registration, State};
use spine_registry::{
    NodeStatus, Registry,
    read::{Blocking, Read},
    registry::{Consistency, Context},
};
use tokio::time::Instant;

/// Pause after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Longest wait for a change of the node.
const WAIT: Duration = Duration::from_mins(1);

type Meta = BTreeMap<Arc<str>, Arc<str>>;

/// Keeps metadata on the node of this server, which announces the address `host`.
pub(super) async fn keep(registry: Arc<dyn Registry>, host: Arc<str>, meta: Meta) {
    if meta.is_empty() {
        return;
    }
    let cx = Context { consistency: Consistency::Stale, ..Context::new(Dialect::Internal) };
    let own = registry.status();
    let changes = HeadOf(NodeServices { node: own.name.as_str().into() });
    loop {
        let state = registry.hub().newest();
        let (update, floor) = (update(&state, &own, &host, &meta), state.index());
        drop(state);
        let done = if let Some(command) = update {
            registry.propose(&cx, command).await.and_then(|applied| Ok(applied.result.map(drop)?))
        } else {
            let blocking = Blocking { floor, until: Instant::now() + WAIT };
            registry.read(&cx, &changes, Some(blocking)).await.map(drop)
        };
        if let Err(error) = done {
            tracing::debug!(%error, "the metadata of this server's node may be missing");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Command that adds the metadata. `None` if the node has them, or is still that of an earlier start: the
/// command would then bring back its old address or id after the announcement.
fn update(state: &State, own: &NodeStatus, host: &str, meta: &Meta) -> Option<Command> {
    state
        .members()
        .find(|member| member.name == own.name && member.id == own.node_id && *member.host == *host)?;
    let node = state.catalog().node(&own.name)?;
    let mut definition = node.definition.clone();
    definition.meta.extend(meta.clone());
    if definition == node.definition {
        return None;
    }
    let mut registration = Registration::from(Register {
        node: own.name.clone(),
        node_update: Some(definition),
        service: None,
        checks: Vec::new(),
        existing: ExistingChecks::Overwrite,
        heartbeat: None,
    });
    registration.node = node.details.clone();
    Some(registration.into_command(state.rules()))
}
