//! Tries the ports of instances whose inferred heartbeat has stopped. The core's `heartbeat.rs` says which.
//!
//! | the port | the instance is removed |
//! |---|---|
//! | is closed | at once, or a TTL after it was last open, so that a restart takes nothing away |
//! | is silent | at the second attempt |
//! | is silent, and was open, or a mass failure would empty the service | after the time of a hold |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use spine_core::{
    CheckKind, Command, Deregister, Dialect, InstanceKey, LapsedHeartbeat, Outcome, Pace, Scope, Status,
    Target, TcpProbe, Ttl,
};
use spine_registry::{Context, Registry};
use tokio::time::{Instant, sleep};

use super::{PortState, ProbeOptions, Prober};
use crate::limits::PROBE_HELD_RUNS_MAX;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a connection is awaited. It allows for one lost packet.
const CONNECT_TIME: Ttl = Ttl::seconds(2);
/// Attempts for a port within the time to live of its heartbeat, after the first two.
const ATTEMPTS_PER_TTL: u32 = 3;

/// Earlier attempts for a port.
#[derive(Clone, Copy, Debug)]
struct Attempts {
    next: Instant,
    /// Time at which the port was last open, or else that of the first attempt.
    since: Instant,
    was_open: bool,
}

/// Tries the ports that are assigned to this server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
    let me = registry.status().name;
    let mut earlier = BTreeMap::<InstanceKey, Attempts>::new();
    loop {
        sleep(PAUSE).await;
        let now = Instant::now();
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
                let is_held = held.contains(&lapsed.service) || before.is_some_and(|it| it.was_open);
                let hold = if is_held { state.hold_limit().duration() } else { Duration::ZERO };
                match further_attempts(before, port, now, lapsed.ttl.duration(), hold) {
                    Some(attempts) => drop(further.insert(lapsed.instance, attempts)),
                    None => removals.push(remove(&*registry, lapsed.instance)),
                }
            }
        }
        stream::iter(removals).for_each_concurrent(PROBE_HELD_RUNS_MAX, |removal| removal).await;
        earlier = further;
    }
}

/// Decides after an attempt. `None` removes the instance. `hold` is the time for which its silence is borne.
fn further_attempts(
    before: Option<Attempts>,
    port: PortState,
    now: Instant,
    ttl: Duration,
    hold: Duration,
) -> Option<Attempts> {
    let next = now + ttl / ATTEMPTS_PER_TTL;
    match (port, before) {
        (PortState::Open, _) => Some(Attempts { next, since: now, was_open: true }),
        (PortState::Closed, None) => None,
        (PortState::Unknown, None) => Some(Attempts { next: now, since: now, was_open: false }),
        (PortState::Closed | PortState::Unknown, Some(before)) => {
            let restart = if before.was_open { ttl } else { Duration::ZERO };
            let patience = if port == PortState::Unknown { hold.max(restart) } else { restart };
            (now - before.since < patience).then_some(Attempts { next, ..before })
        }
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
