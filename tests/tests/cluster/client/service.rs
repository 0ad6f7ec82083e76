//! The guard of a service: reports, expiry, restores, successors, and its end.

use std::{process::Command, sync::Arc, time::Duration};

use spine_client::{
    Client, Error, InstanceUpdate, Proxy, Registration,
    proto::{self, Endpoint},
    service::{Serve, ServiceGuard, State, Status},
};
use spine_core::Ttl;
use spine_fixtures::{cluster::Cluster, wait::until_true};
use spine_registry::local::Local;
use spine_testbed::{
    process::{Process, keep_from_user},
    relay::Relay,
};
use spine_tests::{
    local_api::{LocalApi, local},
    spine_process::{SpineProcess, binary, free_address},
};
use tokio::{task::block_in_place, time::timeout};

use super::relayed::{SOON, Site};

const TTL: Duration = Duration::from_secs(1);

fn connect(addresses: &str) -> Client {
    Client::builder(addresses).deadline(SOON).build().unwrap()
}

/// Registry whose time only passes when the test says so.
async fn served() -> (Arc<Local>, LocalApi, Client) {
    let registry = local("").await;
    let api = LocalApi::serve(registry.clone());
    let client = connect(&api.address().to_string());
    (registry, api, client)
}

fn photo() -> Registration {
    Registration::new("photo", "127.0.0.1", 8080).id("photo-1")
}

fn serve(client: &Client, registration: Registration) -> Serve {
    client.serve(registration).ttl(TTL).drain(Duration::ZERO)
}

async fn listed(client: &Client) -> Vec<Endpoint> {
    client.catalog.instances("photo").await.unwrap()
}

fn service(endpoint: &Endpoint) -> &proto::Service {
    endpoint.instance.as_ref().unwrap().service.as_ref().unwrap()
}

async fn until_listed(client: &Client, wanted: &[proto::Status]) {
    until_true(&format!("the instances are {wanted:?}"), SOON, async || {
        listed(client).await.iter().map(Endpoint::status).eq(wanted.iter().copied())
    })
    .await;
}

async fn until_state(guard: &ServiceGuard, is_wanted: impl FnMut(&State) -> bool) {
    let reached = timeout(SOON, guard.changes().wait_for(is_wanted)).await.is_ok();
    assert!(reached, "the state is still {:?}", guard.state());
}

async fn until_output(client: &Client, output: &str) {
    until_true(output, SOON, async || {
        listed(client).await.iter().flat_map(|endpoint| &endpoint.checks).any(|check| check.output == output)
    })
    .await;
}

#[tokio::test]
async fn it_passes_at_once_drains_and_leaves_with_its_sidecar() {
    let server = SpineProcess::dev_with(&["--name", "n1"]);
    let client = connect(&server.grpc_addr().to_string());
    let guard = client.serve(photo().sidecar(Proxy::new())).drain(Duration::from_secs(2)).await.unwrap();
    assert_eq!(guard.state(), State::Registered { node: "n1".into() });
    assert_eq!(client.catalog.resolve("photo").await.unwrap().targets.len(), 1);

    let mut changes = client.watch.topics([spine_client::Topic::service("photo")]).start().await.unwrap();
    let (states, began) = (guard.changes(), std::time::Instant::now());
    guard.stop().await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(2) && *states.borrow() == State::Stopped);
    let first = changes.next().await.unwrap().events.remove(0).change;
    let Some(proto::event::Change::Check(check)) = first else { panic!("{first:?}") };
    assert_eq!(check.after.unwrap().status(), proto::Status::Critical);
    let services = client.catalog.services().await.unwrap();
    assert!(services.iter().all(|service| !service.name.starts_with("photo")), "{services:?}");
}

#[test]
fn a_stuck_program_turns_critical_is_removed_and_comes_back() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (test, program) = (runtime(), runtime());
    let (registry, _api, client) = test.block_on(served());
    let guard = program.block_on(serve(&client, photo()).into_future()).unwrap();
    test.block_on(async {
        until_state(&guard, |state| *state == State::Stalled).await;
        registry.advance(Ttl::seconds(2));
        assert_eq!(listed(&client).await[0].status(), proto::Status::Critical);
        registry.advance(Ttl::seconds(61));
        assert_eq!(listed(&client).await, []);
    });
    program.block_on(until_listed(&client, &[proto::Status::Passing]));

    // Neither the runtime nor a thread of a runtime is needed for the end.
    drop(program);
    std::thread::spawn(move || drop(guard)).join().unwrap();
    test.block_on(until_listed(&client, &[]));
}

#[tokio::test]
async fn reports_keep_an_operators_changes_also_while_the_program_is_critical() {
    let (registry, _api, client) = served().await;
    let serving = client.serve(photo()).ttl(Duration::from_hours(1)).status(Status::Critical, "starting");
    let guard = serving.await.unwrap();
    assert_eq!(listed(&client).await[0].status(), proto::Status::Critical);
    client.catalog.update(InstanceUpdate::new("photo-1").weight(7)).await.unwrap();
    let maintenance = client.catalog.maintenance(None, "photo-1");
    maintenance.begin("new disk").await.unwrap();
    registry.advance(Ttl::seconds(600));

    guard.set_status(Status::Warning, "slow");
    until_output(&client, "slow").await;
    let endpoint = listed(&client).await.remove(0);
    assert_eq!(
        (endpoint.status(), service(&endpoint).weights.unwrap().passing),
        (proto::Status::Critical, 7)
    );
    assert!(maintenance.end().await.unwrap().changed);
    assert_eq!(listed(&client).await[0].status(), proto::Status::Warning);
}

