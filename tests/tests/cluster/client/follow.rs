//! Copies of keys that follow their changes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{extract::Request, middleware::Next};
use futures::{StreamExt, executor::block_on};
use serde::Deserialize;
use spine_client::{
    Client, Error, KeyRange, Listing, Op,
    follow::{Followed, Problem, Update, Updates},
    proto::AccessPolicy,
};
use spine_fixtures::wait::until_true;
use spine_tests::{
    local_api::{LocalApi, local},
    spine_process::SpineProcess,
};
use tokio::{net::TcpListener, time::timeout};
use tonic::transport::{Server, server::TcpIncoming};

use super::relayed::{SOON, Site};

fn client(address: SocketAddr) -> Client {
    Client::builder(&address.to_string()).deadline(SOON).build().unwrap()
}

async fn next(updates: &mut Updates) -> Update {
    timeout(SOON, updates.next()).await.unwrap().unwrap()
}

/// Next update that isn't about the contact with the server, which a busy machine may interrupt.
async fn news(updates: &mut Updates) -> Update {
    loop {
        match next(updates).await {
            Update::Interrupted(_) => {}
            Update::Changed { changes, .. } if changes.is_empty() => {}
            update => return update,
        }
    }
}

async fn listed(updates: &mut Updates) -> Listing {
    let Update::Listed(listing) = news(updates).await else { panic!("no list") };
    listing
}

async fn changed_keys(updates: &mut Updates) -> Vec<String> {
    let Update::Changed { changes, .. } = news(updates).await else { panic!("no changes") };
    changes.iter().map(|change| change.key.escape_ascii().to_string()).collect()
}

async fn until_problem<T>(value: &Followed<T>, is_it: impl Fn(Option<Problem>) -> bool) {
    until_true("the expected problem", SOON, async || is_it(value.problem())).await;
}

/// Starts a server with the keys `a` to `d` in two pages, and runs `interfere` before it answers the request for
/// a page with this number, from 0.
async fn interfered<F: Future<Output = ()> + Send + 'static>(
    page: usize,
    interfere: fn(Client) -> F,
) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(listener.local_addr().unwrap());
    let (writer, pages) = (client.clone(), Arc::new(AtomicUsize::new(0)));
    let layer = axum::middleware::from_fn(move |request: Request, next: Next| {
        let is_due = request.uri().path().ends_with("/List") && pages.fetch_add(1, Ordering::Relaxed) == page;
        let interference = is_due.then(|| interfere(writer.clone()));
        async move {
            if let Some(interference) = interference {
                interference.await;
            }
            next.run(request).await
        }
    });
    let routes = spine_native::services(local("").await, spine_native::Settings::default())
        .into_axum_router()
        .layer(layer);
    tokio::spawn(
        Server::builder().add_routes(routes.into()).serve_with_incoming(TcpIncoming::from(listener)),
    );
    for key in ["a", "b", "c", "d"] {
        client.kv.put(key, vec![0; 400 << 10]).await.unwrap();
    }
    client
}

async fn delete_c(client: Client) {
    client.kv.delete(KeyRange::key("c")).await.unwrap();
}

#[tokio::test]
async fn a_change_during_the_list_is_seen_once() {
    for (page, keys, first_change) in [(0, 3, "e"), (1, 4, "c")] {
        let client = interfered(page, delete_c).await;
        let mut updates = client.kv.follow(KeyRange::prefix("")).await.unwrap();
        client.kv.put("e", "").await.unwrap();
        assert_eq!(listed(&mut updates).await.kvs.len(), keys);
        assert_eq!(changed_keys(&mut updates).await, [first_change]);
    }
}

#[tokio::test]
async fn the_index_of_a_list_precedes_the_changes_between_its_pages() {
    let client = interfered(1, delete_c).await;
    let listing = client.kv.list_with_index(KeyRange::prefix("")).await.unwrap();
    let deleted = client.kv.get_at("c", None).await.unwrap().header.unwrap().index;
    assert!(listing.kvs.len() == 4 && listing.index < deleted, "{} and {deleted}", listing.index);
}

#[tokio::test]
async fn a_list_begins_again_if_its_revision_is_compacted() {
    let client = interfered(1, |client| async move {
        let deleted = client.kv.delete(KeyRange::key("a")).await.unwrap();
        client.kv.compact(deleted.revision).await.unwrap();
    });
    let mut updates = client.await.kv.follow(KeyRange::prefix("")).await.unwrap();
    let keys: Vec<_> = listed(&mut updates).await.kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, ["b", "c", "d"]);
}

