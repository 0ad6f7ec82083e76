//! State of the careless program, and the treatment of its runtimes.
//!
//! Most tasks run on a runtime that is blocked and replaced. A few run on a steady one, with the same clients.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    thread,
    time::{Duration, Instant},
};

use futures::poll;
use spine_client::{Client, Lease, Registration};
use tokio::{
    runtime::{Builder, Runtime},
    task::{JoinError, JoinSet, yield_now},
    time::{sleep, timeout},
};

use crate::{
    calls::{self, Writes},
    dice::Dice,
    journal::{Invariant, Journal, Work},
    locks::{self, Holders, Places},
    probes::Probe,
    watches::{self, Follower},
    witness::Witness,
};

/// Time to live of leases that must not end during a seed.
pub(crate) const LONG: Duration = Duration::from_mins(10);
/// Deadline of the calls that prepare and check a seed.
const SOON: Duration = Duration::from_secs(30);

pub(crate) struct Program {
    pub(crate) journal: Arc<Journal>,
    pub(crate) witness: Arc<Witness>,
    pub(crate) addresses: String,
    /// Client with the defaults.
    pub(crate) plain: Client,
    /// Client that numbers its writes, sends them to the leader, and follows the members.
    pub(crate) numbered: Client,
    /// Leases that outlive the places on them. The steady runtime renews them.
    pub(crate) leases: [Lease; 2],
    pub(crate) writes: Writes,
    pub(crate) places: Places,
    pub(crate) holders: Holders,
    probes: Vec<Arc<Probe>>,
    followers: [Arc<Follower>; 2],
    names: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Program {
    pub(crate) async fn new(
        addresses: &str,
        journal: &Arc<Journal>,
        witness: &Arc<Witness>,
        dice: &mut Dice,
    ) -> Arc<Self> {
        let builder = Client::builder(addresses);
        let plain = builder.clone().build().unwrap();
        let numbered = builder.exactly_once(true).prefer_leader(true).follow_members(true).build().unwrap();
        let (one, other) = (plain.within(SOON), numbered.within(SOON));
        one.catalog.register(Registration::new(calls::SERVICE, "127.0.0.1", 1)).await.unwrap();
        Arc::new(Self {
            journal: journal.clone(),
            witness: witness.clone(),
            addresses: addresses.to_owned(),
            leases: [one.lease.grant(LONG).await.unwrap(), other.lease.grant(LONG).await.unwrap()],
            writes: Writes::default(),
            places: Places::default(),
            holders: Holders::default(),
            probes: Probe::all(addresses, [&plain, &numbered], dice),
            followers: [Follower::new(&plain), Follower::new(&numbered)],
            names: 0.into(),
            is_stopped: false.into(),
            plain,
            numbered,
        })
    }

    /// Runs on one runtime after another, until it is stopped.
    pub(crate) fn run(self: &Arc<Self>, steady: &Runtime, mut dice: Dice) {
        let mut lasting = JoinSet::new();
        lasting.spawn_on(calls::cancel(self.clone(), dice.fork()), steady.handle());
        lasting.spawn_on(locks::hold_briefly(self.clone(), dice.fork()), steady.handle());
        let mut idle = Vec::new();
        while !self.is_stopped.load(Relaxed) {
            let workers = if dice.one_in(2) { 0 } else { 2 };
            self.journal.turn(format!("a new runtime with {workers} workers"));
            self.journal.count(Work::Runtimes, 1);
            let runtime = runtime(workers);
            let mut tasks = runtime.block_on(self.live(workers, dice.fork()));
            if workers == 0 && dice.one_in(2) {
                self.journal.turn("the runtime stays, and never runs again");
                runtime.block_on(self.end(&mut tasks));
                idle.push(runtime);
            } else {
                // Its tasks are dropped wherever they wait.
                drop(runtime);
            }
        }
        steady.block_on(self.end(&mut lasting));
    }

    /// Starts the tasks of a runtime, and blocks it once. Returns when its time is over.
    async fn live(self: &Arc<Self>, workers: usize, mut dice: Dice) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.witness.clone().beat());
        for probe in &self.probes {
            tasks.spawn(probe.clone().run(self.clone()));
        }
        for follower in &self.followers {
            tasks.spawn(follower.clone().run(self.clone(), dice.fork()));
        }
        for _ in 0..3 {
            tasks.spawn(calls::cancel(self.clone(), dice.fork()));
            tasks.spawn(locks::hand_over(self.clone(), dice.fork()));
        }
        for _ in 0..2 {
            tasks.spawn(locks::contend(self.clone(), dice.fork()));
        }
        tasks.spawn(locks::hold_briefly(self.clone(), dice.fork()));
        tasks.spawn(locks::break_locks(self.clone(), dice.fork()));
        tasks.spawn(calls::write_hastily(self.clone(), dice.fork()));
        tasks.spawn(locks::drop_leases(self.clone(), dice.fork()));
        tasks.spawn(watches::leave_unread(self.clone()));
        tasks.spawn(watches::write_bulk(self.clone(), dice.fork()));

