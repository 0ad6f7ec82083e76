//! Clusters whose last upgrade was never made final. This release doesn't run beside them.

use std::{path::Path, process::Command};

use spine_core::RULES_MIN;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    compat::must,
    http, release,
    server::REFUSED,
    spine_process,
};

use super::{restart, spine};

/// Starts three servers of the previous release, with the data and the feature level of release 0.3.0.
fn unfinalized(place: &Path) -> Cluster {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade/data/0.3.0.tar.gz");
    must(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(place));
    let (old, mut cluster) = (release::previous().binary(), Cluster::single(place));
    cluster.set_binary(0, &old, &[]);
    cluster.start_all();
    for _ in 1..SERVERS {
        let at = cluster.add();
        cluster.set_binary(at, &old, &[]);
        cluster.spawn(at);
        cluster.await_voter(at);
    }
    assert_eq!(cluster.metric(0, "spine_rules"), Some(2.0));
    cluster
}

fn must_be_refused(cluster: &mut Cluster, at: usize) {
    cluster.set_binary(at, spine_process::binary(), &[]);
    cluster.spawn(at);
    let (status, output) = (cluster.await_stopped(at), cluster.output(at));
    assert_eq!(status.code(), Some(REFUSED), "{output}");
    assert!(output.contains("`spine upgrade finalize`, or stop all servers"), "{output}");
}

fn must_have_keys(cluster: &Cluster, at: usize) {
    for key in ["checkpointed/plain", "logged/plain", "last"] {
        assert!(http::is_ok(&format!("http://{}/v1/kv/{key}?stale", cluster.http(at))), "{key}");
    }
}

#[test]
fn this_release_refuses_to_start_beside_it_and_migrates_it_after_a_full_stop() {
    let (place, old) = (tempfile::tempdir().unwrap(), release::previous().binary());
    let mut cluster = unfinalized(place.path());
    let newcomer = cluster.add();
    must_be_refused(&mut cluster, newcomer);
    let peers = http::get_json(&format!("http://{}/v1/status/peers", cluster.http(0))).unwrap();
    assert_eq!(peers.as_array().map(Vec::len), Some(SERVERS), "it wasn't admitted");

    cluster.kill(2);
    must_be_refused(&mut cluster, 2);
    cluster.set_binary(2, &old, &[]);
    cluster.spawn(2);
    cluster.await_ready(2);
    assert!(http::put_key(cluster.http(2), "last", "x"));
    assert_eq!(cluster.metric(2, "spine_rules"), Some(2.0));

    (0..SERVERS).for_each(|at| cluster.kill(at));
    for at in [0, 1] {
        cluster.set_binary(at, spine_process::binary(), &[]);
        cluster.spawn(at);
    }
    // The previous release can follow the migrated cluster.
    cluster.await_ready(0);
    cluster.spawn(2);
    for at in 0..SERVERS {
        cluster.await_ready(at);
        assert_eq!(cluster.metric(at, "spine_rules"), Some(RULES_MIN.into()));
        must_have_keys(&cluster, at);
    }
    cluster.must_agree();
}

#[test]
fn after_finalize_this_release_joins_it_also_on_a_server_that_was_away() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = unfinalized(place.path());
    cluster.kill(2);
    let finalized = spine(cluster.grpc(0), &["upgrade", "finalize"]);
    assert!(finalized.status.success(), "{finalized:?}");
    assert!(http::put_key(cluster.http(0), "last", "x"));

    cluster.set_binary(2, spine_process::binary(), &[]);
    cluster.spawn(2);
    cluster.await_ready(2);
    cluster.set_binary(1, spine_process::binary(), &[]);
    restart(&mut cluster, 1);
    let newcomer = cluster.join();
    cluster.await_voter(newcomer);
    cluster.running().for_each(|at| must_have_keys(&cluster, at));
    cluster.must_agree();
}
