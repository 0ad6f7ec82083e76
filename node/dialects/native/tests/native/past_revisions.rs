//! A watch that continues from a read at a past revision misses nothing.

use spine_proto::v1::{self, event::Change, topic::Topic};
use tonic::Status;

use super::served::{TestServer, prefix};

/// Headers of `List`, `Get` and `Scan` at a revision.
async fn headers(served: &TestServer, revision: u64) -> [v1::ReadHeader; 3] {
    let (mut kv, range, revision) = (served.kv(), Some(prefix("app/")), Some(revision));
    let list = kv.list(v1::ListRequest { range: range.clone(), revision, ..Default::default() }).await;
    let get = kv.get(v1::GetRequest { key: "app/d".into(), revision, ..Default::default() }).await;
    let scan = kv.scan(v1::ScanRequest { range, revision, ..Default::default() }).await;
    let scan = scan.unwrap().into_inner().message().await.unwrap().unwrap();
    [list.unwrap().into_inner().header, get.unwrap().into_inner().header, scan.header].map(Option::unwrap)
}

/// Keys in the first message of a watch after its opening.
async fn changed_after(served: &TestServer, header: &v1::ReadHeader) -> Result<Vec<bytes::Bytes>, Status> {
    let request = v1::WatchRequest {
        topics: vec![v1::Topic { topic: Some(Topic::Keys(prefix("app/"))) }],
        from_index: Some(header.applied_index),
        progress_interval_ms: 100,
        ..Default::default()
    };
    let mut stream = served.watch().watch(request).await?.into_inner();
    stream.message().await?;
    let events = stream.message().await?.unwrap().events.into_iter();
    Ok(events
        .filter_map(|event| if let Change::Key(change) = event.change? { Some(change.key) } else { None })
        .collect())
}

#[tokio::test]
async fn a_watch_from_a_past_read_has_the_later_changes_or_is_compacted() {
    let served = TestServer::start().await;
    for key in ["app/a", "app/b", "app/c", "app/d"] {
        served.registry.put_here(key, "1".into()).await;
    }
    let first = v1::ListRequest { range: Some(prefix("app/")), limit: 2, ..Default::default() };
    let revision = served.kv().list(first).await.unwrap().into_inner().revision;
    served.kv().delete(v1::DeleteRequest { range: Some(prefix("app/c")), guard: None }).await.unwrap();
    served.registry.put_here("app/d", "2".into()).await;
    for header in headers(&served, revision).await {
        assert!((1..=header.applied_index).contains(&header.index));
        assert_eq!(changed_after(&served, &header).await.unwrap(), ["app/c", "app/d"]);
    }

    served.registry.overflow_change_log().await;
    for header in headers(&served, revision).await {
        let status = changed_after(&served, &header).await.unwrap_err();
        assert_eq!(status.metadata().get("spine-code").unwrap(), "compacted");
    }
}
