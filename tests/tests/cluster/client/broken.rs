//! Verdicts of the client while its connections break at random points, compared with the state: whatever it
//! calls not applied doesn't exist.

use std::time::Duration;

use spine_client::{Client, Error, Topic, proto::event::Change};
use spine_fixtures::wait::until_true;
use tokio::time::timeout;

use super::relayed::{SOON, Site};

const SEEDS: std::ops::Range<u64> = 1..3;

#[tokio::test]
async fn a_write_is_unknown_or_its_verdict_is_true() {
    for (seed, numbered) in SEEDS.flat_map(|seed| [(seed, false), (seed, true)]) {
        let site = Site::start().await;
        site.relay.break_connections(if numbered { 12 } else { 6 }, seed);
        let client = site.relayed().exactly_once(numbered).deadline(SOON).build().unwrap();
        let mut verdicts = Vec::new();
        for key in 0..if numbered { 60 } else { 300 } {
            verdicts.push(client.kv.put(key.to_string(), "v").await);
        }
        let mut unknown_and_stored = 0;
        for (key, verdict) in verdicts.iter().enumerate() {
            let version = site.direct.kv.get(key.to_string()).await.unwrap().map_or(0, |row| row.version);
            let case = format!("seed {seed}, key {key}, version {version}: {verdict:?}");
            match verdict {
                Ok(_) => assert_eq!(version, 1, "{case}"),
                Err(Error::Unknown(_)) if !numbered => unknown_and_stored += version,
                // No server refuses anything, and a numbered write has the time to succeed.
                Err(error) => panic!("{case}: {error}"),
            }
        }
        assert!(numbered || unknown_and_stored > 0, "seed {seed} has lost no response");
    }
}

#[tokio::test]
async fn a_watch_resumes_without_a_gap() {
    for seed in SEEDS {
        let site = Site::start().await;
        let client = site.relayed().build().unwrap();
        let mut watch = client.watch.topics([Topic::prefix("")]).start().await.unwrap();
        site.relay.break_connections(8, seed);
        for key in (0..100).map(|key| key.to_string()) {
            site.direct.kv.put(key.clone(), "v").await.unwrap();
            let mut events = Vec::new();
            while events.is_empty() {
                events = timeout(SOON, watch.next()).await.unwrap().unwrap().events;
            }
            let changes: Vec<_> = events.into_iter().filter_map(|event| event.change).collect();
            assert!(matches!(&changes[..], [Change::Key(one)] if one.key == key), "seed {seed}: {changes:?}");
        }
    }
}

/// With its usual window, HTTP/2's library ends a connection on which so many small messages wait, with
/// a code that gRPC's library calls `ResourceExhausted`.
#[tokio::test]
async fn unread_watches_fail_no_write_and_resume() {
    const PUTS: usize = 2_500;
    let site = Site::start().await;
    let client = Client::builder(&site.address().to_string()).deadline(SOON).build().unwrap();
    let mut watches = Vec::new();
    for _ in 0..8 {
        watches.push(client.watch.topics([Topic::key("k")]).start().await.unwrap());
    }
    for put in 0..PUTS {
        client.kv.put("k", put.to_string()).await.unwrap();
    }
    for watch in &mut watches {
        let mut events = 0;
        while events < PUTS {
            events += timeout(SOON, watch.next()).await.unwrap().unwrap().events.len();
        }
        assert_eq!(events, PUTS);
    }
}

#[tokio::test]
async fn a_call_that_does_not_get_a_lock_leaves_no_place_or_is_unknown() {
    for seed in SEEDS {
        let site = Site::start().await;
        let _held = site.direct.lock("job").ttl(SOON * 10).acquire().await.unwrap();
        let waiting = async || site.direct.lock("job").holder().await.unwrap().waiting;
        let client = site.relayed().build().unwrap();
        let lease = client.lease.grant(SOON * 10).await.unwrap();
        site.relay.break_connections(15, seed);
        let mut refused = 0;
        for round in 0..30 {
            let lock = client.lock("job");
            let lock = if round % 2 == 0 { lock.lease(&lease) } else { lock };
            match lock.try_acquire().await {
                Ok(Some(_)) => panic!("seed {seed}: two holders"),
                Err(Error::Unknown(_)) => {
                    until_true("the place is released", SOON, async || waiting().await == 0).await;
                }
                verdict => {
                    refused += 1;
                    assert_eq!(waiting().await, 0, "seed {seed}, round {round}: {verdict:?}");
                }
            }
        }
        assert!(refused > 0, "seed {seed} has checked nothing");
    }
}

#[tokio::test]
async fn writes_that_may_be_repeated_are_unknown_without_a_response() {
    let site = Site::start().await;
    let client = site.relayed().deadline(Duration::from_millis(300)).build().unwrap();
    let lease = client.within(SOON).lease.grant(SOON).await.unwrap();
    site.relay.hold(true);
    let (granted, renewed, locked) = tokio::join!(
        client.lease.grant(SOON),
        client.lease.renew(lease.id()),
        client.lock("job").lease(&lease).try_acquire()
    );
    for error in [granted.unwrap_err(), renewed.unwrap_err(), locked.unwrap_err()] {
        assert!(!error.is_not_applied(), "{error:?}");
    }
}
