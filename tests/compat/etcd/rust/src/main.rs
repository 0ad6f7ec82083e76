//! Checks of the crate `etcd-client`. `tests/tests/etcd_compat/program.rs` describes the output.

use std::time::Duration;

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, Error, EventType,
    GetOptions, KeyValue, LeaseTimeToLiveOptions, LockOptions, Permission, ProclaimOptions, PutOptions,
    ResignOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse, WatchOptions, WatchResponse,
    WatchStream,
};
use tokio::time::{interval, timeout};

type Result<T = ()> = std::result::Result<T, Error>;

/// Time limit of a check.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a condition is tested.
const POLL: Duration = Duration::from_millis(20);

fn main() {
    let (_, pinned) = include_str!("../Cargo.toml")
        .split_once("etcd-client = \"=")
        .unwrap();
    println!("version Rust etcd-client {}", pinned.split('"').next().unwrap());
    let mut servers = endpoints();
    check("keys", &servers, keys);
    check("transactions", &servers, transactions);
    check("watches", &servers, watches);
    check("compaction", &servers[..1], compaction);
    check("leases", &servers, leases);
    check("members", &servers, members);
    check("maintenance", &servers, maintenance);
    if servers.len() > 1 {
        check("failover", &servers, failover);
        servers.remove(0);
    }
    check("locks", &servers, locks);
    check("elections", &servers, elections);
    check("auth", &servers, auth);
}

fn endpoints() -> Vec<String> {
    std::env::args()
        .skip(1)
        .map(|endpoint| format!("http://{endpoint}"))
        .collect()
}

fn check<F: Future<Output = Result> + Send + 'static>(name: &str, servers: &[String], run: fn(Client) -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(Client::connect(servers, None)).unwrap();
    match runtime.block_on(async { timeout(TIMEOUT, tokio::spawn(run(client))).await }) {
        Ok(Ok(Ok(()))) => println!("ok {name}"),
        failure => println!("FAIL {name} {failure:?}"),
    }
}

async fn keys(mut client: Client) -> Result {
    let first = put(&mut client, "k/a", "1").await?;
    put(&mut client, "k/b", "2").await?;
    let replaced = client
        .put("k/a", "3", Some(PutOptions::new().with_prev_key()))
        .await?;
    assert_eq!(replaced.prev_key().unwrap().mod_revision(), first);
    let lowest = GetOptions::new()
        .with_prefix()
        .with_sort(SortTarget::Value, SortOrder::Ascend);
    let page = client.get("k/", Some(lowest.with_limit(1))).await?;
    assert_eq!(
        (pairs(page.kvs()).as_str(), page.more(), page.count()),
        ("k/b=2", true, 2)
    );
    let all = DeleteOptions::new().with_prefix().with_prev_key();
    assert_eq!(
        pairs(client.delete("k/", Some(all)).await?.prev_kvs()),
        "k/a=3 k/b=2"
    );
    let past = GetOptions::new().with_all_keys().with_revision(first);
    assert_eq!(pairs(client.get("", Some(past)).await?.kvs()), "k/a=1");
    Ok(())
}

async fn transactions(mut client: Client) -> Result {
    assert!(client.txn(create("t/a", 0)).await?.succeeded());
    assert!(!client.txn(create("t/a", 0)).await?.succeeded());
    let read = TxnOp::get("t/", Some(GetOptions::new().with_prefix()));
    let nested = Txn::new().and_then([TxnOp::txn(create("t/b", 0)), read]);
    match &client.txn(nested).await?.op_responses()[..] {
        [TxnOpResponse::Txn(_), TxnOpResponse::Get(read)] => assert_eq!(pairs(read.kvs()), "t/a=v t/b=v"),
        other => panic!("{other:?}"),
    }
    Ok(())
}

async fn watches(mut client: Client) -> Result {
    let mut stream = watch(
        &mut client,
        "w/",
        WatchOptions::new().with_prev_key().with_watch_id(7),
    )
    .await?;
    let revision = put(&mut client, "w/a", "1").await?;
    assert_eq!(pairs(&changed(&next(&mut stream).await?)), "w/a=1");
    client.delete("w/a", None).await?;
    let deleted = next(&mut stream).await?.events()[0].clone();
    assert_eq!(deleted.event_type(), EventType::Delete);
    assert_eq!(deleted.prev_kv().unwrap().value(), b"1");
    stream.request_progress().await?;
    let notice = next(&mut stream).await?;
    assert_eq!(
        (notice.watch_id(), notice.header().unwrap().revision()),
        (-1, revision + 1)
    );
    stream.cancel(7).await?;
    let end = next(&mut stream).await?;
    assert_eq!((end.watch_id(), end.canceled()), (7, true));
    Ok(())
}

