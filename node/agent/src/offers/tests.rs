//! Random histories of a host and a catalog in memory, which has a real server's rules.

use std::{cell::RefCell, collections::BTreeSet, sync::Arc};

use axum::{body::Body, http::Request};
use proptest::{prelude::*, sample::select};
use serde_json::{Value, json};
use spine_consul::{
    ConsulService, HOST,
    host::{HostState, Statement},
};
use spine_core::{NodeName, WallTime, access::Mode};
use spine_registry::local::Local;
use spine_server::definitions::Defined;
use tower::ServiceExt;

use super::*;
use crate::{
    catalog::Catalog,
    limits::{AGENT_KNOWN_RIGHTS_MAX, AGENT_RETIRED_MAX},
    tokens::TokenHash,
};

/// Cluster in memory, with the host `h`, and the last offers and catalog that agreed.
struct Cluster(ConsulService, RefCell<(Offers, Catalog)>);

impl Cluster {
    async fn new() -> Self {
        let local = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
        let cluster = Self(ConsulService::new(local, spine_fixtures::consul::settings()), RefCell::default());
        cluster.register_host().await;
        cluster
    }

    async fn register_host(&self) {
        assert_eq!(self.send("PUT", "/v1/spine/host", r#"{"Address":"10.0.0.7","Lease":"1h"}"#).await.0, 200);
    }

    /// Sends a request. Those of the catalog are an operator's, and all others the agent's.
    async fn send(&self, method: &str, target: &str, body: &str) -> (u16, bytes::Bytes) {
        let mut request = Request::builder().method(method).uri(target);
        if !target.starts_with("/v1/catalog/") {
            request = request.header(HOST, "h");
        }
        let Ok(response) = self.0.clone().oneshot(request.body(Body::from(body.to_owned())).unwrap()).await;
        (response.status().as_u16(), axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap())
    }

    async fn catalog(&self) -> Catalog {
        let state = self.send("GET", "/v1/spine/host/state", "").await.1;
        Catalog::of_state(serde_json::from_slice::<HostState<Value, Value>>(&state).unwrap())
    }

    /// Registers a service past the agent.
    async fn register(&self, service: &Value) {
        assert_eq!(self.send("PUT", "/v1/agent/service/register", &service.to_string()).await.0, 200);
    }

    /// Checks that a comparison of the changed rows finds what one of all rows finds.
    async fn compare(&self, offers: &Offers) {
        let catalog = self.catalog().await;
        let (now, mut agreed) = (Sides { offers, catalog: &catalog }, self.1.borrow_mut());
        let difference = Difference::of(now);
        assert_eq!(Difference::since(Sides { offers: &agreed.0, catalog: &agreed.1 }, now), difference);
        if difference.is_empty() {
            *agreed = (offers.clone(), catalog);
        }
    }

    /// One round of the agent. Returns the number of its requests.
    async fn round(&self, offers: &mut Offers) -> usize {
        self.compare(offers).await;
        let catalog = self.catalog().await;
        offers.learn(&catalog);
        // The steps of a group are sent at once, so they may arrive in another order.
        let steps: Vec<_> =
            offers.plan(&catalog).into_iter().flat_map(|group| group.into_iter().rev()).collect();
        for step in &steps {
            let (status, text) = self.send("PUT", &put_of(step).target, &put_of(step).body).await;
            assert!(status == 200 || (status == 404 && step.reason == Reason::Retired), "{step:?}: {text:?}");
            offers.confirm(step, catalog.node_created);
            self.compare(offers).await;
            // No service is ever listed without its maintenance.
            let now = self.catalog().await;
            // Nor does one that is being removed lose its checks first, and pass without them.
            for (id, check) in &catalog.checks {
                let service = check.definition.service.clone().filter(|id| now.instances.contains_key(id));
                assert!(
                    service.is_none_or(|it| !offers.is_retired(&Row::Service(it)))
                        || now.checks.contains_key(id)
                );
            }
            if let (Row::Service(id), false) = (&step.row, step.reason == Reason::Retired) {
                let held = offers.checks_of(id).filter(|check| check.content.is_maintenance());
                assert!(held.into_iter().all(|check| now.checks.contains_key(&check.content.definition.id)));
            }
        }
        steps.len()
    }

    /// Rows of the host, without their indexes and statuses.
    async fn rows(&self) -> BTreeSet<String> {
        let catalog = self.catalog().await;
        let instances = catalog.instances.values().map(|row| format!("{:?} {:?}", row.service, row.details));
        let checks = catalog.checks.values().map(|row| format!("{:?} {:?}", row.definition, row.details));
        instances.chain(checks).collect()
    }
}

#[derive(Clone, Debug)]
enum Event {
    /// Request of a program, with a server or without one.
    Program {
        target: String,
        body: Value,
        is_online: bool,
    },
    /// An operator removes a service at a server.
    Removal(&'static str),
    /// The cluster begins empty.
    Wipe,
    /// A paused server executes this one of the earlier requests.
    Late(prop::sample::Index),
    Restart,
}

fn check() -> impl Strategy<Value = Value> {
    select(vec![
        json!({"TTL": "1h"}),
        json!({"TCP": "localhost:1", "Interval": "1s", "TCPUseTLS": true, "FailuresBeforeCritical": 2}),
        json!({"HTTP": "http://localhost/", "Interval": "9s", "Header": {"X_a": ["b"]}, "DisableRedirects": true}),
        json!({"grpc": "localhost:1/web", "interval": "2s", "deregister_critical_service_after": "1h"}),
    ])
}

fn event() -> impl Strategy<Value = Event> {
    let id = || select(&["a", "b/1 ?"][..]);
    let in_path = || select(&["a", "b%2F1%20%3F"][..]);
    let service = (id(), 80..82_u16, prop::collection::vec(check(), 0..3), any::<bool>());
    let request = prop_oneof![
        4 => service.prop_map(|(id, port, checks, replaces)| {
            let body = json!({"ID": id, "Name": "web", "Port": port, "Address": "10.0.0.8", "Checks": checks});
            (format!("service/register?replace-existing-checks={replaces}"), body)
        }),
        2 => (check(), prop::option::of(id())).prop_map(|(mut check, service)| {
            check["Name"] = "extra".into();
            check["ServiceID"] = service.into();
            ("check/register".to_owned(), check)
        }),
        2 => in_path().prop_map(|id| (format!("service/deregister/{id}"), Value::Null)),
        1 => select(&["extra", "service:a", "service:a:2"][..]).prop_map(|id| (format!("check/deregister/{id}"), Value::Null)),
        2 => (in_path(), any::<bool>()).prop_map(|(id, on)| (format!("service/maintenance/{id}?enable={on}&reason=a+b"), Value::Null)),
        1 => any::<bool>().prop_map(|on| (format!("maintenance?enable={on}"), Value::Null)),
    ];
    prop_oneof![
        10 => (request, any::<bool>()).prop_map(|((call, body), is_online)| {
            Event::Program { target: format!("/v1/agent/{call}"), body, is_online }
        }),
        1 => id().prop_map(Event::Removal),
        1 => Just(Event::Wipe),
        1 => any::<prop::sample::Index>().prop_map(Event::Late),
        1 => Just(Event::Restart),
    ]
}

/// `ideal` is a cluster that gets every request at once and loses nothing.
async fn play(events: Vec<Event>) {
    let (ideal, mut cluster) = (Cluster::new().await, Cluster::new().await);
    let mut offers = Offers::default();
    cluster.round(&mut offers).await;
    let mut sent: Vec<(String, String)> = Vec::new();
    for event in events {
        match event {
            Event::Program { mut target, body, is_online } => {
                let body = body.to_string();
                let write = decode(&target, &body);
                if let HostWrite::Service { service, .. } = &write
                    && let Some(held) =
                        offers.checks_of(&service.service.id).find(|it| it.content.is_maintenance())
                {
                    target = held.content.added_to(&target);
                }
                let is_known = offers.rights_for(&write, &Catalog::default()).is_some();
                assert_eq!(ideal.send("PUT", &target, &body).await.0 == 200, is_known, "{target}");
                if is_known {
                    let is_accepted = is_online && cluster.send("PUT", &target, &body).await.0 == 200;
                    let accepted_on = is_accepted.then_some(cluster.catalog().await.node_created);
                    offers.apply(&write, &Source::new(Origin::Api, None, accepted_on));
                    sent.push((target, body));
                }
            }
            Event::Removal(id) => {
                cluster.round(&mut offers).await;
                for cluster in [&ideal, &cluster] {
                    let body = json!({"Node": "h", "ServiceID": id}).to_string();
                    cluster.send("PUT", "/v1/catalog/deregister", &body).await;
                }
                cluster.round(&mut offers).await;
            }
            Event::Wipe => cluster = Cluster::new().await,
            Event::Late(_) if sent.is_empty() => {}
            Event::Late(which) => _ = cluster.send("PUT", &which.get(&sent).0, &which.get(&sent).1).await,
            Event::Restart => {
                offers = serde_json::from_str(&serde_json::to_string(&offers).unwrap()).unwrap();
            }
        }
        cluster.compare(&offers).await;
    }
    // A check that moves away from a service which is removed goes with it, and returns in the second round.
    for _ in 0..2 {
        cluster.round(&mut offers).await;
    }
    assert_eq!(cluster.rows().await, ideal.rows().await);
    assert_eq!(cluster.round(&mut offers).await, 0);

    // An agent without a store takes over the same rows.
    let mut adopted = Offers::default();
    assert_eq!(cluster.round(&mut adopted).await, 0);
    let empty = Cluster::new().await;
    empty.round(&mut adopted).await;
    assert_eq!(empty.rows().await, ideal.rows().await);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: prop::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_catalog_ends_as_if_every_request_had_reached_it_once_and_in_order(
        events in prop::collection::vec(event(), 1..25),
    ) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(play(events));
    }
}

#[tokio::test]
async fn a_change_of_any_row_is_found_beside_unchanged_ones() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    let meshed = |(name, port)| {
        let sidecar = json!({"SidecarService": {"Port": port}});
        json!({"Name": name, "Port": 80, "Check": {"TTL": "1h"}, "Connect": sidecar})
    };
    offers.apply_files(&files(&[("a", 9000), ("b", 0), ("c", 0)].map(meshed), true));
    for (target, body) in [
        ("/v1/catalog/deregister", json!({"Node": "h", "ServiceID": "a-sidecar-proxy"})),
        ("/v1/catalog/deregister", json!({"Node": "h", "CheckID": "service:b"})),
        ("/v1/agent/check/register", json!({"Name": "x", "ID": "service:c", "ServiceID": "b", "TTL": "1h"})),
        ("/v1/agent/service/register", json!({"Name": "c", "Port": 81})),
        ("/v1/agent/service/deregister/c-sidecar-proxy", Value::Null),
    ] {
        for _ in 0..3 {
            cluster.round(&mut offers).await;
        }
        assert_eq!(cluster.1.borrow().0, offers, "the rounds have ended in agreement");
        assert_eq!(cluster.send("PUT", target, &body.to_string()).await.0, 200);
        let catalog = cluster.catalog().await;
        assert!(!Difference::of(Sides { offers: &offers, catalog: &catalog }).is_empty(), "{target} {body}");
        cluster.compare(&offers).await;
    }
}

#[tokio::test]
async fn a_foreign_row_without_a_port_gives_way_to_a_defined_sidecar() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    cluster.round(&mut offers).await;
    let foreign = json!({"Name": "web-sidecar-proxy"}).to_string();
    assert_eq!(cluster.send("PUT", "/v1/agent/service/register", &foreign).await.0, 200);
    offers
        .apply_files(&files(&[json!({"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}})], true));
    for _ in 0..3 {
        cluster.round(&mut offers).await;
    }
    assert!(Difference::of(Sides { offers: &offers, catalog: &cluster.catalog().await }).is_empty());
    assert_eq!(offers.sidecar_ports.into_values().collect::<Vec<_>>(), [21_000]);
}

fn decode(target: &str, body: &str) -> HostWrite {
    HostWrite::decode(&http::Method::PUT, &target.parse().unwrap(), body.as_bytes(), None).unwrap().unwrap()
}

fn files(services: &[Value], is_complete: bool) -> Definitions {
    let mut files = Definitions::default();
    files.is_complete = is_complete;
    for service in services {
        let (service, checks) = ServiceOffer::decode(service.to_string().as_bytes()).unwrap();
        files.services.push(Defined { offer: service, token: None, file: "a.json".into() });
        files.checks.extend(checks.into_iter().map(|offer| Defined {
            offer,
            token: None,
            file: "a.json".into(),
        }));
    }
    files
}

async fn ids(cluster: &Cluster) -> Vec<String> {
    cluster.catalog().await.instances.keys().map(ToString::to_string).collect()
}

#[tokio::test]
async fn files_remove_only_their_own_rows_and_only_if_all_were_read() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    let web = json!({"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}});
    offers.apply_files(&files(&[web, json!({"Name": "db"})], true));
    cluster.round(&mut offers).await;
    let foreign = json!({"Node": "h", "SkipNodeUpdate": true, "Service": {"Service": "foreign"}}).to_string();
    assert_eq!(cluster.send("PUT", "/v1/catalog/register", &foreign).await.0, 200);
    assert_eq!(cluster.round(&mut offers).await, 0);
    for (services, is_complete, expected) in [
        (vec![], false, &["db", "foreign", "web", "web-sidecar-proxy"][..]),
        (vec![json!({"Name": "web", "Port": 80})], true, &["foreign", "web"]),
        (vec![], true, &["foreign"]),
    ] {
        offers.apply_files(&files(&services, is_complete));
        cluster.round(&mut offers).await;
        assert_eq!(ids(&cluster).await, expected);
    }
}

#[tokio::test]
async fn overridden_tags_outlast_a_restart_and_a_wiped_cluster() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    let defined = files(&[json!({"Name": "store", "Tags": ["standby"], "EnableTagOverride": true})], true);
    offers.apply_files(&defined);
    cluster.round(&mut offers).await;
    let service = json!({"Service": "store", "Tags": ["active"], "EnableTagOverride": true});
    let body = json!({"Node": "h", "SkipNodeUpdate": true, "Service": service}).to_string();
    cluster.send("PUT", "/v1/catalog/register", &body).await;
    for cluster in [cluster, Cluster::new().await] {
        offers.apply_files(&defined);
        cluster.round(&mut offers).await;
        let tags = cluster.catalog().await.instances.pop_first().unwrap().1.service.tags.clone();
        assert_eq!(tags, ["active".into()]);
    }
}

#[test]
fn a_sidecar_that_a_registration_leaves_out_gains_no_right_by_it() {
    let source = |token: &str, is_accepted: bool| {
        Source::new(Origin::Api, Some(token.into()), is_accepted.then(Default::default))
    };
    for (first, second, stays) in [
        (source("both", true), source("both", true), true),
        (source("both", true), source("web", true), false),
        (source("both", true), source("both", false), true),
        (source("both", true), source("web", false), false),
        (source("web", false), source("web", true), false),
    ] {
        let mut offers = Offers::default();
        let register = |body| decode("/v1/agent/service/register", body);
        offers.apply(&register(r#"{"Name":"web","Port":80,"Connect":{"SidecarService":{}}}"#), &first);
        offers.apply(&register(r#"{"Name":"web","Port":80}"#), &second);
        assert_eq!(offers.services.values().any(|offer| offer.content.sidecar.is_some()), stays);
    }
}

#[test]
fn an_update_with_another_token_keeps_the_sidecar() {
    for origin in [Origin::Api, Origin::File] {
        let source = |origin, token: &str| Source::new(origin, Some(token.into()), Some(Index::default()));
        let register = |body| decode("/v1/agent/service/register", body);
        let mut offers = Offers::default();
        let first = register(r#"{"Name":"web","Port":80,"Connect":{"SidecarService":{}}}"#);
        offers.apply(&first, &source(origin, "both"));
        let id = InstanceId::parse("web").unwrap();
        let update = offers.amending(&id, source(Origin::Api, "operator"));
        offers.apply(&register(r#"{"Name":"web","Port":81}"#), &update);
        assert!(offers.services[&id].content.sidecar.is_some());
        assert!(offers.retired.is_empty());
    }
}

#[test]
fn the_pending_sidecar_of_a_file_never_gets_the_token_of_an_update() {
    let mut offers = Offers::default();
    let web =
        decode("/v1/agent/service/register", r#"{"Name":"web","Port":80,"Connect":{"SidecarService":{}}}"#);
    let file = Source::new(Origin::File, Some("file".into()), None);
    offers.apply(&web, &file);
    let update = Source::new(Origin::Api, Some("operator".into()), None);
    assert_eq!(offers.amending(&InstanceId::parse("web").unwrap(), update), file);
}

#[test]
fn a_pending_check_does_not_travel_under_the_token_of_its_service() {
    let mut offers = Offers::default();
    let source = |token: &str| Source::new(Origin::Api, Some(token.into()), None);
    offers
        .apply(&decode("/v1/agent/service/register", r#"{"Name":"a","Check":{"TTL":"1s"}}"#), &source("own"));
    let check = r#"{"Name":"c","ServiceID":"a","TTL":"1s"}"#;
    offers.apply(&decode("/v1/agent/check/register", check), &source("revoked"));
    let [_, services, _, _, checks, ..] = offers.plan(&Catalog::default());
    assert_eq!(services[0].with, [Row::Check(CheckId::parse("service:a").unwrap())]);
    assert_eq!(checks[0].source, Some(source("revoked")));
}

#[test]
fn retired_rows_and_known_rights_are_bounded_but_no_pending_removal_is_dropped() {
    let mut offers = Offers::default();
    let mut rights = KnownRights { mode: Some(Mode::All), ..KnownRights::default() };
    let row = |number: usize| Row::Service(InstanceId::parse(&number.to_string()).unwrap());
    let token = |number: usize| TokenHash::of(Some(&number.to_string().as_str().into()));
    for number in 0..=AGENT_RETIRED_MAX {
        let accepted_on = (number > 0).then_some(Index(1));
        offers.mark_retired(row(number), &Source::new(Origin::Api, None, accepted_on));
    }
    assert_eq!([0, 1, 2].map(|number| offers.is_retired(&row(number))), [true, false, true]);
    for number in 0..=AGENT_KNOWN_RIGHTS_MAX {
        rights.grant(&token(number), &Statement { granted: vec![Right::Node], ..Statement::default() });
    }
    assert_eq!([0, 1].map(|number| rights.allows(&token(number), &Right::Node, WallTime(0))), [false, true]);
    assert!(!rights.allows(&token(1), &Right::Agent, WallTime(0)));
}

#[tokio::test]
async fn a_service_that_lives_through_a_partition_outlasts_its_tombstone() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    for name in ["alive", "dead"] {
        let body = json!({"Name": name, "Check": {"TTL": "1h", "DeregisterCriticalServiceAfter": "1m"}});
        let write = decode("/v1/agent/service/register", &body.to_string());
        offers.apply(&write, &Source::new(Origin::Api, Some("expired".into()), None));
        cluster.round(&mut offers).await;
    }
    for name in ["alive", "dead"] {
        cluster
            .send("PUT", "/v1/catalog/deregister", &json!({"Node": "h", "ServiceID": name}).to_string())
            .await;
    }
    offers.mark_alive(&CheckId::parse("service:alive").unwrap());
    assert!(offers.sources().all(|(_, source)| source.is_authorized()), "the operator's tokens may send it");
    cluster.round(&mut offers).await;
    assert_eq!(ids(&cluster).await, ["alive"]);
}

#[test]
fn a_corrected_file_loses_its_old_check_while_another_file_is_wrong() {
    let mut offers = Offers::default();
    let service = |name: &str| json!({"Name": name, "Check": {"TTL": "1s"}});
    offers.apply_files(&files(&[service("a"), service("b")], true));
    let mut corrected = files(&[json!({"Name": "a"})], false);
    corrected.whole_services.insert(InstanceId::parse("a").unwrap());
    offers.apply_files(&corrected);
    assert!(offers.checks.keys().map(CheckId::as_str).eq(["service:b"]));
}

/// Records a call of the agent's API.
fn call(offers: &mut Offers, call: &str, body: &Value, source: &Source) {
    offers.apply(&decode(&format!("/v1/agent/{call}"), &body.to_string()), source);
}

fn steps(offers: &Offers, catalog: &Catalog) -> Vec<Step> {
    offers.plan(catalog).concat()
}

#[tokio::test]
async fn a_listed_service_is_sent_only_for_a_program_that_no_server_has_authorized() {
    let cluster = Cluster::new().await;
    let store = |tag: &str| json!({"Name": "store", "Tags": [tag], "EnableTagOverride": true});
    cluster.register(&store("active")).await;
    let catalog = cluster.catalog().await;
    let pending = |origin| Source::new(origin, None, None);
    let authorized = Source::new(Origin::Api, None, Some(catalog.node_created));
    for (source, is_sent) in
        [(pending(Origin::Api), true), (authorized, false), (pending(Origin::File), false)]
    {
        for tag in ["active", "standby"] {
            let mut offers = Offers::default();
            call(&mut offers, "service/register", &store(tag), &source);
            offers.learn(&catalog);
            let sent: Vec<_> =
                steps(&offers, &catalog).iter().map(|it| put_of(it).body.contains(tag)).collect();
            assert_eq!(sent, Vec::from_iter(is_sent.then_some(true)), "{source:?} {tag}");
        }
    }
}

#[tokio::test]
async fn only_a_programs_deferred_registration_is_sent_to_restart_a_removal() {
    let cluster = Cluster::new().await;
    let body = json!({"Name": "web", "Check": {"TTL": "1h", "DeregisterCriticalServiceAfter": "1m"}});
    cluster.register(&body).await;
    let catalog = cluster.catalog().await;
    let accepted = Some(catalog.node_created);
    for (origin, again, sent) in [(Origin::Api, None, 1), (Origin::Api, accepted, 0), (Origin::File, None, 0)]
    {
        let mut offers = Offers::default();
        for accepted_on in [accepted, again] {
            call(&mut offers, "service/register", &body, &Source::new(origin, None, accepted_on));
        }
        offers.learn(&catalog);
        assert_eq!(steps(&offers, &catalog).len(), sent, "{origin:?} {again:?}");
    }
}

#[tokio::test]
async fn a_check_of_a_missing_service_is_sent_only_for_a_new_definition() {
    let catalog = Cluster::new().await.catalog().await;
    for (origin, accepted_on, sent) in
        [(Origin::File, None, 1), (Origin::File, Some(catalog.node_created), 0), (Origin::Api, None, 0)]
    {
        let (mut offers, source) = (Offers::default(), Source::new(origin, None, accepted_on));
        call(&mut offers, "check/register", &json!({"Name": "c", "ServiceID": "a", "TTL": "1s"}), &source);
        offers.learn(&catalog);
        assert_eq!(steps(&offers, &catalog).len(), sent, "{source:?}");
    }
}

#[tokio::test]
async fn an_agent_without_a_store_takes_over_only_rows_that_nobody_else_has_decided_about() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    let check = |id: &str| json!({"CheckID": id, "Name": id, "ServiceID": "a", "TTL": "1h"});
    let checks = ["implicit", "listed", "offered", "removed"].map(check);
    cluster.register(&json!({"Name": "a", "Checks": checks})).await;
    let monitored = json!({"CheckID": "external", "Name": "external", "ServiceID": "foreign"});
    let foreign =
        json!({"Node": "h", "SkipNodeUpdate": true, "Service": {"Service": "foreign"}, "Check": monitored});
    assert_eq!(cluster.send("PUT", "/v1/catalog/register", &foreign.to_string()).await.0, 200);
    let mut catalog = cluster.catalog().await;
    Arc::make_mut(catalog.checks.get_mut(&CheckId::parse("implicit").unwrap()).unwrap()).implicit = true;

    let pending = Source::new(Origin::Api, None, None);
    call(&mut offers, "check/register", &check("offered"), &pending);
    call(&mut offers, "check/deregister/removed", &Value::Null, &pending);
    offers.learn(&catalog);
    let origins: Vec<_> =
        offers.sources().map(|(row, source)| format!("{row} {:?}", source.origin)).collect();
    assert_eq!(origins, [r#"service "a" Adopted"#, r#"check "listed" Adopted"#, r#"check "offered" Api"#]);
}

#[tokio::test]
async fn an_accepted_service_is_sent_again_if_its_row_differs_unless_it_was_adopted() {
    let cluster = Cluster::new().await;
    cluster.register(&json!({"Name": "a", "Port": 81})).await;
    let catalog = cluster.catalog().await;
    for (origin, sent) in [(Origin::Api, 1), (Origin::Adopted, 0)] {
        let (mut offers, source) = (Offers::default(), Source::new(origin, None, Some(catalog.node_created)));
        call(&mut offers, "service/register", &json!({"Name": "a", "Port": 80}), &source);
        assert_eq!(steps(&offers, &catalog).len(), sent, "{origin:?}");
        assert_eq!(steps(&offers, &Catalog::default()), [], "an incomplete catalog may have the row");
    }
}

#[tokio::test]
async fn a_removal_is_sent_with_its_token_until_it_is_accepted_and_then_only_if_the_row_returns() {
    let (cluster, mut offers) = (Cluster::new().await, Offers::default());
    cluster.register(&json!({"Name": "a"})).await;
    let (listing, incomplete) = (cluster.catalog().await, Catalog::default());
    let source = Source::new(Origin::Api, Some("own".into()), None);
    call(&mut offers, "service/deregister/a", &Value::Null, &source);
    offers.learn(&listing);
    let sent = |offers: &Offers| {
        [&listing, &incomplete].map(|catalog| steps(offers, catalog).pop().map(|step| step.source))
    };
    assert_eq!(sent(&offers), [Some(Some(source.clone())), Some(Some(source))]);
    offers.confirm(&steps(&offers, &listing)[0], listing.node_created);
    assert_eq!(sent(&offers), [Some(None), None]);
}

fn put_of(step: &Step) -> &spine_consul::offer::Put {
    let StepRequest::Put(put) = &step.request else { panic!("{step:?}") };
    put
}
