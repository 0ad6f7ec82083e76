//! Clients, guards and leases in several runtimes, in idle ones, and without any.

use std::time::{Duration, Instant};

use futures::executor::block_on;
use spine_client::{Client, Error, LeaseLost, Topic};
use spine_tests::wait::until_true;
use tokio::runtime::{Builder, Runtime};

use super::relayed::{SOON, Site};

/// Runtime that only runs within its `block_on`.
fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn a_client_outlives_runtimes_and_needs_none() {
    let site = runtime().block_on(Site::start());
    let client = Client::builder(&site.address().to_string()).follow_members(true).build().unwrap();
    let idle = runtime();
    let mut watch = idle.block_on(client.watch.topics([Topic::key("k")]).start()).unwrap();
    for value in 0..8 {
        runtime().block_on(client.kv.put("k", value.to_string())).unwrap();
    }
    assert_eq!(block_on(client.kv.get("k")).unwrap().unwrap().version, 8);

    let began = Instant::now();
    assert!(!block_on(watch.next()).unwrap().events.is_empty());
    assert!(began.elapsed() < Duration::from_secs(10), "it has waited for the idle runtime");

    let refused = block_on(client.lock("job").acquire());
    assert!(matches!(&refused, Err(Error::Config(why)) if why.contains("runtime")), "{refused:?}");
    assert!(matches!(block_on(client.resolver("web").start()), Err(Error::Config(_))));
}

#[test]
fn a_holder_whose_runtime_stands_still_loses_its_lock_and_is_told() {
    let site = runtime().block_on(Site::start());
    let idle = runtime();
    let guard = idle.block_on(site.direct.lock("job").ttl(Duration::from_secs(2)).acquire()).unwrap();
    let told = std::thread::spawn(move || (block_on(guard.lost()), block_on(guard.lease().lost())));
    until_true("the holder is told", SOON, || told.is_finished());
    assert_eq!(told.join().unwrap(), (LeaseLost::Unsure, LeaseLost::Unsure));
}

#[test]
fn a_guard_is_released_wherever_it_is_dropped() {
    let site = runtime().block_on(Site::start());
    let idle = runtime();
    let lease = idle.block_on(site.direct.lease.grant(SOON * 10)).unwrap();
    let is_free = || block_on(site.fence()).is_none();
    for lock in [site.direct.lock("job").ttl(SOON * 10), site.direct.lock("job").lease(&lease)] {
        drop(runtime().block_on(lock.clone().acquire()).unwrap());
        until_true("a drop after the end of the runtime releases the lock", SOON, is_free);
        idle.block_on(async { drop(lock.acquire().await.unwrap()) });
        until_true("a drop in a runtime that stops running releases the lock", SOON, is_free);
    }
}
