//! History that a server keeps for a client that compacts by itself, as Kubernetes' apiserver does.

use spine_tests::{http, wait};

use crate::{
    servers::{SOON, Servers},
    stops::stop_in_time,
};

/// Writes the key `small`, and then this many mebibytes of old versions. Returns the command that reads the
/// key at its revision.
fn fill(servers: &Servers, mebibytes: usize) -> String {
    let revision = servers.etcdctl().revision("put small 1");
    let filler = "v".repeat((512 << 10) - 3);
    for number in 0..2 * mebibytes {
        let value = format!("{number:03}{filler}");
        wait::until_true("it is written", SOON, || http::put_key(servers.cluster.http(0), "large", &value));
    }
    format!("get small --rev={revision}")
}

/// The machine needs 2 GiB of memory for that.
#[test]
fn more_than_128_mib_of_history_stay_and_delay_no_stop() {
    let mut servers = Servers::one();
    let read = fill(&servers, 135);
    servers.etcdctl().prints(&read, "small 1");
    stop_in_time(&mut servers, 0);
    servers.cluster.start_all();
    servers.etcdctl().run("put small 2");
    servers.etcdctl().prints(&read, "small 1");
}

#[test]
fn a_given_limit_holds_although_a_client_compacts() {
    let servers = Servers::one_with(&["--history-bytes=16MiB"]);
    let etcdctl = servers.etcdctl();
    etcdctl.run(&format!("compact {}", etcdctl.revision("put small 0")));
    let read = fill(&servers, 18);
    wait::until_true("the server compacts", SOON, || etcdctl.attempt(&read, "").is_err());
    etcdctl.fails(&read, "has been compacted");
    assert!(servers.cluster.output(0).contains("or --history-bytes if that is given"));
}
