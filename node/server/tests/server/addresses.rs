//! Ports with several addresses, and the port for metrics and health.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use http::Method;
use serde_json::json;
use spine_client::Client;
use spine_fixtures::{certificates::Certificates, cluster::own_host, wait::until_true};
use spine_replica::World;
use spine_server::{
    config::{Config, Mode, Options},
    server::{ServeError, Server},
};

/// Time limit for anything, on a loaded machine.
const PATIENCE: Duration = Duration::from_mins(1);

/// Starts a server with these lines of a configuration file. Its other ports are off.
async fn start(file: &str) -> Result<Server, ServeError> {
    let closed = "name = 'n1'\nhttp-addr = 'off'\ngrpc-addr = 'off'\netcd-addr = 'off'\ndns-addr = 'off'";
    let options = toml::from_str::<Options>(file).unwrap().or(toml::from_str(closed).unwrap());
    Server::start(Config::resolve(Mode::Dev, options, None).unwrap(), World::real()).await
}

async fn send(
    method: Method,
    address: SocketAddr,
    path: &str,
    body: String,
) -> reqwest::Result<(u16, String)> {
    let _ = spine_net::crypto_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(PATIENCE).build()?;
    let response = client.request(method, format!("http://{address}{path}")).body(body).send().await?;
    Ok((response.status().as_u16(), response.text().await?))
}

async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    send(Method::GET, address, path, String::new()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_address_serves_and_no_probe_reaches_it() {
    let ports = ["http", "grpc", "etcd", "metrics"];
    let file = ports.map(|port| format!("{port}-addr = ['127.0.0.1:0', '127.0.0.2:0']\n")).concat();
    let server = start(&file).await.unwrap();
    let first = server.locations().clone();
    let [("--http-addr", http), ("--metrics-addr", metrics), ("--grpc-addr", grpc), ("--etcd-addr", etcd)] =
        first.further[..]
    else {
        panic!("{first:?}")
    };
    for address in [first.grpc.unwrap(), grpc] {
        let client = Client::builder(&address.to_string()).build().unwrap();
        client.kv.put("color", "blue").await.unwrap();
    }
    for address in [first.http, first.etcd, first.metrics].into_iter().flatten().chain([http, etcd, metrics])
    {
        assert_eq!(get(address, "/readyz").await.0, 200, "{address}");
    }

    let targets = [first.metrics.unwrap(), http, metrics, grpc, etcd];
    for target in targets {
        let check = json!({"Name": format!("to-{}", target.port()), "TCP": target, "Interval": "1s"});
        let registered = send(Method::PUT, http, "/v1/agent/check/register", check.to_string()).await;
        assert_eq!(registered.unwrap().0, 200);
    }
    until_true("each probe is denied", PATIENCE, async || {
        let (_, checks) = get(http, "/v1/agent/checks").await;
        targets.iter().all(|target| checks.contains(&format!("{target} is Spine's own port")))
    })
    .await;
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_address_is_bound_once_and_one_that_is_taken_is_named() {
    let host = own_host();
    let server = start(&format!("etcd-addr = '{host}:2379,{host}:2379'")).await.unwrap();
    assert_eq!(server.locations().further, []);
    let taken = start(&format!("etcd-addr = '{host}:2380,{host}:2379'")).await.err().unwrap().to_string();
    assert!(taken.starts_with(&format!("--etcd-addr: {host}:2379 is in use")), "{taken}");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_port_for_metrics_shows_metrics_and_health_and_nothing_else_in_the_mode_all() {
    let file = "governance = 'all'\ninitial-management-token = '7d4b0f5c-0a35-4a0b-9c52-0c1f5a5e9a11'\n\
                etcd-addr = '127.0.0.1:0'\nmetrics-addr = '127.0.0.1:0'";
    let server = start(file).await.unwrap();
    let port = server.locations().metrics.unwrap();
    let healthy = r#"{"health":"true","reason":""}"#;
    for (path, body) in [
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/health?serializable=false", healthy),
        ("/health?exclude=NOSPACE&serializable=true", healthy),
    ] {
        assert_eq!(get(port, path).await, (200, body.to_owned()), "{path}");
    }
    for path in
        ["/", "/ui/", "/v1/kv/?recurse", "/v1/status/leader", "/v3/kv/range", "/etcdserverpb.KV/Range"]
    {
        for method in [Method::GET, Method::POST] {
            assert_eq!(send(method, port, path, "{}".to_owned()).await.unwrap().0, 404, "{path}");
        }
    }

    let (_, page) = get(port, "/metrics").await;
    for line in
        ["spine_ready 1", "etcd_server_has_leader 1", r#"etcd_cluster_version{cluster_version="3.6"} 1"#]
    {
        assert!(page.lines().any(|found| found == line), "{line} in {page}");
    }
    let mut names = BTreeSet::new();
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    assert_eq!(types.filter(|name| !names.insert(*name)).collect::<Vec<_>>(), [""; 0], "repeated names");
    assert_eq!(page.find("# EOF\n"), Some(page.len() - "# EOF\n".len()));
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_waits_for_others_is_alive_but_not_ready() {
    let [own, other] = [own_host(), own_host()];
    let file = format!("metrics-addr = '{own}:2381'\ninitial-cluster = ['n1={own}:8300', 'n2={other}:8300']");
    let port = SocketAddr::from((own, 2381));
    let asking = async {
        let is_alive =
            async || send(Method::GET, port, "/livez", String::new()).await.is_ok_and(|it| it.0 == 200);
        until_true("it is alive", PATIENCE, is_alive).await;
        for path in ["/readyz", "/health"] {
            assert_eq!(get(port, path).await.0, 503, "{path}");
        }
    };
    tokio::select! {
        started = start(&file) => panic!("it doesn't wait: {:?}", started.err()),
        () = asking => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_members_has_https_for_peers_with_tls() {
    let (certificates, host) = (Certificates::new(), own_host());
    let files = certificates.server();
    let [certificate, key, ca] = [files.certificate, files.key, certificates.ca()].map(|path| json!(path));
    let file = format!(
        "etcd-addr = '{host}:2379'\npeer-addr = '{host}:2380'\npeer-tls = 'require'\n\
         peer-tls-cert = {certificate}\npeer-tls-key = {key}\npeer-tls-ca = {ca}"
    );
    let server = start(&file).await.unwrap();
    let listed = send(Method::POST, (host, 2379).into(), "/v3/cluster/member/list", "{}".to_owned()).await;
    let (_, members) = listed.unwrap();
    assert!(members.contains(&format!(r#""peerURLs":["https://{host}:2380"]"#)), "{members}");
    server.stop().await.unwrap();
}