#[tokio::test]
async fn a_predecessor_neither_replaces_nor_removes_its_successor() {
    let (_registry, _api, client) = served().await;
    let first = serve(&client, photo().tag("first")).await.unwrap();
    let second = serve(&client, photo().tag("second")).await.unwrap();
    until_state(&first, |state| *state == State::Replaced).await;
    second.stop().await.unwrap();
    until_state(&first, |state| matches!(state, State::Registered { .. })).await;

    // This successor has no guard.
    client.catalog.register(photo().tag("third")).await.unwrap();
    until_state(&first, |state| *state == State::Replaced).await;
    first.stop().await.unwrap();
    assert_eq!(service(&listed(&client).await[0]).tags, ["third"]);

    // This one arrives during the drain.
    let draining = serve(&client, photo()).drain(Duration::from_secs(1)).await.unwrap();
    let mut states = draining.changes();
    drop(draining);
    until_true("it drains", SOON, async || client.catalog.resolve("photo").await.unwrap().targets.is_empty())
        .await;
    client.catalog.register(photo().tag("last")).await.unwrap();
    timeout(SOON, states.wait_for(|state| *state == State::Stopped)).await.unwrap().unwrap();
    assert_eq!(service(&listed(&client).await[0]).tags, ["last"]);
}

#[tokio::test]
async fn an_instance_that_has_lost_its_check_alive_is_removed_at_the_end() {
    let (_registry, _api, client) = served().await;
    let guard = client.serve(photo()).ttl(Duration::from_hours(1)).drain(Duration::ZERO).await.unwrap();
    let endpoint = listed(&client).await.remove(0);
    let mut checks = endpoint.checks.into_iter().filter_map(|check| check.definition);
    let alive = checks.find(|check| check.name == "alive").unwrap().id;
    let target = Some(proto::deregister_request::Target::Check(alive));
    let request = proto::DeregisterRequest { node: endpoint.node.unwrap().name, target };
    client.catalog.deregister_with(request).await.unwrap();
    guard.stop().await.unwrap();
    assert_eq!(listed(&client).await, []);
}

#[tokio::test]
async fn replicas_without_an_id_are_all_listed_and_bad_settings_are_refused() {
    let (_registry, _api, client) = served().await;
    let mut guards = Vec::new();
    for (address, port) in
        [("10.0.0.7", 80), ("10.0.0.7", 81), ("10.0.0.7", 0), ("10.0.0.7", 0), ("", 80), ("", 80)]
    {
        guards.push(serve(&client, Registration::new("photo", address, port)).await.unwrap());
    }
    assert_eq!((guards[0].id(), listed(&client).await.len()), ("photo@10.0.0.7:80", 6));

    let _own_check = serve(&client, photo().ttl_check(SOON)).await.unwrap();
    client.health.report("service:photo-1", proto::Status::Passing, "").await.unwrap();
    for bad in [client.serve(photo()).ttl(Duration::ZERO), client.serve(photo().keep_other_checks())] {
        assert!(matches!(bad.await, Err(Error::Config(_))));
    }
    assert!(matches!(client.serve(Registration::new("", "10.0.0.7", 80)).await, Err(Error::Refused(_))));
}

