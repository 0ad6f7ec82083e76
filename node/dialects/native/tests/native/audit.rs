//! Tests of the audit trail.

use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate,
    access::{AccessSettings, Mode},
};
use spine_proto::v1::{self, audit_client::AuditClient};
use spine_registry::{Context, Registry};
use tonic::{Code, transport::Channel};

use super::served::{TestServer, put};

/// Server in the mode `writes`. In a dry run, clients need no credential.
async fn governed(dry_run: bool) -> (TestServer, AuditClient<Channel>) {
    let served = TestServer::start().await;
    let mut settings = AccessSettings::default();
    (settings.mode, settings.dry_run) = (Mode::Writes, dry_run);
    let change = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
    let (cx, command) = (Context::new(Dialect::Internal), Command::Governance(Box::new(change)));
    served.registry.local.propose(&cx, command).await.unwrap().result.unwrap();
    let audit = AuditClient::new(served.channel.clone());
    (served, audit)
}

fn of_key(key: &'static str) -> v1::AuditFilter {
    v1::AuditFilter { key: Some(key.into()), ..v1::AuditFilter::default() }
}

#[tokio::test]
async fn pages_hold_the_records_that_the_filter_accepts() {
    let (served, mut audit) = governed(true).await;
    let mut indexes = Vec::new();
    for key in ["a", "b", "a"] {
        let value = if indexes.is_empty() { "1" } else { "2" };
        indexes.push(served.kv().put(put(key, value)).await.unwrap().into_inner().index);
    }
    let request = v1::ListAuditRecordsRequest {
        filter: Some(of_key("a")),
        limit: 1,
        ..v1::ListAuditRecordsRequest::default()
    };
    let page = audit.list_audit_records(request.clone()).await.unwrap().into_inner();
    let [record] = &page.records[..] else { panic!("{page:?}") };
    assert_eq!((record.index, page.more), (indexes[0], true));
    assert_eq!((&*record.command, &*record.api), ("put", "native"));
    assert!(record.address.as_ref().unwrap().starts_with("127.0.0.1:"), "{record:?}");
    assert_eq!((&*record.items[0].kind, &*record.items[0].name), ("key", &b"a"[..]));
    let next = v1::ListAuditRecordsRequest { from_index: page.next_index, ..request };
    let page = audit.list_audit_records(next).await.unwrap().into_inner();
    assert_eq!(page.records[0].index, indexes[2]);
    assert!(!page.more);
}

#[tokio::test]
async fn a_stream_sends_old_records_and_then_new_ones() {
    let (served, mut audit) = governed(true).await;
    served.kv().put(put("a", "1")).await.unwrap();
    let request = v1::WatchAuditRecordsRequest { filter: Some(of_key("a")), from_index: 0 };
    let mut stream = audit.watch_audit_records(request).await.unwrap().into_inner();
    let first = stream.message().await.unwrap().unwrap();
    assert_eq!(first.records.len(), 1);
    served.kv().put(put("b", "1")).await.unwrap();
    let index = served.kv().put(put("a", "2")).await.unwrap().into_inner().index;
    let second = stream.message().await.unwrap().unwrap();
    assert_eq!(second.records[0].index, index);
    assert_eq!(second.records[0].previous_hash.len(), 32);
    assert_ne!(second.records[0].previous_hash, first.records[0].hash, "there is one between");
}

#[tokio::test]
async fn the_part_that_is_kept_can_be_changed() {
    let (_served, mut audit) = governed(true).await;
    let kept = audit.keep_audit_records(v1::KeepAuditRecordsRequest::default()).await;
    assert_eq!(kept.unwrap().into_inner().records, 100_000);
    let fewer = v1::KeepAuditRecordsRequest { records: Some(5_000), age_ms: None };
    let kept = audit.keep_audit_records(fewer).await.unwrap().into_inner();
    assert_eq!((kept.records, kept.age_ms), (5_000, 90 * 24 * 3_600_000));
    let too_few = v1::KeepAuditRecordsRequest { records: Some(1), age_ms: None };
    let refused = audit.keep_audit_records(too_few).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn reading_needs_a_right() {
    let (_served, mut audit) = governed(false).await;
    let listed = audit.list_audit_records(v1::ListAuditRecordsRequest::default()).await;
    assert_eq!(listed.unwrap_err().code(), Code::Unauthenticated);
    let watched = audit.watch_audit_records(v1::WatchAuditRecordsRequest::default()).await;
    assert_eq!(watched.unwrap_err().code(), Code::Unauthenticated);
}
