//! Watchers of etcd's API. They ask for progress notices all the time, also while a server still sends old
//! events.

use std::{ops::Range, sync::Arc, time::Duration};

use rand::{RngExt, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};

use super::{Context, PAUSE, PREFIX, STAY_MS, WRITERS, WatchProgress, Worker};
use crate::{
    client::{EtcdWatch, LARGE_MARK, NodeClient, RecordingClient, WatchMessage, WatchOptions},
    history::{Call, Counter, Dialect, Filter, Observation, Recorder, Response, Workload},
};

/// Number of the first watcher. Those of the native API have lower numbers.
const FIRST_WATCHER: u64 = 500;
/// Number of the first watcher that only the workload `watch` has.
const FIRST_SPECIAL_WATCHER: u64 = 600;
/// Interval between requests for a progress notice.
const PROGRESS: Duration = Duration::from_millis(250);
/// Prefix of the keys with large values. It is apart, so that only two watchers carry their load.
const LARGE_PREFIX: &str = "large/";
/// Keys with large values. Together they exceed the 2 MiB at which a server splits a response.
const LARGE_KEYS: u32 = 5;
/// Growth of the pause between two rounds of large values. So the history of a long run stays small.
const LARGE_PAUSE: Duration = Duration::from_secs(3);

/// Behaviour of a watcher.
#[derive(Clone)]
struct WatcherPlan {
    prefix: &'static str,
    options: WatchOptions,
    /// Time at a server, in milliseconds; `None`: it stays at one server.
    stay_ms: Option<Range<u64>>,
    next_start: NextStart,
    /// Share of the compactions after which it reads the keys again, instead of starting at the compacted
    /// revision.
    rereads: f64,
}

/// Start of a watcher's next stream.
#[derive(Clone, Copy)]
enum NextStart {
    /// It resumes the last one.
    Resumed,
    /// A share of the streams starts up to `most` revisions earlier.
    Past { share: f64, most: u64 },
    /// It starts at a revision that doesn't exist yet.
    Future,
}

impl WatcherPlan {
    fn moving(prefix: &'static str) -> Self {
        Self {
            prefix,
            options: WatchOptions::default(),
            stay_ms: Some(STAY_MS),
            next_start: NextStart::Past { share: 0.2, most: 1_500 },
            rereads: 0.5,
        }
    }
}

/// Starts a watcher at each server, and `moving` that change their server.
pub(super) fn start(
    context: &Context,
    workers: &mut JoinSet<()>,
    progress: &Arc<WatchProgress>,
    moving: usize,
) {
    let moves = WatcherPlan::moving(progress.prefix);
    let stays = WatcherPlan { stay_ms: None, next_start: NextStart::Resumed, ..moves.clone() };
    let staying = context.clients().into_iter().map(|node| (vec![node], stays.clone()));
    let moving = (0..moving).map(|_| (context.clients(), moves.clone()));
    for (number, (nodes, plan)) in (FIRST_WATCHER..).zip(staying.chain(moving)) {
        workers.spawn(EtcdWatcher::new(context, progress, number, plan).run(nodes));
    }
}

/// Starts the watchers with filters, future revisions and fragments, and the writer of large values.
pub(super) fn start_special(context: &Context, workers: &mut JoinSet<()>, progress: &Arc<WatchProgress>) {
    let moving = || WatcherPlan::moving(PREFIX);
    let filtered =
        |filter| WatcherPlan { options: WatchOptions { filter: Some(filter), fragments: false }, ..moving() };
    let large = |fragments| WatcherPlan {
        options: WatchOptions { filter: None, fragments },
        next_start: NextStart::Resumed,
        ..WatcherPlan::moving(LARGE_PREFIX)
    };
    let plans = [
        filtered(Filter::NoPut),
        filtered(Filter::NoDelete),
        WatcherPlan { next_start: NextStart::Future, ..moving() },
        // This one falls behind most compactions, and then asks for the events of the compacted revision.
        WatcherPlan {
            stay_ms: Some(200..600),
            next_start: NextStart::Past { share: 1.0, most: 50 },
            rereads: 0.0,
            ..moving()
        },
        large(true),
        large(false),
    ];
    for (number, plan) in (FIRST_SPECIAL_WATCHER..).zip(plans) {
        workers.spawn(EtcdWatcher::new(context, progress, number, plan).run(context.clients()));
    }
    workers.spawn(write_large(Worker::new(context, Workload::Watch, WRITERS.into())));
}

