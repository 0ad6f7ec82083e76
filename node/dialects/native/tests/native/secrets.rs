//! Tests of secrets, and of the sealing keys that protect them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate, NodeName, Query, SealedKeys,
    access::{Access, AccessSettings, Mode, NamePattern, Policy, Resource, Rule, RuleSet, Token},
};
use spine_native::{Settings, services};
use spine_proto::v1::{self, secrets_client::SecretsClient};
use spine_registry::{
    Context, Registry,
    access::hash_secret,
    limits,
    local::Local,
    seal::{KEY_BYTES, KeyId, MemberSealKeys, SealKeys, Sealed, sealing_key},
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint, Server},
};

/// Sealing keys that consist of one byte each, the newest first.
fn keys(bytes: &[u8]) -> SealKeys {
    let drawn = AtomicU64::new(1);
    let keys = bytes.iter().map(|byte| [*byte; KEY_BYTES].into());
    SealKeys::new(keys.collect(), move || drawn.fetch_add(1, Ordering::Relaxed))
}

async fn start(seal_keys: SealKeys) -> (Arc<Local>, SecretsClient<Channel>) {
    let local = Local::new(NodeName::parse("n1").unwrap()).with_seal_keys(seal_keys);
    let local = Arc::new(local);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = Server::builder()
        .add_routes(services(local.clone(), Settings::default()))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serving);
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap();
    (local, SecretsClient::new(channel.connect_lazy()))
}

async fn apply(local: &Local, command: Command) {
    let applied = local.propose(&Context::new(Dialect::Internal), command).await;
    applied.unwrap().result.unwrap();
}

fn put(name: &str, value: impl Into<Vec<u8>>, expected_version: Option<u64>) -> v1::PutSecretRequest {
    v1::PutSecretRequest { name: name.to_owned(), value: value.into().into(), expected_version }
}

fn get(name: &str, version: Option<u64>) -> v1::GetSecretRequest {
    v1::GetSecretRequest { name: name.to_owned(), version, consistency: 0 }
}

fn code(status: &Status) -> &str {
    status.metadata().get("spine-code").unwrap().to_str().unwrap()
}

#[tokio::test]
async fn a_secret_has_versions_and_no_writer_replaces_one_that_it_does_not_know() {
    let (_, mut secrets) = start(keys(&[7])).await;
    for (value, expected, stored, version) in [
        ("a", Some(1), false, 0),
        ("a", Some(0), true, 1),
        ("b", Some(0), false, 1),
        ("b", None, true, 2),
        ("c", Some(1), false, 2),
        ("c", Some(2), true, 3),
    ] {
        let put = secrets.put_secret(put("db", value, expected)).await.unwrap().into_inner();
        assert_eq!((put.stored, put.version), (stored, version), "{value} {expected:?}");
    }
    let rotated = v1::RotateSecretRequest { name: "db".into() };
    assert_eq!(secrets.rotate_secret(rotated).await.unwrap().into_inner().version, 4);
    let missing = v1::RotateSecretRequest { name: "DB".into() };
    assert!(!secrets.rotate_secret(missing).await.unwrap().into_inner().stored);
    for (version, value) in [(Some(1), "a"), (Some(3), "c")] {
        let found = secrets.get_secret(get("db", version)).await.unwrap().into_inner();
        assert_eq!((found.value, found.version.unwrap().number), (value.into(), version.unwrap()));
    }
    let newest = secrets.get_secret(get("db", None)).await.unwrap().into_inner();
    assert!(newest.value.len() == 64 && newest.value.iter().all(u8::is_ascii_hexdigit));
    for (name, version) in [("db", Some(5)), ("DB", None)] {
        let found = secrets.get_secret(get(name, version)).await.unwrap().into_inner();
        assert_eq!(found.version, None);
    }
}

