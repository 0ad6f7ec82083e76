//! Fills the cluster until it refuses growth, and checks that deletions and renewals go on.

use std::{cell::Cell, time::Instant};

use bytes::Bytes;
use futures::future::join_all;
use serde_json::json;
use spine_etcd_proto::etcdserverpb as etcd;
use spine_proto::v1;
use spine_registry::memory::MemoryLimit;
use spine_tests::wait;

use crate::{
    calls, leases,
    ledger::{Ledger, MARK, WRITERS},
    lists,
    plan::{Filling, MIB},
    routes::Port,
    site::{LARGE_VALUE_BYTES, Site},
    wire::{ANSWER_WITHIN, Request},
};

/// Large values that are deleted from the full cluster. The later steps write into their room.
const SPARE_VALUES: usize = 16;
/// Further ones for the reserve of registrations, which a filling with instances takes too.
const RESERVE_VALUES: usize = (8_usize << 20).div_ceil(LARGE_VALUE_BYTES);

pub(crate) fn fill(site: &mut Site) {
    leases::grant(site);
    site.journal.begin_activity("the first writes");
    for request in calls::setup() {
        site.ask(Port::Http, &request).must("a request of `setup` in calls.toml");
    }
    let reserve = if matches!(site.filling, Filling::Instances) { RESERVE_VALUES } else { 0 };
    for number in 0..SPARE_VALUES + reserve {
        site.ask(Port::Grpc, &put(Port::Grpc, &format!("spare/{number}"), LARGE_VALUE_BYTES)).must("a put");
    }
    for ledger in [&site.keys, &site.instances] {
        assert!(!grow(site, ledger, WRITERS), "an empty cluster refuses growth");
    }

    site.journal.begin_activity("growth");
    let (ledger, began) = (site.filled(), Instant::now());
    let expected = expected_rows(site).div_ceil(ledger.batch_rows());
    let must_refuse = site.knows_limit && site.plan.percent == 100;
    let is_full = grow(site, ledger, if must_refuse { 4 * expected } else { site.plan.scaled(expected) });
    let (rows, end) = (ledger.rows(), if is_full { "until growth was refused" } else { "without a refusal" });
    let megabytes = rows * ledger.value_bytes / 1_000_000;
    site.journal
        .figure(format!("{rows} rows with {megabytes} MB of values in {:.0?}, {end}", began.elapsed()));
    report_memory(site);
    if must_refuse {
        assert!(is_full, "growth is never refused");
        let is_enough = match site.filling {
            Filling::Small => rows >= 500_000,
            Filling::Large => megabytes >= 150,
            Filling::Instances => true,
        };
        if site.plan.limit >= 512 * MIB && !is_enough {
            site.journal.fail("512 MiB must hold 500,000 small keys, or 150 MB of values");
        }
        check_refusals(site);
    }
    leases::verify(site);

    site.journal.begin_activity("a deletion, and a put into its room");
    let delete = Request::http("DELETE", "/v1/kv/spare/?recurse", "");
    site.run(delete.fetch(site.next_server().http)).must("a deletion in the full cluster");
    let is_accepted = || site.ask(Port::Grpc, &put(Port::Grpc, "other", LARGE_VALUE_BYTES)).is_success();
    wait::until_true("a put is accepted after a deletion", ANSWER_WITHIN, is_accepted);

    site.journal.begin_activity("overwrites that fill the history");
    site.overwrite(site.filled(), 0, 2);
    report_memory(site);
    lists::verify(site, site.next_server());
}

/// Deletes all keys. etcd's API may refuse to return their values, but the plain deletion must succeed.
pub(crate) fn delete_keys(site: &mut Site) {
    site.journal.begin_activity("DeleteRange of all keys with prev_kv");
    let range = json!({"key": format!("{MARK}/"), "range_end": format!("{MARK}0"), "prev_kv": true});
    let answer = site.run(
        Request::json("etcdserverpb.KV/DeleteRange", range).fetch(site.next_server().address(Port::Etcd)),
    );
    eprintln!("   DeleteRange with prev_kv: {answer}");
    if answer.is_success() && answer.rows < site.keys.rows() {
        site.journal.fail(format!("it succeeds with a SHORTER LIST: {answer}"));
    }
    site.journal.begin_activity("the deletion of all keys");
    site.ask(Port::Http, &Request::http("DELETE", &format!("/v1/kv/{MARK}/?recurse"), ""))
        .must("the deletion");
    site.keys.roll_back(Vec::new());
}

