//! Objects in their typed form.

use std::fmt::Debug;

use serde_json::json;
use spine_client::{
    Client, TypedObject,
    proto::{
        self as v1, AccessPolicy, AccessRole, AccessToken, ObjectKind, PreparedQueryDefinition,
        object_content::Kind as Content,
    },
};
use spine_native::{Settings, services};
use spine_registry::limits::BODY_BYTES_MAX;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{service::Routes, transport::Server};

use super::{MANAGER, NOW, client_of, governed, refusal, request, start};

fn policy(name: &str, rules: &str) -> AccessPolicy {
    AccessPolicy { name: name.into(), rules: rules.into(), ..AccessPolicy::default() }
}

fn token(policy: &str) -> AccessToken {
    AccessToken { policies: vec![policy.into()], ..AccessToken::default() }
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

#[expect(clippy::disallowed_methods, reason = "a test lives in the real world")]
async fn serve(routes: Routes) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// Reads an object, and checks that writing it back changes nothing, in either form.
async fn read_and_write_back<T>(client: &Client, kind: ObjectKind, name: &str) -> T
where
    T: TypedObject + Clone + Debug + PartialEq,
{
    let objects = client.objects();
    let read: T = objects.read(name).await.unwrap().unwrap();
    let written = objects.write(read.clone()).await.unwrap();
    assert_eq!((written.changed, &written.object), (false, &read));
    let json = objects.get(kind, name).await.unwrap().unwrap().json;
    assert!(!objects.put(request(kind, &serde_json::from_str(&json).unwrap())).await.unwrap().changed);
    assert!(objects.read_all::<T>().await.unwrap().contains(&read));
    read
}

#[tokio::test]
async fn every_field_is_read_as_written_and_can_be_written_back() {
    let (_, client) = start().await;
    let objects = client.objects();

    let sent = AccessPolicy {
        description: "d".into(),
        datacenters: texts(&["dc1", "dc2"]),
        ..policy("p", "acl = \"read\"")
    };
    let AccessPolicy { id, create_index, modify_index, .. } =
        objects.write(sent.clone()).await.unwrap().object;
    let policies = vec![v1::ObjectLink { id: id.clone(), name: "p".into() }];
    let read: AccessPolicy = read_and_write_back(&client, ObjectKind::Policy, "p").await;
    assert_eq!(read, AccessPolicy { id, create_index, modify_index, ..sent });

    let datacenters = texts(&["dc1"]);
    let role = AccessRole {
        name: "r".into(),
        description: "d".into(),
        policies,
        service_identities: vec![v1::ServiceIdentity {
            service: "web".into(),
            datacenters: datacenters.clone(),
        }],
        node_identities: vec![v1::NodeIdentity { node: "web7".into(), datacenter: "dc1".into() }],
        templated_policies: vec![v1::TemplatedPolicy {
            template: "builtin/service".into(),
            name: "db".into(),
            datacenters,
        }],
        ..AccessRole::default()
    };
    let AccessRole { id, create_index, modify_index, .. } = objects.write(role.clone()).await.unwrap().object;
    let roles = vec![v1::ObjectLink { id: id.clone(), name: "r".into() }];
    let read: AccessRole = read_and_write_back(&client, ObjectKind::Role, "r").await;
    assert_eq!(read, AccessRole { id, create_index, modify_index, ..role.clone() });

    let sent = AccessToken {
        accessor_id: "cccccccc-0000-4000-8000-000000000000".into(),
        description: "d".into(),
        policies: role.policies,
        roles,
        service_identities: role.service_identities,
        node_identities: role.node_identities,
        templated_policies: role.templated_policies,
        local: true,
        expires_ms: Some(NOW * 1000 + 60_123),
        ..AccessToken::default()
    };
    let AccessToken { secret, create_index, modify_index, .. } =
        objects.write(sent.clone()).await.unwrap().object;
    let read: AccessToken = read_and_write_back(&client, ObjectKind::Token, &sent.accessor_id).await;
    assert_eq!(read, AccessToken { created_ms: NOW * 1000, create_index, modify_index, ..sent });

    let target = v1::prepared_query_failover::Target { peer: String::new(), datacenter: "dc2".into() };
    let sent = PreparedQueryDefinition {
        name: "q".into(),
        token: secret,
        template: Some(v1::PreparedQueryTemplate { regex: "^q(.*)$".into(), remove_empty_tags: true }),
        service: "db".into(),
        tags: texts(&["a", "!b"]),
        service_meta: [("a".into(), "b".into())].into(),
        node_meta: [("c".into(), "d".into())].into(),
        only_passing: true,
        ignored_checks: texts(&["disk"]),
        near: "_ip".into(),
        failover: Some(v1::PreparedQueryFailover { targets: vec![target], ..Default::default() }),
        dns_ttl: "60s".into(),
        ..PreparedQueryDefinition::default()
    };
    let written = objects.write(sent.clone()).await.unwrap();
    assert_eq!(written.ignored_fields, ["Service.Failover"]);
    let PreparedQueryDefinition { id, create_index, modify_index, .. } = written.object;
    let read: PreparedQueryDefinition = read_and_write_back(&client, ObjectKind::PreparedQuery, "q").await;
    let token = String::new();
    assert_eq!(
        read,
        PreparedQueryDefinition { id, token, has_token: true, create_index, modify_index, ..sent }
    );
}

#[tokio::test]
async fn a_typed_write_needs_the_right_and_the_expected_index() {
    // Nothing in the settings concerns objects.
    let address = serve(services(governed().await, Settings::default())).await;
    let objects = client_of(&address, MANAGER).objects();
    let first = objects.write_if(policy("p", "acl = \"read\""), 0).await.unwrap().unwrap().object;
    assert_eq!(objects.write_if(policy("p", ""), 0).await.unwrap(), None);
    assert_eq!(objects.write_if(policy("p", ""), first.modify_index + 1).await.unwrap(), None);

    let created = objects.write(AccessToken { ttl_ms: Some(5_000), ..token("p") }).await.unwrap().object;
    assert_eq!(created.expires_ms, Some(NOW * 1000 + 5_000));
    let reader = client_of(&address, &created.secret).objects();
    let read: AccessToken = reader.read(&created.accessor_id).await.unwrap().unwrap();
    assert_eq!(read.secret, "");
    assert!(!format!("{created:?}").contains(&created.secret));
    assert!(refusal(reader.write(first.clone()).await).contains(": write "));
    assert!(refusal(reader.write(token("global-management")).await).contains(": write "));
    assert!(refusal(reader.remove::<AccessPolicy>("p").await).contains(": write "));

    assert!(objects.write_if(policy("p", ""), first.modify_index).await.unwrap().unwrap().changed);
    assert!(objects.remove::<AccessToken>(&created.accessor_id).await.unwrap());
    assert!(!objects.remove::<AccessToken>(&created.accessor_id).await.unwrap());
}

#[tokio::test]
async fn a_typed_write_with_an_unclear_meaning_is_refused() {
    let objects = start().await.1.objects();
    let manager = token("global-management");
    assert!(
        refusal(objects.write(AccessToken { ttl_ms: Some(0), ..manager.clone() }).await).contains("ttl_ms")
    );
    assert!(
        refusal(objects.write(AccessToken { expires_ms: Some(0), ..manager.clone() }).await)
            .contains("before")
    );
    assert!(
        refusal(objects.write(AccessToken { expires_ms: Some(u64::MAX), ..manager }).await).contains("10000")
    );
    // The limit is that of the JSON form, in which a line feed has two bytes.
    assert!(
        refusal(objects.write(policy("p", &"\n".repeat(BODY_BYTES_MAX / 2))).await).contains("bytes long")
    );
    let content = Some(v1::ObjectContent { kind: Some(Content::Policy(policy("p", ""))) });
    let both = v1::PutObjectRequest { content, ..request(ObjectKind::Policy, &json!({ "Name": "q" })) };
    assert!(refusal(objects.put(both).await).contains("only one"));
}
