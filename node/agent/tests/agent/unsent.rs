//! Programs that don't read the responses of their host's agent.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::time::Duration;

use futures::future::join_all;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use spine_agent::limits;
use spine_server::limits::UNREAD_TIME_MAX;

use crate::mock_cluster::{MIB, MockCluster, Transport, let_pass};

async fn arrives_whole(response: Response<Incoming>) -> bool {
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        if frame.is_err() {
            return false;
        }
    }
    true
}

async fn leave_unread(
    cluster: &MockCluster,
    count: usize,
    bytes: usize,
    form: &str,
) -> Vec<Response<Incoming>> {
    join_all((0..count).map(async |number| cluster.get(bytes, &format!("{form}&n={number}")).await.unwrap()))
        .await
}

#[tokio::test(start_paused = true)]
async fn a_program_that_stops_reading_is_cut_off() {
    for bytes in [MIB, 2 * limits::AGENT_KEPT_BYTES_MAX] {
        let cluster = MockCluster::start(Transport::Plain).await;
        let (early, late) = (cluster.get(bytes, "").await.unwrap(), cluster.get(bytes, "").await.unwrap());
        let_pass(UNREAD_TIME_MAX.saturating_sub(Duration::from_secs(1))).await;
        assert!(arrives_whole(early).await);
        let_pass(Duration::from_secs(2)).await;
        assert!(!arrives_whole(late).await);
    }
}

#[tokio::test(start_paused = true)]
async fn responses_beyond_the_room_pass_in_pieces() {
    let bytes = limits::AGENT_KEPT_BYTES_MAX;
    let count = 3 * limits::AGENT_HELD_BYTES_MAX / bytes;
    for form in ["", "chunked"] {
        let cluster = MockCluster::start(Transport::Plain).await;
        let responses = leave_unread(&cluster, count, bytes, form).await;
        let_pass(Duration::from_secs(1)).await;
        assert!(cluster.counts().sent_bytes < limits::AGENT_HELD_BYTES_MAX + count * MIB / 2);
        assert!(join_all(responses.into_iter().map(arrives_whole)).await.iter().all(|is_whole| *is_whole));
    }
}

#[tokio::test(start_paused = true)]
async fn slow_programs_delay_nothing_on_the_shared_connection() {
    let cluster = MockCluster::start(Transport::Multiplexed).await;
    let_pass(Duration::from_secs(5)).await;
    let before = cluster.counts();
    let mut slow = leave_unread(&cluster, 60, 64 * MIB, "").await;
    let_pass(Duration::from_secs(1)).await;
    assert!(cluster.counts().sent_bytes < slow.len() * 3 * limits::AGENT_SHARED_WINDOW_BYTES as usize);
    // Far longer than a server may pause.
    for _ in 0..3 {
        let_pass(UNREAD_TIME_MAX * 2 / 3).await;
        for response in &mut slow {
            for _ in 0..8 {
                response.body_mut().frame().await.unwrap().unwrap();
            }
        }
        assert!(arrives_whole(cluster.get(MIB, "").await.unwrap()).await);
    }
    assert!(cluster.counts().renewals >= before.renewals + 6);
    assert_eq!(cluster.counts().connections, before.connections);
    assert!(arrives_whole(slow.remove(0)).await);

    // Now the agent knows that this response is long.
    cluster.get(64 * MIB, "n=0").await.unwrap();
    assert_eq!(cluster.counts().connections, before.connections + 1);
}

#[tokio::test(start_paused = true)]
async fn programs_are_cut_off_early_if_their_buffers_take_too_much() {
    let cluster = MockCluster::start(Transport::Plain).await;
    // Beside the bytes that are its own, each connection holds a piece of at least this size.
    let count = limits::AGENT_UNSENT_BYTES_MAX / (32 << 10) + 10;
    let mut responses = leave_unread(&cluster, count, 2 * limits::AGENT_KEPT_BYTES_MAX, "").await;
    let_pass(Duration::from_secs(1)).await;
    let mut closed = 0;
    for response in &mut responses {
        for _ in 0..10 {
            if response.body_mut().frame().await.unwrap().is_err() {
                closed += 1;
                break;
            }
        }
    }
    assert!((1..count).contains(&closed), "{closed} of {count}");
}
