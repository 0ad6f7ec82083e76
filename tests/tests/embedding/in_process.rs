//! Client in the process of its server.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use spine_client::{Error, Registration, Topic, proto::GovernanceMode};
use spine_fixtures::certificates::Certificates;
use spine_node::{
    Config, HostPort, Options, OrOff, Server, World,
    setup::{Founding, Setup},
};
use spine_server::config::Mode;

use crate::{refusal, spine};

/// Deadline of calls on a machine that compiles.
pub(crate) const WITHIN: Duration = Duration::from_secs(30);

/// Options of a server without a port for clients.
pub(crate) fn without_ports(directory: &Path) -> Options {
    Options {
        name: Some("n1".into()),
        data_dir: Some(directory.join("data")),
        peer_addr: Some(OrOff::On(HostPort::new("127.0.0.1", 0))),
        grpc_addr: Some(OrOff::Off),
        http_addr: Some(OrOff::Off),
        https_addr: Some(OrOff::Off),
        etcd_addr: Some(OrOff::Off),
        dns_addr: Some(OrOff::Off),
        ..Options::default()
    }
}

async fn found(directory: &Path, options: Options) -> Server {
    let setup = Setup { advertise: Some("127.0.0.1".into()), options, ..Setup::default() };
    let founding = Founding { recovery_file: Some(directory.join("recovery")), ..Founding::default() };
    let prepared = setup.found(&founding, &World::real()).await.unwrap();
    Server::start(prepared.config().unwrap(), World::real()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_needs_no_port_and_ends_with_its_server() {
    let directory = tempfile::tempdir().unwrap();
    let server = found(directory.path(), without_ports(directory.path())).await;
    assert_eq!(server.locations().grpc, None);
    let client = server.client().unwrap().within(WITHIN);

    let mut changes = client.watch.topics([Topic::service("shop")]).start().await.unwrap();
    client.catalog.register(Registration::new("shop", "10.0.0.7", 8080)).await.unwrap();
    assert_eq!(changes.next().await.unwrap().events.len(), 1);
    // It is larger than a pipe.
    let value = vec![7; 400 << 10];
    client.kv.put("large", value.clone()).await.unwrap();
    assert_eq!(client.kv.get("large").await.unwrap().unwrap().value, value);

    // The watch is still open.
    server.stop().await.unwrap();
    let began = Instant::now();
    let error = client.kv.get("large").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable(_)) && began.elapsed() < WITHIN / 2, "{error}");
    let error = client.kv.put("late", "").await.unwrap_err();
    assert_eq!(error.to_string(), "no server answers: in-process: the server has stopped");
    let error = tokio::time::timeout(WITHIN, changes.next()).await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Unreachable(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_do_what_its_credential_allows() {
    let directory = tempfile::tempdir().unwrap();
    let issue = "grant issue --authority recovery --subject till --write key:orders/ --ttl 1h";
    let server = found(directory.path(), without_ports(directory.path())).await;
    let with = |token: String| server.client_builder().token(token).deadline(WITHIN).build().unwrap();

    let till = with(spine(directory.path(), issue));
    till.kv.put("orders/1", "tea").await.unwrap();
    assert_eq!(refusal(till.kv.put("prices/tea", "0").await), "no_rule");
    let from_anywhere = with(spine(directory.path(), &format!("{issue} --source 0.0.0.0/0,::/0")));
    assert_eq!(refusal(from_anywhere.kv.put("orders/2", "tea").await), "wrong_source");

    let own = server.client().unwrap().within(WITHIN);
    assert_eq!(own.governance.who_am_i().await.unwrap().policies, ["global-management"]);
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_keys_that_may_not_be_read_is_refused_instead_of_silent() {
    let directory = tempfile::tempdir().unwrap();
    let server = found(directory.path(), without_ports(directory.path())).await;
    let issue = "grant issue --authority recovery --subject till --read key:orders/new/ --ttl 1h";
    let till =
        server.client_builder().token(spine(directory.path(), issue)).deadline(WITHIN).build().unwrap();
    let watch = async |topic| till.watch.topics([topic]).start().await.map(drop);

    assert_eq!(refusal(watch(Topic::prefix("prices/")).await), "no_rule");
    assert_eq!(refusal(watch(Topic::key("orders/1")).await), "no_rule");
    for readable in [Topic::prefix("orders/"), Topic::key("services/shop"), Topic::service("shop")] {
        watch(readable).await.unwrap();
    }
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_of_a_server_without_an_identity_has_no_credential() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        governance: Some("writes".into()),
        initial_management_token: Some("0f6b3c1e-5a52-4c0b-9d0e-7a3f1b2c4d5e".parse().unwrap()),
        ..without_ports(directory.path())
    };
    let config = Config::resolve(Mode::Serve, options, None).unwrap();
    let server = Server::start(config, World::real()).await.unwrap();
    let client = server.client().unwrap().within(WITHIN);
    assert_eq!(client.governance.who_am_i().await.unwrap().kind, "anonymous");
    assert_eq!(refusal(client.kv.put("orders/1", "tea").await), "no_credential");
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_for_clients_is_not_ignored_in_a_cluster_that_was_opened_later() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new();
    let https_addr = Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let options = || Options {
        tls_client_ca: Some(certificates.ca()),
        https_addr: https_addr.clone(),
        ..without_ports(directory.path())
    };
    let server = found(directory.path(), options()).await;
    server.client().unwrap().within(WITHIN).governance.set_mode(GovernanceMode::Open, false).await.unwrap();
    server.stop().await.unwrap();

    let config = Config::resolve(Mode::Serve, options(), None).unwrap();
    let error = Server::start(config, World::real()).await.err().unwrap().to_string();
    assert!(error.contains("add --governance open"), "{error}");
    let options = Options { governance: Some("open".into()), ..options() };
    let server = Server::start(Config::resolve(Mode::Serve, options, None).unwrap(), World::real()).await;
    server.unwrap().stop().await.unwrap();
}

/// It has no TLS, so its token would travel in plain text.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_learns_no_other_server() {
    let directory = tempfile::tempdir().unwrap();
    let grpc_addr = Some(OrOff::On(HostPort::new("127.0.0.1", 0)));
    let server = found(directory.path(), Options { grpc_addr, ..without_ports(directory.path()) }).await;
    let client = server.client_builder().follow_members(true).deadline(WITHIN).build().unwrap();
    // A client that follows the members reads them at once, which takes less than these writes.
    for number in 0..20 {
        client.kv.put("key", number.to_string()).await.unwrap();
    }
    assert_ne!(client.members.list().await.unwrap()[0].grpc_address, "");
    assert_eq!(client.servers(), ["in-process"]);
    server.stop().await.unwrap();
}