/// Writes large values and deletes them in one revision, whose events carry them all as previous values.
async fn write_large(mut worker: Worker) {
    let context = worker.context.clone();
    for round in 1.. {
        let writes = (1..=LARGE_KEYS).map(|key| Call::Write {
            key: format!("{LARGE_PREFIX}{key}"),
            value: format!("{round}{LARGE_MARK}"),
        });
        for call in writes.chain([Call::DeletePrefix { prefix: LARGE_PREFIX.to_owned() }]) {
            if !context.rest(PAUSE).await {
                return;
            }
            worker.call(Dialect::Etcd, call).await;
        }
        context.rest(LARGE_PAUSE * round).await;
    }
}

/// Watcher with one stream after another.
struct EtcdWatcher {
    number: u64,
    plan: WatcherPlan,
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
    fn new(context: &Context, progress: &Arc<WatchProgress>, number: u64, plan: WatcherPlan) -> Self {
        Self {
            number,
            // A new cluster is at revision 1.
            position: plan.stay_ms.is_some().then_some(1),
            plan,
            resumes: false,
            deadline: None,
            recorder: context.recorder.clone(),
            rng: context.rng(progress.workload, number),
            progress: Arc::clone(progress),
        }
    }

    async fn run(mut self, servers: Vec<NodeClient>) {
        let first = self.rng.random_range(0..servers.len());
        for server in servers.iter().cycle().skip(first) {
            let Some(client) = &server.etcd else { return };
            if let Ok(stream) = client.watch(self.plan.prefix, self.position, self.plan.options).await {
                let (watcher, from) = (self.number, stream.from);
                let error = self.read(server, stream).await;
                self.saw(server, Observation::WatchEnd { watcher, error });
                // After a compaction it needs another stream, however far it has read.
                if self.resumes {
                    if self.may_end() {
                        return;
                    }
                    self.jump(from);
                }
            } else if self.may_end() {
                return;
            }
            // The next server must take the changes of this pause from its history.
            sleep(PAUSE).await;
        }
    }

    /// Moves the start of the next stream, as the plan says. The last stream started after `from`.
    fn jump(&mut self, from: u64) {
        let Some(position) = self.position else { return };
        let next = match self.plan.next_start {
            NextStart::Past { share, most } if self.rng.random_bool(share) => {
                position.saturating_sub(self.rng.random_range(1..=most)).max(1)
            }
            // At any rate of writes, this revision comes in about a quarter of the time at a server.
            NextStart::Future => position + position.saturating_sub(from) / 4 + 1,
            NextStart::Past { .. } | NextStart::Resumed => return,
        };
        (self.position, self.resumes) = (Some(next), false);
    }

    /// Records the messages of a stream. Returns the reason for its end.
    async fn read(&mut self, server: &NodeClient, mut stream: EtcdWatch) -> String {
        let watcher = self.number;
        let start = Observation::WatchStart {
            watcher,
            dialect: Dialect::Etcd,
            prefix: self.plan.prefix.to_owned(),
            from: stream.from,
            resumed: self.resumes,
            filter: self.plan.options.filter,
            future: stream.is_future,
        };
        self.saw(server, start);
        (self.position, self.resumes) = (Some(stream.from), true);
        let mut ask = Instant::now();
        let stay = self.plan.stay_ms.clone().map(|stay_ms| self.rng.random_range(stay_ms));
        let leave = stay.map(|stay| ask + Duration::from_millis(stay));
        while !self.may_end() {
            let now = Instant::now();
            // Once the last change is known it stays, because a jump might keep it from getting there.
            if leave.is_some_and(|leave| now >= leave) && self.deadline.is_none() {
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
                WatchMessage::Batch { revision: index, events, split } => {
                    self.position = Some(index);
                    if let Some(revision) = split {
                        self.saw(server, Observation::WatchFragments { watcher, revision });
                    }
                    self.saw(server, Observation::WatchBatch { watcher, index, events });
                }
                WatchMessage::Compacted(revision) => {
                    self.saw(server, Observation::WatchCompacted { watcher, revision });
                    self.start_again(server, revision).await;
                    return "compacted".to_owned();
                }
                WatchMessage::Ended(reason) => return reason,
            }
        }
        "the run ends".to_owned()
    }

    /// Chooses a new start after a compaction, in one of the two ways of etcd's clients.
    async fn start_again(&mut self, server: &NodeClient, compacted: u64) {
        (self.position, self.resumes) = (Some(compacted - 1), false);
        if self.rng.random_bool(self.plan.rereads) {
            let mut client = RecordingClient::new(&self.recorder, self.progress.workload);
            let list = Call::List { prefix: self.plan.prefix.to_owned(), stale: false };
            if let Some(Response::Rows { applied, .. }) = client.call(server, Dialect::Etcd, list).await {
                self.position = applied;
            }
        }
    }

    fn may_end(&mut self) -> bool {
        self.progress.may_end(Counter::Revision, self.position, &mut self.deadline)
    }

    fn saw(&self, server: &NodeClient, observation: Observation) {
        self.recorder.saw(self.progress.workload, &server.node, observation);
    }
}
