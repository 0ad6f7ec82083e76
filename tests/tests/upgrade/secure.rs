//! Last steps of an upgrade of a cluster without access control: TLS between the servers, and credentials for
//! writes.

use std::{fs::OpenOptions, io::Write, os::unix::fs::OpenOptionsExt, path::Path};

use spine_tests::{
    cluster::{Cluster, SERVERS},
    http,
    server::ROOT,
    spine_process, wait,
    writers::Load,
};

use super::{BETWEEN, PATIENCE, restart, run, spine};

const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";
const GLOBAL_MANAGEMENT: &str = "00000000-0000-0000-0000-000000000001";

/// Lets a running cluster use TLS between its servers, and then ask for credentials. The clients of `load`
/// know none, so the anonymous token gets all rights before.
pub(crate) fn secure(cluster: &mut Cluster, place: &Path, load: &Load) {
    let path = |name: &str| place.join(name).to_str().expect("a plain path").to_owned();
    run(spine_process::binary(), &["tls", "init", "--dir", &path("tls")]);
    let mut token = OpenOptions::new();
    let token = token.write(true).create_new(true).mode(0o600).open(path("root"));
    token.and_then(|mut file| file.write_all(ROOT.as_bytes())).unwrap();
    let (certificate, key, ca) = (path("tls/server.pem"), path("tls/server.key"), path("tls/ca.pem"));
    for mode in ["prefer", "require"] {
        for at in 0..SERVERS {
            let options = [
                ["--peer-tls", mode],
                ["--peer-tls-cert", &certificate],
                ["--peer-tls-key", &key],
                ["--peer-tls-ca", &ca],
                ["--initial-management-token-file", &path("root")],
            ];
            cluster.set_binary(at, spine_process::binary(), options.as_flattened());
            restart(cluster, at);
            load.await_more(BETWEEN);
        }
    }
    wait::until_true("all servers use TLS with each other", PATIENCE, || {
        let said = spine(cluster.grpc(0), &["doctor"]).stdout;
        let said = String::from_utf8_lossy(&said);
        said.lines().any(|line| line.starts_with("peer TLS") && line.contains(" ok "))
    });

    // Tokens can be created as soon as the cluster has a mode. In a dry run it refuses nothing yet.
    let govern = |arguments: &[&str]| {
        let output = spine(cluster.grpc(1), &[&["governance", "mode", "writes"], arguments].concat());
        assert!(output.status.success(), "{output:?}");
    };
    govern(&["--dry-run"]);
    let body = format!(r#"{{"AccessorID": "{ANONYMOUS}", "Policies": [{{"ID": "{GLOBAL_MANAGEMENT}"}}]}}"#);
    let url = format!("http://{}/v1/acl/token/{ANONYMOUS}?token={ROOT}", cluster.http(2));
    let answer = http::put(&url, &body).expect("a server that is ready answers");
    assert!(answer.status().is_success(), "{:?}", answer.text());
    govern(&["--token", ROOT]);
    load.await_more(BETWEEN);
    for at in 0..SERVERS {
        let put = |token: &str| {
            let url = format!("http://{}/v1/kv/secured/{at}?token={token}", cluster.http(at));
            http::put(&url, "x").expect("a server that is ready answers").status()
        };
        assert_eq!(put("unknown"), 403, "n{}", at + 1);
        assert_eq!(put(ROOT), 200, "n{}", at + 1);
    }
}