#[tokio::test]
async fn keys_are_listed_again_when_the_cluster_is_replaced() {
    let api = LocalApi::serve(local("").await);
    let (address, client) = (api.address(), client(api.address()));
    for value in ["1", "2", "3"] {
        client.kv.put("app/old", value).await.unwrap();
    }
    let mut updates = client.kv.follow(KeyRange::prefix("app/")).await.unwrap();
    let mut value = client.kv.follow_prefix::<BTreeMap<String, u8>>("app").await.unwrap();
    assert_eq!(listed(&mut updates).await.kvs[0].key, "app/old");

    let replacement = local("").await;
    let elsewhere = LocalApi::serve(replacement.clone());
    self::client(elsewhere.address()).kv.put("app/new", "4").await.unwrap();
    drop(api);
    let _api = LocalApi::serve_at(replacement, address);
    assert_eq!(listed(&mut updates).await.kvs[0].key, "app/new");
    assert_eq!(*timeout(SOON, value.changed()).await.unwrap(), BTreeMap::from([("new".to_owned(), 4)]));
}

#[tokio::test]
async fn a_transaction_of_several_messages_appears_whole_to_a_reader_that_cancels() {
    let site = Site::start().await;
    let kv = &site.direct.kv;
    // Long keys make the events of one deletion exceed a message.
    for part in 0..6 {
        let key = |number| format!("app/{part}{number:04000}");
        (0..100).fold(kv.txn(), |txn, number| txn.then(Op::put(key(number), ""))).commit().await.unwrap();
    }
    let mut updates = kv.follow(KeyRange::prefix("app/")).await.unwrap();
    let mut count = kv.follow_prefix_with("app/", |keys| Ok::<_, String>(keys.len())).await.unwrap();
    assert_eq!((listed(&mut updates).await.kvs.len(), *count.get()), (600, 600));

    kv.delete(KeyRange::prefix("app/")).await.unwrap();
    let impatient = async {
        loop {
            if let Ok(keys) = timeout(Duration::from_millis(1), changed_keys(&mut updates)).await {
                return keys.len();
            }
        }
    };
    assert_eq!(timeout(SOON, impatient).await, Ok(600));
    assert_eq!(*timeout(SOON, count.changed()).await.unwrap(), 0);
}

#[tokio::test]
async fn the_last_good_value_stays() {
    #[derive(Debug, Deserialize, PartialEq)]
    struct Limits {
        requests: u32,
    }
    let site = Site::start().await;
    let kv = &site.direct.kv;
    let missing = Problem::Missing { key: "limits".into() };
    assert_eq!(kv.follow_key::<Limits>("limits").await.unwrap_err(), missing);
    let mut optional = kv.follow_key::<Option<Limits>>("limits").await.unwrap();
    assert_eq!(*optional.get(), None);

    kv.put("limits", "{\"requests\": 1}\n").await.unwrap();
    let mut limits = kv.follow_key::<Limits>("limits").await.unwrap();
    assert_eq!(*timeout(SOON, optional.changed()).await.unwrap(), Some(Limits { requests: 1 }));

    kv.put("limits", "{\"requests\": -1}").await.unwrap();
    until_problem(&limits, |it| matches!(it, Some(Problem::Invalid { key, .. }) if key == "limits")).await;
    assert!(matches!(kv.follow_key::<Limits>("limits").await, Err(Problem::Invalid { .. })));

    kv.delete(KeyRange::key("limits")).await.unwrap();
    until_problem(&limits, |it| it.as_ref() == Some(&missing)).await;
    assert_eq!(limits.get().requests, 1);
    assert_eq!(*timeout(SOON, optional.changed()).await.unwrap(), None);

    kv.put("limits", "{\"requests\": 2}").await.unwrap();
    assert_eq!(timeout(SOON, limits.changed()).await.unwrap().requests, 2);
    until_problem(&limits, |it| it.is_none()).await;
}

#[tokio::test]
async fn a_silent_server_is_reported_until_it_is_back() {
    let site = Site::start().await;
    let kv = site.relayed().deadline(SOON).build().unwrap().kv;
    let value = kv.follow_key::<Option<u8>>("k").await.unwrap();
    let mut updates = kv.follow(KeyRange::key("k")).await.unwrap();
    listed(&mut updates).await;

    site.relay.hold(true);
    until_problem(&value, |it| matches!(it, Some(Problem::Read(Error::Unreachable(_))))).await;
    assert!(matches!(next(&mut updates).await, Update::Interrupted(Error::Unreachable(_))));
    site.relay.hold(false);
    until_problem(&value, |it| it.is_none()).await;
    assert!(matches!(next(&mut updates).await, Update::Changed { changes, .. } if changes.is_empty()));
}

