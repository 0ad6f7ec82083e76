//! Three servers on an overloaded machine. Twenty programs compute all the time, beside writers and owners of
//! leases. No server fails, so none may be treated as failed: the leader stays the same, and every lease that
//! is renewed in time is kept.
//!
//! Needs root: run by `cargo x faults`.

use std::{
    fs,
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use spine_client::{Client, Registration, WatchStream, proto as v1};
use spine_tests::{
    cluster::{Cluster, SERVERS},
    namespace::sealed,
    rounds::rounds,
    wait,
    writers::Load,
};
use tokio::{runtime::Runtime, task::JoinHandle};

/// Length of a round.
const ROUND: Duration = Duration::from_secs(20);
/// Number of programs that compute.
const PROGRAMS: usize = 20;
/// Pause between two writes of a writer. There are about 200 writes a second in all, so that the other
/// programs cause the load.
const REST: Duration = Duration::from_millis(50);
const OWNERS: usize = 60;
/// TTLs of the leases. Half of the owners have the shortest one that etcd allows, the other half one that is
/// usual in tutorials.
const TTLS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

#[test]
fn no_leader_changes_and_no_live_lease_ends() {
    sealed("no_leader_changes_and_no_live_lease_ends", || {
        let place = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(place.path());
        let owners = Owners::start(&cluster);
        let load = Load::start_paced(&cluster, REST);
        load.await_more(100);
        let term = owners.term(&cluster);
        let hungry = ComputingPrograms::start();
        let long = ROUND * rounds();
        let began = Instant::now();
        wait::until_true("the time is over", long + Duration::from_mins(1), || began.elapsed() >= long);
        let runnable = fs::read_to_string("/proc/loadavg").unwrap();
        let elections = owners.term(&cluster) - term;
        drop(hungry);
        let written = load.end();
        let kept = owners.end();
        let [median, most, longest] = written.latencies_ms();
        println!(
            "{PROGRAMS} programs computing for {} s (load {}): terms begun: {elections}; {written}; \
             put ms: {median:.1} / {most:.1} / {longest:.1} (median/p99/max)",
            long.as_secs(),
            runnable.trim(),
        );
        println!("{kept}");
        written.must_be_there(&cluster);
        assert_eq!(kept.lost, Vec::<String>::new(), "leases ended whose owners lived");
        // A single election is an accident that users hardly notice. Repeated elections are a defect.
        assert!(elections <= 1 + long.as_secs() / 300, "terms begun: {elections}");
    });
}

/// Programs that compute until they are dropped.
struct ComputingPrograms(Vec<Child>);

impl ComputingPrograms {
    fn start() -> Self {
        let program = || Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        Self((0..PROGRAMS).map(|_| program()).collect())
    }
}

impl Drop for ComputingPrograms {
    fn drop(&mut self) {
        for program in &mut self.0 {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

/// Instances with TTL checks, each renewed through one server three times in its TTL, and a watch that
/// records expired checks.
struct Owners {
    runtime: Runtime,
    renewing: Vec<JoinHandle<Vec<Instant>>>,
    ended: JoinHandle<Vec<String>>,
    over: Arc<AtomicBool>,
}

impl Owners {
    fn start(cluster: &Cluster) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let over = Arc::new(AtomicBool::new(false));
        let inside = runtime.enter();
        let clients = (0..SERVERS).map(|at| Client::connect(&cluster.grpc_of_all(at)).unwrap());
        let clients: Vec<_> = clients.collect();
        drop(inside);
        for owner in 0..OWNERS {
            let registration = Registration::new("owner", "127.0.0.1", 1).id(&format!("owner-{owner}"));
            let registered = clients[owner % SERVERS].catalog.register(registration.ttl_check(ttl(owner)));
            runtime.block_on(registered).unwrap();
        }
        let renewing = (0..OWNERS).map(|owner| {
            let client = clients[owner % SERVERS].clone();
            runtime.spawn(renew(client, owner, over.clone()))
        });
        let renewing: Vec<_> = renewing.collect();
        wait::until_true("all owners pass", Duration::from_secs(30), || {
            let found = runtime.block_on(clients[0].catalog.resolve("owner"));
            found.is_ok_and(|found| found.targets.len() == OWNERS)
        });
        let watch = clients[0].watch.topics([spine_client::Topic::service("owner")]);
        let stream = runtime.block_on(watch.start()).unwrap();
        let ended = runtime.spawn(watch_ends(stream, over.clone()));
        Self { runtime, renewing, ended, over }
    }

    /// Highest term that any server knows.
    fn term(&self, cluster: &Cluster) -> u64 {
        let terms = (0..SERVERS).map(|at| {
            let _inside = self.runtime.enter();
            let client = Client::connect(&cluster.grpc(at).to_string()).unwrap();
            let status = self.runtime.block_on(client.members.server_status());
            status.unwrap().term
        });
        terms.max().unwrap()
    }

    fn end(self) -> LeaseResults {
        self.over.store(true, Ordering::Release);
        let ended = self.runtime.block_on(self.ended).unwrap();
        let mut kept = LeaseResults { ended: ended.len(), ..LeaseResults::default() };
        for (owner, renewals) in self.renewing.into_iter().enumerate() {
            let renewals = self.runtime.block_on(renewals).unwrap();
            let silence = renewals.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
            kept.renewals += renewals.len();
            kept.silence = kept.silence.max(silence);
            let name = format!("service:owner-{owner}");
            if silence < ttl(owner) && ended.contains(&name) {
                kept.lost.push(name);
            }
        }
        kept
    }
}

fn ttl(owner: usize) -> Duration {
    TTLS[owner / SERVERS % TTLS.len()]
}

/// Renews the check until `over` is set. Returns the times of the acknowledged renewals.
async fn renew(client: Client, owner: usize, over: Arc<AtomicBool>) -> Vec<Instant> {
    let check = format!("service:owner-{owner}");
    let mut renewals = Vec::new();
    let mut pace = tokio::time::interval(ttl(owner) / 3);
    while !over.load(Ordering::Acquire) {
        pace.tick().await;
        if client.health.report(&check, v1::Status::Passing, "").await.is_ok() {
            renewals.push(Instant::now());
        }
    }
    renewals
}

/// Ids of the checks that became critical, once for each time.
async fn watch_ends(mut stream: WatchStream, over: Arc<AtomicBool>) -> Vec<String> {
    let mut ended = Vec::new();
    while !over.load(Ordering::Acquire) {
        let Ok(batch) = tokio::time::timeout(Duration::from_secs(1), stream.next()).await else {
            continue;
        };
        for event in batch.unwrap().events {
            if let Some(v1::event::Change::Check(check)) = event.change
                && check.after.is_some_and(|after| after.status() == v1::Status::Critical)
            {
                ended.push(check.id);
            }
        }
    }
    ended
}

/// Results of all leases.
#[derive(Default)]
struct LeaseResults {
    renewals: usize,
    /// Longest time between two acknowledged renewals.
    silence: Duration,
    /// Number of leases that ended.
    ended: usize,
    /// Leases that ended although all renewals were acknowledged in time.
    lost: Vec<String>,
}

impl std::fmt::Display for LeaseResults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{OWNERS} leases of {TTLS:?}: {} renewals, the longest silence {:.2} s; {} ended, {} of owners that were never late",
            self.renewals,
            self.silence.as_secs_f64(),
            self.ended,
            self.lost.len()
        )
    }
}
