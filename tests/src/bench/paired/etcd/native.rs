//! Spine's own API beside its API for clients of etcd, on the same servers.

use futures::future::try_join_all;
use spine_proto::v1::{Consistency, GetRequest, GetResponse, PutRequest, PutResponse};

use super::{
    calls::KeySet,
    cluster::Cluster,
    grpc::Channel,
    kv::{PUT, READ, READ_KEYS},
};
use crate::{
    BenchResult,
    paired::{
        ensure,
        figure::Target::MedianRatio,
        loads::load_name,
        step::Step,
        turn::{Clients, Targets},
    },
};

const PEER: &str = "Spine's API for etcd";
const CLIENTS: usize = 100;

/// Connection of a client.
enum Client {
    Native(Channel),
    Etcd(Channel),
}

pub(crate) async fn measure(step: &mut Step<'_>) -> BenchResult {
    let (plan, cluster) = (step.plan, Cluster::of(step, &step.options.spine).await?);
    let keys = plan.clients(READ_KEYS);
    cluster.fill(10, READ, 0..keys).await?;
    let reads = Targets { cpu: Some(MedianRatio(1.0)), ..Targets::NONE };
    for (operation, is_stale) in [("linearizable native read", false), ("stale native read", true)] {
        let get = async |client: &mut Client, number| client.get(number % keys, is_stale).await;
        let (name, sides) = (load_name(operation, CLIENTS), sides(&cluster, plan.clients(CLIENTS)).await?);
        step.alternate(&name, PEER, sides, async |side| side.turn(plan.turn, reads, &get).await).await?;
    }
    let put = async |client: &mut Client, number| client.put(number % keys).await;
    let (name, sides) = (load_name("native put", CLIENTS), sides(&cluster, plan.clients(CLIENTS)).await?);
    step.alternate(&name, PEER, sides, async |side| side.turn(plan.turn, Targets::NONE, &put).await).await
}

/// Clients of both APIs, spread over all servers.
async fn sides(cluster: &Cluster, clients: usize) -> BenchResult<[Clients<'_, Client>; 2]> {
    let native = try_join_all((0..clients).map(|at| cluster.native_channel(at))).await?;
    let etcd = cluster.channels(0..clients).await?;
    cluster.processes.await_idle().await;
    Ok([
        Clients::new(&cluster.processes, native.into_iter().map(Client::Native)),
        Clients::new(&cluster.processes, etcd.into_iter().map(Client::Etcd)),
    ])
}

impl Client {
    async fn get(&self, number: usize, is_stale: bool) -> BenchResult {
        match self {
            Self::Etcd(channel) => channel.get(READ, number, is_stale).await,
            Self::Native(channel) => {
                let stored = READ.put(number);
                let consistency =
                    if is_stale { Consistency::Stale } else { Consistency::Linearizable }.into();
                let request = GetRequest { key: stored.key, consistency, ..GetRequest::default() };
                let GetResponse { kv, .. } = channel.call("/spine.v1.KV/Get", &request).await?;
                let is_right = kv.as_ref().is_some_and(|kv| kv.value == stored.value);
                ensure(is_right, || format!("key {number} was read as {kv:?}"))
            }
        }
    }

    async fn put(&self, number: usize) -> BenchResult {
        let put = KeySet(PUT).put(number);
        match self {
            Self::Etcd(channel) => channel.put(&put).await.map(drop),
            Self::Native(channel) => {
                // As in etcd's API, the same value makes a new version.
                let request = PutRequest {
                    key: put.key,
                    value: put.value,
                    write_unchanged: true,
                    ..PutRequest::default()
                };
                channel.call::<PutResponse>("/spine.v1.KV/Put", &request).await.map(drop)
            }
        }
    }
}
