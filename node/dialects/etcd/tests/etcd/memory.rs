//! Requests and responses at a server with little memory.

use spine_etcd::limits;
use spine_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    v3electionpb::{LeaderRequest, election_client::ElectionClient},
};
use spine_registry::{
    Registry,
    fair::Client,
    limits::MEMORY_WAIT_MAX,
    memory::{MemoryLimit, Reservation, Use},
};
use tonic::Code;

use crate::{
    ranges::{everything, filled},
    server::{TestServer, put, settled},
    watches::Watches,
};

/// Opens a stream with one watcher, of the key `a`.
async fn watch_of_a(server: &TestServer) -> Watches {
    let mut watches = Watches::open(server).await;
    watches.create(pb::WatchCreateRequest { key: "a".into(), ..Default::default() });
    assert!(watches.next().await.unwrap().created);
    watches
}

/// Leaves no room for a use.
fn fill(server: &TestServer, by: Use) -> Reservation {
    let memory = server.local.hub().memory();
    memory.set_limit(MemoryLimit::LEAST);
    memory.count(by, memory.allowance(by) - memory.used(by))
}

#[tokio::test(start_paused = true)]
async fn long_requests_and_responses_are_refused_while_there_is_no_room() {
    let server = filled().await;
    let read = pb::RequestOp { request: Some(Request::RequestRange(everything())) };
    let txn = pb::TxnRequest { success: vec![read], ..Default::default() };
    let codes = async || {
        let (range, txn) = (server.kv().range(everything()).await, server.kv().txn(txn.clone()).await);
        let (long, short) =
            (server.kv().put(put("a", 100_000)).await, server.kv().put(put("a", 10_000)).await);
        [range.err(), txn.err(), long.err(), short.err()].map(|error| error.map_or(Code::Ok, |it| it.code()))
    };
    let taken = (fill(&server, Use::Responses), fill(&server, Use::Bodies));
    let refused = Code::ResourceExhausted;
    assert_eq!(codes().await, [refused, refused, refused, Code::Ok]);
    drop(taken);
    assert_eq!(codes().await, [Code::Ok; 4]);
}