/// Number of the filling's rows that the limit should hold.
fn expected_rows(site: &Site) -> usize {
    let capacity = usize::try_from(MemoryLimit(site.plan.limit).state_capacity()).unwrap();
    let row_bytes = match site.filling {
        Filling::Small => 240,
        Filling::Large => LARGE_VALUE_BYTES * 9 / 8,
        Filling::Instances => 2_000,
    };
    (capacity - SPARE_VALUES * LARGE_VALUE_BYTES * 9 / 8) / row_bytes
}

/// Adds rows until the ledger has this number of batches. Returns true if growth is refused before.
fn grow(site: &Site, ledger: &Ledger, batches: usize) -> bool {
    let (servers, is_full) = (site.addresses(ledger.port()), Cell::new(false));
    let writer = async |_| {
        while !is_full.get() && ledger.batches() < batches {
            let answer = ledger.write(ledger.batches(), &servers).await;
            if answer.is_memory_full() {
                is_full.set(true);
            } else {
                answer.must("a write of new rows");
            }
        }
    };
    site.run(join_all((0..WRITERS).map(writer)));
    is_full.get()
}

/// Checks that each dialect refuses growth in its own form. The first puts may still fit.
fn check_refusals(site: &Site) {
    let forms = [
        ("native", Port::Grpc, "--memory-limit"),
        ("consul", Port::Http, "--memory-limit"),
        ("etcd", Port::Etcd, "database space exceeded"),
    ];
    for (dialect, port, text) in forms {
        site.journal.begin_activity(format!("puts into the full cluster, in the dialect {dialect}"));
        let put = |number| put(port, &format!("spare/{dialect}-{number}"), LARGE_VALUE_BYTES);
        let mut answers =
            (0..SPARE_VALUES).map(|number| site.run(put(number).fetch(site.next_server().address(port))));
        match answers.find(|answer| !answer.is_success()) {
            None => site.journal.fail("growth isn't refused"),
            Some(answer) => {
                let said = answer.explanation() + answer.field("spine-remedy").unwrap_or_default();
                if !answer.is_over_limit() || !said.contains(text) {
                    site.journal.fail(format!("the refusal of growth must say \"{text}\": {answer}"));
                }
            }
        }
    }
}

/// Put of a new random value in the dialect of a port.
pub(crate) fn put(port: Port, key: &str, bytes: usize) -> Request {
    let mut value = vec![b'v'; bytes];
    value[..16].copy_from_slice(format!("{:016x}", rand::random::<u64>()).as_bytes());
    let (name, value) = (Bytes::from(key.to_owned()), Bytes::from(value));
    match port {
        Port::Http => Request::http("PUT", &format!("/v1/kv/{key}"), value),
        Port::Grpc => {
            Request::grpc("spine.v1.KV/Put", &[v1::PutRequest { key: name, value, ..Default::default() }])
        }
        Port::Etcd => Request::grpc(
            "etcdserverpb.KV/Put",
            &[etcd::PutRequest { key: name, value, ..Default::default() }],
        ),
        Port::Dns => panic!("DNS has no puts"),
    }
}

/// Prints the leader's resident memory beside its own estimates.
fn report_memory(site: &Site) {
    let leader = site.server(site.cluster.leader());
    let page = site.run(Request::get("/metrics").insist(&[leader.http])).must("a read of the metrics");
    let mut figures = vec![format!("resident {}", site.watchdog.usage(&leader.name).resident / MIB)];
    for line in String::from_utf8_lossy(&page.body).lines() {
        let Some((name, value)) = line.strip_prefix("spine_").and_then(|line| line.split_once(' ')) else {
            continue;
        };
        if ["memory_", "state_"].iter().any(|prefix| name.starts_with(prefix)) && name.contains("_bytes") {
            let mebibytes = value.parse::<f64>().unwrap() / f64::from(1 << 20);
            figures.push(format!("{} {mebibytes:.0}", name.replace("_bytes", "")));
        }
    }
    site.journal.figure(format!("MiB of {}: {}", leader.name, figures.join(", ")));
}
