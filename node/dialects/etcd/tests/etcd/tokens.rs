//! JWTs and certificates of users.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};
use spine_core::{
    Command, Dialect, GetKey, GovernanceChange, GovernanceUpdate, Ttl,
    access::{AuthChange, RoleChange},
};
use spine_etcd::{ClientConnection, Host, Settings, TokenSettings};
use spine_registry::{Context, Read, access::BodyMeter, limits, registry::Credential};

use crate::server::{TestServer, put, text};

const ROOT: &str = r#"{"name": "root", "password": "r", "user": "root", "role": "root"}"#;
const INVALID: &str = "etcdserver: invalid auth token";

async fn with_root(tokens: TokenSettings) -> TestServer {
    let server = TestServer::with(Settings { tokens, ..Settings::default() }).await;
    for path in ["auth/user/add", "auth/user/grant", "auth/enable"] {
        assert_eq!(server.post(path, ROOT).await.status(), 200);
    }
    server
}

async fn log_in(server: &TestServer) -> String {
    let response: serde_json::Value =
        text(server.post("auth/authenticate", ROOT).await).await.parse().unwrap();
    response["token"].as_str().unwrap().into()
}

/// Text of the error of a put, or `ok`.
async fn put_as(server: &TestServer, token: &str, common_name: Option<&str>) -> String {
    let mut request = tonic::Request::new(put("a", 1));
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
        .extensions_mut()
        .insert(ClientConnection { common_name: common_name.map(Into::into), ..ClientConnection::default() });
    server.kv().put(request).await.map_or_else(|status| status.message().into(), |_| "ok".into())
}

#[tokio::test]
async fn a_jwt_counts_until_it_expires_or_the_roles_change() {
    let key = |algorithm| KeyPair::generate_for(algorithm).unwrap().serialize_pem();
    let mut foreign = String::from("e30.e30.");
    for (method, key) in [
        ("HS256", "one secret".into()),
        ("HS256", "another secret".into()),
        ("ES256", key(&PKCS_ECDSA_P256_SHA256)),
        ("ES384", key(&PKCS_ECDSA_P384_SHA384)),
        ("EdDSA", key(&PKCS_ED25519)),
    ] {
        let option = format!("jwt,pub-key=a,priv-key=b,sign-method={method},ttl=1m");
        let server = with_root(TokenSettings::parse(&option, |_| Ok(key.into())).unwrap()).await;
        let token = log_in(&server).await;
        assert_eq!(put_as(&server, &token, None).await, "ok");
        assert_eq!(put_as(&server, &foreign, None).await, INVALID);
        let change = GovernanceChange::Auth(AuthChange::Role("new".into(), RoleChange::Add));
        server.apply(Command::Governance(GovernanceUpdate::always(change).into())).await;
        assert_eq!(put_as(&server, &token, None).await, "etcdserver: revision of auth store is old");
        server.local.advance(Ttl::seconds(60));
        assert_eq!(put_as(&server, &token, None).await, INVALID);
        foreign = token;
    }
}

#[test]
fn wrong_settings_are_named_without_the_key() {
    for (option, problem) in [
        ("jwt", "expected simple"),
        ("simple,ttl=0s", "ttl must be"),
        ("simple,tll=5m", "no option \"tll\""),
        ("jwt,priv-key=a,sign-method=none", "not supported"),
        ("jwt,priv-key=a,sign-method=RS256", "no key for RS256"),
    ] {
        let error = TokenSettings::parse(option, |_| Ok("hidden".into())).unwrap_err();
        assert!(error.contains(problem) && !error.contains("hidden"), "{error}");
    }
}

#[tokio::test]
async fn a_certificate_names_the_user_unless_there_is_a_token() {
    let server = with_root(TokenSettings::default()).await;
    assert_eq!(put_as(&server, "", Some("root")).await, "ok");
    assert_eq!(put_as(&server, "", Some("other")).await, "etcdserver: permission denied");
    assert_eq!(put_as(&server, "wrong", Some("root")).await, INVALID);
}

#[tokio::test]
async fn no_client_can_present_the_credential_of_a_verified_login() {
    let server = with_root(TokenSettings::default()).await;
    // The text in which servers tell each other of a verified user.
    let credential = Credential::Secret("\n\nroot".into());
    for dialect in [Dialect::Etcd, Dialect::Consul, Dialect::Native] {
        let cx = Context { credential: Some(credential.clone()), ..Context::new(dialect) };
        assert!(server.local.read(&cx, &GetKey("a".into()), None).await.is_err());
    }
}

