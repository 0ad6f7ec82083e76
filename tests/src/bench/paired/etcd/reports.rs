//! TTL reports at a steady rate. Spine gets them over Consul's API, and flushes each on a majority. etcd's
//! counterpart is the renewal of a lease, which only its leader notes, in memory.

use std::{
    cell::RefCell,
    time::{Duration, Instant},
};

use futures::future::try_join_all;
use spine_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use spine_tests::cluster::SERVERS;
use tokio::time::sleep_until;

use super::{
    NAME,
    calls::KEEP_ALIVE,
    cluster::Cluster,
    credentials::User,
    grpc::{Channel, Stream},
};
use crate::{
    BenchResult,
    http::Connection,
    paired::{
        ensure,
        figure::{Figure, Target},
        float,
        loads::{TTL_SECONDS, with_ttl},
        plan::Plan,
        step::{Step, both},
        turn::{self, Calls, P50, P99},
    },
};

/// Time between two reports of all reporters together.
const INTERVAL: Duration = Duration::from_millis(1);
/// Number of connections. Each stands for an agent, a sidecar or a library.
const REPORTERS: usize = 300;

pub(crate) async fn measure(step: &mut Step<'_>) -> BenchResult {
    let (clusters, plan) = (Cluster::pair(step).await?, step.plan);
    let sides = both(clusters.each_ref(), async |cluster| {
        let count = plan.clients(REPORTERS);
        let reporters =
            (0..count).map(|at| Reporter::new(cluster, at, (at..plan.instances).step_by(count).collect()));
        Ok((cluster, try_join_all(reporters).await?))
    })
    .await?;
    for cluster in &clusters {
        cluster.processes.await_idle().await;
    }
    step.alternate("1000 TTL reports a second", NAME, sides, async |(cluster, reporters)| {
        report(cluster, reporters, plan).await
    })
    .await
}

async fn report(cluster: &Cluster, reporters: &mut [Reporter], plan: &Plan) -> BenchResult<Vec<Figure>> {
    let (began, before) = (Instant::now(), cluster.processes.threads());
    let (end, pause) = (began + plan.turn * 2, INTERVAL.mul_f64(float(reporters.len())));
    let calls = RefCell::new(Calls::default());
    turn::all(reporters.iter_mut().enumerate().map(async |(at, reporter)| {
        let mut due = began + INTERVAL.mul_f64(float(at));
        while due < end {
            // A report that the one before it has delayed counts from the time when it was due, so that a
            // stall shows in everything that it delays. The lateness of the timer doesn't count.
            let start = if Instant::now() < due {
                sleep_until(due.into()).await;
                Instant::now()
            } else {
                due
            };
            reporter.report().await?;
            calls.borrow_mut().0.push(start..Instant::now());
            due += pause;
        }
        Ok(())
    }))
    .await?;
    let (used, calls) = (cluster.processes.threads().since(&before).time, calls.take());
    Ok(vec![
        Figure::cost(P50, "ms", calls.latency_ms(500)).target(Target::Median(10.0)),
        Figure::cost(P99, "ms", calls.latency_ms(990)),
        Figure::cost(
            "CPU of all servers",
            "% of a core",
            used.as_secs_f64() * 100.0 / (end - began).as_secs_f64(),
        ),
    ])
}

/// Connection with instances of its own, for which it reports in turn.
enum Reporter {
    Checks { connection: Connection, numbers: Vec<usize> },
    Leases { stream: Stream, ids: Vec<i64>, _channel: Channel },
}

impl Reporter {
    async fn new(cluster: &Cluster, at: usize, numbers: Vec<usize>) -> BenchResult<Self> {
        if cluster.is_etcd {
            let (channel, mut ids) = (cluster.channel(at, User::Client).await?, Vec::new());
            for _ in numbers {
                ids.push(channel.grant(TTL_SECONDS).await?);
            }
            return Ok(Self::Leases { stream: channel.stream(KEEP_ALIVE).await?, ids, _channel: channel });
        }
        let mut connection = Connection::open(cluster.http[at % SERVERS]).await?;
        for &number in &numbers {
            connection.must("PUT", "/v1/agent/service/register", &with_ttl(number)).await?;
        }
        Ok(Self::Checks { connection, numbers })
    }

    async fn report(&mut self) -> BenchResult {
        match self {
            Self::Checks { connection, numbers } => {
                numbers.rotate_left(1);
                let path = format!("/v1/agent/check/pass/service:web-{}", numbers[0]);
                Ok(connection.must("PUT", &path, "").await?)
            }
            Self::Leases { stream, ids, .. } => {
                ids.rotate_left(1);
                stream.send(&[LeaseKeepAliveRequest { id: ids[0] }])?;
                let response: LeaseKeepAliveResponse = stream.must_receive().await?;
                ensure((response.id, response.ttl) == (ids[0], TTL_SECONDS), || {
                    format!("lease {} was renewed as {response:?}", ids[0])
                })
            }
        }
    }
}