#[tokio::test]
async fn a_cancelled_call_leaves_nothing_and_failed_reports_are_seen() {
    let site = Site::start().await;
    let client = site.relayed().deadline(SOON).build().unwrap();
    let mut changes =
        site.direct.watch.topics([spine_client::Topic::service("photo")]).start().await.unwrap();
    site.relay.hold(true);
    assert!(timeout(Duration::from_millis(50), serve(&client, photo())).await.is_err());
    site.relay.hold(false);
    let is_registered = async { while changes.next().await.unwrap().events.is_empty() {} };
    timeout(SOON, is_registered).await.unwrap();
    until_listed(&site.direct, &[]).await;

    let guard = serve(&client, photo()).await.unwrap();
    site.relay.hold(true);
    until_state(&guard, |state| matches!(state, State::Failing(_))).await;
    site.relay.hold(false);
    until_state(&guard, |state| matches!(state, State::Registered { .. })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_listed_once_after_lost_responses_and_the_loss_of_its_server() {
    let mut cluster = Cluster::start().await;
    for number in 0..3 {
        cluster.until_ready(number).await;
    }
    // The leader adds the servers' nodes a moment later.
    until_true("the servers are listed", SOON, async || cluster.state(0).catalog().node_count() == 3).await;
    let mut apis = [0, 1, 2].map(|number| Some(LocalApi::serve(cluster.registry(number))));
    let addresses = apis.each_ref().map(|api| api.as_ref().unwrap().address());
    let direct = connect(&addresses.map(|address| address.to_string()).join(","));
    let relays = addresses.map(|address| Relay::start(address).unwrap());
    let client = connect(&relays.each_ref().map(|relay| relay.address().to_string()).join(","));
    for (relay, seed) in relays.iter().zip(1..) {
        relay.break_connections(5, seed);
    }
    let mut guards = Vec::new();
    for port in 1..=8 {
        guards.push(serve(&client, Registration::new("photo", "10.0.0.7", port)).ttl(SOON).await.unwrap());
    }
    for relay in &relays {
        relay.break_connections(0, 0);
    }

    let node = listed(&direct).await.remove(0).node.unwrap().name;
    let lost = (0..3).find(|&number| cluster.registry(number).status().name.as_str() == node).unwrap();
    apis[lost] = None;
    cluster.halt(lost).await;
    cluster.until_lost((lost + 1) % 3, &node).await;
    for guard in &guards {
        guard.set_status(Status::Warning, "reported elsewhere");
    }
    until_listed(&direct, &[proto::Status::Warning; 8]).await;
    for guard in guards {
        guard.stop().await.unwrap();
    }
    assert_eq!(listed(&direct).await, []);
}

/// Runs `spine` against a server.
fn spine(server: &SpineProcess, home: &tempfile::TempDir, line: &str) -> Command {
    let mut command = Command::new(binary());
    command.env("SPINE_ADDR", server.grpc_addr().to_string()).current_dir(home.path());
    keep_from_user(command.args(line.split_whitespace()), home.path());
    command
}

#[tokio::test]
async fn it_comes_back_after_a_restore_and_a_deregistration() {
    let (server, home) = (SpineProcess::dev(), tempfile::tempdir().unwrap());
    let client = connect(&server.grpc_addr().to_string());
    let save = |file: &str| {
        assert!(spine(&server, &home, &format!("snapshot save {file}")).output().unwrap().status.success());
        std::fs::read(home.path().join(file)).unwrap()
    };
    let empty = save("empty");
    // With this time to live, the restored predecessor seems alive throughout.
    let predecessor = serve(&client, photo().tag("old")).ttl(Duration::from_hours(1)).await.unwrap();
    let older = save("older");
    predecessor.stop().await.unwrap();

    let _guard = serve(&client, photo().tag("new")).await.unwrap();
    let is_back = async || matches!(&listed(&client).await[..], [one] if service(one).tags == ["new"] && one.status() == proto::Status::Passing);
    for file in [empty, older] {
        client.admin.restore_snapshot(file).await.unwrap();
        until_true("it is registered again", SOON, is_back).await;
    }
    assert!(client.catalog.deregister(None, "photo-1").await.unwrap());
    until_true("it is registered again", SOON, is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_credential_for_the_service_alone_suffices_at_a_server_and_at_an_agent() {
    let (server, home) =
        (SpineProcess::dev_with(&["--governance", "all", "--name", "n1"]), tempfile::tempdir().unwrap());
    let (management, at_agent) = (block_in_place(|| server.bootstrap()), free_address());
    let with_token = |address: std::net::SocketAddr, token: &str| {
        Client::builder(&address.to_string()).token(token).deadline(SOON).build().unwrap()
    };
    let operator = with_token(server.grpc_addr(), management);
    let secret = "22222222-2222-4333-8444-555555555555";
    let create = |kind: &str, body: &str| {
        block_in_place(|| server.put(&format!("/v1/acl/{kind}?token={management}"), body));
    };
    create("policy", r#"{"Name": "photo", "Rules": "service \"photo\" { policy = \"write\" }"}"#);
    create("token", &format!(r#"{{"SecretID": "{secret}", "Policies": [{{"Name": "photo"}}]}}"#));
    let line = format!(
        "agent --name web7 --join {} --data-dir web7 --token {management} --advertise-addr 127.0.0.1 \
         --http-addr off --dns-addr off --grpc-addr {at_agent}",
        server.http_addr()
    );
    let mut agent = Process::new("agent", home.path().join("agent.log"));
    agent.start(spine(&server, &home, &line).env_remove("SPINE_ADDR")).unwrap();
    until_true("the host is listed", SOON, async || operator.catalog.nodes().await.unwrap().len() == 2).await;

    for (address, node) in [(server.grpc_addr(), "n1"), (at_agent, "web7")] {
        let client = with_token(address, secret);
        let first = serve(&client, photo().tag("first")).await.unwrap();
        assert_eq!(first.state(), State::Registered { node: node.into() });
        first.set_status(Status::Warning, "slow");
        until_listed(&operator, &[proto::Status::Warning]).await;
        assert!(operator.catalog.deregister(Some(node), "photo-1").await.unwrap());
        until_listed(&operator, &[proto::Status::Warning]).await;

        let second = serve(&client, photo().tag("second")).await.unwrap();
        until_state(&first, |state| *state == State::Replaced).await;
        first.stop().await.unwrap();
        assert_eq!(service(&listed(&operator).await[0]).tags, ["second"], "on {node}");
        second.stop().await.unwrap();
        assert_eq!(listed(&operator).await, [], "on {node}");
    }
}
