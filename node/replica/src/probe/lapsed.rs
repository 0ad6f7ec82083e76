//! Tries the ports of instances whose inferred heartbeat has stopped, and removes those that accept no connection. The
//! core's `heartbeat.rs` has the rules.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use spine_core::{
    CheckKind, Command, Deregister, Dialect, InstanceKey, LapsedHeartbeat, Pace, Scope, Status, Target,
    TcpProbe, Ttl,
};
use spine_registry::{Context, Registry};
use tokio::time::{Instant, sleep};

use super::{ProbeOptions, ProbeResult, Prober};
use crate::limits::PROBE_HELD_RUNS_MAX;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a connection is awaited. It allows for one lost packet.
const CONNECT_TIME: Ttl = Ttl::seconds(2);
/// Attempts for an open port within the time to live of its heartbeat.
const ATTEMPTS_PER_TTL: u32 = 3;

/// Further attempts for a port.
#[derive(Clone, Copy, Debug)]
struct Attempts {
    next: Instant,
    /// Time from which a failure removes the instance.
    last: Instant,
}

/// Tries the ports that are assigned to this server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
    let me = registry.status().name;
    let mut pending = BTreeMap::<InstanceKey, Attempts>::new();
    loop {
        sleep(PAUSE).await;
        let lapsed: Vec<_> = registry.hub().newest().lapsed_heartbeats(&me).collect();
        let mut attempts = Vec::new();
        for lapsed in lapsed {
            let earlier = pending.remove(&lapsed.instance);
            attempts.push(attempt(&*registry, &*prober, lapsed, earlier));
        }
        let done: Vec<_> = stream::iter(attempts).buffer_unordered(PROBE_HELD_RUNS_MAX).collect().await;
        pending = done.into_iter().flatten().collect();
    }
}

/// Tries a port if that is due. Returns `None` once the instance is to be removed.
async fn attempt(
    registry: &dyn Registry,
    prober: &dyn Prober,
    lapsed: LapsedHeartbeat,
    earlier: Option<Attempts>,
) -> Option<(InstanceKey, Attempts)> {
    let (now, ttl) = (Instant::now(), lapsed.ttl.duration());
    if let Some(earlier) = earlier.filter(|earlier| now < earlier.next) {
        return Some((lapsed.instance, earlier));
    }
    let (found, next) = (connect(prober, &lapsed).await, now + ttl / ATTEMPTS_PER_TTL);
    let further = match (found, earlier) {
        // An open port counts like a heartbeat, so that a restart or a short outage doesn't remove the instance.
        (Some(found), _) if found.status == Status::Passing => Some(Attempts { next, last: now + ttl }),
        (_, Some(earlier)) => (now < earlier.last).then_some(Attempts { next, ..earlier }),
        // One silence proves less than a refusal.
        (found, None) => found.filter(ProbeResult::is_silent).map(|_| Attempts { next: now, last: now }),
    };
    if let Some(further) = further {
        return Some((lapsed.instance, further));
    }
    let InstanceKey { node, id } = lapsed.instance;
    let removal = Deregister { node, target: Target::LapsedInstance(id), scope: Scope::Node };
    // The next round repeats a removal that has failed.
    let _ = registry.propose(&Context::new(Dialect::Internal), Command::Deregister(removal)).await;
    None
}

/// Connects to the port. `None` if the instance has no address for that.
async fn connect(prober: &dyn Prober, lapsed: &LapsedHeartbeat) -> Option<ProbeResult> {
    let pace = Pace { interval: lapsed.ttl, timeout: CONNECT_TIME };
    let probe =
        TcpProbe { address: format!("{}:{}", lapsed.host.as_ref()?, lapsed.port).into(), tls: false, pace };
    Some(prober.run(&CheckKind::Tcp(probe), &ProbeOptions::default()).await)
}
