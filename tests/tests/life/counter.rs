//! Counters that many clients increment while three servers lose their leader again and again. Each counter
//! ends at the number of acknowledged increments, plus some of those with an unknown outcome.
//!
//! An increment reads the counter, and stores the next number if no other client has changed the counter
//! meanwhile. It uses check-and-set or a transaction. Half of the clients number their writes, so that a
//! write without a response is sent again. If such a write were applied twice, or refused the second time,
//! its client would count wrong.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use spine_client::{Client, Compare, Error, Guard, Op, proto::PutOutcome};
use spine_tests::{cluster::Cluster, namespace::sealed, rounds::rounds, wait};
use tokio::{runtime::Runtime, task::JoinHandle};

use super::PATIENCE;

/// Number of clients for each counter.
const CLIENTS: usize = 4;
/// Number of increments before and after each loss, of all counters together.
const BETWEEN: u64 = 300;
/// Deadline of a call. It is longer than any time without a leader.
const DEADLINE: Duration = Duration::from_secs(30);

#[test]
fn counters_are_exact_while_leaders_are_killed() {
    sealed("counter::counters_are_exact_while_leaders_are_killed", || {
        exact_while("killed", |cluster, leader, counting| {
            cluster.kill(leader);
            counting.await_more(BETWEEN);
            cluster.spawn(leader);
        });
    });
}

/// A paused leader still has its clients and its proposals when it resumes and finds another leader.
#[test]
fn counters_are_exact_while_leaders_are_paused() {
    sealed("counter::counters_are_exact_while_leaders_are_paused", || {
        exact_while("paused", |cluster, leader, counting| {
            cluster.pause(leader);
            cluster.await_leader_beside(leader);
            counting.await_more(BETWEEN);
            cluster.resume(leader);
        });
    });
}

#[test]
fn counters_are_exact_while_leaders_are_asked_to_stop() {
    sealed("counter::counters_are_exact_while_leaders_are_asked_to_stop", || {
        exact_while("asked to stop", |cluster, leader, counting| {
            cluster.ask_to_stop(leader);
            cluster.await_stopped(leader);
            counting.await_more(BETWEEN);
            cluster.spawn(leader);
        });
    });
}

/// Increments counters while leaders are lost and return.
fn exact_while(how: &str, lose: impl Fn(&mut Cluster, usize, &CountingClients)) {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(place.path());
    let counting = CountingClients::begin(&cluster);
    let losses = rounds();
    for _ in 0..losses {
        counting.await_more(BETWEEN);
        let leader = cluster.leader();
        lose(&mut cluster, leader, &counting);
        cluster.await_ready(leader);
    }
    counting.await_more(BETWEEN);
    println!("leaders {how} {losses} times, {CLIENTS} clients for each counter");
    for counted in counting.end(&cluster) {
        println!("{counted}");
        counted.must_be_exact();
    }
}

/// Method of incrementing a counter.
#[derive(Clone, Copy, Debug)]
struct CounterMethod {
    /// True for a transaction, false for check-and-set.
    transaction: bool,
    numbered: bool,
}

impl CounterMethod {
    fn all() -> impl Iterator<Item = Self> {
        let ways = [false, true].into_iter();
        ways.flat_map(|numbered| [false, true].map(|transaction| Self { transaction, numbered }))
    }

    fn key(self) -> String {
        format!("counters/{self}")
    }
}

impl fmt::Display for CounterMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbered = if self.numbered { "numbered" } else { "plain" };
        let write = if self.transaction { "transaction" } else { "check-and-set" };
        write!(f, "{numbered} {write}")
    }
}

/// Running clients.
struct CountingClients {
    runtime: Runtime,
    clients: Vec<(CounterMethod, JoinHandle<Tally>)>,
    acknowledged: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
}

/// Results of a client's increments.
#[derive(Debug, Default)]
struct Tally {
    acknowledged: u64,
    unknown: u64,
    failed: u64,
    longest: Duration,
}

impl CountingClients {
    fn begin(cluster: &Cluster) -> Self {
        let runtime = Runtime::new().unwrap();
        let (acknowledged, over) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let clients = CounterMethod::all().flat_map(|how| (0..CLIENTS).map(move |number| (how, number)));
        let clients = clients.map(|(how, number)| {
            let _inside = runtime.enter();
            let builder = Client::builder(&cluster.grpc_of_all(number));
            let client = builder.deadline(DEADLINE).exactly_once(how.numbered).build().unwrap();
            let counting = count(client, how, acknowledged.clone(), over.clone());
            (how, runtime.spawn(counting))
        });
        let clients = clients.collect();
        Self { runtime, clients, acknowledged, over }
    }

