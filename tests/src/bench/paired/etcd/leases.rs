//! Leases: the rate of grants and renewals, many that are kept alive, and many that expire at once.

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::try_join_all;
use spine_etcd_proto::{
    etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, WatchResponse},
    mvccpb::event::EventType,
};
use tokio::time::{sleep, sleep_until, timeout};

use super::{
    NAME,
    calls::{KEEP_ALIVE, KeySet},
    cluster::Cluster,
    credentials::User,
    grpc::{Channel, Stream},
    kv::Load,
    steady_puts::{put_p99_at_rest, puts_during},
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        figure::{Figure, Target},
        float,
        plan::Plan,
        step::{Step, both},
        turn::{self, Clients, Targets},
    },
};

const CONNECTIONS: usize = 100;
/// TTL of leases that are kept alive, in seconds.
const TTL: i64 = 10;
/// TTL of leases that must outlast a step.
const LONG_TTL: i64 = 3_600;
/// Shortest TTL that etcd grants.
const TTL_MIN: i64 = 2;
/// A third of the TTL, as with etcd's own client.
const RENEWED_EVERY: Duration = Duration::from_millis(3_333);
/// Pause after which a stream sends the renewals that have become due.
const RENEWAL_TICK: Duration = Duration::from_millis(20);
/// Number of threads that keep the machine busy.
const BUSY_THREADS: usize = 20;
const LEASED: KeySet = KeySet("leased");

/// Measures renewals and grants as fast as they are answered.
pub(crate) async fn calls(step: &mut Step<'_>) -> BenchResult {
    let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
    let sides = both(clusters.each_ref(), async |cluster| {
        let channels = cluster.channels(0..plan.clients(CONNECTIONS)).await?;
        let clients = channels.into_iter().map(async |channel| {
            BenchResult::Ok((channel.grant(LONG_TTL).await?, channel.stream(KEEP_ALIVE).await?, channel))
        });
        Ok(Clients::new(&cluster.processes, try_join_all(clients).await?))
    })
    .await?;
    let renew = async |(id, stream, _): &mut (i64, Stream, Channel), _| {
        stream.send(&[LeaseKeepAliveRequest { id: *id }])?;
        let response: LeaseKeepAliveResponse = stream.must_receive().await?;
        ensure((response.id, response.ttl) == (*id, LONG_TTL), || {
            format!("lease {id} was renewed as {response:?}")
        })
    };
    let name = "lease keep-alive, 100 clients";
    step.alternate(name, NAME, sides, async |side| side.turn(plan.turn, Targets::NONE, renew).await).await?;
    let grants = Load::new("lease grant", CONNECTIONS, Targets::NONE);
    grants
        .run(step, clusters.each_ref(), async |client, _| client.channel.grant(LONG_TTL).await.map(drop))
        .await
}

/// Keeps leases with a key each alive, first on a quiet machine and then on a busy one.
pub(crate) async fn instances(cluster: &mut Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let owners = Owners::connect(cluster, plan).await?;
    let work = async {
        turn::each_once(&owners.channels, 0..plan.instances, async |channel, number| {
            let lease = owners.grant(channel, number).await?;
            channel.put(&PutRequest { lease, ..LEASED.put(number) }).await.map(drop)
        })
        .await?;
        // The work that the puts have left isn't the cost of renewals.
        sleep(plan.turn).await;
        let [cpu, renewals] = owners.observe(cluster, plan.kept_alive).await?;
        let busy = Arc::new(());
        for _ in 0..plan.clients(BUSY_THREADS) {
            let busy = Arc::downgrade(&busy);
            std::thread::spawn(move || while busy.strong_count() > 0 {});
        }
        sleep(plan.kept_alive).await;
        drop(busy);
        let alive = owners.channels[0].count(LEASED).await?.min(owners.alive());
        let lost = Figure::cost("lost, also beside 20 busy threads", "leases", float(plan.instances - alive));
        Ok(vec![cpu.target(Target::Ratio(0.5)), renewals, lost.target(Target::Always(0.0))])
    };
    owners.renew_during(work).await
}