        self.pass(dice.millis(1000..8000)).await;
        let block = dice.millis(300..3000);
        self.journal.turn(format!("the runtime is blocked for {block:?}"));
        self.journal.count(Work::Blocks, 1);
        let blockers: JoinSet<()> =
            (0..workers.max(1)).map(|_| async move { thread::sleep(block) }).collect();
        blockers.join_all().await;
        self.pass(dice.millis(1000..8000)).await;
        while let Some(ended) = tasks.try_join_next() {
            self.check_task(ended);
        }
        tasks
    }

    async fn pass(&self, time: Duration) {
        let began = Instant::now();
        while began.elapsed() < time && !self.is_stopped.load(Relaxed) {
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn end(&self, tasks: &mut JoinSet<()>) {
        tasks.abort_all();
        while let Some(ended) = tasks.join_next().await {
            self.check_task(ended);
        }
    }

    fn check_task(&self, ended: Result<(), JoinError>) {
        if let Some(panic) = ended.err().filter(JoinError::is_panic) {
            self.journal.violate(Invariant::NoPanic, panic);
        }
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Compares the program's beliefs with the state, while its clients and its leases still live.
    pub(crate) async fn check_end(&self) {
        let mut heartbeat = JoinSet::new();
        heartbeat.spawn(self.witness.clone().beat());
        let reader = Client::builder(&self.addresses).deadline(SOON).build().unwrap();
        self.places.await_released(self).await;
        self.writes.check(&reader, &self.journal).await;
        for follower in &self.followers {
            follower.check(&reader, self).await;
        }
    }

    /// One of the two clients.
    pub(crate) fn client(&self, dice: &mut Dice) -> &Client {
        if dice.one_in(2) { &self.plain } else { &self.numbered }
    }

    /// Name below this prefix that nothing has used.
    pub(crate) fn fresh(&self, prefix: &str) -> String {
        format!("{prefix}{}", self.names.fetch_add(1, Relaxed))
    }

    /// Runs a call, and cancels it after a random time or a few polls; `None` if it was cancelled.
    pub(crate) async fn impatiently<T>(
        &self,
        what: &str,
        dice: &mut Dice,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let began = Instant::now();
        let output = if dice.one_in(5) {
            // Timers are too coarse for the first steps of a call.
            poll_at_most(dice.below(6), call).await
        } else {
            timeout(dice.patience(), call).await.ok()
        };
        let end = if output.is_some() { "returns" } else { "is cancelled" };
        self.journal.step(format!("{what} {end} after {:.1?}", began.elapsed()));
        self.journal.count(Work::Cancelled, output.is_none().into());
        output
    }

    /// Drops a value here, or on a thread without a runtime.
    pub(crate) fn discard(&self, value: impl Send + 'static, dice: &mut Dice) {
        if dice.one_in(2) && thread::spawn(move || drop(value)).join().is_err() {
            self.journal.violate(Invariant::NoPanic, "a drop on another thread");
        }
    }
}

async fn poll_at_most<T>(polls: usize, call: impl Future<Output = T>) -> Option<T> {
    let mut call = pin!(call);
    for _ in 0..polls {
        if let Poll::Ready(output) = poll!(&mut call) {
            return Some(output);
        }
        yield_now().await;
    }
    None
}

/// Creates a runtime. One without workers runs only within `block_on`.
pub(crate) fn runtime(workers: usize) -> Runtime {
    if workers == 0 {
        Builder::new_current_thread().enable_all().build().unwrap()
    } else {
        Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
    }
}
