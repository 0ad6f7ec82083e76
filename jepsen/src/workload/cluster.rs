//! Samples of each server's status, and of its content at the end. Runs beside all other workloads.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use spine_client::{Client, KeyRange, proto};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::Context;
use crate::{
    checker::cluster::SAMPLE_EVERY,
    client::{Etcd, NodeClient},
    db::Shape,
    history::{Observation, Workload},
};

/// Time limit of a sample. A later response would show an outdated status.
const SAMPLE_WITHIN: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);

pub(super) fn start(context: &Context, workers: &mut JoinSet<()>) {
    for node in context.clients() {
        workers.spawn(sample(context.clone(), node));
    }
}

async fn sample(context: Context, node: NodeClient) {
    loop {
        if let Some(status) = status(&context, &node).await {
            context.recorder.saw(Workload::Cluster, &node.node, status);
        }
        if !context.rest(SAMPLE_EVERY).await {
            return;
        }
    }
}

/// Returns the client of a real etcd, which has no native API.
fn real_etcd<'a>(context: &Context, node: &'a NodeClient) -> Option<&'a Etcd> {
    node.etcd.as_ref().filter(|_| context.shape == Shape::Etcd)
}

async fn status(context: &Context, node: &NodeClient) -> Option<Observation> {
    if let Some(etcd) = real_etcd(context, node) {
        return timeout(SAMPLE_WITHIN, etcd.status()).await.ok()?;
    }
    let status = timeout(SAMPLE_WITHIN, node.native.stale().members.server_status()).await.ok()?.ok()?;
    let proto::ServerStatusResponse { term, index, leader, ready, .. } = status;
    Some(Observation::Status { term, index, leader, ready })
}

async fn applied_index(context: &Context, node: &NodeClient) -> Option<u64> {
    match status(context, node).await? {
        Observation::Status { index, .. } => Some(index),
        _ => None,
    }
}

/// Waits until every server has applied all changes that the cluster has acknowledged so far. Gives up at the
/// deadline; the checkers then find the missing changes.
pub async fn await_caught_up(context: &Context, deadline: Duration) {
    let until = Instant::now() + deadline;
    let nodes = context.clients();
    let mut newest = None;
    let mut behind: Vec<&NodeClient> = nodes.iter().collect();
    while !behind.is_empty() && Instant::now() < until {
        if newest.is_none() {
            newest = newest_index(context, &nodes).await;
        }
        if let Some(newest) = newest {
            let mut left = Vec::new();
            for node in behind {
                if applied_index(context, node).await.is_none_or(|index| index < newest) {
                    left.push(node);
                }
            }
            behind = left;
        }
        sleep(PAUSE).await;
    }
}

/// Returns the index of a linearizable read through any server.
async fn newest_index(context: &Context, nodes: &[NodeClient]) -> Option<u64> {
    for node in nodes {
        if let Some(etcd) = real_etcd(context, node) {
            return etcd.content(false).await.map(|(revision, _)| revision);
        }
        if let Ok(answer) = node.native.client().kv.get_at("nothing", None).await {
            return answer.header.map(|header| header.applied_index);
        }
    }
    None
}

/// Waits until all servers have the same content, and records the content of each. Gives up at the deadline,
/// and records the contents of that moment.
pub async fn await_same_content(context: &Context, deadline: Duration) {
    let until = Instant::now() + deadline;
    let nodes = context.clients();
    loop {
        let mut contents = Vec::new();
        for node in &nodes {
            contents.push(content(context, node).await);
        }
        let different: BTreeSet<Option<u64>> =
            contents.iter().map(|content| content.map(|(_, checksum)| checksum)).collect();
        let is_same = different.len() == 1 && !different.contains(&None);
        if is_same || Instant::now() > until {
            for (node, content) in nodes.iter().zip(contents) {
                let Some((index, checksum)) = content else {
                    continue;
                };
                let checksum = format!("{checksum:016x}");
                let observation = Observation::Content { index, checksum };
                context.recorder.saw(Workload::Cluster, &node.node, observation);
            }
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Returns the applied index of a server, and a checksum over all its keys and registered instances. The
/// index is read first.
async fn content(context: &Context, node: &NodeClient) -> Option<(u64, u64)> {
    if let Some(etcd) = real_etcd(context, node) {
        return etcd.content(true).await;
    }
    let index = applied_index(context, node).await?;
    let client: &Client = node.native.stale();
    let mut hasher = DefaultHasher::new();
    for row in client.kv.list(KeyRange::Prefix(Vec::new().into())).await.ok()? {
        (&row.key[..], &row.value[..]).hash(&mut hasher);
        [row.create_index, row.modify_index, row.flags, row.version].hash(&mut hasher);
    }
    for service in client.catalog.services().await.ok()? {
        for endpoint in client.catalog.instances(&service.name).await.ok()? {
            let instance = endpoint.instance.unwrap_or_default();
            let registered = instance.service.unwrap_or_default();
            (&instance.node, &registered.id, &registered.address, registered.port).hash(&mut hasher);
            [instance.create_index, instance.modify_index].hash(&mut hasher);
        }
    }
    Some((index, hasher.finish()))
}
