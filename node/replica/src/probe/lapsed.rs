//! Tries the ports of instances whose inferred heartbeat has stopped. The core's `heartbeat/lapse.rs` has the rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use spine_core::{
    CheckKind, Command, Deregister, Dialect, InstanceKey, LapsedHeartbeat, Outcome, Pace, PortAttempts,
    Scope, Status, Target, TcpProbe, Ttl,
};
use spine_registry::{Context, Registry};
use tokio::time::{Instant, sleep};

use super::{PortState, ProbeOptions, Prober};
use crate::limits::PROBE_HELD_RUNS_MAX;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a connection is awaited. It allows for one lost packet.
const CONNECT_TIME: Ttl = Ttl::seconds(2);

/// Tries the ports that are assigned to this server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
    let (me, began) = (registry.status().name, Instant::now());
    let mut earlier = BTreeMap::<InstanceKey, PortAttempts>::new();
    loop {
        sleep(PAUSE).await;
        let now = began.elapsed();
        let (mut further, mut due) = (BTreeMap::new(), Vec::new());
        for lapsed in registry.hub().newest().lapsed_heartbeats(&me) {
            match earlier.get(&lapsed.instance) {
                Some(attempts) if now < attempts.next => drop(further.insert(lapsed.instance, *attempts)),
                _ => due.push(connect(&*prober, lapsed)),
            }
        }
        let found: Vec<_> = stream::iter(due).buffer_unordered(PROBE_HELD_RUNS_MAX).collect().await;
        let mut removals = Vec::new();
        {
            let state = registry.hub().newest();
            let has_silence = found.iter().any(|(_, port)| *port == PortState::Unknown);
            let held = if has_silence { state.services_of_mass_lapse() } else { BTreeSet::new() };
            for (lapsed, port) in found {
                let before = earlier.get(&lapsed.instance).copied();
                match state.further_attempts(&lapsed, before, port, &held, now) {
                    Some(attempts) => drop(further.insert(lapsed.instance, attempts)),
                    None => removals.push(remove(&*registry, lapsed.instance)),
                }
            }
        }
        stream::iter(removals).for_each_concurrent(PROBE_HELD_RUNS_MAX, |removal| removal).await;
        earlier = further;
    }
}

/// Connects to the port of an instance. One that this server can't try counts as closed, so its heartbeat alone decides.
async fn connect(prober: &dyn Prober, lapsed: LapsedHeartbeat) -> (LapsedHeartbeat, PortState) {
    let Some(host) = &lapsed.host else { return (lapsed, PortState::Closed) };
    let pace = Pace { interval: lapsed.ttl, timeout: CONNECT_TIME };
    let probe = TcpProbe { address: format!("{host}:{}", lapsed.port).into(), tls: false, pace };
    let port = match prober.run(&CheckKind::Tcp(probe), &ProbeOptions::default()).await {
        found if found.status == Status::Passing => PortState::Open,
        found if found.is_silent() => PortState::Unknown,
        _ => PortState::Closed,
    };
    (lapsed, port)
}

/// Removes an instance. Later rounds repeat a removal that has failed.
async fn remove(registry: &dyn Registry, InstanceKey { node, id }: InstanceKey) {
    let removal =
        Deregister { node: node.clone(), target: Target::LapsedInstance(id.clone()), scope: Scope::Node };
    let applied = registry.propose(&Context::new(Dialect::Internal), Command::Deregister(removal)).await;
    if applied.is_ok_and(|applied| matches!(applied.result, Ok(Outcome::Deregistered { found: true }))) {
        tracing::info!(%node, %id, "an instance was removed: its registration isn't repeated, and its port isn't open");
    }
}
