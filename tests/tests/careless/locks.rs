//! Locks, elections and leases that are cancelled, dropped and broken.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use futures::{FutureExt, future::join_all};
use spine_client::{Client, KeyRange, Leadership, Lease, LockGuard, Op, Result};
use spine_testbed::http;
use tokio::time::sleep;

use crate::{
    dice::Dice,
    journal::{Invariant, Journal, Work},
    program::{LONG, Program},
    witness::{RECOVERY, Witness},
};

/// Prefix of the names whose keys are audited.
const AUDITED: &str = "locks/";
/// Time for a release. It may take several calls, and is far below the leases' time to live.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);
const AUDIT_EVERY: Duration = Duration::from_millis(500);

/// Audit of the keys below names that the program no longer uses.
#[derive(Default)]
pub(crate) struct Places {
    in_use: Mutex<BTreeSet<String>>,
    /// Start of the last audit that found no key which is still within its time.
    settled: Mutex<Option<Instant>>,
    /// Clones of the leases of guards, which must not keep a lock.
    kept: Mutex<Vec<Lease>>,
}

/// Fresh name, which is in use until this value is dropped.
struct Name<'a> {
    text: String,
    places: &'a Places,
}

impl<'a> Name<'a> {
    fn new(program: &'a Program, purpose: &str) -> Self {
        let text = program.fresh(&format!("{AUDITED}{purpose}-"));
        program.places.in_use.lock().unwrap().insert(text.clone());
        Self { text, places: &program.places }
    }
}

impl Drop for Name<'_> {
    fn drop(&mut self) {
        self.places.in_use.lock().unwrap().remove(&self.text);
    }
}

impl Places {
    /// Reports keys that stay too long, until the witness is stopped.
    pub(crate) fn audit(&self, witness: &Witness, journal: &Journal) {
        let (mut first_seen, mut reported) = (BTreeMap::new(), BTreeSet::new());
        while !witness.is_stopped() {
            thread::sleep(AUDIT_EVERY);
            let (began, now) = (Instant::now(), witness.now());
            let Some(mut keys) = Self::keys(witness) else { continue };
            let in_use = self.in_use.lock().unwrap().clone();
            keys.retain(|key| !in_use.contains(key.rsplit_once('/').unwrap().0) && !reported.contains(key));
            first_seen.retain(|key, _| keys.contains(key));
            if keys.is_empty() {
                *self.settled.lock().unwrap() = Some(began);
            }
            for key in keys {
                if *first_seen.entry(key.clone()).or_insert(now) + RELEASED_WITHIN < now {
                    journal.violate(Invariant::PlacesAreReleased, format!("{key} stays"));
                    reported.insert(key);
                }
            }
        }
    }

    fn keys(witness: &Witness) -> Option<Vec<String>> {
        let path = format!("/v1/kv/{AUDITED}?keys&consistent");
        let listed = http::get(witness.sound().next()?, &path, Duration::from_secs(1)).ok()?;
        if listed.status == 404 { Some(Vec::new()) } else { serde_json::from_slice(&listed.body).ok() }
    }

    /// Waits until each key is gone or reported.
    pub(crate) async fn await_released(&self, program: &Program) {
        let began = Instant::now();
        let settled = async {
            while *self.settled.lock().unwrap() < Some(began) {
                sleep(AUDIT_EVERY).await;
            }
        };
        if program.witness.within(RELEASED_WITHIN * 2, settled).await.is_none() {
            program.journal.violate(Invariant::PlacesAreReleased, "new places keep appearing");
        }
    }
}

enum Guard {
    Lock(LockGuard),
    Leader(Leadership),
}

impl Guard {
    /// Takes a lock or a leadership, on this lease or on one of its own.
    async fn take(client: &Client, name: &str, lease: Option<&Lease>, is_election: bool) -> Result<Self> {
        if is_election {
            let election = client.election(name.to_owned()).ttl(LONG);
            let election = lease.into_iter().fold(election, spine_client::Election::lease);
            election.campaign("value").await.map(Self::Leader)
        } else {
            let lock =
                lease.into_iter().fold(client.lock(name.to_owned()).ttl(LONG), spine_client::Lock::lease);
            lock.acquire().await.map(Self::Lock)
        }
    }

    fn lease(&self) -> &Lease {
        match self {
            Self::Lock(guard) => guard.lease(),
            Self::Leader(leadership) => leadership.lease(),
        }
    }

    fn believes(&self) -> bool {
        match self {
            Self::Lock(guard) => guard.lost().now_or_never().is_none(),
            Self::Leader(leadership) => leadership.lost().now_or_never().is_none(),
        }
    }

    async fn release(self) -> Result<()> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Leader(leadership) => leadership.resign().await,
        }
    }
}

/// Guards whose holders are at work, by the name of the lock.
#[derive(Default)]
pub(crate) struct Holders(Mutex<Vec<(String, Arc<Guard>)>>);