async fn compaction(mut client: Client) -> Result {
    let revision = put(&mut client, "c", "1").await?;
    client.compact(revision, None).await?;
    fails(
        client.compact(revision, None).await,
        "etcdserver: mvcc: required revision has been compacted",
    );
    let mut stream = watch(&mut client, "c", WatchOptions::new().with_start_revision(2)).await?;
    let end = next(&mut stream).await?;
    assert_eq!((end.canceled(), end.compact_revision()), (true, revision));
    Ok(())
}

async fn leases(mut client: Client) -> Result {
    let lease = grant(&mut client, 100).await?;
    client.txn(create("l", lease)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 100);
    let with_keys = Some(LeaseTimeToLiveOptions::new().with_keys());
    assert_eq!(client.lease_time_to_live(lease, with_keys).await?.keys(), [b"l"]);
    assert_eq!(client.leases().await?.leases()[0].id(), lease);
    client.lease_revoke(lease).await?;
    let short = grant(&mut client, 2).await?;
    assert!(client.txn(create("l", short)).await?.succeeded());
    await_count(&mut client, "l", 0).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 0);
    Ok(())
}

async fn members(mut client: Client) -> Result {
    let (list, leader) = (client.member_list().await?, client.status().await?.leader());
    let mut members = list.members().to_vec();
    members.sort_by_key(|member| member.name().to_owned());
    let urls: Vec<_> = members
        .iter()
        .flat_map(|member| member.client_urls().to_vec())
        .collect();
    assert_eq!(urls, endpoints());
    assert!(members.iter().any(|member| member.id() == leader));
    fails(client.member_promote(1).await, "etcdserver: member not found");
    Ok(())
}

async fn maintenance(mut client: Client) -> Result {
    assert!(
        client
            .alarm(AlarmAction::Get, AlarmType::None, None)
            .await?
            .alarms()
            .is_empty()
    );
    client.defragment().await?;
    assert_ne!(client.hash_kv(0).await?.hash(), 0);
    let (mut snapshot, mut last) = (client.snapshot().await?, None);
    while let Some(chunk) = snapshot.message().await? {
        last = Some((chunk.remaining_bytes(), chunk.blob().len()));
    }
    assert_eq!(last, Some((0, 32)));
    Ok(())
}

async fn failover(mut client: Client) -> Result {
    let mut leader = Client::connect(&endpoints()[..1], None).await?;
    let lease = grant(&mut leader, 100).await?;
    let mut broken = watch(&mut leader, "f/", WatchOptions::new()).await?;
    for at in 0..60 {
        if at == 20 {
            println!("request kill");
        } else if at == 40 {
            std::io::stdin().read_line(&mut String::new())?;
        }
        let mut poll = interval(POLL);
        while client.txn(create(&format!("f/{at:02}"), lease)).await.is_err() {
            poll.tick().await;
        }
    }
    let mut seen = Vec::new();
    while let Ok(Some(response)) = broken.message().await {
        seen.extend(changed(&response));
    }
    client.remove_endpoint(&endpoints()[0]).await?;
    let behind = WatchOptions::new().with_start_revision(seen.last().unwrap().mod_revision() + 1);
    let mut resumed = watch(&mut client, "f/", behind).await?;
    while seen.len() < 60 {
        seen.extend(changed(&next(&mut resumed).await?));
    }
    assert_eq!(pairs(&seen), pairs(&list(&mut client, "f/").await?));
    Ok(())
}

async fn locks(mut client: Client) -> Result {
    // Without a lease, the server grants one.
    let held = client.lock("mutex", None).await?;
    let granted = list(&mut client, "mutex/").await?[0].lease();
    assert_eq!(client.lease_time_to_live(granted, None).await?.granted_ttl(), 60);
    let (lease, mut other) = (grant(&mut client, 100).await?, client.clone());
    let options = Some(LockOptions::new().with_lease(lease));
    let waiting = tokio::spawn(async move { other.lock("mutex", options).await });
    await_count(&mut client, "mutex/", 2).await?;
    assert!(!waiting.is_finished());
    client.unlock(held.key()).await?;
    assert_eq!(
        waiting.await.unwrap()?.key(),
        format!("mutex/{lease:x}").as_bytes()
    );
    Ok(())
}

