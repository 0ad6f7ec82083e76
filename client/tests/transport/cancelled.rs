//! Calls and streams that their caller cancels.

use std::time::Duration;

use futures::FutureExt;
use spine_client::{KeyRange, Topic};
use tokio::time::timeout;

use crate::{SOON, Server, builder, until, used};

const SHORT: Duration = Duration::from_millis(200);

#[tokio::test]
async fn calls_with_a_timeout_of_their_own_leave_a_hung_server() {
    for (limit, calls_max) in [(SHORT, 3), (SHORT * 4, 1)] {
        let servers = Server::several(3).await;
        let client = builder(&servers).build().unwrap();
        let hung = &servers[used(&client).await];
        hung.pause(true);
        for _ in 0..calls_max {
            let _ = timeout(limit, client.kv.put("k", "v")).await;
        }
        let before = hung.requests();
        used(&client).await;
        assert_eq!(hung.requests(), before, "{limit:?}");
    }
}

#[tokio::test]
async fn a_server_that_answers_is_not_left() {
    let servers = Server::several(3).await;
    let client = builder(&servers).build().unwrap();
    let first = used(&client).await;
    for _ in 0..100 {
        assert!(client.kv.get("k").now_or_never().is_none());
    }
    let mut unanswered = Box::pin(client.kv.count(KeyRange::Key("k".into())));
    timeout(SHORT * 4, &mut unanswered).await.unwrap_err();
    assert_eq!(used(&client).await, first);
    drop(unanswered);
    assert_eq!(used(&client).await, first);
}

#[tokio::test]
async fn a_long_deadline_keeps_no_call_at_a_hung_server() {
    let is_read = async |is_behind_a_write: bool| {
        let servers = Server::several(2).await;
        let client = builder(&servers).deadline(SOON * 10).build().unwrap();
        let hung = &servers[used(&client).await];
        hung.pause(true);
        if is_behind_a_write {
            let mut write = Box::pin(client.kv.put("k", "v"));
            timeout(SHORT * 16, &mut write).await.unwrap_err();
            let before = hung.requests();
            client.kv.put("k", "v").await.unwrap();
            assert_eq!(hung.requests(), before);
        } else {
            client.kv.get("k").await.unwrap();
        }
    };
    timeout(SOON, async { tokio::join!(is_read(false), is_read(true)) }).await.unwrap();
}

#[tokio::test]
async fn cancelled_starts_of_a_watch_leave_a_hung_server() {
    let servers = Server::several(2).await;
    let client = builder(&servers).build().unwrap();
    servers[used(&client).await].pause(true);
    let start = || client.watch.topics([Topic::Everything]).start();
    until("a watch starts", async || timeout(SHORT, start()).await.is_ok()).await;
}

#[tokio::test]
async fn a_watch_whose_waits_are_cancelled_passes_hung_servers() {
    let servers = Server::several(3).await;
    let client = builder(&servers).build().unwrap();
    let watch = client.watch.topics([Topic::Everything]).progress_every(Duration::from_millis(100));
    let mut watch = watch.start().await.unwrap();
    let first = servers.iter().position(|server| server.open_watches() == 1).unwrap();
    // One falls silent in the middle of the stream, and the next doesn't open it.
    let (hung, next, last) = (&servers[first], &servers[(first + 1) % 3], &servers[(first + 2) % 3]);
    hung.pause(true);
    next.pause(true);
    let mut indexes = Vec::new();
    until("the watch goes on", async || {
        indexes.extend(watch.next().now_or_never().map(|batch| batch.unwrap().index));
        last.open_watches() == 1 && indexes.len() >= 20
    })
    .await;
    assert!(indexes.iter().copied().eq(1..=indexes.len() as u64), "{indexes:?}");
    assert!(next.requests() <= 1, "the opening has started anew");
}

/// The responses of these calls are on their way when the calls are cancelled.
#[tokio::test]
async fn many_cancelled_calls_do_not_end_their_connection() {
    let servers = Server::several(1).await;
    let client = builder(&servers).deadline(SOON).build().unwrap();
    let cancelling = async {
        for round in 0..20 {
            servers[0].pause(true);
            let goal = servers[0].requests() + 200;
            let calls = futures::future::join_all((0..200).map(|_| client.kv.get("k")));
            tokio::select! {
                _ = calls => unreachable!("the server is paused"),
                () = async {
                    until("the calls arrive", async || servers[0].requests() >= goal).await;
                    servers[0].pause(false);
                } => {}
            }
            assert_eq!(used(&client).await, 0, "round {round}");
        }
    };
    tokio::select! {
        biased;
        ended = client.kv.delete(KeyRange::Key("k".into())) => panic!("{ended:?}"),
        () = cancelling => {}
    }
}

#[tokio::test]
async fn an_observer_whose_waits_are_cancelled_leaves_a_hung_server() {
    let servers = Server::several(2).await;
    let client = builder(&servers).deadline(SOON * 10).build().unwrap();
    servers[used(&client).await].pause(true);
    let mut observer = client.election("e").observe();
    until("the observer gets an answer", async || timeout(SHORT, observer.next()).await.is_ok()).await;
}

#[tokio::test]
async fn slow_servers_have_half_of_the_deadline() {
    let servers = Server::several(6).await;
    for server in &servers {
        server.delay(Duration::from_millis(5_500));
    }
    let client = builder(&servers).deadline(Duration::from_secs(20)).build().unwrap();
    let (got, watch) = tokio::join!(client.kv.get("k"), client.watch.topics([Topic::Everything]).start());
    assert_eq!((got.err(), watch.err()), (None, None));
}
