//! Puts, reads of single keys, and transactions.

use spine_etcd_proto::etcdserverpb::{
    Compare, PutRequest, RequestOp, TxnRequest, TxnResponse,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
};
use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{KeySet, LARGE_VALUE_BYTES, revision, value},
    cluster::Cluster,
    grpc::Channel,
};
use crate::{
    BenchResult,
    paired::{
        do_nothing, ensure,
        figure::Target::Ratio,
        loads::load_name,
        step::{Step, both},
        turn::{Clients, Targets},
    },
};

/// Numbers of clients of the operations that are plotted.
pub(crate) const CLIENTS: [usize; 4] = [1, 10, 100, 1000];
pub(crate) const PUT: &str = "put";
pub(crate) const LINEARIZABLE: &str = "linearizable range";
/// Number of keys that puts write in turn. Without a bound, the faster side would have more keys.
const WRITTEN_KEYS: usize = 100_000;
pub(crate) const READ_KEYS: usize = 1_000;
pub(crate) const READ: KeySet = KeySet("read");

/// Clients and connections of a load.
pub(crate) struct Load {
    name: String,
    peer: &'static str,
    clients: usize,
    connections: usize,
    only_leader: bool,
    targets: Targets,
}

/// State of a client.
pub(crate) struct Client<'a> {
    pub(crate) channel: &'a Channel,
    number: usize,
    /// Revision of its last write.
    revision: i64,
}

impl Load {
    /// Load in which each client has a connection of its own. They are spread over all servers, beginning
    /// with the leader.
    pub(crate) fn new(operation: &str, clients: usize, targets: Targets) -> Self {
        Self {
            name: load_name(operation, clients),
            peer: NAME,
            clients,
            connections: clients,
            only_leader: false,
            targets,
        }
    }

    /// Load like that of Kubernetes: many calls at once, on one connection to each server.
    fn on_few_connections(operation: &str) -> Self {
        let operation = format!("{operation} on {SERVERS} connections");
        Self { connections: SERVERS, ..Self::new(&operation, 100, Targets::NONE) }
    }

    pub(crate) async fn run(
        self,
        step: &mut Step<'_>,
        clusters: [&Cluster; 2],
        call: impl AsyncFn(&mut Client<'_>, usize) -> BenchResult,
    ) -> BenchResult {
        if !step.wants(&self.name) {
            return Ok(());
        }
        let plan = step.plan;
        let channels = both(clusters, async |cluster| {
            let leader = if self.peer == NAME { cluster.leader().await? } else { 0 };
            let servers = (0..plan.clients(self.connections))
                .map(|at| if self.only_leader { leader } else { leader + at });
            let channels = cluster.channels(servers).await?;
            cluster.processes.await_idle().await;
            Ok(channels)
        })
        .await?;
        let sides = [0, 1].map(|side| {
            let clients = (0..plan.clients(self.clients)).zip(channels[side].iter().cycle());
            let clients = clients.map(|(number, channel)| Client { channel, number, revision: 0 });
            Clients::new(&clusters[side].processes, clients)
        });
        step.alternate(&self.name, self.peer, sides, async |side| {
            side.turn(plan.turn, self.targets, &call).await
        })
        .await
    }
}

impl Client<'_> {
    async fn put(&mut self, request: PutRequest) -> BenchResult {
        let revision = self.channel.put(&request).await?;
        self.wrote(revision)
    }

    fn wrote(&mut self, revision: i64) -> BenchResult {
        let before = std::mem::replace(&mut self.revision, revision);
        ensure(revision > before, || format!("a write got revision {revision} after {before}"))
    }
}

