//! Tests of locks and elections.

use std::time::Duration;

use bytes::Bytes;
use spine_core::Ttl;
use spine_proto::v1;
use tokio::{task::JoinHandle, time::timeout};
use tonic::{Code, Status};

use super::served::{TestServer, prefix, put};

const SOON: Duration = Duration::from_secs(30);

pub(crate) async fn lease(served: &TestServer) -> Bytes {
    let request = v1::LeaseGrantRequest { ttl_ms: 10_000, ..v1::LeaseGrantRequest::default() };
    served.lease().grant(request).await.unwrap().into_inner().id
}

pub(crate) fn acquire(lease: &Bytes, wait_ms: u64) -> v1::LockAcquireRequest {
    v1::LockAcquireRequest { name: "job".into(), lease: lease.clone(), wait_ms, keep_place: false }
}

pub(crate) fn release(lease: &Bytes) -> v1::LockReleaseRequest {
    v1::LockReleaseRequest { name: "job".into(), lease: lease.clone(), fence: 0 }
}

/// Waits until this many requests wait in the hub.
pub(crate) async fn parked(served: &TestServer, count: usize) {
    use spine_registry::Registry;
    let waiting = async {
        while served.registry.hub().waiting() != count {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, waiting).await.expect("they wait");
}

pub(crate) fn begin(
    served: &TestServer,
    request: v1::LockAcquireRequest,
) -> JoinHandle<Result<v1::LockAcquireResponse, Status>> {
    let mut lock = served.lock();
    tokio::spawn(async move { lock.acquire(request).await.map(tonic::Response::into_inner) })
}

pub(crate) async fn places(served: &TestServer) -> u64 {
    let request = v1::CountRequest { range: Some(prefix("job/")), consistency: 0 };
    served.kv().count(request).await.unwrap().into_inner().count
}

#[tokio::test]
async fn waiters_are_served_in_order_with_increasing_fencing_numbers() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let leases = [lease(&served).await, lease(&served).await, lease(&served).await];
    let first = lock.acquire(acquire(&leases[0], 0)).await.unwrap().into_inner();
    assert!(first.acquired);
    // A repeated call finds that the lock is held.
    let again = lock.acquire(acquire(&leases[0], 0)).await.unwrap().into_inner();
    assert_eq!(again.place, first.place);
    let second = begin(&served, acquire(&leases[1], 60_000));
    parked(&served, 1).await;
    let third = begin(&served, acquire(&leases[2], 60_000));
    parked(&served, 2).await;
    let holder = v1::LockHolderRequest { name: "job".into(), consistency: 0 };
    let told = lock.holder(holder.clone()).await.unwrap().into_inner();
    assert_eq!((told.holder.unwrap().lease, told.waiting), (leases[0].clone(), 2));

    assert!(lock.release(release(&leases[0])).await.unwrap().into_inner().found);
    let second = timeout(SOON, second).await.unwrap().unwrap().unwrap();
    assert!(second.acquired && !third.is_finished());
    // After the holder's lease has ended, the next one holds the lock.
    let revoke = v1::LeaseRevokeRequest { id: leases[1].clone() };
    served.lease().revoke(revoke).await.unwrap();
    let third = timeout(SOON, third).await.unwrap().unwrap().unwrap();
    let fence = |answer: &v1::LockAcquireResponse| answer.place.as_ref().unwrap().fence;
    assert!(third.acquired && fence(&first) < fence(&second) && fence(&second) < fence(&third));
    assert!(lock.release(release(&leases[2])).await.unwrap().into_inner().found);
    assert!(!lock.release(release(&leases[2])).await.unwrap().into_inner().found);
    assert_eq!(lock.holder(holder).await.unwrap().into_inner().holder, None);
}

