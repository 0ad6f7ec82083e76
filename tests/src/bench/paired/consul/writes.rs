//! Puts and registrations. Both sides flush each on a majority.
//!
//! Instances are registered in the catalog. Consul's `/v1/agent/service/register` would measure how its agent
//! compares all its services with the catalog.

use spine_tests::cluster::SERVERS;

use super::{
    NAME,
    calls::{Instance, get_items, put},
    cluster::Cluster,
    reads::CLIENTS,
};
use crate::{
    BenchResult,
    http::Connection,
    paired::{
        ensure,
        loads::{VALUE_BYTES, load_name},
        options::Program,
        step::{Step, both},
        turn::{Clients, Targets},
    },
};

/// Number of keys that puts write in turn.
const KEYS: usize = 100_000;
/// Instances of each new service.
const INSTANCES: usize = 10;

pub(crate) async fn beside_consul(step: &mut Step<'_>) -> BenchResult {
    measure(step, NAME, &step.options.peer_program).await
}

pub(crate) async fn beside_sled_log(step: &mut Step<'_>) -> BenchResult {
    measure(step, "the log in sled", &step.options.spine.with_sled_log()).await
}

pub(crate) async fn beside_previous_release(step: &mut Step<'_>) -> BenchResult {
    let Some(program) = &step.options.previous_release else {
        println!("  not measured; name its binary in SPINE_OLD_BIN");
        return Ok(());
    };
    measure(step, "the previous release", program).await
}

/// Measures Spine beside `program`, which the rows call `peer`.
async fn measure(step: &mut Step<'_>, peer: &str, program: &Program) -> BenchResult {
    let start = async |program| Cluster::start(step, program, SERVERS).await;
    let clusters = &both([&step.options.spine, program], start).await?;
    let value = &"v".repeat(VALUE_BYTES);
    let put = async |connection: &mut Connection, number: usize| {
        put(connection, &format!("/v1/kv/bench/{:010}", number % KEYS), value).await
    };
    let is_stored = async |connection: &mut Connection| {
        let found = connection.text("GET", "/v1/kv/bench/0000000000?raw", "").await?;
        ensure(found == *value, || format!("the first key was read as {found}"))
    };
    run(step, peer, clusters, "put", put, is_stored).await?;

    let register = async |connection: &mut Connection, number: usize| {
        Instance { service: number / INSTANCES, node: number % 1_000, version: 0 }.register(connection).await
    };
    let is_listed = async |connection: &mut Connection| {
        get_items(connection, "/v1/health/node/host-0?filter=ServiceName%3D%3D%22service-0%22", 1)
            .await
            .map(drop)
    };
    run(step, peer, clusters, "registration", register, is_listed).await
}

/// Lets clients on all servers repeat `call`. After each turn, `check` reads what the first call wrote.
async fn run(
    step: &mut Step<'_>,
    peer: &str,
    clusters: &[Cluster; 2],
    operation: &str,
    call: impl AsyncFn(&mut Connection, usize) -> BenchResult,
    check: impl AsyncFn(&mut Connection) -> BenchResult,
) -> BenchResult {
    let plan = step.plan;
    let sides = both(clusters.each_ref(), async |cluster| {
        let connections = cluster.connections(0..plan.clients(CLIENTS)).await?;
        Ok((cluster, Clients::new(&cluster.processes, connections)))
    })
    .await?;
    step.alternate(&load_name(operation, CLIENTS), peer, sides, async |(cluster, clients)| {
        let figures = clients.turn(plan.turn, Targets::NONE, &call).await?;
        check(&mut cluster.connection(0).await?).await?;
        Ok(figures)
    })
    .await
}
