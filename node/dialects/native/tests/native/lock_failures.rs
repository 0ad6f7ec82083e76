//! Tests of locks whose waiter fails, whose holder is lost, or whose name has a data key below it.

use std::time::Duration;

use bytes::Bytes;
use spine_core::{
    Rejection, Ttl,
    access::{Reason, Refusal},
};
use spine_proto::v1;
use spine_registry::Error;
use tokio::time::timeout;
use tonic::Status;

use super::{
    lock::{acquire, begin, lease, parked, places, release},
    served::{TestServer, put},
};

const SOON: Duration = Duration::from_secs(30);
/// Code and outcome of an error.
fn verdict(status: &Status) -> [&str; 2] {
    ["spine-code", "spine-outcome"].map(|key| status.metadata().get(key).unwrap().to_str().unwrap())
}

/// Server with a holder of the lock, and the lease of another client.
async fn held() -> (TestServer, Bytes) {
    let served = TestServer::start().await;
    let (holder, other) = (lease(&served).await, lease(&served).await);
    assert!(served.lock().acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    (served, other)
}

/// Lets a waiter time out, and the first attempt to release its place fail.
async fn give_up_with(error: Error) -> (Result<v1::LockAcquireResponse, Status>, u64) {
    let (served, other) = held().await;
    served.registry.fail_deletion_once_with(error);
    let answer = served.lock().acquire(acquire(&other, 1)).await;
    (answer.map(tonic::Response::into_inner), places(&served).await)
}

#[tokio::test]
async fn a_waiter_whose_credential_has_ended_leaves_the_queue() {
    let refusal = Refusal { reason: Reason::NoRule, principal: "".into(), need: None };
    let (answer, places) = give_up_with(Rejection::Forbidden(refusal.into()).into()).await;
    assert_eq!((answer.unwrap().acquired, places), (false, 1));
}

#[tokio::test]
async fn a_waiter_whose_place_could_not_be_released_is_not_told_no() {
    let (answer, places) = give_up_with(Error::NoLeader).await;
    assert_eq!((verdict(&answer.unwrap_err()), places), (["outcome_unknown", "unknown"], 2));
}

#[tokio::test]
async fn a_waiter_at_a_cut_off_server_is_not_told_that_nothing_was_applied() {
    for (keep_place, expected) in [(false, ["outcome_unknown", "unknown"]), (true, ["no_leader", "queued"])] {
        let (served, other) = held().await;
        let waiting = begin(&served, v1::LockAcquireRequest { keep_place, ..acquire(&other, 60_000) });
        parked(&served, 1).await;
        served.registry.fail_with(Error::NoLeader);
        served.registry.set_ready(false);
        let status = timeout(SOON, waiting).await.unwrap().unwrap().unwrap_err();
        assert_eq!((verdict(&status), places(&served).await), (expected, 2));
    }
}

#[tokio::test]
async fn the_place_is_gone_before_a_call_says_that_nothing_was_applied() {
    let served = TestServer::start().await;
    let lease = lease(&served).await;
    served.registry.fail_view_once_with(Error::NoLeader);
    served.registry.hold_deletions(true);
    let failing = begin(&served, acquire(&lease, 0));
    timeout(SOON, served.registry.deletions_held(1)).await.unwrap();
    assert_eq!((places(&served).await, failing.is_finished()), (1, false));
    served.registry.hold_deletions(false);
    let status = timeout(SOON, failing).await.unwrap().unwrap().unwrap_err();
    assert_eq!((verdict(&status), places(&served).await), (["no_leader", "not-applied"], 0));
}

#[tokio::test]
async fn a_data_key_is_named_at_once() {
    let served = TestServer::start().await;
    let (holder, other) = (lease(&served).await, lease(&served).await);
    let mut lock = served.lock();
    lock.acquire(acquire(&holder, 0)).await.unwrap();
    served.kv().put(put("job/last-run", "today")).await.unwrap();
    assert!(lock.acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    lock.release(release(&holder)).await.unwrap();

    let patient = v1::LockAcquireRequest { keep_place: true, ..acquire(&other, 600_000) };
    let refused = timeout(SOON, lock.acquire(patient)).await.unwrap().unwrap_err();
    let leader = served.election().leader(v1::LeaderRequest { name: "job".into(), consistency: 0 }).await;
    for status in [refused, leader.unwrap_err()] {
        assert_eq!(verdict(&status), ["invalid", "not-applied"]);
        assert!(status.message().contains("job/last-run"), "{status}");
    }
    assert_eq!(places(&served).await, 1);
}

/// Grants a lease with a lock delay of 30 s.
async fn delayed_lease(served: &TestServer, ttl_ms: u64, id: Bytes) -> Bytes {
    let request = v1::LeaseGrantRequest { ttl_ms, id, lock_delay_ms: 30_000, ..Default::default() };
    served.lease().grant(request).await.unwrap().into_inner().id
}

#[tokio::test]
async fn the_successor_of_a_lost_holder_waits_for_the_lock_delay() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let lost = delayed_lease(&served, 2_000, Bytes::new()).await;
    let next = delayed_lease(&served, 600_000, Bytes::new()).await;
    assert!(lock.acquire(acquire(&lost, 0)).await.unwrap().into_inner().acquired);
    served.registry.local.advance(Ttl::seconds(2));
    served.registry.local.advance(Ttl::seconds(29));

    let holder = lock.holder(v1::LockHolderRequest { name: "job".into(), consistency: 0 }).await;
    assert_eq!(holder.unwrap().into_inner().holder, None);
    assert_eq!(verdict(&lock.acquire(acquire(&lost, 0)).await.unwrap_err())[0], "unknown_lease");
    delayed_lease(&served, 2_000, lost.clone()).await;
    assert_eq!(verdict(&lock.acquire(acquire(&lost, 0)).await.unwrap_err())[0], "invalid");
    let waiting = begin(&served, acquire(&next, 60_000));
    parked(&served, 1).await;
    served.registry.local.advance(Ttl::seconds(1));
    assert!(timeout(SOON, waiting).await.unwrap().unwrap().unwrap().acquired);

    // A release causes no delay.
    lock.release(release(&next)).await.unwrap();
    served.lease().revoke(v1::LeaseRevokeRequest { id: next }).await.unwrap();
    assert_eq!(places(&served).await, 0);
}

#[tokio::test]
async fn a_refused_call_keeps_only_a_place_that_it_found() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let lease = delayed_lease(&served, 2_000, Bytes::new()).await;
    let keeping = v1::LockAcquireRequest { keep_place: true, ..acquire(&lease, 0) };
    assert!(lock.acquire(keeping.clone()).await.unwrap().into_inner().acquired);
    served.registry.local.advance(Ttl::seconds(2));
    lock.release(release(&lease)).await.unwrap();

    // A lease with the same id enters the queue, and is then refused because of the delay on its key.
    delayed_lease(&served, 600_000, lease.clone()).await;
    let status = lock.acquire(keeping.clone()).await.unwrap_err();
    assert_eq!((verdict(&status), places(&served).await), (["invalid", "not-applied"], 0));

    let key = format!("job/{:x}", u128::from_be_bytes(lease[..].try_into().unwrap()));
    served.kv().put(v1::PutRequest { key: key.into(), lease, ..put("", "") }).await.unwrap();
    let status = lock.acquire(keeping).await.unwrap_err();
    assert_eq!((verdict(&status), places(&served).await), (["invalid", "queued"], 1));
}

#[tokio::test]
async fn a_waiter_causes_no_delay() {
    let served = TestServer::start().await;
    let holder = lease(&served).await;
    assert!(served.lock().acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    let waiter = delayed_lease(&served, 2_000, Bytes::new()).await;
    served.lock().acquire(v1::LockAcquireRequest { keep_place: true, ..acquire(&waiter, 0) }).await.unwrap();
    assert_eq!(places(&served).await, 2);
    served.registry.local.advance(Ttl::seconds(2));
    assert_eq!(places(&served).await, 1);
}
