//! Puts to three servers in the mode `open`, and in the mode `writes` with thousands of grants in use. All
//! connections use TLS in both modes. One cluster is switched between them, so that other load on the machine
//! affects both. The turns are shorter than a checkpoint takes, because one that falls into a single turn
//! would decide the comparison.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use spine_core::{
    WallTime,
    access::{Access, NamePattern, Resource, Rule, RuleSet},
};
use spine_grant::{NewGrant, Restrictions, SigningKey, issue};
use spine_proto::v1::{PutRequest, kv_client::KvClient};
use spine_tests::cluster::{Cluster, SERVERS};
use tokio::task::JoinSet;
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use crate::{
    BenchResult,
    load::Figures,
    secure::{Keys, ROOT_TOKEN, spine},
    server::cpu_seconds,
    table::Table,
};

const VALUE_BYTES: usize = 256;
/// Largest number of connections. More clients than that share them.
const CONNECTIONS_MAX: usize = 99;

/// Number of the next key.
static NEXT: AtomicUsize = AtomicUsize::new(0);

/// Size of the load.
pub(crate) struct Plan {
    runs: usize,
    /// Clients that put at the same time, each the next value when the last one is acknowledged.
    clients: usize,
    /// Grants, which the clients use in turn.
    grants: usize,
    warm_up: Duration,
    measured: Duration,
}

impl Plan {
    pub(crate) const WHOLE: Self = Self {
        runs: 100,
        clients: 100,
        grants: 10_000,
        warm_up: Duration::from_millis(200),
        measured: Duration::from_millis(800),
    };
    pub(crate) const QUICK: Self = Self { runs: 50, ..Self::WHOLE };
    pub(crate) const SMOKE: Self = Self { runs: 1, grants: 100, ..Self::WHOLE };
}

/// Measures both modes in turn.
pub(crate) fn measure(plan: &Plan) -> BenchResult {
    let place = tempfile::tempdir()?;
    let keys = Keys::create(place.path())?;
    let grants = Arc::new(authorizations(Path::new(&keys.path("root.key")), plan.grants)?);

    let options = keys.server_options();
    let options: Vec<_> = options.iter().map(String::as_str).chain(["--grpc-tls", "require"]).collect();
    let cluster = Cluster::start_with(place.path(), &options);
    let runtime = tokio::runtime::Runtime::new()?;
    let ca = std::fs::read(keys.path("ca.pem"))?;
    let connections =
        runtime.block_on(async { connect(&cluster, &ca, plan.clients.min(CONNECTIONS_MAX)) })?;
    let mut table = Table::default();
    switch(&cluster, &keys, "writes")?;
    table.add(
        "first use of each grant at each server: puts/s",
        runtime.block_on(introduce(&connections, &grants))?,
    );
    let mut modes = [("open", None), ("writes", Some(&grants))];
    for run in 1..=plan.runs {
        println!("run {run} of {}", plan.runs);
        let mut rates = BTreeMap::new();
        // The state grows, so no mode may always be the later one.
        modes.reverse();
        for (mode, grants) in modes {
            switch(&cluster, &keys, mode)?;
            let (figures, cpu_seconds) =
                runtime.block_on(put(&cluster, &connections, grants.cloned(), plan))?;
            rates.insert(mode, figures.rate());
            table.add(format!("{mode}: puts/s"), figures.rate());
            table.add(format!("{mode}: p50, ms"), figures.percentile_ms(50));
            table.add(format!("{mode}: p99, ms"), figures.percentile_ms(99));
            table.add(format!("{mode}: CPU of all servers per put, us"), cpu_seconds * 1e6 / figures.count());
        }
        table.add("puts/s in `writes`, as a part of those in `open`", rates["writes"] / rates["open"]);
    }
    println!(
        "\n{SERVERS} servers with TLS, {} clients, {} grants, values of {VALUE_BYTES} bytes under new keys\n{table}",
        plan.clients, plan.grants
    );
    Ok(())
}

fn switch(cluster: &Cluster, keys: &Keys, mode: &str) -> BenchResult {
    let (address, ca) = (format!("https://{}", cluster.grpc(0)), keys.path("ca.pem"));
    spine(&["governance", "mode", mode, "--addr", &address, "--ca-file", &ca, "--token", ROOT_TOKEN])?;
    Ok(())
}

