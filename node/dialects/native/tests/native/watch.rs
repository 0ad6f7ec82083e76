//! Tests of watches.

use std::time::Duration;

use spine_core::Topic as Interest;
use spine_proto::v1::{self, event::Change, topic::Topic};
use spine_registry::{
    Error, Read, Registry,
    memory::{MemoryLimit, Use},
};
use tonic::{Code, Status};

use super::served::{TestServer, prefix, put};

fn watch_of(topic: Topic, from: Option<u64>) -> v1::WatchRequest {
    v1::WatchRequest {
        topics: vec![v1::Topic { topic: Some(topic) }],
        from_index: from,
        progress_interval_ms: 100,
        ..v1::WatchRequest::default()
    }
}

#[tokio::test]
async fn a_watch_sends_its_start_index_events_and_progress() {
    let served = TestServer::start().await;
    let mut kv = served.kv();
    let before = kv.put(put("app/a", "1")).await.unwrap().into_inner().index;
    let app = || Topic::Keys(prefix("app/"));
    let request = v1::WatchRequest { with_before: true, ..watch_of(app(), None) };
    let mut told = served.watch().watch(request).await.unwrap().into_inner();
    let opening = told.message().await.unwrap().unwrap();
    assert_eq!((opening.events.len(), opening.index), (0, before));

    kv.put(put("other", "1")).await.unwrap();
    let index = kv.put(put("app/a", "2")).await.unwrap().into_inner().index;
    let message = loop {
        let message = told.message().await.unwrap().unwrap();
        if !message.events.is_empty() {
            break message;
        }
    };
    assert_eq!(message.index, index);
    let [v1::Event { change: Some(Change::Key(change)), .. }] = &message.events[..] else {
        panic!("{message:?}")
    };
    assert_eq!(change.before.as_ref().unwrap().value, "1");
    assert_eq!(change.after.as_ref().unwrap().value, "2");
    // No change concerns the topic, but the index still increases.
    let elsewhere = kv.put(put("other", "2")).await.unwrap().into_inner().index;
    loop {
        let progress = told.message().await.unwrap().unwrap();
        assert!(progress.events.is_empty());
        if progress.index == elsewhere {
            break;
        }
    }
    // A new stream from an old index repeats the events. Without `with_before`, they only contain the new
    // rows.
    let mut again = served.watch().watch(watch_of(app(), Some(before))).await.unwrap().into_inner();
    assert_eq!(again.message().await.unwrap().unwrap().index, before);
    let message = again.message().await.unwrap().unwrap();
    let Some(Change::Key(change)) = &message.events[0].change else { panic!("{message:?}") };
    assert_eq!(change.before, None);
}

#[tokio::test]
async fn events_of_one_request_can_be_split_into_several_messages() {
    let served = TestServer::start().await;
    let mut kv = served.kv();
    let large = "x".repeat(400 << 10);
    for key in ["a", "b", "c", "d"] {
        let request =
            v1::PutRequest { key: key.into(), value: large.clone().into(), ..v1::PutRequest::default() };
        kv.put(request).await.unwrap();
    }
    let request = v1::DeleteRequest { range: Some(prefix("")), guard: None };
    let deleted = kv.delete(request).await.unwrap().into_inner().index;

    let request = v1::WatchRequest {
        with_before: true,
        ..watch_of(Topic::Everything(v1::Everything {}), Some(deleted - 2))
    };
    let mut told = served.watch().watch(request).await.unwrap().into_inner();
    told.message().await.unwrap().unwrap();
    let mut seen = Vec::new();
    while seen.last().is_none_or(|(index, _)| *index < deleted) {
        let message = told.message().await.unwrap().unwrap();
        seen.push((message.index, message.events.iter().map(|event| event.index).collect::<Vec<_>>()));
    }
    // First the put of "d" and the first part of the deletion, then the rest. The index only increases when
    // all events of a request are sent.
    let d = deleted;
    assert_eq!(seen, [(d - 1, vec![d - 1, d]), (d - 1, vec![d, d]), (d, vec![d])]);
}

#[tokio::test]
async fn a_watch_ends_when_the_server_stops() {
    let served = TestServer::start().await;
    let mut told =
        served.watch().watch(watch_of(Topic::Nodes(v1::Nodes {}), None)).await.unwrap().into_inner();
    told.message().await.unwrap().unwrap();
    served.registry.hub().close();
    let status = loop {
        match told.message().await {
            Ok(Some(progress)) => assert!(progress.events.is_empty()),
            Ok(None) => panic!("it says why"),
            Err(status) => break status,
        }
    };
    assert_eq!(status.metadata().get("spine-code").unwrap(), "shutting_down");
    assert_eq!(status.code(), Code::Unavailable);
}

