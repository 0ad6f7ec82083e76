//! Calls and streams that their caller cancels.

use std::time::Duration;

use futures::FutureExt;
use spine_client::KeyRange;
use tokio::time::timeout;

use crate::{Server, builder, used};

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