impl Holders {
    /// Works under a guard for some time, and checks that nobody else believes to hold the lock.
    async fn work(&self, name: &str, guard: Guard, time: Duration, journal: &Journal) -> Guard {
        journal.count(Work::Acquired, 1);
        let guard = Arc::new(guard);
        {
            let mut all = self.0.lock().unwrap();
            // Guards on one lease share their place.
            let mut rivals =
                all.iter().filter(|(held, by)| held == name && by.lease().id() != guard.lease().id());
            if guard.believes() && rivals.any(|(_, rival)| rival.believes()) {
                journal.violate(Invariant::OneHolder, format!("{name} has two holders"));
            }
            all.push((name.to_owned(), guard.clone()));
        }
        let leave =
            scopeguard::guard((), |()| self.0.lock().unwrap().retain(|(_, by)| !Arc::ptr_eq(by, &guard)));
        sleep(time).await;
        drop(leave);
        Arc::into_inner(guard).unwrap()
    }
}

/// Lets three impatient callers compete for one name after another.
pub(crate) async fn contend(program: Arc<Program>, mut dice: Dice) {
    loop {
        let name = Name::new(&program, "contended");
        let is_election = dice.one_in(3);
        join_all([(); 3].map(|()| compete(&program, &name.text, is_election, dice.fork()))).await;
    }
}

async fn compete(program: &Program, name: &str, is_election: bool, mut dice: Dice) {
    for _ in 0..3 {
        program.witness.rest(dice.millis(20..400)).await;
        let client = program.client(&mut dice);
        let client = if dice.one_in(4) { client.within(dice.patience()) } else { client.clone() };
        let lease = program.leases.get(dice.below(4));
        let take = Guard::take(&client, name, lease, is_election);
        let what = format!("acquisition of {name} on {:?}", lease.map(Lease::id));
        let Some(Ok(guard)) = program.impatiently(&what, &mut dice, take).await else { continue };
        let guard = program.holders.work(name, guard, dice.millis(0..100), &program.journal).await;
        if dice.one_in(3) {
            program.places.kept.lock().unwrap().push(guard.lease().clone());
        }
        if dice.one_in(2) {
            program.impatiently(&format!("release of {name}"), &mut dice, Box::pin(guard.release())).await;
        } else {
            program.journal.step(format!("the guard of {name} is dropped"));
            program.discard(guard, &mut dice);
        }
    }
}

/// Takes a lock whose lease ends while the runtime is blocked. Its rival runs on another runtime.
pub(crate) async fn hold_briefly(program: Arc<Program>, mut dice: Dice) {
    loop {
        let lock = program.client(&mut dice).lock("brief").ttl(Duration::from_secs(2));
        match lock.acquire().await {
            Ok(guard) => {
                let time = dice.millis(0..600);
                drop(program.holders.work("brief", Guard::Lock(guard), time, &program.journal).await);
            }
            Err(_) => sleep(dice.millis(50..100)).await,
        }
    }
}

/// Passes a lock to a caller that waits without a limit, perhaps at a server that hangs meanwhile.
pub(crate) async fn hand_over(program: Arc<Program>, mut dice: Dice) {
    loop {
        program.witness.rest(dice.millis(100..400)).await;
        let name = Name::new(&program, "passed");
        let Ok(first) = Guard::take(program.client(&mut dice), &name.text, None, false).await else {
            continue;
        };
        let client = Client::connect(&program.addresses).unwrap();
        let mut waiter = Box::pin(Guard::take(&client, &name.text, None, false));
        let hold = dice.millis(500..2000);
        let release =
            async { program.holders.work(&name.text, first, hold, &program.journal).await.release().await };
        let released = tokio::select! {
            released = release => released,
            _ = &mut waiter => continue,
        };
        if released.is_ok() && program.witness.within(RECOVERY, waiter).await.is_none() {
            program.journal.violate(Invariant::WaiterGetsLock, format!("{} is free", name.text));
        }
    }
}

/// Deletes the key of a holder, as an operator does.
pub(crate) async fn break_locks(program: Arc<Program>, mut dice: Dice) {
    loop {
        program.witness.rest(dice.millis(100..400)).await;
        let (name, client) = (Name::new(&program, "broken"), program.client(&mut dice));
        let Ok(guard) = client.lock(name.text.clone()).ttl(LONG).acquire().await else { continue };
        sleep(dice.millis(0..1000)).await;
        let deleted = client.kv.delete(KeyRange::Prefix(format!("{}/", name.text).into())).await;
        if deleted.is_ok() && program.witness.within(RECOVERY, guard.lost()).await.is_none() {
            program.journal.violate(Invariant::HolderIsTold, format!("{} was deleted", name.text));
        }
    }
}

/// Attaches a key to a lease, and drops the lease or begins to revoke it.
pub(crate) async fn drop_leases(program: Arc<Program>, mut dice: Dice) {
    loop {
        program.witness.rest(dice.millis(200..800)).await;
        let (name, client) = (Name::new(&program, "leased"), program.client(&mut dice));
        let hasty = client.within(dice.patience());
        let Ok(lease) = hasty.lease.grant(LONG).await else { continue };
        let attach = client.kv.txn().then(Op::put_on(format!("{}/key", name.text), "value", lease.id()));
        program.impatiently(&format!("put of {}", name.text), &mut dice, attach.commit()).await;
        if dice.one_in(2) {
            program.impatiently(&format!("revocation of {}", name.text), &mut dice, lease.revoke()).await;
        } else {
            program.discard(lease, &mut dice);
        }
    }
}
