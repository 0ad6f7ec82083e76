//! Work that a server doesn't do: for requests that it refuses, and for waiting clients whose rights stay the
//! same.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::FutureExt;
use spine_consul::routes;
use spine_core::{
    Answer, Query,
    access::{ANONYMOUS, GLOBAL_MANAGEMENT, Need, Reader},
};
use spine_native::{Settings, services};
use spine_registry::limits;
use tonic::{Code, Status};

use super::*;
use crate::without_credential::{calls, send};

/// No token, an unknown one, and one that may do nothing.
const POWERLESS: [&str; 3] = ["", "forged", "denied"];

async fn governed(mode: Mode) -> Governed {
    let governed = Governed::start(mode, false).await;
    for (name, access) in [("denied", Access::Deny), ("reader", Access::Read), ("writer", Access::Write)] {
        governed.key_policy(name, NamePattern::ALL, access).await;
        governed.link_token(name).await;
    }
    governed
}

#[tokio::test]
async fn no_large_body_is_decoded_for_a_sender_who_may_do_nothing() {
    let governed = governed(Mode::All).await;
    let body = "{".repeat(limits::UNCHECKED_BYTES_MAX + 1);
    // Values and snapshots aren't decoded in one piece.
    let decoded = routes().filter(|(_, path)| !matches!(*path, "/v1/kv/" | "/v1/snapshot"));
    for (method, path) in decoded.chain([("PUT", "/hex/v1/kv/a")]) {
        for token in POWERLESS {
            let (status, text) = send(&governed, method, &format!("{path}?token={token}"), &body).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{method} {path} {token}: {text}");
        }
    }
    for (mode, path, token, expected) in [
        (Mode::All, "/v1/txn", "reader", StatusCode::BAD_REQUEST),
        (Mode::All, "/v1/catalog/register", "reader", StatusCode::FORBIDDEN),
        (Mode::All, "/v1/catalog/register", "writer", StatusCode::BAD_REQUEST),
        (Mode::All, "/v1/acl/policy", "writer", StatusCode::FORBIDDEN),
        (Mode::Writes, "/v1/txn", "", StatusCode::BAD_REQUEST),
        (Mode::Writes, "/v1/catalog/register", "", StatusCode::FORBIDDEN),
        (Mode::Open, "/v1/catalog/register", "forged", StatusCode::BAD_REQUEST),
    ] {
        let governed = self::governed(mode).await;
        let (status, text) = send(&governed, "PUT", &format!("{path}?token={token}"), &body).await;
        assert_eq!(status, expected, "{mode:?} {path} {token}: {text}");
    }
    let dry_run = Governed::start(Mode::All, true).await;
    let (status, _) = send(&dry_run, "PUT", "/v1/catalog/register", &body).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn no_large_message_is_decoded_for_a_sender_who_may_do_nothing() {
    let governed = governed(Mode::All).await;
    let routes = services(governed.local.clone(), Settings::default()).prepare();
    let length = u32::try_from(limits::UNCHECKED_BYTES_MAX).unwrap().to_be_bytes();
    let frame = Bytes::from([&[0][..], &length, &vec![0xff; limits::UNCHECKED_BYTES_MAX]].concat());
    let code = async |call: &str, token: &str| {
        let request = Request::post(format!("/spine.v1.{call}"))
            .header("content-type", "application/grpc")
            .header("authorization", token)
            .body(Body::from(frame.clone()));
        let response = routes.clone().oneshot(request.unwrap()).await.unwrap();
        Status::from_header_map(response.headers()).unwrap().code()
    };
    // `Proxies` belongs to the xDS server. The server adds the next four, which take no large message at all.
    // The feed has its credentials in its messages, so it reads them within a bound of its own.
    let elsewhere = ["Proxies/", "Enrollment/", "Identities/", "Links/", "Relay/", "Feed/"];
    for call in calls().iter().filter(|call| !elsewhere.iter().any(|service| call.starts_with(service))) {
        for token in POWERLESS {
            let code = code(call, token).await;
            let is_refused = matches!(code, Code::Unauthenticated | Code::PermissionDenied);
            assert!(is_refused, "{call} {token}: {code:?}");
        }
    }
    assert_eq!(code("KV/Txn", "reader").await, Code::Internal);
    assert_eq!(code("Catalog/Register", "reader").await, Code::PermissionDenied);
    assert_eq!(code("Catalog/Register", "writer").await, Code::Internal);
}

#[tokio::test]
async fn nothing_is_compiled_for_a_sender_without_the_right() {
    let governed = governed(Mode::All).await;
    // All of them are invalid, which only their compilation finds.
    let filter = "/v1/catalog/nodes?filter=Node+matches+%22(%22&";
    for (method, path, body) in [
        ("GET", filter, ""),
        ("PUT", "/v1/event/fire/deploy?node=(&", ""),
        ("PUT", "/v1/acl/policy?", r#"{"Name": "p", "Rules": "("}"#),
        ("PUT", "/v1/acl/binding-rule?", r#"{"BindType": "role", "Selector": "value.a matches `(`"}"#),
    ] {
        for token in POWERLESS {
            let (status, text) = send(&governed, method, &format!("{path}token={token}"), body).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{path} {token}: {text}");
        }
    }
    assert_eq!(governed.get(filter, Some("reader")).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn selectors_and_names_of_new_binding_rules_are_limited() {
    let governed = governed(Mode::All).await;
    let mut token = Token::default();
    (token.accessor, token.secret) = ("root".into(), hash_secret("root"));
    token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
    governed.change(GovernanceChange::SetToken(token)).await;
    let long = "x".repeat(spine_model::limits::BIND_NAME_BYTES_MAX + 1);
    for (name, selector, reason) in [
        (&*long, "", "BindName is longer than 1024 bytes"),
        ("a", r"value.a matches `(?i)\p{Any}\p{Any}`", "ignores case in classes"),
    ] {
        let body = serde_json::json!({"BindType": "role", "BindName": name, "Selector": selector});
        let (_, text) = send(&governed, "PUT", "/v1/acl/binding-rule?token=root", &body.to_string()).await;
        assert!(text.contains(reason), "{text}");
    }
}

/// Large query that needs the right to read all services, and counts how often it reads a state with rows.
#[derive(Default)]
struct CountedQuery(AtomicUsize);

impl Query for CountedQuery {
    type Value = ();

    fn ask(&self, state: &State) -> Answer<()> {
        self.0.fetch_add((state.index() > Index(0)).into(), Relaxed);
        GetKey("a".into()).head(state)
    }

    fn is_large(&self, _: &State) -> bool {
        true
    }

    fn restrict(&self, (): (), reader: &Reader<'_>) -> Result<(), Need> {
        reader.require(Need::all(Access::Read, Resource::Service))
    }
}

#[tokio::test]
async fn a_refused_query_reads_no_rows() {
    let (governed, query) = (governed(Mode::All).await, CountedQuery::default());
    let anybody = Context::new(Dialect::Native);
    for cx in [anybody, client("forged"), client("denied"), client("reader")] {
        assert!(governed.local.newest_view(&cx).ask(&query).is_err());
    }
    assert!(governed.local.newest_view(&client("forged")).head(&query).is_err());
    assert_eq!(query.0.load(Relaxed), 0);
}

#[tokio::test]
async fn a_changed_token_wakes_only_its_holder_and_a_policy_everybody() {
    let governed = governed(Mode::All).await;
    let senders = [client("reader"), client("writer"), Context::new(Dialect::Native)];
    let woken_by = async |change| {
        let mut tickets = senders.each_ref().map(|cx| {
            let head = governed.local.newest_view(cx).head(&GetKey("a".into())).unwrap();
            governed.local.hub().enroll(&head.interest).unwrap()
        });
        governed.change(change).await;
        tickets.each_mut().map(|ticket| ticket.touched().now_or_never().is_some())
    };
    let set = |accessor: &str| {
        let mut token = Token::default();
        (token.accessor, token.secret) = (accessor.into(), hash_secret(accessor));
        GovernanceChange::SetToken(token)
    };
    assert_eq!(woken_by(set("new")).await, [false; 3]);
    assert_eq!(woken_by(set("writer")).await, [false, true, false]);
    assert_eq!(woken_by(set(ANONYMOUS)).await, [false, false, true]);
    assert_eq!(woken_by(GovernanceChange::RemovePolicy("reader".into())).await, [true; 3]);
    assert_eq!(woken_by(GovernanceChange::RemoveToken("reader".into())).await, [true, false, false]);
}

#[tokio::test]
async fn tokens_of_one_policy_share_an_answer_and_lose_it_one_by_one() {
    let governed = Governed::start(Mode::All, false).await;
    governed.policy("photo", "app/photo/").await;
    let mut created = Vec::new();
    for name in ["one", "other", ANONYMOUS] {
        let mut token = Token::default();
        (token.accessor, token.secret) = (name.into(), hash_secret(name));
        token.links.policies = vec!["photo".into()];
        created.push(governed.change(GovernanceChange::SetToken(token)).await.0);
    }
    let path = "/v1/kv/app/?keys&index=1";
    let body = async |token: &str| {
        let request = Request::get(format!("{path}&token={token}")).body(Body::empty());
        let response = governed.router.clone().oneshot(request.unwrap()).await.unwrap();
        let frame = response.into_body().frame().await.unwrap();
        frame.unwrap().into_data().unwrap()
    };
    let (one, other) = (body("one").await, body("other").await);
    assert_eq!(one.as_ptr(), other.as_ptr());
    for (token, index) in [Some("one"), Some("other"), None].into_iter().zip(created) {
        let keys = r#"["app/photo/a","app/photo/b"]"#.to_owned();
        assert_eq!(governed.get(path, token).await, (StatusCode::OK, index, keys, token.is_some()));
    }
    governed.change(GovernanceChange::RemoveToken("one".into())).await;
    assert_eq!(governed.get(path, Some("one")).await.0, StatusCode::FORBIDDEN);
    assert_eq!(body("other").await.as_ptr(), other.as_ptr());
}
