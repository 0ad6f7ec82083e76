//! Locks and leases whose calls are cancelled, slow or unanswered.

use std::time::Duration;

use futures::FutureExt;
use spine_client::{Client, LeaseLost};
use spine_fixtures::wait::until_true;
use spine_testbed::relay::Relay;
use tokio::{runtime::Builder, task::spawn_blocking, time::timeout};

use super::relayed::{SOON, Site};

/// Time to live with which no lease expires during a test.
const LONG: Duration = Duration::from_mins(10);
/// Shortest time to live.
const SHORT: Duration = Duration::from_secs(2);

async fn leases(site: &Site) -> usize {
    site.direct.lease.list().await.unwrap().len()
}

#[tokio::test]
async fn a_cancelled_release_goes_on_although_the_lease_has_a_clone() {
    let site = Site::start().await;
    let guard = site.direct.lock("job").ttl(LONG).acquire().await.unwrap();
    let _clone = guard.lease().clone();
    assert!(guard.release().now_or_never().is_none());
    until_true("the lock is free", SOON, async || site.fence().await.is_none()).await;

    let lease = site.direct.lease.grant(LONG).await.unwrap();
    assert!(lease.clone().revoke().now_or_never().is_none());
    until_true("the lease ends", SOON, async || leases(&site).await == 0).await;
}

#[tokio::test]
async fn a_cancelled_grant_leaves_no_lease() {
    let site = Site::start().await;
    let client = site.relayed().deadline(SOON).build().unwrap();
    client.kv.get("connected").await.unwrap();
    let mut grant = Box::pin(client.lease.grant(LONG));
    site.relay.hold(true);
    assert!(timeout(Duration::from_millis(100), &mut grant).await.is_err());
    site.relay.hold(false);
    until_true("it is granted", SOON, async || leases(&site).await == 1).await;
    drop(grant);
    until_true("it is revoked", SOON, async || leases(&site).await == 0).await;
}

#[tokio::test]
async fn a_grant_that_takes_longer_than_the_time_to_live_returns_a_held_lease() {
    let site = Site::start().await;
    let client = site.relayed().deadline(SOON).build().unwrap();
    site.relay.hold(true);
    let mut grant = Box::pin(client.lease.grant(SHORT));
    assert!(timeout(SHORT, &mut grant).await.is_err());
    site.relay.hold(false);
    assert_eq!(grant.await.unwrap().is_lost(), None);
}

#[tokio::test]
async fn a_guard_that_is_unsure_of_its_lease_releases_the_lock() {
    let site = Site::start().await;
    let client = site.direct.clone();
    // The renewals end with their runtime.
    let take = move || {
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let lease = client.lease.grant(SHORT).await.unwrap();
            (client.lock("job").lease(&lease).acquire().await.unwrap(), lease)
        })
    };
    let (guard, lease) = spawn_blocking(take).await.unwrap();
    // The cluster keeps a lease longer than its holder knows, for example after an election.
    let extend = async || drop(site.direct.lease.renew(lease.id()).await);
    until_true("the lease is lost", SOON, async || {
        extend().await;
        lease.is_lost() == Some(LeaseLost::Unsure)
    })
    .await;
    drop(guard);
    until_true("the lock is free", SOON, async || {
        extend().await;
        site.fence().await.is_none()
    })
    .await;
}

#[tokio::test]
async fn a_waiter_gets_the_lock_although_its_server_hangs() {
    let site = Site::start().await;
    let other = Relay::start(site.address()).unwrap();
    let client = Client::connect(&format!("{},{}", site.relay.address(), other.address())).unwrap();
    // The client stays with the server that answers, so the second round hits the one that it uses.
    for hung in [&site.relay, &other] {
        let first = site.direct.lock("job").ttl(LONG).acquire().await.unwrap();
        let mut waiter = tokio::spawn(client.lock("job").ttl(LONG).acquire());
        let waiting = async || site.direct.lock("job").holder().await.unwrap().waiting;
        until_true("it has a place", SOON, async || waiting().await == 1).await;
        assert!(timeout(Duration::from_millis(200), &mut waiter).await.is_err());
        hung.hold(true);
        first.release().await.unwrap();
        // A silent connection is closed after 15 s.
        let guard = timeout(Duration::from_secs(10), waiter).await.unwrap().unwrap().unwrap();
        guard.release().await.unwrap();
        hung.hold(false);
    }
}

#[tokio::test]
async fn an_observer_with_a_timeout_of_its_own_leaves_a_hung_server() {
    let site = Site::start().await;
    let other = Relay::start(site.address()).unwrap();
    let client = Client::connect(&format!("{},{}", site.relay.address(), other.address())).unwrap();
    for hung in [&site.relay, &other] {
        hung.hold(true);
        let observe = async || timeout(SHORT / 4, client.election("job").observe().next()).await;
        until_true("it reads the leader", Duration::from_secs(10), async || observe().await.is_ok()).await;
        hung.hold(false);
    }
}