    /// Waits until `more` further increments are acknowledged.
    fn await_more(&self, more: u64) {
        let goal = self.acknowledged.load(Ordering::Acquire) + more;
        wait::until_true("the counters get on", PATIENCE, || {
            self.acknowledged.load(Ordering::Acquire) >= goal
        });
    }

    /// Stops the clients after their current increments, and reads the counters.
    fn end(self, cluster: &Cluster) -> Vec<CounterResult> {
        self.over.store(true, Ordering::Release);
        let mut counted: Vec<CounterResult> = CounterMethod::all().map(CounterResult::new).collect();
        let _inside = self.runtime.enter();
        let reader = Client::connect(&cluster.grpc_of_all(0)).unwrap().within(DEADLINE);
        self.runtime.block_on(async {
            for (how, client) in self.clients {
                let tally = client.await.unwrap();
                let counter = counted.iter_mut().find(|counter| counter.how.key() == how.key());
                counter.unwrap().tally.add(&tally);
            }
            for counter in &mut counted {
                counter.value = read(&reader, counter.how).await.unwrap().0;
            }
        });
        counted
    }
}

impl Tally {
    fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.failed += other.failed;
        self.longest = self.longest.max(other.longest);
    }
}

/// Final value of a counter, and the results of its clients.
struct CounterResult {
    how: CounterMethod,
    value: u64,
    tally: Tally,
}

impl CounterResult {
    fn new(how: CounterMethod) -> Self {
        Self { how, value: 0, tally: Tally::default() }
    }

    fn must_be_exact(&self) {
        let Tally { acknowledged, unknown, .. } = self.tally;
        let possible = acknowledged..=acknowledged + unknown;
        assert!(possible.contains(&self.value), "{self}");
        assert!(acknowledged > 0, "nothing was counted: {self}");
    }
}

impl fmt::Display for CounterResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { how, value, tally } = self;
        let Tally { acknowledged, unknown, failed, longest } = tally;
        let how = how.to_string();
        let applied = i128::from(*value) - i128::from(*acknowledged);
        write!(
            f,
            "{how:24} ends at {value:6}: {acknowledged:6} acknowledged, {unknown:3} unknown of which {applied:3} count, {failed} \
             failed; longest {:.2} s",
            longest.as_secs_f64()
        )
    }
}

/// Increments the counter until `over` is set.
async fn count(
    client: Client,
    how: CounterMethod,
    acknowledged: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
) -> Tally {
    let mut tally = Tally::default();
    while !over.load(Ordering::Acquire) {
        let began = Instant::now();
        // A read that fails is repeated.
        let Ok((before, index)) = read(&client, how).await else {
            continue;
        };
        match increment(&client, how, before, index).await {
            Ok(true) => {
                tally.acknowledged += 1;
                tally.longest = tally.longest.max(began.elapsed());
                acknowledged.fetch_add(1, Ordering::AcqRel);
            }
            // Another client was faster.
            Ok(false) => {}
            Err(Error::Unknown(_)) => tally.unknown += 1,
            Err(_) => tally.failed += 1,
        }
    }
    tally
}

/// Value of the counter and index of its last change; both are 0 if there is no counter.
async fn read(client: &Client, how: CounterMethod) -> Result<(u64, u64), Error> {
    let row = client.kv.get(how.key()).await?;
    Ok(row.map_or((0, 0), |row| {
        let text = std::str::from_utf8(&row.value).unwrap();
        (text.parse().unwrap(), row.modify_index)
    }))
}

/// Stores the next number. Returns whether no other client has changed the counter meanwhile.
async fn increment(client: &Client, how: CounterMethod, before: u64, index: u64) -> Result<bool, Error> {
    let (key, next) = (how.key(), (before + 1).to_string());
    if how.transaction {
        let unchanged = match index {
            0 => Compare::absent(key.clone()),
            index => Compare::modify_index(key.clone(), index),
        };
        let txn = client.kv.txn().when(unchanged).then(Op::put(key, next));
        return Ok(txn.commit().await?.held);
    }
    let guard = match index {
        0 => Guard::Absent,
        index => Guard::ModifyIndex(index),
    };
    let put = client.kv.put_if(key, next, guard).await?;
    Ok(put.outcome() == PutOutcome::Written)
}