#[tokio::test]
async fn writers_at_the_same_time_get_versions_of_their_own() {
    let (_, secrets) = start(keys(&[7])).await;
    let writers = (0..5).map(|number| {
        let mut secrets = secrets.clone();
        tokio::spawn(async move { secrets.put_secret(put("db", number.to_string(), None)).await })
    });
    let mut versions = Vec::new();
    for writer in writers.collect::<Vec<_>>() {
        let put = writer.await.unwrap().unwrap().into_inner();
        assert!(put.stored);
        versions.push(put.version);
    }
    versions.sort_unstable();
    assert_eq!(versions, [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn a_repeated_write_takes_effect_once() {
    let (local, mut secrets) = start(keys(&[7])).await;
    let opened = local.propose(&Context::new(Dialect::Native), Command::OpenSession).await;
    let session = opened.unwrap().index.0;
    for _ in 0..2 {
        let mut request = Request::new(put("db", "a", None));
        let number = format!("{session}:1:0").parse().unwrap();
        request.metadata_mut().insert("spine-request", number);
        assert_eq!(secrets.put_secret(request).await.unwrap().into_inner().version, 1);
    }
}

#[tokio::test]
async fn a_server_without_the_sealing_key_refuses_and_says_how_to_set_it() {
    let (_, mut secrets) = start(SealKeys::none()).await;
    let refused = secrets.put_secret(put("db", "a", None)).await.unwrap_err();
    assert_eq!((code(&refused), refused.code()), ("no_seal_key", Code::FailedPrecondition));
    assert!(refused.message().contains("--seal-key"), "{}", refused.message());
    let listed = secrets.list_secrets(v1::ListSecretsRequest::default()).await;
    assert!(listed.unwrap().into_inner().secrets.is_empty());
}

#[tokio::test]
async fn a_value_has_a_bound() {
    let (_, mut secrets) = start(keys(&[7])).await;
    let longest = vec![b'x'; limits::SECRET_BYTES_MAX];
    assert!(secrets.put_secret(put("db", longest.clone(), None)).await.unwrap().into_inner().stored);
    let refused = secrets.put_secret(put("db", [longest, vec![b'x']].concat(), None)).await.unwrap_err();
    assert_eq!(code(&refused), "too_large");
}

#[tokio::test]
async fn secrets_are_listed_in_pages_without_values() {
    let (_, mut secrets) = start(keys(&[7])).await;
    for name in ["app/a", "app/b", "app/b", "db"] {
        secrets.put_secret(put(name, "value", None)).await.unwrap();
    }
    let mut listed = Vec::new();
    loop {
        let request = v1::ListSecretsRequest {
            after: listed.last().map_or_default(|(name, _): &(String, u64)| name.clone()),
            limit: 1,
            ..v1::ListSecretsRequest::default()
        };
        let page = secrets.list_secrets(request).await.unwrap().into_inner();
        assert_eq!(page.secrets.len(), 1);
        listed.extend(page.secrets.into_iter().map(|row| (row.name, row.versions.last().unwrap().number)));
        if !page.more {
            break;
        }
    }
    let wanted = [("app/a", 1), ("app/b", 2), ("db", 1)];
    assert_eq!(listed, wanted.map(|(name, version)| (name.to_owned(), version)));
    let delete = |expected_version| v1::DeleteSecretRequest { name: "app/b".into(), expected_version };
    for (expected, deleted, version) in [(Some(1), false, 2), (None, true, 0), (None, false, 0)] {
        let done = secrets.delete_secret(delete(expected)).await.unwrap().into_inner();
        assert_eq!((done.deleted, done.version), (deleted, version));
    }
}

/// Creates a token that has this access to the secrets below `app/`.
async fn create_token(local: &Local, name: &str, access: Access) {
    let govern = |change| apply(local, Command::Governance(Box::new(GovernanceUpdate::always(change))));
    let mut policy = Policy::default();
    (policy.id, policy.name) = (name.into(), name.into());
    let rule = Rule { resource: Resource::Secret, names: NamePattern::Prefix("app/".into()), access };
    policy.rules = RuleSet::new([rule]).unwrap();
    govern(GovernanceChange::SetPolicy(policy)).await;
    let mut token = Token::default();
    (token.accessor, token.secret) = (name.into(), hash_secret(name));
    token.links.policies = vec![name.into()];
    govern(GovernanceChange::SetToken(token)).await;
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", token.parse().unwrap());
    request
}

#[tokio::test]
async fn only_a_right_to_its_name_reads_or_writes_a_secret() {
    let (local, mut secrets) = start(keys(&[7])).await;
    for name in ["app/db", "db"] {
        secrets.put_secret(put(name, "value", None)).await.unwrap();
    }
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    let settings = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
    apply(&local, Command::Governance(Box::new(settings))).await;
    create_token(&local, "reader", Access::Read).await;
    create_token(&local, "writer", Access::Write).await;
    create_token(&local, "auditor", Access::List).await;

    for (token, name, allowed) in [
        ("auditor", "app/db", false),
        ("reader", "app/db", true),
        ("reader", "db", false),
        ("reader", "app/none", true),
        ("nobody", "app/db", false),
        ("writer", "app/db", true),
    ] {
        let read = secrets.get_secret(with_token(get(name, None), token)).await;
        assert_eq!(read.is_ok(), allowed, "{token} reads {name}: {read:?}");
    }
    for (token, name, allowed) in
        [("reader", "app/db", false), ("writer", "db", false), ("writer", "app/db", true)]
    {
        let written = secrets.put_secret(with_token(put(name, "new", None), token)).await;
        assert_eq!(written.is_ok(), allowed, "{token} writes {name}: {written:?}");
    }
    assert!(secrets.get_secret(get("app/db", None)).await.is_err(), "without a credential");
    for token in ["reader", "auditor"] {
        let listed = secrets.list_secrets(with_token(v1::ListSecretsRequest::default(), token)).await;
        let names: Vec<_> = listed.unwrap().into_inner().secrets.into_iter().map(|row| row.name).collect();
        assert_eq!(names, ["app/db"], "{token}");
    }
    let rotated = secrets.rotate_seal(with_token(v1::RotateSealRequest {}, "writer")).await;
    assert_eq!(rotated.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_right_to_secrets_has_no_large_message_of_an_administrator_decoded() {
    let (local, _) = start(keys(&[7])).await;
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    let settings = GovernanceUpdate::always(GovernanceChange::SetSettings(settings));
    apply(&local, Command::Governance(Box::new(settings))).await;
    create_token(&local, "writer", Access::Write).await;
    let router = services(local, Settings::default()).into_axum_router();
    // It is malformed, so the code is `Internal` once it is decoded.
    let large = super::unread::framed(&vec![0xff; limits::UNCHECKED_BYTES_MAX + 1]);
    for (method, code) in [
        ("Secrets/PutSecret", Code::Internal),
        ("Governance/SetAuthority", Code::PermissionDenied),
        ("Audit/ListAuditRecords", Code::PermissionDenied),
        ("Members/RemoveMember", Code::PermissionDenied),
        ("Mirror/UpdateMirror", Code::PermissionDenied),
    ] {
        let request = http::Request::post(format!("/spine.v1.{method}")).header("authorization", "writer");
        let request = request.body(axum::body::Body::from(large.clone())).unwrap();
        let response = tower::ServiceExt::oneshot(router.clone(), request).await.unwrap();
        assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), code, "{method}");
    }
}

#[tokio::test]
async fn a_server_that_lacks_the_new_key_or_has_both_swapped_does_not_rotate_to_the_old_one() {
    let both: Vec<KeyId> = keys(&[8, 7]).ids().cloned().collect();
    for own in [&[7][..], &[7, 8]] {
        let (local, mut secrets) = start(keys(own)).await;
        local.set_member_seal_keys(vec![MemberSealKeys { name: "n2".into(), keys: Some(both.clone()) }]);
        let refused = secrets.rotate_seal(v1::RotateSealRequest {}).await.unwrap_err();
        assert_eq!(code(&refused), "unsafe");
        assert!(refused.message().contains(&format!("but {} at n2", both[0])), "{}", refused.message());
    }
}

#[tokio::test]
async fn everything_is_sealed_again_once_every_server_has_the_new_key() {
    let (local, mut secrets) = start(keys(&[8, 7])).await;
    let ids = |keys: SealKeys| keys.ids().cloned().collect::<Vec<KeyId>>();
    let member = |name: &str, keys| MemberSealKeys { name: name.into(), keys };
    // The other servers don't have the new key yet, so the data key is sealed with the old one.
    local.set_member_seal_keys(vec![member("n2", Some(ids(keys(&[7])))), member("n3", None)]);
    secrets.put_secret(put("db", "first", None)).await.unwrap();
    let sealed = || SealedKeys.ask(&local.hub().newest()).value.data_keys;
    let (old, new) = (ids(keys(&[7])).remove(0), ids(keys(&[8])).remove(0));
    assert_eq!(sealing_key(&sealed()[0].1), Some(old.clone()));

    let refused = secrets.rotate_seal(v1::RotateSealRequest {}).await.unwrap_err();
    assert_eq!(code(&refused), "unsafe");
    assert!(refused.message().contains("n2, n3 (not known)"), "{}", refused.message());
    assert_eq!(sealing_key(&sealed()[0].1), Some(old));

    let both = Some(ids(keys(&[8, 7])));
    local.set_member_seal_keys(vec![member("n2", both.clone()), member("n3", both)]);
    let rotated = secrets.rotate_seal(v1::RotateSealRequest {}).await.unwrap().into_inner();
    assert_eq!((rotated.key_id.as_str(), rotated.resealed), (new.as_str(), 1));
    // The old data key opens with the new sealing key alone. New values have a new data key.
    assert_eq!(sealed().len(), 2);
    for (id, sealed) in sealed() {
        assert!(keys(&[8]).open(Sealed::DataKey(&id), &sealed).is_ok());
    }
    secrets.put_secret(put("db", "second", None)).await.unwrap();
    for (version, value) in [(1, "first"), (2, "second")] {
        let found = secrets.get_secret(get("db", Some(version))).await.unwrap().into_inner();
        assert_eq!(found.value, value);
    }
    let again = secrets.rotate_seal(v1::RotateSealRequest {}).await.unwrap().into_inner();
    assert_eq!(again.resealed, 0);
    let status = secrets.seal_status(v1::SealStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.members.len(), 3);
    assert!(status.sealed.iter().all(|key| key.key_id == new.as_str()));
}
