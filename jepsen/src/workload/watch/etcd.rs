//! Watchers of etcd's API. They ask for progress notices all the time, also while a server still sends old
//! events.

use std::{sync::Arc, time::Duration};

use rand::{RngExt, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};

use super::{Context, PAUSE, STAY_MS, WatchProgress};
use crate::{
    client::{Etcd, EtcdWatch, NodeClient, WatchMessage},
    history::{Counter, Dialect, Observation, Recorder},
};

/// Number of the first watcher. Those of the native API have lower numbers.
const FIRST_WATCHER: u64 = 500;
/// Interval between requests for a progress notice.
const PROGRESS: Duration = Duration::from_millis(250);
/// Share of the moves at which a watcher starts anew in the past, instead of resuming.
const REWINDS: f64 = 0.2;
/// Most revisions that it goes back.
const REWIND_MAX: u64 = 1_500;

/// Starts a watcher at each server, and `moving` that change their server.
pub(super) fn start(
    context: &Context,
    workers: &mut JoinSet<()>,
    progress: &Arc<WatchProgress>,
    moving: usize,
) {
    let staying = context.clients().into_iter().map(|node| (vec![node], false));
    let moving = (0..moving).map(|_| (context.clients(), true));
    for (number, (nodes, moves)) in (FIRST_WATCHER..).zip(staying.chain(moving)) {
        let server = |node: NodeClient| Some((node.node, node.etcd?));
        let watcher = EtcdWatcher {
            number,
            moves,
            // A new cluster is at revision 1.
            position: moves.then_some(1),
            resumes: false,
            deadline: None,
            recorder: context.recorder.clone(),
            rng: context.rng(progress.workload, number),
            progress: Arc::clone(progress),
        };
        workers.spawn(watcher.run(nodes.into_iter().filter_map(server).collect()));
    }
}

/// Watcher with one stream after another.
struct EtcdWatcher {
    number: u64,
    moves: bool,
    /// Revision after which the next stream starts; `None`: the newest.
    position: Option<u64>,
    /// True if the previous stream ended at `position`.
    resumes: bool,
    /// Time limit for reaching the last change.
    deadline: Option<Instant>,
    recorder: Recorder,
    rng: StdRng,
    progress: Arc<WatchProgress>,
}

impl EtcdWatcher {
    async fn run(mut self, servers: Vec<(String, Etcd)>) {
        let first = self.rng.random_range(0..servers.len());
        for (name, client) in servers.iter().cycle().skip(first) {
            if let Ok(stream) = client.watch(self.progress.prefix, self.position).await {
                let (watcher, error) = (self.number, self.read(name, stream).await);
                self.saw(name, Observation::WatchEnd { watcher, error });
            }
            if self.may_end() {
                return;
            }
            if self.moves && self.resumes && self.rng.random_bool(REWINDS) {
                let back = self.rng.random_range(1..=REWIND_MAX);
                self.position = self.position.map(|position| position.saturating_sub(back).max(1));
                self.resumes = false;
            }
            // The next server must take the changes of this pause from its history.
            sleep(PAUSE).await;
        }
    }

    /// Records the messages of a stream. Returns the reason for its end.
    async fn read(&mut self, name: &str, mut stream: EtcdWatch) -> String {
        let watcher = self.number;
        let start = Observation::WatchStart {
            watcher,
            dialect: Dialect::Etcd,
            prefix: self.progress.prefix.to_owned(),
            from: stream.from,
            resumed: self.resumes,
        };
        self.saw(name, start);
        (self.position, self.resumes) = (Some(stream.from), true);
        let mut ask = Instant::now();
        let leave = ask + Duration::from_millis(self.rng.random_range(STAY_MS));
        while !self.may_end() {
            let now = Instant::now();
            if self.moves && now >= leave {
                return "it moves on".to_owned();
            }
            if now >= ask {
                stream.request_progress();
                ask = now + PROGRESS;
            }
            let Ok(message) = timeout_at(ask, stream.next()).await else {
                continue;
            };
            match message {
                WatchMessage::Batch { revision: index, events } => {
                    self.position = Some(index);
                    self.saw(name, Observation::WatchBatch { watcher, index, events });
                }
                WatchMessage::Compacted(revision) => {
                    (self.position, self.resumes) = (Some(revision), false);
                    return format!("compacted at revision {revision}");
                }
                WatchMessage::Ended(reason) => return reason,
            }
        }
        "the run ends".to_owned()
    }

    fn may_end(&mut self) -> bool {
        self.progress.may_end(Counter::Revision, self.position, &mut self.deadline)
    }

    fn saw(&self, server: &str, observation: Observation) {
        self.recorder.saw(self.progress.workload, server, observation);
    }
}
