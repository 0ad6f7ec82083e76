//! Fault that compacts the history of the keys again and again, through one server after another.
//!
//! A run with this fault also compacts during each of its other faults, because those let servers and
//! watchers fall behind.

use std::{io, thread, time::Duration};

use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{FaultEffect, Nemesis};
use crate::{
    client::{Etcd, Failure, NodeClient, WatchMessage, WatchOptions},
    clock::Clock,
    endpoint::Endpoints,
    fault::Compaction,
    history::{Call, Filter, Response},
    schedule::{Action, ScheduledFault},
    workload::WATCHED_PREFIX,
};

/// Key whose writes give a new revision if the workloads make none. No workload uses it.
const KEY: &str = "compaction";
/// Pause between two compactions, and the longest wait for a deletion.
const PAUSE: Duration = Duration::from_millis(250);
/// Time limit of a call. A fault may keep a server from responding, and then the next one gets its turn.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Bound for the revisions that stay in the history behind the newest one.
const KEPT: u64 = 7;

impl Nemesis<'_> {
    /// Injects a fault, and compacts the history meanwhile.
    pub(super) fn make_and_compact(&mut self, step: &ScheduledFault) -> io::Result<FaultEffect> {
        let (endpoints, clock) = (self.cluster.endpoints(), self.clock);
        let mut compactor = std::mem::take(&mut self.compactor);
        let (effect, proven) = compactor.run_during(&endpoints, clock, || self.make(step))?;
        self.incidents.append(&mut compactor.incidents);
        self.compactor = compactor;
        let mut effect = effect?;
        if step.action == Action::Compact {
            effect.evidence = proven;
        }
        Ok(effect)
    }
}

/// Client that compacts the history.
#[derive(Debug, Default)]
pub(crate) struct Compactor {
    /// Compactions that were sent and aren't recorded yet.
    pub(super) sent: Vec<Compaction>,
    /// Greatest revision that was sent. Revisions only rise, so a late compaction removes no more.
    newest: u64,
    /// Revisions below which a read was refused.
    proven: Vec<u64>,
    incidents: Vec<String>,
}

impl Compactor {
    /// Compacts until `work` returns. Returns its result, and the evidence of the compactions.
    pub(crate) fn run_during<T>(
        &mut self,
        endpoints: &Endpoints,
        clock: Clock,
        work: impl FnOnce() -> T,
    ) -> io::Result<(T, Option<String>)> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (running, ended) = oneshot::channel::<()>();
        self.proven.clear();
        let result = thread::scope(|scope| {
            scope.spawn(|| {
                runtime.block_on(async {
                    tokio::select! {
                        _ = ended => {}
                        () = self.run(endpoints, clock) => {}
                    }
                });
            });
            let result = work();
            drop(running);
            result
        });
        let count = self.proven.len();
        let evidence = |last| format!("reads were refused below revision {last}; compactions: {count}");
        Ok((result, self.proven.last().map(evidence)))
    }

    async fn run(&mut self, endpoints: &Endpoints, clock: Clock) {
        let servers: Vec<Etcd> =
            endpoints.nodes.iter().filter_map(|node| NodeClient::new(node).etcd).collect();
        for (round, (server, witness)) in
            (0..).zip(servers.iter().cycle().zip(servers.iter().cycle().skip(1)))
        {
            Box::pin(self.compact(server, witness, round, clock)).await;
            sleep(PAUSE).await;
        }
    }

    /// Compacts through one server, and asks another one which revisions are left.
    async fn compact(&mut self, server: &Etcd, witness: &Etcd, round: u64, clock: Clock) -> Option<()> {
        // A new cluster is at revision 1.
        let revision = recent_revision(server, self.newest.max(1), round).await?;
        self.newest = revision;
        self.sent.push(Compaction { revision, sent: clock.now() });
        response(server.compact(revision)).await?;
        if response(witness.is_compacted(revision - 1)).await? {
            self.proven.push(revision);
        } else {
            self.incidents.push(format!("a read below the compacted revision {revision} was served"));
        }
        if response(witness.is_compacted(revision)).await? {
            self.incidents.push(format!("the compaction at revision {revision} has removed that one too"));
        }
        Some(())
    }
}

/// Chooses a revision above `compacted`. Every second one is that of a deletion, if one comes soon: its event
/// is the easiest to lose, because no row is left of it.
async fn recent_revision(server: &Etcd, compacted: u64, round: u64) -> Option<u64> {
    let options = WatchOptions { filter: Some(Filter::NoPut), fragments: false };
    let mut deletions = response(server.watch(WATCHED_PREFIX, None, options)).await?;
    let mut revision = deletions.from.saturating_sub(round % KEPT);
    if round.is_multiple_of(2)
        && let Ok(WatchMessage::Batch { revision: deletion, .. }) = timeout(PAUSE, deletions.next()).await
    {
        revision = deletion;
    }
    if revision > compacted {
        return Some(revision);
    }
    let write = Call::Write { key: KEY.to_owned(), value: round.to_string() };
    match response(server.perform(&write)).await? {
        Response::Written { index, .. } => index.filter(|revision| *revision > compacted),
        _ => None,
    }
}

async fn response<T>(call: impl Future<Output = Result<T, Failure>>) -> Option<T> {
    timeout(RESPONSE_TIMEOUT, call).await.ok()?.ok()
}
