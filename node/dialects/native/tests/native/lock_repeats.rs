//! Tests of repeated calls for a lock while earlier ones are still ending. No call may release a place that
//! another one has reported.

use std::time::Duration;

use bytes::Bytes;
use spine_proto::v1;
use spine_registry::{Error, Registry};
use tokio::time::timeout;

use super::{
    lock::{acquire, begin, lease, parked, places, release},
    served::{TestServer, prefix},
};

const SOON: Duration = Duration::from_secs(30);

/// Waits until all background releases of earlier calls are complete.
async fn settled(served: &TestServer) {
    let settled = async {
        let mut quiet = 0;
        let mut index = 0;
        while quiet < 50 {
            tokio::task::yield_now().await;
            let now = served.registry.hub().newest().index().0;
            quiet = if now == index { quiet + 1 } else { 0 };
            index = now;
        }
    };
    timeout(SOON, settled).await.expect("it ends");
}

async fn holder(served: &TestServer) -> Option<Bytes> {
    let asked = v1::LockHolderRequest { name: "job".into(), consistency: 0 };
    let told = served.lock().holder(asked).await.unwrap().into_inner();
    told.holder.map(|place| place.lease)
}

/// Ends a lease.
async fn revoke(served: &TestServer, lease: &Bytes) {
    let request = v1::LeaseRevokeRequest { id: lease.clone() };
    served.lease().revoke(request).await.unwrap();
}

#[tokio::test]
async fn a_failed_repetition_does_not_release_the_lock() {
    for error in [Error::NoLeader, Error::Unknown("no answer".into()), Error::Deadline("waiting".into())] {
        let served = TestServer::start().await;
        let mut lock = served.lock();
        let lease = lease(&served).await;
        let held = lock.acquire(acquire(&lease, 0)).await.unwrap().into_inner();
        // The next proposal fails in this way, and the one after it succeeds.
        served.registry.fail_once_with(error.clone());
        lock.acquire(acquire(&lease, 0)).await.unwrap_err();
        settled(&served).await;
        assert_eq!(holder(&served).await, Some(lease.clone()), "{error:?}");
        // The read that confirms the lock fails in the same way.
        served.registry.fail_view_once_with(error.clone());
        lock.acquire(acquire(&lease, 0)).await.unwrap_err();
        settled(&served).await;
        assert_eq!(holder(&served).await, Some(lease.clone()), "{error:?}");
        let again = lock.acquire(acquire(&lease, 0)).await.unwrap().into_inner();
        let fence = |answer: &v1::LockAcquireResponse| answer.place.as_ref().unwrap().fence;
        assert_eq!(fence(&again), fence(&held));
    }
}

#[tokio::test]
async fn a_failed_call_releases_the_place_that_it_created() {
    let served = TestServer::start().await;
    let lease = lease(&served).await;
    served.registry.fail_view_once_with(Error::NoLeader);
    served.lock().acquire(acquire(&lease, 0)).await.unwrap_err();
    let gone = async {
        while places(&served).await != 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(SOON, gone).await.expect("the place is given back");
}

#[tokio::test]
async fn a_delayed_release_does_not_affect_the_next_call() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let (first, second) = (lease(&served).await, lease(&served).await);
    lock.acquire(acquire(&first, 0)).await.unwrap();
    // The call is cancelled, and the release of its place is in progress.
    let begun = begin(&served, acquire(&second, 60_000));
    parked(&served, 1).await;
    served.registry.hold_deletions(true);
    begun.abort();
    timeout(SOON, served.registry.deletions_held(1)).await.expect("a deletion is on its way");
    // The client calls again immediately and gets the lock.
    let next = begin(&served, acquire(&second, 60_000));
    parked(&served, 1).await;
    revoke(&served, &first).await;
    let held = timeout(SOON, next).await.unwrap().unwrap().unwrap();
    assert!(held.acquired);
    served.registry.hold_deletions(false);
    settled(&served).await;
    assert_eq!(holder(&served).await, Some(second));
}

#[tokio::test]
async fn a_call_that_gives_up_does_not_affect_one_that_holds_the_lock() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let (first, second) = (lease(&served).await, lease(&served).await);
    lock.acquire(acquire(&first, 0)).await.unwrap();
    let patient = begin(&served, acquire(&second, 60_000));
    parked(&served, 1).await;
    // A second call for the same place gives up, and its release is in progress.
    served.registry.hold_deletions(true);
    let gives_up = begin(&served, acquire(&second, 0));
    timeout(SOON, served.registry.deletions_held(1)).await.expect("a deletion is on its way");
    revoke(&served, &first).await;
    let held = timeout(SOON, patient).await.unwrap().unwrap().unwrap();
    assert!(held.acquired);
    served.registry.hold_deletions(false);
    let gave_up = timeout(SOON, gives_up).await.unwrap().unwrap().unwrap_err();
    assert_eq!(gave_up.code(), tonic::Code::Unknown, "its lease holds the lock");
    settled(&served).await;
    assert_eq!(holder(&served).await, Some(second));
}

#[tokio::test]
async fn a_waiting_call_notices_that_its_place_was_released() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let (first, second) = (lease(&served).await, lease(&served).await);
    lock.acquire(acquire(&first, 0)).await.unwrap();
    let waiting = begin(&served, acquire(&second, 60_000));
    parked(&served, 1).await;
    assert!(lock.release(release(&second)).await.unwrap().into_inner().found);
    let told = timeout(SOON, waiting).await.unwrap().unwrap().unwrap();
    assert_eq!((told.acquired, told.place), (false, None));
}

#[tokio::test]
async fn a_release_with_a_fencing_number_only_releases_that_place() {
    let served = TestServer::start().await;
    let mut lock = served.lock();
    let lease = lease(&served).await;
    let fence = |answer: v1::LockAcquireResponse| answer.place.unwrap().fence;
    let old = fence(lock.acquire(acquire(&lease, 0)).await.unwrap().into_inner());
    let of_old = v1::LockReleaseRequest { fence: old, ..release(&lease) };
    assert!(lock.release(of_old.clone()).await.unwrap().into_inner().found);
    let new = fence(lock.acquire(acquire(&lease, 0)).await.unwrap().into_inner());
    assert!(new > old);
    assert!(!lock.release(of_old).await.unwrap().into_inner().found);
    assert_eq!(holder(&served).await, Some(lease));
}

#[tokio::test]
async fn a_repeated_lock_request_keeps_the_value_of_an_election() {
    let served = TestServer::start().await;
    let lease = lease(&served).await;
    let campaign = v1::CampaignRequest {
        name: "job".into(),
        lease: lease.clone(),
        value: "n1".into(),
        ..v1::CampaignRequest::default()
    };
    served.election().campaign(campaign).await.unwrap();
    let again = served.lock().acquire(acquire(&lease, 0)).await.unwrap().into_inner();
    assert_eq!(again.place.unwrap().value, "n1");
    let range = v1::CountRequest { range: Some(prefix("job/")), consistency: 0 };
    assert_eq!(served.kv().count(range).await.unwrap().into_inner().count, 1);
}