#[tokio::test]
async fn a_timed_out_or_cancelled_call_releases_its_place() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let (holder, other) = (lease(&served).await, lease(&served).await);
    lock.acquire(acquire(&holder, 0)).await.unwrap();
    let tried = lock.acquire(acquire(&other, 20)).await.unwrap().into_inner();
    assert_eq!((tried.acquired, tried.ahead), (false, 1));
    let alone = async {
        while places(&served).await != 1 {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, alone).await.expect("the place is given back");

    let begun = begin(&served, acquire(&other, 60_000));
    parked(&served, 1).await;
    assert_eq!(places(&served).await, 2);
    begun.abort();
    let alone = async {
        while places(&served).await != 1 {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, alone).await.expect("the place is given back");

    // With `keep_place`, the place is kept.
    let keeping = v1::LockAcquireRequest { keep_place: true, ..acquire(&other, 0) };
    let kept = lock.acquire(keeping.clone()).await.unwrap().into_inner();
    lock.release(release(&holder)).await.unwrap();
    let held = lock.acquire(keeping).await.unwrap().into_inner();
    assert!(held.acquired && held.place == kept.place);
}

#[tokio::test]
async fn a_waiting_call_fails_when_its_lease_ends() {
    let served = TestServer::start().await;
    let (holder, other) = (lease(&served).await, lease(&served).await);
    served.lock().acquire(acquire(&holder, 0)).await.unwrap();
    let begun = begin(&served, acquire(&other, 60_000));
    parked(&served, 1).await;
    let revoke = v1::LeaseRevokeRequest { id: other.clone() };
    served.lease().revoke(revoke).await.unwrap();
    let status = timeout(SOON, begun).await.unwrap().unwrap().unwrap_err();
    assert_eq!(status.metadata().get("spine-code").unwrap(), "unknown_lease");
    let status = served.lock().acquire(acquire(&other, 0)).await.unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
    for name in [Bytes::new(), vec![b'x'; spine_registry::limits::LOCK_NAME_BYTES_MAX + 1].into()] {
        let request = v1::LockAcquireRequest { name, ..acquire(&holder, 0) };
        let status = served.lock().acquire(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn a_lock_with_a_longer_name_is_independent() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let (one, other) = (lease(&served).await, lease(&served).await);
    let deeper = v1::LockAcquireRequest { name: "job/part".into(), ..acquire(&one, 0) };
    assert!(lock.acquire(deeper).await.unwrap().into_inner().acquired);
    assert!(lock.acquire(acquire(&other, 0)).await.unwrap().into_inner().acquired);
}

#[tokio::test]
async fn leaders_are_elected_observed_and_followed() {
    let served = TestServer::start().await;
    let mut election = served.election();
    let (one, other) = (lease(&served).await, lease(&served).await);
    let campaign = |lease: &Bytes, value: &'static str| v1::CampaignRequest {
        name: "job".into(),
        lease: lease.clone(),
        value: value.into(),
        wait_ms: 60_000,
        keep_place: false,
    };
    let observe = v1::ObserveRequest { name: "job".into() };
    let mut observed = election.observe(observe).await.unwrap().into_inner();
    let mut leaders = async || {
        let told = timeout(SOON, observed.message()).await.unwrap().unwrap().unwrap();
        told.leader.map(|leader| leader.value)
    };
    assert_eq!(leaders().await, None);
    let elected = election.campaign(campaign(&one, "n1")).await.unwrap().into_inner();
    assert!(elected.elected);
    assert_eq!(leaders().await.unwrap(), "n1");
    let next = {
        let (mut election, request) = (served.election(), campaign(&other, "n2"));
        tokio::spawn(async move { election.campaign(request).await })
    };
    let proclaim = |lease: &Bytes, fence| v1::ProclaimRequest {
        name: "job".into(),
        lease: lease.clone(),
        fence,
        value: "n1, still".into(),
    };
    let fence = elected.place.unwrap().fence;
    assert!(election.proclaim(proclaim(&one, fence)).await.unwrap().into_inner().leads);
    assert!(!election.proclaim(proclaim(&one, fence + 1)).await.unwrap().into_inner().leads);
    assert_eq!(leaders().await.unwrap(), "n1, still");
    let resign = v1::ResignRequest { name: "job".into(), lease: one.clone(), fence };
    let of_another = v1::ResignRequest { fence: fence + 1, ..resign.clone() };
    assert!(!election.resign(of_another).await.unwrap().into_inner().found);
    assert!(election.resign(resign).await.unwrap().into_inner().found);
    let next = timeout(SOON, next).await.unwrap().unwrap().unwrap().into_inner();
    assert!(next.elected && next.place.unwrap().fence > fence);
    assert!(!election.proclaim(proclaim(&one, fence)).await.unwrap().into_inner().leads);
    assert_eq!(leaders().await.unwrap(), "n2");
    let leader = v1::LeaderRequest { name: "job".into(), consistency: 0 };
    let told = election.leader(leader).await.unwrap().into_inner();
    assert_eq!(told.leader.unwrap().lease, other);
    served.registry.local.advance(Ttl::seconds(11));
    assert_eq!(leaders().await, None);
}

/// Stores this many keys of one lease below a prefix.
async fn fill(served: &TestServer, below: &str, count: usize) {
    let lease = lease(served).await;
    let keys: Vec<_> = (0..count).map(|n| format!("{below}{n:05}")).collect();
    for batch in keys.chunks(128) {
        let then = batch.iter().map(|key| v1::TxnOp {
            op: Some(v1::txn_op::Op::Put(v1::PutRequest {
                key: key.clone().into(),
                lease: lease.clone(),
                ..put("", "")
            })),
        });
        let request = v1::TxnRequest { then: then.collect(), ..v1::TxnRequest::default() };
        served.kv().txn(request).await.unwrap();
    }
}

#[tokio::test]
async fn the_length_of_a_queue_is_limited() {
    use spine_registry::limits::{LOCK_PLACES_MAX, LOCK_PLACES_READ_MAX};
    let served = TestServer::start().await;
    let (holder, late) = (lease(&served).await, lease(&served).await);
    let mut lock = served.lock();
    assert!(lock.acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    // All keys below the name count, even if clients created them directly.
    fill(&served, "job/!", LOCK_PLACES_MAX - 1).await;
    let status = lock.acquire(acquire(&late, 0)).await.unwrap_err();
    assert_eq!(status.metadata().get("spine-code").unwrap(), "too_many");
    assert!(lock.acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    // With more places than the read limit, the holder is not reported.
    let kept = v1::LockAcquireRequest { keep_place: true, ..acquire(&late, 0) };
    lock.release(release(&holder)).await.unwrap();
    assert!(!lock.acquire(kept.clone()).await.unwrap().into_inner().acquired);
    fill(&served, "job/#", LOCK_PLACES_READ_MAX - LOCK_PLACES_MAX + 1).await;
    let status = lock.acquire(kept).await.unwrap_err();
    assert_eq!(status.metadata().get("spine-code").unwrap(), "too_many");
}

#[tokio::test]
async fn deeper_keys_do_not_hide_places() {
    let served = TestServer::start().await;
    let (holder, other) = (lease(&served).await, lease(&served).await);
    let mut lock = served.lock();
    assert!(lock.acquire(acquire(&holder, 0)).await.unwrap().into_inner().acquired);
    fill(&served, "job/!/", spine_registry::limits::LOCK_PLACES_MAX).await;
    let tried = lock.acquire(acquire(&other, 0)).await.unwrap().into_inner();
    assert_eq!((tried.acquired, tried.ahead), (false, 1));
    let asked = v1::LockHolderRequest { name: "job".into(), consistency: 0 };
    let told = lock.holder(asked).await.unwrap().into_inner();
    assert_eq!((told.holder.unwrap().lease, told.waiting), (holder, 0));
}