/// Keeps more leases alive than a side may be able to. So a refused or late grant is a figure here, and not
/// an error.
pub(crate) async fn many(cluster: &mut Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let owners = Owners::connect(cluster, plan).await?;
    let work = async {
        let grants = turn::each_once(&owners.channels, 0..plan.many_leases, async |channel, number| {
            let _ = owners.grant(channel, number).await;
            Ok(())
        });
        let _ = timeout(Duration::from_secs(90), grants).await;
        ensure(owners.granted.get() > 0, || "no lease was granted".into())?;
        let [cpu, renewals] = owners.observe(cluster, plan.kept_alive).await?;
        Ok(vec![
            Figure::cost("lost or not granted", "leases", float(plan.many_leases - owners.alive()))
                .target(Target::Always(0.0)),
            Figure::cost("not granted in 90 s", "leases", float(plan.many_leases - owners.granted.get())),
            cpu,
            renewals,
        ])
    };
    owners.renew_during(work).await
}

/// Ids of leases, by the time of their next renewal.
type Schedule = RefCell<BinaryHeap<Reverse<(Instant, i64)>>>;

/// Clients that keep their leases alive, with one stream on each connection.
struct Owners {
    channels: Vec<Channel>,
    schedules: Vec<Schedule>,
    /// Time at which the last confirmed grant or renewal of each lease was sent. Expired leases are removed.
    confirmed: RefCell<HashMap<i64, Instant>>,
    granted: Cell<usize>,
    renewals: Cell<usize>,
}

impl Owners {
    async fn connect(cluster: &Cluster, plan: &Plan) -> BenchResult<Self> {
        let channels = cluster.channels(0..plan.clients(CONNECTIONS)).await?;
        Ok(Self {
            schedules: vec![Schedule::default(); channels.len()],
            channels,
            confirmed: RefCell::default(),
            granted: Cell::new(0),
            renewals: Cell::new(0),
        })
    }

    async fn grant(&self, channel: &Channel, number: usize) -> BenchResult<i64> {
        let sent = Instant::now();
        let id = channel.grant(TTL).await?;
        self.confirmed.borrow_mut().insert(id, sent);
        self.granted.update(|count| count + 1);
        // Multiples of the golden ratio spread the renewals evenly, however fast the grants were.
        let due = sent + RENEWED_EVERY.mul_f64((float(number) * 0.618_033_988_75).fract());
        self.schedules[number % self.schedules.len()].borrow_mut().push(Reverse((due, id)));
        Ok(id)
    }

    /// Number of leases on which their owners can rely now.
    fn alive(&self) -> usize {
        let ttl = Duration::from_secs(TTL.unsigned_abs());
        self.confirmed.borrow().values().filter(|sent| sent.elapsed() < ttl).count()
    }

    /// Measures the servers' processor time and the rate of renewals.
    async fn observe(&self, cluster: &Cluster, time: Duration) -> BenchResult<[Figure; 2]> {
        let (began, cpu, renewals) = (Instant::now(), cluster.processes.cpu_seconds()?, self.renewals.get());
        sleep(time).await;
        let seconds = began.elapsed().as_secs_f64();
        Ok([
            Figure::cost(
                "CPU of all servers",
                "% of a core",
                (cluster.processes.cpu_seconds()? - cpu) * 100.0 / seconds,
            ),
            Figure::rate("renewals", float(self.renewals.get() - renewals) / seconds),
        ])
    }

    async fn renew_during<T>(&self, work: impl Future<Output = BenchResult<T>>) -> BenchResult<T> {
        let streams = turn::all((0..self.channels.len()).map(|at| self.renew_forever(at)));
        tokio::select! {
            outcome = work => outcome,
            Err(error) = streams => Err(error),
        }
    }