#[tokio::test]
async fn a_range_whose_state_must_go_ends_with_an_error() {
    let server = filled().await;
    let mut stream = server.kv().range_stream(everything()).await.unwrap().into_inner();
    stream.message().await.unwrap().unwrap();
    server.local.hub().memory().evict_readers();
    let error = loop {
        match stream.message().await {
            Ok(piece) => assert_eq!(piece.unwrap().range_response.unwrap().header, None),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::ResourceExhausted);
}

#[tokio::test(start_paused = true)]
async fn a_large_deletion_waits_for_room_and_then_reaches_its_watcher_whole() {
    let server = TestServer::new().await;
    for number in 0..3_000 {
        server.put(format!("{number:04}"), 1).await;
    }
    let mut watches = Watches::open(&server).await;
    let all = pb::WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    watches.create(all.clone());
    assert!(!watches.next().await.unwrap().canceled);
    let taken = (fill(&server, Use::Responses), fill(&server, Use::Watches));
    watches.create(all);
    assert!(watches.next().await.unwrap().cancel_reason.contains("too many requests"));
    let delete = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    server.kv().delete_range(delete).await.unwrap();
    assert_eq!(watches.next().await, None);
    drop(taken);
    assert_eq!(watches.next().await.unwrap().events.len(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_whose_events_get_no_room_is_told_to_read_again_and_the_others_stay() {
    let server = TestServer::new().await;
    let mut watches = Watches::open(&server).await;
    for key in ["long", "short"] {
        watches.create(pb::WatchCreateRequest { key: key.into(), ..Default::default() });
        watches.next().await.unwrap();
    }
    let _taken = fill(&server, Use::Responses);
    let revision = server.put("long", 100_000).await;
    assert_eq!(watches.next().await, None);
    tokio::time::sleep(MEMORY_WAIT_MAX * limits::WATCH_MEMORY_WAITS_MAX).await;
    let ended = watches.next().await.unwrap();
    assert_eq!((ended.watch_id, ended.canceled, ended.compact_revision), (0, true, revision + 1));
    server.put("short", 1).await;
    assert_eq!(watches.next().await.unwrap().watch_id, 1);
}

#[tokio::test(start_paused = true)]
async fn streams_that_do_not_read_lose_their_memory_to_one_that_does() {
    let server = TestServer::new().await;
    server.local.hub().memory().set_limit(MemoryLimit::LEAST);
    let mut stalled = Vec::new();
    for _ in 0..200 {
        stalled.push(watch_of_a(&server).await);
    }
    for _ in 0..3 {
        server.put("a", 500_000).await;
    }
    let mut reading = watch_of_a(&server).await;
    for _ in 0..3 {
        let revision = server.put("a", 500_000).await;
        let response = tokio::time::timeout(60 * limits::STALL_MAX, reading.responses.message()).await;
        let response = response.unwrap().unwrap().unwrap();
        assert_eq!((response.canceled, response.header.unwrap().revision), (false, revision));
    }
    let end = loop {
        match stalled[0].responses.message().await {
            Ok(response) => assert!(!response.unwrap().canceled),
            Err(status) => break status,
        }
    };
    assert_eq!(end.code(), Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn an_observer_waits_for_room_for_a_long_value_and_ends_if_there_is_none() {
    let server = TestServer::new().await;
    server.put("boss/1", 1).await;
    let request = LeaderRequest { name: "boss".into() };
    let mut leaders = ElectionClient::new(server.router.clone()).observe(request).await.unwrap().into_inner();
    let mut next_length = async || {
        let leader = settled(leaders.message()).await?.map_err(|error| error.code());
        Some(leader.map(|leader| leader.unwrap().kv.unwrap().value.len()))
    };
    let taken = fill(&server, Use::Responses);
    assert_eq!(next_length().await, Some(Ok(1)));
    server.put("boss/1", 100_000).await;
    assert_eq!(next_length().await, None);
    drop(taken);
    assert_eq!(next_length().await, Some(Ok(100_000)));

    let _taken = fill(&server, Use::Responses);
    server.put("boss/1", 200_000).await;
    assert_eq!(next_length().await, None);
    tokio::time::advance(MEMORY_WAIT_MAX).await;
    assert_eq!(next_length().await, Some(Err(Code::ResourceExhausted)));
}

#[tokio::test(start_paused = true)]
async fn a_long_event_waits_for_room_among_the_unsent_responses_but_not_for_ever() {
    let server = TestServer::new().await;
    let mut watches = watch_of_a(&server).await;
    let taken = fill(&server, Use::Unsent);
    server.put("a", 1).await;
    assert_eq!(watches.next().await.unwrap().events.len(), 1);
    server.put("a", 100_000).await;
    assert_eq!(watches.next().await, None);
    drop(taken);
    assert_eq!(watches.next().await.unwrap().events.len(), 1);

    let _taken = fill(&server, Use::Unsent);
    server.put("a", 100_000).await;
    assert_eq!(watches.next().await, None);
    tokio::time::advance(MEMORY_WAIT_MAX).await;
    assert_eq!(watches.next().await.unwrap().events.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_reading_stream_is_not_ended_while_the_server_holds_its_event_back() {
    let server = TestServer::new().await;
    let mut watches = watch_of_a(&server).await;
    let _unsent = fill(&server, Use::Unsent);
    for _ in 0..2 {
        server.put("a", 100_000).await;
        assert_eq!(watches.next().await, None);
    }
    let (_responses, memory) = (fill(&server, Use::Responses), server.local.hub().memory());
    let waiting = memory.reserve(&Client::Others, Use::Responses, 5 << 20);
    assert!(tokio::time::timeout(3 * limits::STALL_MAX, waiting).await.is_err());
    for _ in 0..2 {
        assert_eq!(watches.responses.message().await.unwrap().unwrap().events.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_streamed_range_does_not_wait_for_room_among_the_unsent_responses() {
    let server = filled().await;
    let _taken = fill(&server, Use::Unsent);
    let began = tokio::time::Instant::now();
    let mut stream = server.kv().range_stream(everything()).await.unwrap().into_inner();
    while stream.message().await.unwrap().is_some() {}
    assert!(began.elapsed() < MEMORY_WAIT_MAX);
}
