//! Transactions on the catalog and on keys, and the locks that guard them.

use std::time::Duration;

use spine_client::{
    CatalogKey, CatalogOp, CheckScope, Client, Guard, InstanceUpdate, KeyRange, Op, Transaction,
    TransactionOutcome,
};
use spine_core::{
    CheckId, Command, NodeName, Ttl,
    access::{Access, Resource},
    limits::TXN_OPS_MAX,
};
use spine_native::{limits, registration::decode};
use spine_proto::v1::{
    self, check_definition::Kind, held_lock::Lock, lease_client::LeaseClient, lock_client::LockClient,
    sessions_client::SessionsClient, transact_result::Result as Done, transact_unmet::Why,
    transactions_client::TransactionsClient,
};

use super::both_apis::{BothApis, assert_refused};

fn service(name: &str) -> v1::Service {
    v1::Service { name: name.into(), port: 5432, ..Default::default() }
}

fn node() -> v1::NodeDefinition {
    v1::NodeDefinition { address: "192.0.2.1".into(), ..Default::default() }
}

/// Transaction that writes a node and a key.
fn writing(client: &Client, name: &str) -> Transaction {
    client.transaction().then(CatalogOp::put_node(name, node(), None)).then(Op::put(name.to_owned(), "1"))
}

async fn results(transaction: Transaction) -> Vec<Done> {
    match transaction.commit().await.unwrap() {
        TransactionOutcome::Applied { results, .. } => {
            results.into_iter().map(|done| done.result.unwrap()).collect()
        }
        other => panic!("rolled back: {other:?}"),
    }
}

async fn assert_lock_lost(apis: &BothApis, transaction: Transaction) {
    assert_eq!(transaction.commit().await, Ok(TransactionOutcome::LockLost));
    assert_eq!(apis.client.catalog.node_instances("late", "").await, Ok(None));
}

/// Takes a place in the queue `db` for a new lease, which has a lock delay and isn't renewed.
async fn enter(apis: &BothApis) -> v1::HeldLock {
    let grant = v1::LeaseGrantRequest { ttl_ms: 10_000, lock_delay_ms: 60_000, ..Default::default() };
    let lease = LeaseClient::new(apis.channel()).grant(grant).await.unwrap().into_inner().id;
    let request =
        v1::LockAcquireRequest { name: "db".into(), lease: lease.clone(), keep_place: true, wait_ms: 0 };
    let place = LockClient::new(apis.channel()).acquire(request).await.unwrap().into_inner().place.unwrap();
    v1::HeldLock { lock: Some(Lock::Place(v1::HeldPlace { name: "db".into(), lease, fence: place.fence })) }
}

#[tokio::test]
async fn rows_and_keys_change_together_or_not_at_all() {
    let apis = BothApis::start().await;
    let client = &apis.client;
    let check = v1::CheckDefinition {
        id: "up".into(),
        instance: "db".into(),
        status: v1::Status::Passing.into(),
        ..Default::default()
    };
    let create = writing(client, "a")
        .then(CatalogOp::put_instance("a", service("db"), Some(Guard::Absent)))
        .then(CatalogOp::put_check("a", check, None));
    let [Done::Node(_), Done::Keys(_), Done::Instance(instance), Done::Check(_)] = &results(create).await[..]
    else {
        panic!("each operation has a result of its kind");
    };
    assert_eq!(apis.consul_get("/v1/health/service/db?passing").await[0]["Node"]["Node"], "a");

    let key = || CatalogKey::instance("a", "db");
    let stale = writing(client, "b")
        .then(CatalogOp::delete_if(key(), Guard::ModifyIndex(instance.modify_index - 1)))
        .then(CatalogOp::get(CatalogKey::check("a", "nothing")))
        .then(CatalogOp::put_instance("nowhere", service("db"), None))
        .then(Op::put_if("a", "2", Guard::Absent));
    let Ok(TransactionOutcome::Unmet(unmet)) = stale.commit().await else { panic!("it is rolled back") };
    let unmet: Vec<_> = unmet.into_iter().map(|unmet| (unmet.op, unmet.why.unwrap())).collect();
    let [(2, Why::ModifyIndex(index)), (3, Why::Absent(_)), (4, Why::Refused(refusal)), (5, Why::Keys(_))] =
        &unmet[..]
    else {
        panic!("{unmet:?}");
    };
    assert_eq!((*index, &*refusal.code), (instance.modify_index, "unknown_node"));
    assert_eq!(client.catalog.node_instances("b", "").await, Ok(None));

    let delete = client.transaction().then(CatalogOp::delete_if(key(), Guard::ModifyIndex(*index)));
    assert_eq!(results(delete.then(CatalogOp::delete(key()))).await, [Done::Found(true), Done::Found(false)]);
}