/// Values of the metadata `authorization` for this number of different grants.
fn authorizations(key: &Path, count: usize) -> BenchResult<Vec<MetadataValue<Ascii>>> {
    let key = SigningKey::read(key)?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
    let now = WallTime(u64::try_from(now)?);
    let rule = Rule {
        resource: Resource::Key,
        names: NamePattern::Prefix(Bytes::from_static(b"bench/")),
        access: Access::Write,
    };
    let restrictions = Restrictions {
        rules: Some(RuleSet::new([rule])?),
        expires: Some(WallTime(now.0 + 86_400_000)),
        ..Restrictions::default()
    };
    let grant = |number| {
        let grant =
            NewGrant { subject: format!("client-{number}"), issued: now, restrictions: restrictions.clone() };
        let token = issue(&grant, &key)?;
        Ok(MetadataValue::try_from(format!("Bearer {}", token.as_str()))?)
    };
    (0..count).map(grant).collect()
}

fn connect(cluster: &Cluster, ca: &[u8], count: usize) -> BenchResult<Vec<Channel>> {
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
    let channel = |at| {
        let endpoint = Endpoint::from_shared(format!("https://{}", cluster.grpc(at % SERVERS)))?;
        Ok(endpoint.tls_config(tls.clone())?.tcp_nodelay(true).connect_lazy())
    };
    (0..count).map(channel).collect()
}

fn request(number: usize, grant: Option<&MetadataValue<Ascii>>) -> Request<PutRequest> {
    let mut request = Request::new(PutRequest {
        key: format!("bench/{number:012}").into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..PutRequest::default()
    });
    if let Some(grant) = grant {
        request.metadata_mut().insert("authorization", grant.clone());
    }
    request
}

/// Puts once with each grant at each server, which then verifies its signatures. Returns the rate of these
/// puts.
async fn introduce(connections: &[Channel], grants: &[MetadataValue<Ascii>]) -> BenchResult<f64> {
    let began = Instant::now();
    let clients = connections.iter().enumerate().map(|(at, connection)| async move {
        let mut kv = KvClient::new(connection.clone());
        for grant in grants.iter().skip(at / SERVERS).step_by(connections.len() / SERVERS) {
            kv.put(request(NEXT.fetch_add(1, Ordering::Relaxed), Some(grant))).await?;
        }
        Ok::<_, Status>(())
    });
    futures::future::try_join_all(clients).await?;
    Ok(f64::from(u32::try_from(grants.len() * SERVERS)?) / began.elapsed().as_secs_f64())
}

/// Puts in the measured time, and the processor time that the servers used for them.
async fn put(
    cluster: &Cluster,
    connections: &[Channel],
    grants: Option<Arc<Vec<MetadataValue<Ascii>>>>,
    plan: &Plan,
) -> BenchResult<(Figures, f64)> {
    let (counts, over) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let mut tasks = JoinSet::new();
    for client in 0..plan.clients {
        let mut kv = KvClient::new(connections[client % connections.len()].clone());
        let (counts, over, grants) = (counts.clone(), over.clone(), grants.clone());
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while !over.load(Ordering::Relaxed) {
                let number = NEXT.fetch_add(1, Ordering::Relaxed);
                let request = request(number, grants.as_ref().map(|grants| &grants[number % grants.len()]));
                let sent = Instant::now();
                kv.put(request).await?;
                if counts.load(Ordering::Relaxed) {
                    latencies.push(sent.elapsed());
                }
            }
            Ok::<_, Status>(latencies)
        });
    }
    tokio::time::sleep(plan.warm_up).await;
    let (began, before) = (Instant::now(), cpu_seconds(cluster)?);
    counts.store(true, Ordering::Relaxed);
    tokio::time::sleep(plan.measured).await;
    over.store(true, Ordering::Relaxed);
    let (seconds, after) = (began.elapsed().as_secs_f64(), cpu_seconds(cluster)?);
    let mut latencies = Vec::new();
    while let Some(done) = tasks.join_next().await {
        latencies.append(&mut done??);
    }
    Ok((Figures::new(seconds, latencies), after - before))
}
