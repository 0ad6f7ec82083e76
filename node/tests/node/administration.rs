//! Calls of `Objects`: compare-and-set, checks without a write, pages and rights. The scripts `objects`,
//! `rights`, `login` and `traffic` of [`cli`](crate::cli) have the commands.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod typed;

use std::sync::Arc;

use serde_json::{Value, json};
use spine_client::{
    Client, Error,
    proto::{DeleteObjectRequest, ObjectKind, PutObjectRequest, PutObjectResponse},
};
use spine_consul::NOTATION;
use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate, NodeName, Ttl,
    access::{AccessSettings, GLOBAL_MANAGEMENT, Mode, Token},
};
use spine_fixtures::issuer::{Issuer, TestLoginHost};
use spine_registry::{Context, Registry, access::hash_secret, local::Local, login::Identities};
use tokio::task::JoinSet;

use crate::cli::listen;

/// Secret of the management token.
pub(crate) const MANAGER: &str = "manager";
/// Time of the fixtures' clocks, in seconds since 1970.
const NOW: u64 = 1_700_000_000;

/// Switches to the mode `writes`, with a management token, and accepts JWTs.
pub(crate) async fn govern(registry: &Local) {
    registry.advance(Ttl(NOW * 1000));
    let identities = Identities::new("dc1".into(), Arc::new(TestLoginHost::default()), NOTATION);
    registry.access().accept_identities(Arc::new(identities));
    let mut token = Token::default();
    (token.accessor, token.secret) = ("aaaaaaaa-0000-4000-8000-000000000000".into(), hash_secret(MANAGER));
    token.links.policies = vec![GLOBAL_MANAGEMENT.into()];
    let mut settings = AccessSettings::default();
    settings.mode = Mode::Writes;
    for change in [GovernanceChange::SetToken(token), GovernanceChange::SetSettings(settings)] {
        apply(registry, Command::Governance(Box::new(GovernanceUpdate::always(change)))).await;
    }
}

/// JWT of a job of a team.
pub(crate) fn jwt(team: &str) -> String {
    let claims =
        json!({ "iss": "https://ci.example", "sub": "job", "team": team, "iat": NOW, "exp": NOW + 600 });
    Issuer::new(1).sign(&claims)
}

async fn apply(registry: &Local, command: Command) {
    registry.propose(&Context::new(Dialect::Internal), command).await.unwrap().result.unwrap();
}

async fn governed() -> Arc<Local> {
    let registry = Arc::new(Local::new(NodeName::parse("n1").unwrap()));
    govern(&registry).await;
    registry
}

/// Address of a governed registry, and a client with the management token.
async fn start() -> (String, Client) {
    let (address, _) = listen(&governed().await).await;
    let client = client_of(&address, MANAGER);
    (address, client)
}

fn client_of(address: &str, token: &str) -> Client {
    Client::builder(address).deadline(std::time::Duration::from_mins(1)).token(token).build().unwrap()
}

fn request(kind: ObjectKind, json: &Value) -> PutObjectRequest {
    PutObjectRequest { kind: kind.into(), json: json.to_string(), ..PutObjectRequest::default() }
}

async fn put_at(client: &Client, kind: ObjectKind, json: &Value, index: u64) -> PutObjectResponse {
    client
        .objects()
        .put(PutObjectRequest { expected_index: Some(index), ..request(kind, json) })
        .await
        .unwrap()
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(error @ Error::Refused(_)) => error.to_string(),
        other => panic!("not refused: {other:?}"),
    }
}