#[tokio::test]
async fn a_stale_client_starts_without_a_leader_and_says_so() {
    let registry = local("").await;
    let api = LocalApi::serve(registry.clone());
    let client = client(api.address());
    client.kv.put("k", "1").await.unwrap();
    registry.set_leaderless(true);
    let refused = client.within(Duration::from_millis(200)).kv.follow_key::<u8>("k").await;
    assert!(matches!(refused, Err(Problem::Read(_))));

    let mut value = client.within(Duration::from_secs(4)).stale().kv.follow_key::<u8>("k").await.unwrap();
    assert!(matches!((*value.get(), value.problem()), (1, Some(Problem::Read(_)))));
    registry.set_leaderless(false);
    client.kv.put("k", "2").await.unwrap();
    assert_eq!(*timeout(SOON, value.changed()).await.unwrap(), 2);
    until_problem(&value, |it| it.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_may_not_be_read_are_not_taken_for_absent() {
    const TOKEN: &str = "99999999-2222-4333-8444-555555555555";
    const ALL: &str = r#"key_prefix "app/" { policy = "read" }"#;
    let server = tokio::task::block_in_place(SpineProcess::governed);
    let secret = tokio::task::block_in_place(|| server.bootstrap());
    let connect = |token| Client::builder(&server.grpc_addr().to_string()).deadline(SOON).token(token);
    let (admin, reader) = (connect(secret).build().unwrap(), connect(TOKEN).build().unwrap());
    let permit = async |rules: &str| {
        let policy = AccessPolicy { name: "app".into(), rules: rules.into(), ..AccessPolicy::default() };
        admin.objects().write(policy).await.unwrap();
    };
    permit(ALL).await;
    let token = format!(r#"{{"SecretID":"{TOKEN}","Policies":[{{"Name":"app"}}]}}"#);
    tokio::task::block_in_place(|| server.put(&format!("/v1/acl/token?token={secret}"), &token));
    admin.kv.put("app/hidden", "1").await.unwrap();
    let follow = async || reader.kv.follow_prefix::<BTreeMap<String, u8>>("app/").await;
    let mut value = follow().await.unwrap();
    let mut updates = reader.kv.follow(KeyRange::prefix("app/")).await.unwrap();
    listed(&mut updates).await;

    permit(&format!(r#"{ALL} key "app/hidden" {{ policy = "deny" }}"#)).await;
    admin.kv.put("app/hidden", "2").await.unwrap();
    until_problem(&value, |it| matches!(it, Some(Problem::Read(Error::Refused(_))))).await;
    assert!(matches!(timeout(SOON, updates.next()).await, Ok(Err(Error::Refused(_)))));
    assert!(matches!(follow().await, Err(Problem::Read(Error::Refused(_)))));
    assert_eq!(value.get()["hidden"], 1);

    permit(ALL).await;
    assert_eq!(timeout(SOON, value.changed()).await.unwrap()["hidden"], 2);
    let mut good = updates.filter_map(async |update| update.ok()).boxed();
    assert!(matches!(timeout(SOON, good.next()).await, Ok(Some(Update::Listed(_)))));
}

#[test]
fn a_handle_outlives_its_runtime_and_its_task_ends_with_the_last_one() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let site = runtime().block_on(Site::start());
    let kv = &site.direct.kv;
    let in_parser = Arc::new(());
    let held = Arc::downgrade(&in_parser);
    let parse = move |value: Option<&[u8]>| {
        let _ = &in_parser;
        Ok::<_, String>(value.map(<[u8]>::len))
    };
    let mut length = runtime().block_on(kv.follow_key_with("k", parse)).unwrap().clone();
    block_on(kv.put("k", "abc")).unwrap();
    spine_tests::wait::until_true("the value changes", SOON, || *length.get() == Some(3));
    assert_eq!(*block_on(length.changed()), Some(3));
    drop(length);
    spine_tests::wait::until_true("the task ends", SOON, || held.strong_count() == 0);
}

#[tokio::test]
async fn a_followed_secret_yields_its_own_versions_and_its_deletion() {
    let server = SpineProcess::dev();
    let client = client(server.grpc_addr());
    let mut updates = client.secrets.follow("app/db");
    let mut next =
        async || timeout(SOON, updates.next()).await.unwrap().unwrap().map(|it| (it.version, it.value));
    assert_eq!(next().await, None);
    for (version, value) in [(1, "first"), (2, "second")] {
        client.secrets.put("app/other", "unwatched").await.unwrap();
        client.secrets.put("app/db", value).await.unwrap();
        assert_eq!(next().await, Some((version, value.into())));
    }
    client.secrets.delete("app/db").await.unwrap();
    assert_eq!(next().await, None);
}
