//! Key changes, and clients that watch them: streams that stay at one server, streams that move from server
//! to server and resume, and Consul's blocking queries.

mod etcd;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, rngs::StdRng};
use spine_client::{Batch, Client, Error, Topic, WatchStream, proto};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Context, NATIVE_AND_ETCD, Worker};
use crate::{
    client::{NodeClient, RecordingClient, row, text},
    history::{Call, Counter, Dialect, KeyEvent, Observation, Recorder, Response, Workload},
};

/// Prefix of the keys that the workload `watch` changes.
pub(crate) const PREFIX: &str = "w/";
const WRITERS: u32 = 4;
/// Keys in each of two groups. Each group is deleted as a whole now and then.
const KEYS: u32 = 4;
/// Time limit for the watchers to get all events after the cluster has recovered.
const ARRIVED_WITHIN: Duration = Duration::from_mins(1);
/// Interval between the progress messages of a stream without events.
const PROGRESS: Duration = Duration::from_secs(1);
/// Time that a moving stream stays at a server, in milliseconds.
const STAY_MS: std::ops::Range<u64> = 1_000..6_000;
/// Wait of a blocking query, in milliseconds.
const WAIT_MS: std::ops::Range<u64> = 1_000..8_000;
const PAUSE: Duration = Duration::from_millis(100);

/// Watched prefix, and the last change, which the watchers must reach before they may end; 0 until it is
/// known.
#[derive(Debug)]
pub(super) struct WatchProgress {
    workload: Workload,
    prefix: &'static str,
    last_index: AtomicU64,
    last_revision: AtomicU64,
}

impl WatchProgress {
    fn new(workload: Workload, prefix: &'static str) -> Arc<Self> {
        Arc::new(Self { workload, prefix, last_index: AtomicU64::new(0), last_revision: AtomicU64::new(0) })
    }

    fn target(&self, counter: Counter) -> &AtomicU64 {
        match counter {
            Counter::Index => &self.last_index,
            Counter::Revision => &self.last_revision,
        }
    }

    /// Returns whether a watcher has reached the last change, or has waited long enough for it.
    fn may_end(&self, counter: Counter, position: Option<u64>, deadline: &mut Option<Instant>) -> bool {
        let target = self.target(counter).load(Ordering::Relaxed);
        if target == 0 {
            return false;
        }
        let until = *deadline.get_or_insert_with(|| Instant::now() + ARRIVED_WITHIN);
        position.is_some_and(|position| position >= target) || Instant::now() > until
    }
}

/// Watches a prefix for another workload, with streams at each server.
pub(super) fn follow(
    context: &Context,
    workers: &mut JoinSet<()>,
    workload: Workload,
    prefix: &'static str,
) -> Arc<WatchProgress> {
    let progress = WatchProgress::new(workload, prefix);
    start_streams(context, workers, &progress, 0);
    progress
}

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) -> Arc<WatchProgress> {
    let progress = WatchProgress::new(Workload::Watch, PREFIX);
    for writer in 0..WRITERS {
        let worker = Worker::new(context, Workload::Watch, writer.into());
        workers.spawn(write(worker, u64::from(writer)));
    }
    start_streams(context, workers, &progress, context.nodes());
    if context.uses(Dialect::Etcd) {
        etcd::start_special(context, workers, &progress);
    }
    if !context.uses(Dialect::Consul) {
        return progress;
    }
    let mut number = 1_000;
    for node in context.clients() {
        for (key, recurse) in [("w/a1", false), ("w/b2", false), (PREFIX, true)] {
            number += 1;
            let query = BlockingQuery { watcher: number, node: node.clone(), key, recurse };
            workers.spawn(query.run(context.clone(), context.rng(Workload::Watch, number)));
        }
    }
    progress
}

