//! Watches the machines of lost servers, if instances run there. A machine that refuses a connection to the port for
//! peers lives, and only its server has stopped. The core's `server_machine.rs` has the rules.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use spine_core::{Dialect, MemberStatus, NodeName, State};
use spine_registry::{Context, Registry};
use tokio::time::{Instant, sleep, timeout};

use super::RemoteProber;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time for which a connection is awaited. It allows for one lost packet.
const CONNECT_TIME: Duration = Duration::from_millis(1_500);

/// Reports the machines while this is the first live server, until the task is aborted.
pub(super) async fn run(registry: Arc<dyn Registry>, others: Arc<dyn RemoteProber>) {
    let me = registry.status().name;
    let mut silent_since = BTreeMap::<NodeName, Instant>::new();
    loop {
        sleep(PAUSE).await;
        let state = registry.hub().newest();
        let first =
            state.members().find(|server| state.liveness_of(&server.name).status == MemberStatus::Alive);
        // A server without a cluster may be cut off itself.
        let is_watcher = first.is_some_and(|first| first.name == me) && *registry.ready().borrow();
        let servers: Vec<_> = state.doubtful_servers().filter(|_| is_watcher).cloned().collect();
        let began = Instant::now();
        let silent = join_all(servers.iter().map(|server| is_silent(&state, &*others, server))).await;
        drop(state);
        let since = |server: &NodeName| (server.clone(), silent_since.get(server).copied().unwrap_or(began));
        silent_since =
            servers.iter().zip(silent).filter(|(_, is_silent)| *is_silent).map(|(it, _)| since(it)).collect();
        for server in &servers {
            let silence = silent_since.get(server).map(|since| since.elapsed().into());
            let report = registry.hub().newest().server_machine_report(server, silence);
            if let Some(report) = report {
                // The next round repeats a report that has failed.
                let _ = registry.propose(&Context::new(Dialect::Internal), report).await;
            }
        }
    }
}

async fn is_silent(state: &State, others: &dyn RemoteProber, server: &NodeName) -> bool {
    match state.members().find(|member| member.name == *server) {
        Some(member) => !timeout(CONNECT_TIME, others.reaches_machine(member)).await.unwrap_or(false),
        // The port of a removed server is unknown, so its machine stays as it was last found.
        None => state.is_machine_in_doubt(server),
    }
}