    async fn renew_forever(&self, at: usize) -> BenchResult {
        let (channel, schedule) = (&self.channels[at], &self.schedules[at]);
        // Independent clients don't send at the same moment.
        sleep(RENEWAL_TICK.mul_f64(float(at) / float(self.channels.len()))).await;
        let mut stream = channel.stream(KEEP_ALIVE).await?;
        loop {
            sleep(RENEWAL_TICK).await;
            let sent = Instant::now();
            let due = take_due(schedule, sent);
            if due.is_empty() {
                continue;
            }
            let mut is_broken = stream.send(&due).is_err();
            for LeaseKeepAliveRequest { id } in due {
                let response: Option<LeaseKeepAliveResponse> =
                    if is_broken { None } else { stream.must_receive().await.ok() };
                match response {
                    // An overloaded server ends the stream. Like a real client, this one tries again.
                    None => {
                        is_broken = true;
                        schedule.borrow_mut().push(Reverse((sent, id)));
                    }
                    Some(response) if (response.id, response.ttl) == (id, TTL) => {
                        self.confirmed.borrow_mut().insert(id, sent);
                        self.renewals.update(|count| count + 1);
                        schedule.borrow_mut().push(Reverse((sent + RENEWED_EVERY, id)));
                    }
                    Some(response) => {
                        ensure(response.id == id && response.ttl <= 0, || {
                            format!("lease {id} was renewed as {response:?}")
                        })?;
                        self.confirmed.borrow_mut().remove(&id);
                    }
                }
            }
            if is_broken {
                stream = channel.stream(KEEP_ALIVE).await?;
            }
        }
    }
}

fn take_due(schedule: &Schedule, now: Instant) -> Vec<LeaseKeepAliveRequest> {
    let (mut schedule, mut due) = (schedule.borrow_mut(), Vec::new());
    while let Some(&Reverse((time, id))) = schedule.peek()
        && time <= now
    {
        schedule.pop();
        due.push(LeaseKeepAliveRequest { id });
    }
    due
}

/// Lets leases with a key each expire in the same second. TTLs are whole seconds, so the deadlines can't be
/// closer.
pub(crate) async fn expiry(cluster: &mut Cluster, plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (count, clients) = (plan.expiring_leases, plan.clients(CONNECTIONS));
    let channels = cluster.channels(0..clients).await?;
    let writer = cluster.channel(cluster.leader().await?, User::Client).await?;
    // A lease takes two writes. The deadline leaves twice the time that a trial suggests for them.
    let trial = cluster.fill(clients, KeySet("trial"), 0..count / 4).await?;
    cluster.processes.await_idle().await;
    let at_rest = put_p99_at_rest(&writer, plan.turn * 3).await?;
    let margin = Duration::from_secs(TTL_MIN.unsigned_abs() - 1);
    let deadline = Instant::now() + Duration::from_secs_f64(trial.seconds() * 16.0) + margin;
    turn::each_once(&channels, 0..count, async |channel, number| {
        let ttl = i64::try_from(deadline.saturating_duration_since(Instant::now()).as_secs())? + 1;
        ensure(ttl >= TTL_MIN || !plan.is_measurement, || "the grants took until their deadline".into())?;
        let lease = channel.grant(ttl.max(TTL_MIN)).await?;
        channel.put(&PutRequest { lease, ..LEASED.put(number) }).await.map(drop)
    })
    .await?;
    let range = LEASED.range();
    let mut stream = channels[0].watch(&[range.key], range.range_end).await?;
    let alive = channels[0].count(LEASED).await?;
    ensure(alive == count || !plan.is_measurement, || {
        format!("{alive} keys of {count} before their deadline")
    })?;
    sleep_until(deadline.into()).await;
    let deletions = async {
        let mut deleted = 0;
        while deleted < alive {
            let response: WatchResponse = stream.must_receive().await?;
            ensure(!response.canceled, || format!("the watcher was canceled: {response:?}"))?;
            deleted += response.events.iter().filter(|event| event.r#type() == EventType::Delete).count();
        }
        Ok(deadline.elapsed())
    };
    let (took, puts) = puts_during(&writer, deletions).await?;
    let p99 = puts.latency_ms(990);
    Ok(vec![
        Figure::cost("first deadline to last deletion", "s", took.as_secs_f64()).target(Target::Own(3.0)),
        Figure::cost("put p99 meanwhile", "ms", p99),
        Figure::cost("put p99 meanwhile, against that at rest", "times", p99 / at_rest)
            .target(Target::Own(2.0)),
    ])
}