/// Starts the watchers of each dialect that has streams: one at each server, and `moving` that change their
/// server.
fn start_streams(context: &Context, workers: &mut JoinSet<()>, progress: &Arc<WatchProgress>, moving: usize) {
    if context.uses(Dialect::Etcd) {
        etcd::start(context, workers, progress, moving);
    }
    if !context.uses(Dialect::Native) {
        return;
    }
    let mut number = 0;
    let mut watcher = |servers, moves| {
        number += 1;
        let watcher = Watcher {
            number,
            servers,
            moves,
            recorder: context.recorder.clone(),
            rng: context.rng(progress.workload, 100 + number),
            progress: Arc::clone(progress),
        };
        workers.spawn(watcher.run());
    };
    let server = |node: NodeClient| (node.node, node.native.client().clone());
    for node in context.clients() {
        watcher(vec![server(node)], false);
    }
    for _ in 0..moving {
        watcher(context.clients().into_iter().map(server).collect(), true);
    }
    // The client library moves this one.
    if moving > 0 {
        watcher(vec![("any".to_owned(), context.client_of_all())], false);
    }
}

/// Changes keys.
async fn write(mut worker: Worker, number: u64) {
    let context = worker.context.clone();
    let mut written = 0_u64;
    while context.pace(&mut worker.rng, WRITERS).await {
        let half = if worker.rng.random_bool(0.5) { 'a' } else { 'b' };
        let key = format!("{PREFIX}{half}{}", worker.rng.random_range(1..=KEYS));
        let (dialect, call) = match worker.rng.random_range(0..100) {
            0..12 => (worker.seldom_consul(), Call::Delete { key }),
            12..15 => {
                let prefix = format!("{PREFIX}{half}");
                (worker.seldom_consul(), Call::DeletePrefix { prefix })
            }
            15..22 => {
                let (prefix, stale) = (PREFIX.to_owned(), worker.rng.random_bool(0.3));
                (worker.any_dialect(), Call::List { prefix, stale })
            }
            _ => {
                written += 1;
                let value = format!("{number}.{written}");
                (worker.any_dialect(), Call::Write { key, value })
            }
        };
        worker.call(dialect, call).await;
    }
}

/// Makes a last change, reads its index and its revision, and tells the watchers to end there.
pub(super) async fn finish(context: &Context, progress: &WatchProgress) {
    let key = format!("{}end", progress.prefix);
    let until = Instant::now() + ARRIVED_WITHIN;
    let write = |attempt: usize| Call::Write { key: key.clone(), value: attempt.to_string() };
    repeat(context, progress.workload, context.dialect_in_turn(0), until, write).await;
    for dialect in context.used_of(NATIVE_AND_ETCD) {
        let read = |_| Call::Read { key: key.clone(), stale: false };
        let target = match repeat(context, progress.workload, dialect, until, read).await {
            Some(Response::Row { row: Some(row), .. }) => row.modify.max(1),
            // No server accepts a write, which the checker of the cluster reports. The watchers may end.
            _ => 1,
        };
        progress.target(dialect.counter()).store(target, Ordering::Relaxed);
    }
}

/// Calls one server after another until one responds. `call` gets the number of the attempt.
async fn repeat(
    context: &Context,
    workload: Workload,
    dialect: Dialect,
    until: Instant,
    call: impl Fn(usize) -> Call,
) -> Option<Response> {
    let mut client = RecordingClient::new(&context.recorder, workload);
    for (attempt, node) in context.clients().iter().cycle().enumerate() {
        let answer = client.call(node, dialect, call(attempt)).await;
        if answer.is_some() || Instant::now() > until {
            return answer;
        }
        sleep(PAUSE).await;
    }
    None
}

/// Watcher of the native API with one stream, or with one stream after another.
struct Watcher {
    number: u64,
    /// The servers by name. Each stream uses one of them.
    servers: Vec<(String, Client)>,
    moves: bool,
    recorder: Recorder,
    rng: StdRng,
    progress: Arc<WatchProgress>,
}