#[tokio::test]
async fn a_watch_from_a_discarded_index_fails_with_the_oldest_one() {
    let served = TestServer::start().await;
    let last = served.registry.overflow_change_log().await;
    let status = {
        let mut told =
            served.watch().watch(watch_of(Topic::Nodes(v1::Nodes {}), Some(0))).await.unwrap().into_inner();
        told.message().await.unwrap().unwrap();
        told.message().await.unwrap_err()
    };
    assert_eq!(status.code(), Code::OutOfRange);
    assert_eq!(status.metadata().get("spine-code").unwrap(), "compacted");
    let oldest = status.metadata().get("spine-oldest-index").unwrap().to_str().unwrap().to_owned();
    let from = oldest.parse::<u64>().unwrap() - 1;
    assert!((1..last).contains(&from));
    let mut told =
        served.watch().watch(watch_of(Topic::Nodes(v1::Nodes {}), Some(from))).await.unwrap().into_inner();
    told.message().await.unwrap().unwrap();
    assert_eq!(told.message().await.unwrap().unwrap().index, last);
}

/// Opens a watch from an index. Returns its first message, or the error.
async fn opened(served: &TestServer, from: u64, cluster_id: &str) -> Result<v1::WatchResponse, Status> {
    let request = v1::WatchRequest {
        cluster_id: cluster_id.to_owned(),
        ..watch_of(Topic::Keys(prefix("")), Some(from))
    };
    let mut told = served.watch().watch(request).await?.into_inner();
    told.message().await.map(|message| message.expect("it begins"))
}

#[tokio::test]
async fn an_index_from_before_a_restore_is_rejected() {
    let served = TestServer::start().await;
    let newest = served.registry.put_here("k", "1".into()).await;
    let opening = opened(&served, newest, "").await.unwrap();
    assert_eq!((opening.index, opening.cluster_id.is_empty()), (newest, false));

    // The registry started anew while the client was disconnected, so its index is lower.
    let ended = opened(&served, newest + 490, "").await.unwrap_err();
    assert_eq!(ended.code(), Code::OutOfRange);
    assert_eq!(ended.metadata().get("spine-code").unwrap(), "compacted");
    assert!(ended.metadata().contains_key("spine-oldest-index"));
    assert!(
        ended.message().contains("ahead of the cluster") && ended.message().contains(&newest.to_string()),
        "{ended:?}"
    );
    // Its index may also have passed the client's in the meantime.
    let before = opening.cluster_id;
    assert!(opened(&served, newest, &before).await.is_ok());
    served.registry.set_cluster("22222222-2222-3333-4444-555555555555");
    let ended = opened(&served, newest, &before).await.unwrap_err();
    assert_eq!(ended.metadata().get("spine-code").unwrap(), "compacted");
}

#[tokio::test]
async fn a_server_that_lags_behind_accepts_a_newer_index() {
    let served = TestServer::start().await;
    let newest = served.registry.put_here("k", "1".into()).await;
    served.registry.lag_behind("another");
    assert_eq!(opened(&served, newest + 1, "").await.unwrap().index, newest + 1);
    // Without a leader, the server can't decide this, and the client asks another one.
    served.registry.fail_view_once_with(Error::NoLeader);
    let ended = opened(&served, newest + 9, "").await.unwrap_err();
    assert_eq!(ended.metadata().get("spine-code").unwrap(), "no_leader");
}

#[tokio::test]
async fn a_waiting_cursor_skips_unrelated_changes() {
    let served = TestServer::start().await;
    let registry = &served.registry;
    let idle = Duration::from_millis(1);
    let mut cursor = registry.watch(vec![Interest::Nodes], registry.hub().newest().index());
    let mut parked = Box::pin(cursor.next(Some(idle)));
    assert!(futures::poll!(&mut parked).is_pending());
    // While the cursor waits, the change log discards everything that it contained at the start.
    let last = registry.overflow_change_log().await;
    assert_eq!(parked.as_mut().await.unwrap().through.0, last);
    drop(parked);
    assert_eq!(cursor.next(Some(idle)).await.unwrap().through.0, last);
}

#[tokio::test]
async fn a_server_that_is_cut_off_ends_its_watches() {
    let served = TestServer::start().await;
    let keys = watch_of(Topic::Keys(prefix("")), None);
    let mut told = served.watch().watch(keys).await.unwrap().into_inner();
    served.registry.set_ready(false);
    let ended = loop {
        match told.message().await {
            Ok(message) => assert!(message.unwrap().events.is_empty()),
            Err(status) => break status,
        }
    };
    assert_eq!(ended.code(), Code::Unavailable);
    assert_eq!(ended.metadata().get("spine-code").unwrap(), "not_ready");
}

#[tokio::test]
async fn without_memory_new_watches_and_long_messages_are_refused_and_a_running_watch_goes_on() {
    let served = TestServer::start().await;
    let memory = served.registry.hub().memory();
    memory.set_limit(MemoryLimit::LEAST);
    let request = || watch_of(Topic::Keys(prefix("")), None);
    let mut running = served.watch().watch(request()).await.unwrap().into_inner();
    let _taken = [Use::Watches, Use::Bodies].map(|by| memory.count(by, memory.allowance(by)));
    let long = v1::PutRequest { value: vec![0; 100_000].into(), ..put("a", "") };
    for refusal in [served.watch().watch(request()).await.err(), served.kv().put(long).await.err()] {
        let refusal = refusal.unwrap();
        assert_eq!(refusal.code(), Code::ResourceExhausted);
        assert!(refusal.message().contains("--memory-limit"), "{refusal}");
    }
    for value in ["1", "2"] {
        served.kv().put(put("a", value)).await.unwrap();
        while running.message().await.unwrap().unwrap().events.is_empty() {}
    }
}
