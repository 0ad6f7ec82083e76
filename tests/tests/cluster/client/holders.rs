//! Holders of locks: when they are told of a loss, and when their place is released.

use std::time::{Duration, Instant};

use spine_client::{
    Client, Error, KeyRange, LeaseLost,
    proto::{LockAcquireRequest, lock_client::LockClient},
};
use spine_fixtures::wait::until_true;
use spine_testbed::relay::Relay;
use spine_tests::{cluster::Cluster, spine_process::SpineProcess};
use tokio::time::timeout;

use super::relayed::{SOON, Site};

/// Time to live with which no renewal takes place during a test.
const LONG: Duration = Duration::from_mins(10);

async fn delete_places(client: &Client, name: &str) {
    assert_eq!(client.kv.delete(KeyRange::Prefix(format!("{name}/").into())).await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_with_only_the_rights_of_a_lock_learns_that_its_key_was_deleted() {
    const TOKEN: &str = "99999999-2222-4333-8444-555555555555";
    let server = tokio::task::block_in_place(SpineProcess::governed);
    let policy = r#"{"Name":"job","Rules":"key_prefix \"job/\" { policy = \"write\" }"}"#;
    let token = format!(r#"{{"SecretID":"{TOKEN}","Policies":[{{"Name":"job"}}]}}"#);
    tokio::task::block_in_place(|| {
        let secret = server.bootstrap();
        server.put(&format!("/v1/acl/policy?token={secret}"), policy);
        server.put(&format!("/v1/acl/token?token={secret}"), &token);
    });
    let client = Client::builder(&server.grpc_addr().to_string()).token(TOKEN).build().unwrap();

    // The key is deleted before the holder watches it, or afterwards.
    for pause in [Duration::ZERO, Duration::from_millis(300)] {
        let guard = client.lock("job").ttl(LONG).acquire().await.unwrap();
        assert!(timeout(pause, guard.lost()).await.is_err());
        delete_places(&client, "job").await;
        assert_eq!(timeout(SOON, guard.lost()).await, Ok(LeaseLost::Ended));
        assert_eq!((guard.is_lost(), guard.remaining()), (Some(LeaseLost::Ended), Duration::ZERO));
    }
    let leadership = client.election("job").ttl(LONG).campaign("n1").await.unwrap();
    leadership.proclaim("n1, still").await.unwrap();
    assert!(timeout(Duration::from_millis(300), leadership.lost()).await.is_err());
    delete_places(&client, "job").await;
    assert_eq!(timeout(SOON, leadership.lost()).await, Ok(LeaseLost::Ended));

    let refused = client.lock("other").acquire().await.unwrap_err();
    assert!(matches!(refused, Error::Refused(_)), "{refused:?}");
}

#[tokio::test]
async fn a_holder_that_is_cut_off_is_told_its_margin_before_the_lease_ends() {
    let site = Site::start().await;
    let client = site.relayed().build().unwrap();
    let (ttl, margin) = (Duration::from_secs(20), Duration::from_secs(18));
    let guard = client.lock("job").ttl(ttl).margin(margin).acquire().await.unwrap();
    // The renewals are early enough for the margin.
    assert!(timeout(Duration::from_millis(2500), guard.lost()).await.is_err());
    site.relay.hold(true);
    assert_eq!(timeout(SOON, guard.lost()).await, Ok(LeaseLost::Unsure));
    let remaining = guard.remaining();
    assert!(margin * 3 / 4 < remaining && remaining <= margin, "{remaining:?}");

    site.relay.hold(false);
    until_true("a renewal", SOON, async || guard.remaining() > margin).await;
    assert_eq!(guard.is_lost(), Some(LeaseLost::Unsure), "a holder that was told stays told");

    let refused = client.lock("other").ttl(ttl).margin(ttl).acquire().await;
    assert!(matches!(refused, Err(Error::Config(_))), "{refused:?}");
}

#[tokio::test]
async fn a_holder_learns_of_a_deletion_although_a_server_hangs() {
    let site = Site::start().await;
    let other = Relay::start(site.address()).unwrap();
    let client = Client::connect(&format!("{},{}", site.relay.address(), other.address())).unwrap();
    // The client stays with the server that answers, so the second round hits the one that it uses.
    for hung in [&site.relay, &other] {
        let guard = client.lock("job").ttl(LONG).acquire().await.unwrap();
        assert!(timeout(Duration::from_millis(200), guard.lost()).await.is_err());
        hung.hold(true);
        delete_places(&site.direct, "job").await;
        assert_eq!(timeout(Duration::from_secs(10), guard.lost()).await, Ok(LeaseLost::Ended));
        hung.hold(false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_the_leader_hangs() {
    let place = tempfile::tempdir().unwrap();
    let mut cluster = tokio::task::block_in_place(|| Cluster::start(place.path()));
    // Each client begins at a random server.
    let mut guards = Vec::new();
    for number in 0..8 {
        let client = Client::connect(&cluster.grpc_of_all(0)).unwrap();
        guards.push(client.lock(format!("job{number}")).acquire().await.unwrap());
    }
    tokio::task::block_in_place(|| cluster.pause(cluster.leader()));
    // Without a renewal since now, less than the default time to live is left.
    let ends = Instant::now() + Duration::from_secs(10);
    for guard in &guards {
        let is_renewed = async || Instant::now() + guard.remaining() > ends || guard.is_lost().is_some();
        until_true("a renewal", SOON, is_renewed).await;
        assert_eq!(guard.is_lost(), None);
    }
}

#[tokio::test]
async fn the_last_guard_of_a_place_releases_it() {
    let site = Site::start().await;
    let lock = || site.direct.lock("job");
    let lease = site.direct.lease.grant(LONG).await.unwrap();
    // The first guard has the caller's lease, or one of its own.
    for first in [lock().lease(&lease), lock()] {
        let first = first.acquire().await.unwrap();
        let shared = first.lease().clone();
        let second = lock().lease(&shared).acquire().await.unwrap();
        drop(lock().lease(&shared).acquire().await.unwrap());
        first.release().await.unwrap();
        assert_eq!((site.fence().await, second.is_lost()), (Some(second.fence()), None));
        second.release().await.unwrap();
        assert_eq!(site.fence().await, None);
    }

    // A guard whose key was deleted has no share in the next place.
    let lost = lock().lease(&lease).acquire().await.unwrap();
    delete_places(&site.direct, "job").await;
    lock().lease(&lease).acquire().await.unwrap().release().await.unwrap();
    assert_eq!(site.fence().await, None);
    drop(lost);

    // A clone of a guard's own lease doesn't keep the lock.
    let guard = lock().acquire().await.unwrap();
    let _clone = guard.lease().clone();
    drop(guard);
    until_true("the lock is free", SOON, async || site.fence().await.is_none()).await;
}

#[tokio::test]
async fn a_wait_ends_in_time_without_servers() {
    let site = Site::start().await;
    let lease = site.direct.lease.grant(LONG).await.unwrap();
    let wait = Duration::from_secs(1);
    let gone = spine_tests::spine_process::free_address();
    site.relay.hold(true);
    for (address, is_not_applied) in [(gone, true), (site.relay.address(), false)] {
        let client = Client::builder(&address.to_string()).deadline(wait).build().unwrap();
        let began = Instant::now();
        let error = client.lock("job").lease(&lease).wait(wait).acquire().await.unwrap_err();
        assert!((wait..wait * 4).contains(&began.elapsed()), "{:?}: {error:?}", began.elapsed());
        assert_eq!(error.is_not_applied(), is_not_applied, "{error:?}");
    }
}

#[tokio::test]
async fn a_place_that_a_late_request_creates_is_released() {
    let site = Site::start().await;
    let client = site.relayed().build().unwrap();
    let lease = client.lease.grant(LONG).await.unwrap();
    site.relay.hold(true);
    let acquire = || client.lock("job").lease(&lease).acquire();
    assert!(timeout(Duration::from_millis(100), acquire()).await.is_err());
    site.relay.hold(false);
    // This waits for the release of the first call.
    acquire().await.unwrap().release().await.unwrap();

    let late =
        LockAcquireRequest { name: "job".into(), lease: lease.id().into(), wait_ms: 0, keep_place: true };
    let mut locks = LockClient::connect(format!("http://{}", site.address())).await.unwrap();
    locks.acquire(late).await.unwrap();
    until_true("the lock is free", SOON, async || site.fence().await.is_none()).await;
}
