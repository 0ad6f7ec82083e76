//! Limits of a cluster of three servers: a snapshot of a million keys under load, and ten thousand instances
//! with as many watching clients.
//!
//! Each part has a cluster of its own, and can be measured alone. The load generator runs on the servers'
//! machine and uses a part of the processor time.

mod callers;
mod fanout;
mod install;
mod keys;
mod said;
mod waiters;

use std::{
    fmt,
    net::SocketAddr,
    time::{Duration, Instant},
};

use spine_client::Client;
use spine_tests::cluster::{Cluster, SERVERS};
use tokio::runtime::Runtime;

use self::{
    callers::{CallRate, Callers},
    said::ServerLog,
};
use crate::{BenchResult, server::Usage, table::Table};

/// Deadline of a call. It is long, because a slow call is a figure and not an error.
const PATIENCE: Duration = Duration::from_mins(1);

/// Size of the load.
pub(crate) struct Plan {
    /// Number of keys.
    keys: usize,
    /// Number of further puts that overwrite keys.
    overwritten: usize,
    value_bytes: usize,
    writers: usize,
    /// Puts a second of a load that leaves the servers spare capacity.
    steady_rate: u32,
    /// True if the logs are purged before a server joins. Otherwise it may find everything in the log.
    needs_snapshot: bool,
    /// Duration of the load before and after the measured event.
    phase: Duration,
    /// Number of services.
    services: usize,
    /// Number of instances of each service.
    instances: usize,
    /// Interval of each instance's renewals.
    heartbeat: Duration,
    /// Number of watch streams: half of them on services, half on keys.
    watchers: usize,
    /// Number of blocking queries on one service.
    queries: usize,
    /// Number of changes of each of the three kinds.
    changes: usize,
    /// Interval between two changes.
    change_every: Duration,
}

impl Plan {
    pub(crate) const WHOLE: Self = Self {
        keys: 1_000_000,
        overwritten: 200_000,
        value_bytes: 100,
        writers: 512,
        steady_rate: 1_000,
        needs_snapshot: true,
        phase: Duration::from_secs(10),
        services: 100,
        instances: 100,
        heartbeat: Duration::from_secs(10),
        watchers: 10_000,
        queries: 1_000,
        changes: 40,
        change_every: Duration::from_millis(500),
    };
    /// A few thousand of each. Values are large, so that the servers write checkpoints and purge their logs.
    pub(crate) const QUICK: Self = Self {
        keys: 3_000,
        overwritten: 1_000,
        value_bytes: 16 << 10,
        writers: 64,
        steady_rate: 500,
        phase: Duration::from_secs(2),
        services: 100,
        instances: 20,
        watchers: 2_000,
        queries: 200,
        changes: 5,
        change_every: Duration::from_millis(200),
        ..Self::WHOLE
    };
    /// Checks on the debug build that everything works. Gives no usable figures.
    pub(crate) const SMOKE: Self = Self {
        keys: 1_000,
        overwritten: 200,
        value_bytes: 100,
        writers: 32,
        steady_rate: 50,
        needs_snapshot: false,
        phase: Duration::from_millis(500),
        services: 10,
        instances: 10,
        watchers: 100,
        queries: 30,
        changes: 2,
        change_every: Duration::from_millis(100),
        ..Self::QUICK
    };
}

/// Part that can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Install,
    Fanout,
}

impl Part {
    pub(crate) const ALL: [Self; 2] = [Self::Install, Self::Fanout];

    /// Part with this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.to_string() == name)
    }

    fn measure(self, context: &mut BenchContext<'_>) -> BenchResult {
        match self {
            Self::Install => install::measure(context),
            Self::Fanout => fanout::measure(context),
        }
    }

    /// Description of the load, for the table.
    fn title(self, plan: &Plan) -> String {
        let Plan {
            keys,
            value_bytes,
            writers,
            steady_rate,
            instances,
            services,
            heartbeat,
            watchers,
            queries,
            ..
        } = plan;
        match self {
            Self::Install => format!(
                "{keys} keys of {value_bytes} bytes; a server whose disk was lost joins, under {steady_rate} puts/s \
                 and under {writers} writers flat out"
            ),
            Self::Fanout => format!(
                "{} instances of {services} services with a heartbeat each {heartbeat:?}, {watchers} watch streams, \
                 {queries} blocking queries on a service of {}",
                instances * services,
                waiters::QUERIED_INSTANCES
            ),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Install => "install",
            Self::Fanout => "fanout",
        })
    }
}

/// Measures these parts, one after the other.
pub(crate) fn measure(plan: &Plan, parts: &[Part]) -> BenchResult {
    for part in parts {
        println!("{part}");
        let began = Instant::now();
        let (place, runtime) = (tempfile::tempdir()?, Runtime::new()?);
        let mut context = BenchContext {
            plan,
            cluster: Cluster::start(place.path()),
            runtime: &runtime,
            table: Table::default(),
        };
        part.measure(&mut context)?;
        println!(
            "\n{SERVERS} servers; {}; {:.0} s in all\n{}",
            part.title(plan),
            began.elapsed().as_secs_f64(),
            context.table
        );
    }
    Ok(())
}

/// Cluster, plan and results of one part. The measuring functions aren't async: they block until servers and
/// calls are done, while the calls run on `runtime`.
struct BenchContext<'a> {
    plan: &'a Plan,
    cluster: Cluster,
    runtime: &'a Runtime,
    table: Table,
}

impl BenchContext<'_> {
    /// Addresses of the native API of all servers.
    fn servers(&self) -> Vec<SocketAddr> {
        (0..SERVERS).map(|at| self.cluster.grpc(at)).collect()
    }

    /// Writers that are spread over all servers.
    fn writers(
        &self,
        pace: CallRate,
        value_bytes: usize,
        key: impl Fn(usize) -> String + Send + Sync + 'static,
    ) -> Callers {
        Callers::writers(self.servers(), self.plan.writers, pace, value_bytes, key)
    }

    /// Client of one server.
    fn client(&self, at: usize) -> BenchResult<Client> {
        let _entered = self.runtime.enter();
        let address = self.cluster.grpc(at).to_string();
        Ok(Client::builder(&address).deadline(PATIENCE).build()?)
    }

    /// Processor time and memory that each server has used so far.
    fn usages(&self) -> BenchResult<Vec<Usage>> {
        let ids = (0..SERVERS).filter_map(|at| self.cluster.process_id(at));
        ids.map(Usage::of).collect()
    }

    /// Adds the memory of each server to the table.
    fn add_memory(&mut self, when: &str) -> BenchResult {
        for usage in self.usages()? {
            self.table.add(format!("memory of a server {when}, MiB"), usage.rss_mib);
        }
        Ok(())
    }

    /// Events in the log of each server.
    fn server_logs(&self) -> Vec<ServerLog> {
        ServerLog::of_all(&self.cluster)
    }

    /// A follower: the server after the leader.
    fn follower(&self) -> usize {
        (self.cluster.leader() + 1) % SERVERS
    }
}