/// Object of each kind with its name, in a variant for each text. They are in the order of their references.
fn objects(text: &str) -> [(ObjectKind, &'static str, Value); 6] {
    const ID: &str = "bbbbbbbb-0000-4000-8000-000000000000";
    let config = json!({ "jwt_validation_pub_keys": [Issuer::new(1).pem()] });
    let rule =
        json!({ "ID": ID, "AuthMethod": "a", "BindType": "role", "BindName": "a", "Description": text });
    [
        (ObjectKind::Policy, "a", json!({ "name": "a", "description": text, "rules": "acl = \"read\"" })),
        (ObjectKind::Role, "a", json!({ "Name": "a", "Description": text, "Policies": ["a"] })),
        (
            ObjectKind::Token,
            ID,
            json!({ "accessor_id": ID, "Description": text, "Roles": [{ "Name": "a" }] }),
        ),
        (
            ObjectKind::AuthMethod,
            "a",
            json!({ "Name": "a", "Type": "jwt", "Description": text, "Config": config }),
        ),
        (ObjectKind::BindingRule, ID, rule),
        (ObjectKind::PreparedQuery, "a", json!({ "Name": "a", "Service": { "Service": text } })),
    ]
}

#[tokio::test]
async fn every_kind_is_written_and_deleted_only_at_the_expected_index() {
    let (_, client) = start().await;
    let mut written = Vec::new();
    for ((kind, name, first), (.., second)) in objects("one").into_iter().zip(objects("two")) {
        assert!(put_at(&client, kind, &first, 7).await.conflict, "{kind:?}");
        let created = put_at(&client, kind, &first, 0).await;
        assert!(created.changed);
        let index = created.object.unwrap().modify_index;
        let stored = client.objects().get(kind, name).await.unwrap().unwrap();
        assert_eq!(stored.modify_index, index);

        assert!(put_at(&client, kind, &second, 0).await.conflict);
        for same in [&first, &serde_json::from_str(&stored.json).unwrap()] {
            let again = put_at(&client, kind, same, index).await;
            assert_eq!((again.changed, again.object.as_ref()), (false, Some(&stored)));
        }
        let changed = put_at(&client, kind, &second, index).await.object.unwrap();
        assert!(changed.id == stored.id && changed.modify_index > index && changed.json.contains("two"));
        assert_eq!(client.objects().get(kind, &stored.id).await.unwrap().as_ref(), Some(&changed));
        assert!(put_at(&client, kind, &first, index).await.conflict);
        written.push((kind, name, index, changed.modify_index));
    }
    for (kind, name, old, new) in written.into_iter().rev() {
        for (index, expected) in [(old, (false, true)), (new, (true, false)), (new, (false, false))] {
            let request =
                DeleteObjectRequest { kind: kind.into(), name: name.into(), expected_index: Some(index) };
            let done = client.objects().delete(request).await.unwrap();
            assert_eq!((done.deleted, done.conflict), expected, "{kind:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_several_writers_with_the_same_index_wins() {
    let (_, client) = start().await;
    for at in [0, 5] {
        let mut index = 0;
        for round in 0..10 {
            let mut writers = JoinSet::new();
            for writer in 0..4 {
                let (client, (kind, _, json)) =
                    (client.clone(), objects(&format!("s{round}-{writer}"))[at].clone());
                writers.spawn(async move { put_at(&client, kind, &json, index).await });
            }
            let winners: Vec<_> =
                writers.join_all().await.into_iter().filter_map(|done| done.object).collect();
            assert_eq!(winners.len(), 1, "{winners:?}");
            index = winners[0].modify_index;
        }
    }
}

#[tokio::test]
async fn a_check_writes_nothing_and_counts_on_assumed_objects() {
    let (_, client) = start().await;
    let check = async |kind, json: &Value, assumed: &[&str]| {
        let assumed = assumed.iter().map(ToString::to_string).collect();
        client.objects().put(PutObjectRequest { check_only: true, assumed, ..request(kind, json) }).await
    };
    for (kind, name, json) in objects("one") {
        let done = check(kind, &json, &["policy/a", "role/a", "auth-method/a"]).await.unwrap();
        assert!(done.changed && done.object.unwrap().json.contains("one"), "{kind:?}");
        assert_eq!(client.objects().get(kind, name).await.unwrap(), None);
    }
    let [_, (_, _, role), _, _, (_, _, mut rule), _] = objects("one");
    assert!(refusal(check(ObjectKind::Role, &role, &["role/a"]).await).contains("No such ACL policy"));
    assert!(refusal(check(ObjectKind::Role, &role, &["a"]).await).contains("expected policy/NAME"));
    assert!(refusal(check(ObjectKind::BindingRule, &rule, &[]).await).contains("cannot find auth method"));
    rule["Selector"] = "value.team ==".into();
    assert!(refusal(check(ObjectKind::BindingRule, &rule, &["auth-method/a"]).await).contains("Selector"));
    let builtin = json!({ "Name": "global-management", "Rules": "" });
    assert!(refusal(check(ObjectKind::Policy, &builtin, &[]).await).contains("built-in"));

    // Without `check_only`, nothing is assumed.
    let write = PutObjectRequest { assumed: vec!["policy/a".into()], ..request(ObjectKind::Role, &role) };
    assert!(refusal(client.objects().put(write).await).contains("No such ACL policy"));
}

#[tokio::test]
async fn a_reader_can_neither_write_nor_delete_nor_check_a_token() {
    let (address, client) = start().await;
    let mut secret = String::new();
    for (kind, _, json) in objects("one") {
        let stored: Value =
            serde_json::from_str(&put_at(&client, kind, &json, 0).await.object.unwrap().json).unwrap();
        secret += stored["SecretID"].as_str().unwrap_or_default();
    }
    let reader = client_of(&address, &secret);
    for (kind, name, json) in objects("one") {
        assert!(reader.objects().get(kind, name).await.unwrap().is_some_and(|it| !it.json.contains(&secret)));
        assert!(refusal(reader.objects().put(request(kind, &json)).await).contains(": write "), "{kind:?}");
        let check = reader.objects().put(PutObjectRequest { check_only: true, ..request(kind, &json) }).await;
        let needs_write = matches!(kind, ObjectKind::Token | ObjectKind::PreparedQuery);
        assert_eq!(check.is_err(), needs_write, "{kind:?}: {check:?}");
        let delete = DeleteObjectRequest { kind: kind.into(), name: name.into(), expected_index: None };
        assert!(refusal(reader.objects().delete(delete).await).contains(": write "), "{kind:?}");
    }
    let stranger = Client::builder(&address).build().unwrap();
    assert!(refusal(stranger.objects().list(ObjectKind::Token).await).contains("read governance"));
    assert!(refusal(stranger.objects().get(ObjectKind::Policy, "a").await).contains("read governance"));
}

#[tokio::test]
async fn a_long_list_comes_in_pages_and_a_long_object_is_refused() {
    let (_, client) = start().await;
    let policy =
        |name: &str, bytes| request(ObjectKind::Policy, &json!({ "Name": name, "Rules": " ".repeat(bytes) }));
    for name in ["e", "d", "c", "b", "a"] {
        client.objects().put(policy(name, spine_native::limits::PAGE_BYTES_MAX / 3)).await.unwrap();
    }
    let listed = client.objects().list(ObjectKind::Policy).await.unwrap();
    let names: Vec<_> = listed.iter().map(|policy| policy.name.as_str()).collect();
    assert_eq!(names, ["a", "b", "builtin/global-read-only", "c", "d", "e", "global-management"]);
    let long = client.objects().put(policy("f", spine_registry::limits::BODY_BYTES_MAX)).await;
    assert!(refusal(long).contains("bytes long"));
}