pub(crate) async fn puts(step: &mut Step<'_>) -> BenchResult {
    let [spine, etcd] = &Cluster::pair(step).await?;
    let loads = [
        Load::new(PUT, 1, Targets::NONE),
        Load::new(PUT, 10, Targets::NONE),
        // The part `tool` judges its rate.
        Load::new(PUT, 100, Targets { p99: Some(Ratio(0.6)), ..Targets::NONE }),
        Load {
            connections: 100,
            only_leader: true,
            ..Load::new(
                "put on 100 connections to the leader",
                1000,
                Targets { p99: Some(Ratio(0.6)), ..Targets::throughput(1.8) },
            )
        },
        Load::new(PUT, 1000, Targets::throughput(2.0)),
        Load::on_few_connections(PUT),
    ];
    for load in loads {
        load.run(step, [spine, etcd], put_in_turn).await?;
    }
    // Large values come last, because they leave a large state.
    let put_large = async |client: &mut Client<'_>, number| {
        let value = value(number, LARGE_VALUE_BYTES);
        client.put(PutRequest { value, ..KeySet("large").put(client.number) }).await
    };
    Load::new("put of 64 KiB", 10, Targets::NONE).run(step, [spine, etcd], put_large).await
}

pub(crate) async fn beside_do_nothing(step: &mut Step<'_>) -> BenchResult {
    let spine = Cluster::of(step, &step.options.spine).await?;
    let limit = do_nothing::start(step.plan).await?.into();
    let load = Load { peer: do_nothing::NAME, ..Load::new(PUT, 100, Targets::NONE) };
    load.run(step, [&spine, &limit], put_in_turn).await
}

async fn put_in_turn(client: &mut Client<'_>, number: usize) -> BenchResult {
    client.put(KeySet("put").put(number % WRITTEN_KEYS)).await
}

/// Starts both clusters with the keys that are read. Returns their number, too.
async fn filled(step: &Step<'_>) -> BenchResult<([Cluster; 2], usize)> {
    let (clusters, keys) = (Cluster::pair(step).await?, step.plan.clients(READ_KEYS));
    both(clusters.each_ref(), async |cluster| cluster.fill(10, READ, 0..keys).await).await?;
    Ok((clusters, keys))
}

pub(crate) async fn ranges(step: &mut Step<'_>) -> BenchResult {
    let (clusters, keys) = filled(step).await?;
    let kinds = [(LINEARIZABLE, false, 1.25, &CLIENTS[..]), ("serializable range", true, 1.3, &[100, 1000])];
    for (operation, serializable, throughput, counts) in kinds {
        let (throughput, cpu) =
            if step.options.peer_program.is_etcd_3_4() { (2.1, 0.3) } else { (throughput, 0.6) };
        let targets = Targets { cpu: Some(Ratio(cpu)), ..Targets::throughput(throughput) };
        for &clients in counts {
            let targets = if clients < 100 { Targets::NONE } else { targets };
            let load = Load { connections: clients.min(100), ..Load::new(operation, clients, targets) };
            let get = async |client: &mut Client<'_>, number| {
                client.channel.get(READ, number % keys, serializable).await
            };
            load.run(step, clusters.each_ref(), get).await?;
        }
    }
    let get = async |client: &mut Client<'_>, number| client.channel.get(READ, number % keys, false).await;
    Load::on_few_connections(LINEARIZABLE).run(step, clusters.each_ref(), get).await
}

pub(crate) async fn txns(step: &mut Step<'_>) -> BenchResult {
    let (clusters, keys) = filled(step).await?;
    let load = Load::new("compare-and-swap", 100, Targets::NONE);
    load.run(step, clusters.each_ref(), async |client, _| compare_and_swap(client).await).await?;
    let mixed = async |client: &mut Client<'_>, number: usize| {
        if number.is_multiple_of(10) {
            client.put(READ.put(number / 10 % keys)).await
        } else {
            client.channel.get(READ, number % keys, false).await
        }
    };
    Load::new("90 % ranges and 10 % puts", 100, Targets::NONE).run(step, clusters.each_ref(), mixed).await
}

/// Writes the client's own key if it is unchanged, as it must be.
async fn compare_and_swap(client: &mut Client<'_>) -> BenchResult {
    let put = KeySet("swap").put(client.number);
    let request = TxnRequest {
        compare: vec![Compare {
            key: put.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(client.revision)),
            ..Compare::default()
        }],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    let response: TxnResponse = client.channel.call("/etcdserverpb.KV/Txn", &request).await?;
    ensure(response.succeeded, || format!("the comparison with revision {} failed", client.revision))?;
    client.wrote(revision(response.header)?)
}
