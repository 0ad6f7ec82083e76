//! The mirror: its lag while clients move, and its first copy of a large registry. A second Spine stands in
//! for Consul.

use std::{path::Path, time::Instant};

use spine_tests::{
    cluster::Cluster,
    mirror::{Operator, PATIENCE, move_clients, put},
    spine_process::SpineProcess,
    wait,
};

use crate::{BenchResult, load::Figures, server::Usage, table::Table};

/// Size of the load.
pub(crate) struct Plan {
    runs: usize,
    /// Each node has 50 services, and 1,000 keys of 255 bytes.
    nodes: usize,
}

impl Plan {
    pub(crate) const WHOLE: Self = Self { runs: 5, nodes: 100 };
    pub(crate) const QUICK: Self = Self { runs: 3, ..Self::WHOLE };
    pub(crate) const SMOKE: Self = Self { runs: 1, nodes: 2 };
}

pub(crate) fn measure(plan: &Plan) -> BenchResult {
    let old = filled_registry(plan.nodes);
    let (keys, services) = (plan.nodes * 1_000, plan.nodes * 50);
    let mut table = Table::default();
    for run in 1..=plan.runs {
        println!("run {run} of {}", plan.runs);
        let expected = format!("keys: {keys}, instances: {services}, differences: 0");
        first_copy(&old, tempfile::tempdir()?.path(), &expected, &mut table)?;

        let began = Instant::now();
        let moved = move_clients(tempfile::tempdir()?.path());
        let lags = Figures::new(began.elapsed().as_secs_f64(), moved.lags);
        table.add("move: lookups", moved.lookups.into());
        table.add("move: failed lookups", u32::try_from(moved.failed_lookups.len())?.into());
        table.add("move: lag p50, ms", lags.percentile_ms(50));
        table.add("move: lag p99, ms", lags.percentile_ms(99));
    }
    println!("\nfirst copy of {keys} keys and {services} services to three servers\n{table}");
    Ok(())
}

fn first_copy(old: &SpineProcess, place: &Path, expected: &str, table: &mut Table) -> BenchResult {
    let cluster = Cluster::start(place);
    let operator = Operator { spine: cluster.grpc(0), old: format!("consul {}", old.http_addr()) };
    let mirror = operator.start_mirror(&place.join("mirror.log"), "");
    let is_complete = || {
        ["services", "\"\""]
            .iter()
            .all(|rows| mirror.output().contains(&format!("{rows}: the copies are up to date")))
    };
    table.add("first copy, s", wait::until_true("the first copy", 10 * PATIENCE, is_complete).as_secs_f64());
    table.add(
        "greatest memory of the mirror, MiB",
        Usage::of(mirror.id().ok_or("the mirror has ended")?)?.peak_mib,
    );
    let began = Instant::now();
    operator.sees("mirror compare OLD", 0, expected);
    table.add("comparison that finds no difference, s", began.elapsed().as_secs_f64());
    Ok(())
}

fn filled_registry(nodes: usize) -> SpineProcess {
    use serde_json::{Value, json};
    let old = SpineProcess::dev();
    let send = |ops: Value| put(old.http_addr(), "/v1/txn", &ops.to_string());
    for node in (0..nodes).map(|number| format!("host{number}")) {
        send(json!([{"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.0.0.1"}}}]));
        let services = (0..50).map(|number| format!("{node}-{number}")).flat_map(|name| {
            let check = json!({"Node": node, "CheckID": name, "ServiceID": name, "Status": "passing"});
            [
                json!({"Service": {"Verb": "set", "Node": node, "Service": {"Service": name, "Port": 80}}}),
                json!({"Check": {"Verb": "set", "Check": check}}),
            ]
        });
        send(services.collect());
        for folder in 0..10 {
            let keys = (0..100).map(|number| format!("{node}/{folder}/{number}"));
            send(
                keys.map(|key| json!({"KV": {"Verb": "set", "Key": key, "Value": "dnZ2".repeat(85)}}))
                    .collect(),
            );
        }
    }
    old
}
