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

use super::{ProbeOptions, Prober};
use crate::limits::PROBE_HELD_RUNS_MAX;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a connection is awaited. It allows for one lost packet.
const CONNECT_TIME: Ttl = Ttl::seconds(2);
/// Attempts for an open port within the time to live of its heartbeat.
const ATTEMPTS_PER_TTL: u32 = 3;

/// Attempts for a port that was open since its heartbeat has stopped.
#[derive(Clone, Copy, Debug)]
struct Attempts {
    last: Instant,
    last_open: Instant,
}

/// Tries the ports that are assigned to this server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, prober: Arc<dyn Prober>) {
    let me = registry.status().name;
    let mut open = BTreeMap::<InstanceKey, Attempts>::new();
    loop {
        sleep(PAUSE).await;
        let lapsed: Vec<_> = registry.hub().newest().lapsed_heartbeats(&me).collect();
        let mut attempts = Vec::new();
        for lapsed in lapsed {
            let earlier = open.remove(&lapsed.instance);
            attempts.push(attempt(&*registry, &*prober, lapsed, earlier));
        }
        let done: Vec<_> = stream::iter(attempts).buffer_unordered(PROBE_HELD_RUNS_MAX).collect().await;
        open = done.into_iter().flatten().collect();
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
    if let Some(earlier) = earlier.filter(|earlier| now - earlier.last < ttl / ATTEMPTS_PER_TTL) {
        return Some((lapsed.instance, earlier));
    }
    let found = is_open(prober, &lapsed).await.then_some(now);
    // An open port counts like a heartbeat, so that a restart or a short outage doesn't remove the instance.
    if let Some(last_open) = found.or(earlier.map(|it| it.last_open)).filter(|open| now - *open < ttl) {
        return Some((lapsed.instance, Attempts { last: now, last_open }));
    }
    let InstanceKey { node, id } = lapsed.instance;
    let removal = Deregister { node, target: Target::LapsedInstance(id), scope: Scope::Node };
    // The next round repeats a removal that has failed.
    let _ = registry.propose(&Context::new(Dialect::Internal), Command::Deregister(removal)).await;
    None
}

async fn is_open(prober: &dyn Prober, lapsed: &LapsedHeartbeat) -> bool {
    let Some(host) = &lapsed.host else { return false };
    let pace = Pace { interval: lapsed.ttl, timeout: CONNECT_TIME };
    let probe = TcpProbe { address: format!("{host}:{}", lapsed.port).into(), tls: false, pace };
    prober.run(&CheckKind::Tcp(probe), &ProbeOptions::default()).await.status == Status::Passing
}