#[tokio::test]
async fn nothing_large_is_decoded_and_no_password_is_hashed_for_a_stranger() {
    const NO_USER: &str = "etcdserver: user name is empty";
    let server = with_root(TokenSettings::default()).await;
    let large = "{".repeat(limits::UNCHECKED_BYTES_MAX + 1);
    for path in ["kv/range", "kv/put", "kv/txn", "auth/authenticate", "lease/grant"] {
        let said = text(server.post(path, large.clone()).await).await;
        assert!(said.contains(NO_USER), "{path}: {said}");
    }
    let mut request = tonic::Request::new(put("a", large.len()));
    request.metadata_mut().insert("token", log_in(&server).await.parse().unwrap());
    server.kv().put(request).await.unwrap();

    // Each hash draws its salt.
    let drawn = server.host.random_bits() >> 65;
    for path in ["auth/user/add", "auth/user/changepw"] {
        assert!(text(server.post(path, ROOT).await).await.contains(NO_USER), "{path}");
    }
    assert_eq!(server.host.random_bits() >> 65, drawn + 1);
}

#[tokio::test]
async fn a_large_request_of_a_stranger_needs_room_in_their_budget() {
    const FULL: &str = "etcdserver: too many requests";
    let server = with_root(TokenSettings::default()).await;
    let mut others = BodyMeter::new(server.local.clone(), Context::new(Dialect::Consul));
    others.hold(limits::STRANGER_BODIES_BYTES_MAX).unwrap();
    let large = || tonic::Request::new(put("a", 2 * limits::UNCHECKED_BYTES_MAX));
    assert_eq!(server.kv().put(large()).await.unwrap_err().message(), FULL);
    let said = text(server.post("kv/put", " ".repeat(limits::UNCHECKED_BYTES_MAX + 1)).await).await;
    assert!(said.contains(FULL), "{said}");
    let mut request = large();
    request.metadata_mut().insert("token", log_in(&server).await.parse().unwrap());
    server.kv().put(request).await.unwrap();
}

#[tokio::test]
async fn a_right_to_keys_has_no_large_request_of_an_administrator_decoded() {
    const TENANT: &str = r#"{"name": "t", "password": "t", "user": "t", "role": "t",
        "perm": {"permType": "READWRITE", "key": "YQ=="}}"#;
    let server = TestServer::new().await;
    for (body, paths) in [
        (TENANT, &["auth/role/add", "auth/role/grant", "auth/user/add", "auth/user/grant"][..]),
        (ROOT, &["auth/user/add", "auth/user/grant", "auth/enable"]),
    ] {
        for path in paths {
            assert_eq!(server.post(path, body).await.status(), 200, "{path}");
        }
    }
    let login: serde_json::Value =
        text(server.post("auth/authenticate", TENANT).await).await.parse().unwrap();
    let (tenant, root) = (login["token"].as_str().unwrap(), log_in(&server).await);
    // It is malformed, so the status is 400 once it is decoded.
    let large = "{".repeat(limits::UNCHECKED_BYTES_MAX + 1);
    let status = async |path: &str, token: &str| {
        let request = http::Request::post(format!("/v3/{path}")).header("authorization", token);
        let request = request.body(axum::body::Body::from(large.clone())).unwrap();
        tower::ServiceExt::oneshot(server.router.clone(), request).await.unwrap().status().as_u16()
    };
    assert_eq!(status("kv/put", tenant).await, 400);
    for path in [
        "auth/role/grant",
        "auth/user/list",
        "cluster/member/add",
        "maintenance/hashkv",
        "maintenance/snapshot",
        "kv/compaction",
    ] {
        assert_eq!((status(path, tenant).await, status(path, &root).await), (403, 400), "{path}");
    }
}

#[tokio::test]
async fn no_large_message_of_a_stream_is_decoded_for_a_stranger() {
    use spine_etcd_proto::etcdserverpb::{
        self as pb, watch_client::WatchClient, watch_request::RequestUnion,
    };
    let server = with_root(TokenSettings::default()).await;
    let key = vec![1; limits::UNCHECKED_BYTES_MAX].into();
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key, ..Default::default() });
    let requests = futures::stream::iter([pb::WatchRequest { request_union: Some(create) }]);
    let mut responses = WatchClient::new(server.router).watch(requests).await.unwrap().into_inner();
    assert_eq!(responses.message().await.unwrap_err().message(), "etcdserver: user name is empty");
}