#[tokio::test]
async fn a_lock_or_a_leadership_guards_until_it_is_lost() {
    let apis = BothApis::start().await;
    let client = &apis.client;
    // An older key below the name that is no place doesn't concern the lock.
    client.kv.put("db/settings/size", "1").await.unwrap();
    let guard = client.lock("db").acquire().await.unwrap();
    let leadership = client.election("leader").campaign("me").await.unwrap();
    let guarded = |name| writing(client, name).holding(&leadership).holding(&guard);
    assert_eq!(results(guarded("a")).await.len(), 2);

    // The same lease takes the lock again, with another fencing number.
    let (late, lease) = (guarded("late"), guard.lease().id());
    client.kv.delete(KeyRange::Prefix("db/".into())).await.unwrap();
    let again = v1::LockAcquireRequest { name: "db".into(), lease: lease.into(), ..Default::default() };
    assert!(LockClient::new(apis.channel()).acquire(again).await.unwrap().into_inner().acquired);
    assert_lock_lost(&apis, late).await;
}

#[tokio::test]
async fn neither_a_waiter_nor_a_holder_in_its_lock_delay_can_write() {
    let apis = BothApis::start().await;
    let (holder, waiter) = (enter(&apis).await, enter(&apis).await);
    assert_refused(writing(&apis.client, "late").holding(waiter).commit().await, "doesn't hold its lock yet");
    results(writing(&apis.client, "a").holding(holder.clone())).await;
    apis.registry.local.advance(Ttl::seconds(30));
    assert_eq!(
        apis.consul_get("/v1/kv/db/?keys").await.as_array().unwrap().len(),
        1,
        "the holder's key stays"
    );
    assert_lock_lost(&apis, writing(&apis.client, "late").holding(holder)).await;
}

#[tokio::test]
async fn the_lock_on_a_key_guards_until_it_is_released() {
    let apis = BothApis::start().await;
    let client = &apis.client;
    let lease = client.lease.grant(Duration::from_mins(1)).await.unwrap();
    let guarded = |name| writing(client, name).holding_key("leader", lease.id());
    assert_lock_lost(&apis, guarded("late")).await;
    results(client.transaction().then(Op::lock("leader", lease.id()))).await;
    let ended = results(guarded("a").then(CatalogOp::revoke_lease(lease.id()))).await;
    assert_eq!(ended.last(), Some(&Done::Found(true)));
    assert_lock_lost(&apis, guarded("late")).await;

    let many =
        (0..limits::TRANSACTION_LOCKS_MAX).fold(guarded("late"), |many, _| many.holding_key("k", lease.id()));
    assert_refused(many.commit().await, "at most 8 locks");
}

#[tokio::test]
async fn a_numbered_transaction_keeps_its_outcome_after_its_lock_is_lost() {
    let apis = BothApis::start().await;
    let session = SessionsClient::new(apis.channel()).open_session(v1::OpenSessionRequest {}).await;
    let number = format!("{}:1:0", session.unwrap().into_inner().session);
    let put = v1::CatalogPut {
        node: "a".into(),
        row: Some(v1::catalog_put::Row::NodeDefinition(node())),
        guard: None,
    };
    let ops = vec![v1::TransactOp { op: Some(v1::transact_op::Op::Put(put)) }];
    let message = v1::TransactRequest { locks: vec![enter(&apis).await], ops, consistency: 0 };
    let send = async || {
        let mut request = tonic::Request::new(message.clone());
        request.metadata_mut().insert("spine-request", number.parse().unwrap());
        TransactionsClient::new(apis.channel()).transact(request).await.unwrap().into_inner()
    };
    let first = send().await;
    apis.client.kv.delete(KeyRange::Prefix("db/".into())).await.unwrap();
    assert!(first.applied);
    assert_eq!(send().await, first);
}