async fn elections(mut client: Client) -> Result {
    let leases = [grant(&mut client, 100).await?, grant(&mut client, 100).await?];
    let first = client
        .campaign("office", "first", leases[0])
        .await?
        .take_leader()
        .unwrap();
    let mut observer = client.observe("office").await?;
    let mut observed = async || observer.message().await.unwrap().unwrap().take_kv().unwrap();
    assert_eq!(observed().await.create_revision(), first.rev());
    let mut other = client.clone();
    let waiting = tokio::spawn(async move { other.campaign("office", "second", leases[1]).await });
    client
        .proclaim("still first", Some(ProclaimOptions::new().with_leader(first)))
        .await?;
    assert_eq!(observed().await.value(), b"still first");
    assert!(!waiting.is_finished());
    client.lease_revoke(leases[0]).await?;
    let second = waiting.await.unwrap()?.take_leader().unwrap();
    assert_eq!(observed().await.key(), second.key());
    client
        .resign(Some(ResignOptions::new().with_leader(second)))
        .await?;
    fails(client.leader("office").await, "election: no leader");
    Ok(())
}

async fn auth(mut client: Client) -> Result {
    for name in ["root", "app"] {
        client.user_add(name, "secret", None).await?;
        client.role_add(name).await?;
        client.user_grant_role(name, name).await?;
    }
    client
        .role_grant_permission("app", Permission::read_write("app/").with_prefix())
        .await?;
    client.auth_enable().await?;
    let (mut root, mut app) = (login("root").await?, login("app").await?);
    fails(client.get("app/a", None).await, "etcdserver: user name is empty");
    put(&mut app, "app/a", "1").await?;
    let held = app.lock("app/mutex", None).await?;
    app.unlock(held.key()).await?;
    fails(app.lock("other", None).await, "etcdserver: permission denied");
    assert!(root.role_get("app").await?.permissions()[0].is_prefix());
    root.role_delete("app").await?;
    assert!(root.user_get("app").await?.roles().is_empty());
    fails(app.get("app/a", None).await, "etcdserver: permission denied");
    root.auth_disable().await?;
    assert_eq!(pairs(&list(&mut client, "app/").await?), "app/a=1");
    Ok(())
}

async fn login(user: &str) -> Result<Client> {
    let options = ConnectOptions::new().with_user(user, "secret");
    Client::connect([endpoints().pop().unwrap()], Some(options)).await
}

/// Transaction that puts a key unless it exists.
fn create(key: &str, lease: i64) -> Txn {
    let put = TxnOp::put(key, "v", Some(PutOptions::new().with_lease(lease)));
    Txn::new()
        .when([Compare::version(key, CompareOp::Equal, 0)])
        .and_then([put])
}

/// Puts a key, and returns the revision.
async fn put(client: &mut Client, key: &str, value: &str) -> Result<i64> {
    Ok(client.put(key, value, None).await?.header().unwrap().revision())
}

async fn grant(client: &mut Client, seconds: i64) -> Result<i64> {
    Ok(client.lease_grant(seconds, None).await?.id())
}

async fn list(client: &mut Client, prefix: &str) -> Result<Vec<KeyValue>> {
    Ok(client
        .get(prefix, Some(GetOptions::new().with_prefix()))
        .await?
        .take_kvs())
}

async fn await_count(client: &mut Client, prefix: &str, count: usize) -> Result {
    let mut poll = interval(POLL);
    while list(client, prefix).await?.len() != count {
        poll.tick().await;
    }
    Ok(())
}

/// Watches a prefix, and waits for the confirmation.
async fn watch(client: &mut Client, prefix: &str, options: WatchOptions) -> Result<WatchStream> {
    let mut stream = client.watch(prefix, Some(options.with_prefix())).await?;
    assert!(next(&mut stream).await?.created());
    Ok(stream)
}

async fn next(stream: &mut WatchStream) -> Result<WatchResponse> {
    Ok(stream.message().await?.expect("the watch goes on"))
}

fn changed(response: &WatchResponse) -> Vec<KeyValue> {
    response
        .events()
        .iter()
        .map(|event| event.kv().unwrap().clone())
        .collect()
}

/// Formats keys as `a=1 b=2`.
fn pairs(keys: &[KeyValue]) -> String {
    let pair = |key: &KeyValue| format!("{}={}", key.key().escape_ascii(), key.value().escape_ascii());
    keys.iter().map(pair).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn fails<T: std::fmt::Debug>(result: Result<T>, message: &str) {
    match result {
        Err(Error::GRpcStatus(status)) => assert_eq!(status.message(), message),
        other => panic!("got {other:?}, expected {message}"),
    }
}