impl Watcher {
    async fn run(mut self) {
        let mut position: Option<u64> = None;
        let mut deadline: Option<Instant> = None;
        loop {
            let at = self.rng.random_range(0..self.servers.len());
            let (name, client) = self.servers[at].clone();
            let mut request = client
                .watch
                .topics([Topic::prefix(self.progress.prefix)])
                .with_before()
                .progress_every(PROGRESS);
            if let Some(position) = position {
                request = request.after(position);
            }
            match request.start().await {
                Ok(stream) => {
                    let from = stream.index();
                    self.saw(
                        &name,
                        Observation::WatchStart {
                            watcher: self.number,
                            dialect: Dialect::Native,
                            prefix: self.progress.prefix.to_owned(),
                            from,
                            resumed: position.is_some(),
                            filter: None,
                            future: false,
                        },
                    );
                    if self.read(&name, stream, &mut position, &mut deadline).await {
                        return;
                    }
                }
                Err(Error::Compacted { .. }) => position = None,
                Err(_) => sleep(PAUSE).await,
            }
            if self.progress.may_end(Counter::Index, position, &mut deadline) {
                return;
            }
        }
    }

    /// Reads a stream. Returns true if the watcher may end, and false if it must open another stream.
    async fn read(
        &mut self,
        name: &str,
        mut stream: WatchStream,
        position: &mut Option<u64>,
        deadline: &mut Option<Instant>,
    ) -> bool {
        let stay = Duration::from_millis(self.rng.random_range(STAY_MS));
        let leave = Instant::now() + if self.moves { stay } else { Duration::from_hours(24) };
        *position = Some(stream.index());
        loop {
            if self.progress.may_end(Counter::Index, *position, deadline) {
                return true;
            }
            let next = tokio::select! {
                biased;
                () = sleep_until(leave) => break,
                next = timeout(PROGRESS, stream.next()) => next,
            };
            match next {
                // There is no event yet. Check whether the watcher may end.
                Err(_) => {}
                Ok(Ok(batch)) => {
                    *position = Some(batch.index);
                    self.tell(name, batch);
                }
                Ok(Err(error)) => {
                    let is_compacted = matches!(error, Error::Compacted { .. });
                    self.end(name, &error.to_string());
                    if is_compacted {
                        *position = None;
                    }
                    return false;
                }
            }
        }
        self.end(name, "it moves on");
        false
    }

    fn tell(&self, name: &str, batch: Batch) {
        let Batch { events, index } = batch;
        let events = events.into_iter().filter_map(key_event).collect();
        let watcher = self.number;
        self.saw(name, Observation::WatchBatch { watcher, index, events });
    }

    fn end(&self, name: &str, error: &str) {
        let (watcher, error) = (self.number, error.to_owned());
        self.saw(name, Observation::WatchEnd { watcher, error });
    }

    fn saw(&self, name: &str, observation: Observation) {
        self.recorder.saw(self.progress.workload, name, observation);
    }
}

pub(super) fn key_event(event: proto::Event) -> Option<KeyEvent> {
    let proto::event::Change::Key(change) = event.change? else {
        return None;
    };
    Some(KeyEvent {
        index: event.index,
        key: text(&change.key),
        before: change.before.as_ref().map(row),
        after: change.after.as_ref().map(row),
    })
}

/// Blocking queries for one key or prefix at one server, one after another.
struct BlockingQuery {
    watcher: u64,
    node: NodeClient,
    key: &'static str,
    recurse: bool,
}

impl BlockingQuery {
    async fn run(self, context: Context, mut rng: StdRng) {
        let mut client = RecordingClient::new(&context.recorder, Workload::Watch);
        let mut behind = 0;
        while !context.is_stopped() {
            let call = Call::Block {
                watcher: self.watcher,
                key: self.key.to_owned(),
                recurse: self.recurse,
                index: behind,
                wait_ms: rng.random_range(WAIT_MS),
            };
            match client.call(&self.node, Dialect::Consul, call).await {
                Some(Response::Changed { index, .. }) => behind = index,
                _ => {
                    if !context.rest(PAUSE).await {
                        return;
                    }
                }
            }
        }
    }
}