#[tokio::test]
async fn each_operation_needs_its_right_and_results_hide_the_secrets_of_checks() {
    let apis = BothApis::start().await;
    let probe = v1::HttpProbe { url: "http://me:s3cret@192.0.2.1/".into(), ..Default::default() };
    let check = v1::CheckDefinition { id: "up".into(), kind: Some(Kind::Http(probe)), ..Default::default() };
    results(writing(&apis.client, "a").then(CatalogOp::put_check("a", check, None))).await;
    apis.registry.catalog_token("db", &[(Access::Write, Resource::Service, "db")]).await;
    apis.enforce().await;
    let client = apis.client_with("db");
    let reading = || client.transaction().then(CatalogOp::get(CatalogKey::check("a", "up")));
    let writing = || reading().then(CatalogOp::put_instance("a", service("db"), None));
    for transaction in [reading(), writing()] {
        let shown = format!("{:?}", results(transaction).await);
        assert!(shown.contains("192.0.2.1") && !shown.contains("s3cret"), "{shown}");
    }
    let foreign = writing().then(CatalogOp::put_instance("a", service("web"), None));
    assert_refused(foreign.commit().await, r#"write service "web""#);
    assert_refused(writing().then(Op::put("a", "2")).commit().await, r#"write key "a""#);
}

/// Registers the host `h` with its lease, a probe that its agent runs, and the check of an external monitor. Both
/// have secrets, and all are passing.
async fn register_host(apis: &BothApis) {
    let probe = v1::HttpProbe {
        url: "http://me:s3cret@192.0.2.1/".into(),
        headers: vec![v1::HeaderLine { name: "Key".into(), value: "s3cret".into() }],
        ..Default::default()
    };
    let definition_json = r#"{"HTTP":"http://192.0.2.1/","Header":{"Key":["s3cret"]}}"#.into();
    let monitor = v1::ExternalCheck { monitor_kind: "http".into(), definition_json };
    let kinds =
        [("lease", Kind::TtlMs(60_000)), ("monitor", Kind::External(monitor)), ("probe", Kind::Http(probe))];
    let checks = kinds.map(|(id, kind)| v1::CheckDefinition {
        id: id.into(),
        kind: Some(kind),
        status: v1::Status::Passing.into(),
        output: "fine".into(),
        ..Default::default()
    });
    let request =
        v1::RegisterRequest { node_definition: Some(node()), checks: checks.into(), ..Default::default() };
    let mut host =
        decode::registration(request, NodeName::parse("h").unwrap(), None).unwrap().main.registration;
    host.checks.entry(CheckId::parse("lease").unwrap()).or_default().host_lease = true;
    host.checks.entry(CheckId::parse("probe").unwrap()).or_default().on_host = true;
    apis.registry.apply(Command::Registration(host.into())).await;
}

#[tokio::test]
async fn a_check_that_was_read_is_put_back_without_a_loss() {
    let apis = BothApis::start().await;
    register_host(&apis).await;
    apis.registry.catalog_token("owner", &[(Access::Write, Resource::Node, "h")]).await;
    apis.registry.catalog_token("reader", &[]).await;
    apis.enforce().await;
    let (owner, reader) = (apis.client_with("owner"), apis.client_with("reader"));
    let read = async |client: &Client| client.health.checks(CheckScope::Node("h".into())).await.unwrap();
    let put = |client: &Client, check: &v1::Check| {
        client.transaction().then(CatalogOp::put_check("h", check.definition.clone().unwrap(), None))
    };
    let before = read(&owner).await;
    for shown in [read(&reader).await, before.clone()] {
        let [lease, monitor, probe] = &shown[..] else { panic!("{shown:?}") };
        for check in [monitor, probe] {
            results(put(&owner, check)).await;
        }
        assert_refused(put(&owner, lease).commit().await, "only the agent of the host h");
        for check in &shown {
            assert_refused(put(&reader, check).commit().await, r#"write node "h""#);
        }
        assert_eq!(read(&owner).await, before);
    }

    // Whoever has read a secret removes it by leaving it out.
    let mut monitor = before[1].clone();
    let Some(Kind::External(external)) = &mut monitor.definition.as_mut().unwrap().kind else { panic!() };
    external.definition_json = r#"{"HTTP":"http://192.0.2.1/"}"#.into();
    let shown = format!("{:?}", results(put(&owner, &monitor)).await);
    assert!(!shown.contains("s3cret"), "{shown}");
}

#[tokio::test]
async fn weights_that_the_core_would_ignore_and_too_many_operations_are_refused() {
    let apis = BothApis::start().await;
    let client = &apis.client;
    results(writing(client, "a").then(CatalogOp::put_instance("a", service("db"), None))).await;
    let drained = v1::Service { weights: Some(v1::Weights { passing: 0, warning: 0 }), ..service("db") };
    let put = client.transaction().then(CatalogOp::put_instance("a", drained, None));
    assert_refused(put.clone().commit().await, "both weights to 0");
    client.catalog.update(InstanceUpdate::new("db").node("a").weight(0).warning_weight(0)).await.unwrap();
    results(put.clone()).await;

    let many = (0..TXN_OPS_MAX).fold(put, |many, _| many.then(Op::put("a", "1")));
    assert_refused(many.commit().await, "at most 128 operations");
}

#[tokio::test]
async fn a_put_that_would_clear_the_address_of_a_node_is_refused() {
    let apis = BothApis::start().await;
    apis.register("a", "web", "web-1", &[]).await;
    let rack = v1::NodeDefinition { meta: [("rack".into(), "7".into())].into(), ..Default::default() };
    let put = |name: &str| CatalogOp::put_node(name, rack.clone(), None);
    assert_refused(apis.client.transaction().then(put("a")).commit().await, "would clear the address");
    assert_refused(writing(&apis.client, "b").then(put("b")).commit().await, "would clear the address");
    results(writing(&apis.client, "b").then(put("c"))).await;
}
