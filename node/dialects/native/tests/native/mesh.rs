//! Tests of the messages for intentions, splits and discovery chains.

use serde_json::{Value, json};
use spine_core::{
    Command, Dialect, GovernanceChange, GovernanceUpdate,
    access::{AccessSettings, Mode},
};
use spine_proto::v1::{
    self, IntentionAction, chain_node, intention_permission::Path, mesh_client::MeshClient,
};
use spine_registry::{Context, Registry};
use tonic::{Code, metadata::MetadataMap, transport::Channel};

use super::served::TestServer;

type Mesh = MeshClient<Channel>;

async fn apply(served: &TestServer, command: Command) {
    served.registry.local.propose(&Context::new(Dialect::Internal), command).await.unwrap().result.unwrap();
}

async fn start() -> (TestServer, Mesh) {
    let served = TestServer::start().await;
    let mut mesh = MeshClient::new(served.channel.clone());
    put(&mut mesh, json!({"Kind": "proxy-defaults", "Config": {"protocol": "http"}})).await;
    (served, mesh)
}

async fn put(mesh: &mut Mesh, entry: Value) -> MetadataMap {
    let request = v1::PutConfigEntryRequest { json: entry.to_string(), expected_index: None };
    mesh.put_config_entry(request).await.unwrap().metadata().clone()
}

async fn json_of(mesh: &mut Mesh, kind: &str) -> String {
    let request = v1::GetConfigEntryRequest { kind: kind.into(), name: "api".into(), ..Default::default() };
    mesh.get_config_entry(request).await.unwrap().into_inner().entry.unwrap().json
}

fn intentions(destination: &str, source: v1::IntentionSource) -> v1::PutIntentionsRequest {
    let sources = vec![v1::IntentionSource { name: "web".into(), ..source }];
    let intentions = v1::ServiceIntentions { destination: destination.into(), sources, ..Default::default() };
    v1::PutIntentionsRequest { intentions: Some(intentions), expected_index: None }
}

fn deny() -> v1::IntentionSource {
    v1::IntentionSource { action: IntentionAction::Deny.into(), ..Default::default() }
}

#[tokio::test]
async fn intentions_are_written_back_without_a_loss_and_only_at_the_expected_index() {
    let (_served, mut mesh) = start().await;
    let tests =
        ["Exact", "Prefix", "Suffix", "Contains", "Regex"].map(|test| json!({"Name": "a", test: "b"}));
    let flags = [
        json!({"Name": "a", "Present": true, "Invert": true}),
        json!({"Name": "a", "Exact": "b", "IgnoreCase": true}),
    ];
    let permissions = json!([
        {"Action": "allow", "HTTP": {"PathExact": "/a", "Methods": ["GET"], "Header": tests}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/b", "Header": flags}},
        {"Action": "deny", "HTTP": {"PathRegex": "/c.*"}}
    ]);
    let sources = json!([
        {"Name": "web", "Permissions": permissions, "Description": "d"},
        {"Name": "*", "Action": "deny", "LegacyID": "e", "LegacyMeta": {"f": "g"}}
    ]);
    let entry = json!({"Kind": "service-intentions", "Name": "Api", "Meta": {"h": "i"}, "Partition": "default", "Sources": sources});
    put(&mut mesh, entry).await;
    let before = json_of(&mut mesh, "service-intentions").await;

    let request = v1::GetIntentionsRequest { destination: "api".into(), ..Default::default() };
    let read = mesh.get_intentions(request).await.unwrap().into_inner().intentions.unwrap();
    let [web, any] = &read.sources[..] else { panic!("{read:?}") };
    assert_eq!((&web.permissions[1].path, &*web.other_json), (&Some(Path::PathPrefix("/b".into())), ""));
    assert_eq!((any.action(), any.precedence), (IntentionAction::Deny, 8));

    let request =
        v1::PutIntentionsRequest { expected_index: Some(read.modify_index), intentions: Some(read) };
    assert!(mesh.put_intentions(request).await.unwrap().into_inner().stored);
    assert_eq!(json_of(&mut mesh, "service-intentions").await, before);
    let stale = v1::PutIntentionsRequest { expected_index: Some(1), ..intentions("api", deny()) };
    assert!(!mesh.put_intentions(stale).await.unwrap().into_inner().stored);
}

#[tokio::test]
async fn intentions_are_listed_in_pages() {
    let (_served, mut mesh) = start().await;
    for destination in ["a", "B", "c"] {
        mesh.put_intentions(intentions(destination, deny())).await.unwrap();
    }
    let request = v1::ListIntentionsRequest { after: "A".into(), limit: 1, ..Default::default() };
    let page = mesh.list_intentions(request).await.unwrap().into_inner();
    assert_eq!((page.intentions.len(), &*page.intentions[0].destination, page.more), (1, "B", true));
}

#[tokio::test]
async fn an_intention_never_allows_more_than_its_message_says() {
    let (_served, mut mesh) = start().await;
    let allow = |path: &str| v1::IntentionPermission {
        action: IntentionAction::Allow.into(),
        path: Some(Path::PathExact(path.into())),
        methods: vec!["GET".into()],
        headers: Vec::new(),
    };
    for (source, problem) in [
        (v1::IntentionSource::default(), "Action must be set"),
        (v1::IntentionSource { action: 9, permissions: vec![allow("/")], ..deny() }, "the action 9"),
        (
            v1::IntentionSource { permissions: vec![allow("")], ..Default::default() },
            "path of a permission is empty",
        ),
        (v1::IntentionSource { permissions: vec![allow("/")], ..deny() }, "Action must be omitted"),
        (v1::IntentionSource { other_json: "[]".into(), ..deny() }, "other_json must be"),
    ] {
        let status = mesh.put_intentions(intentions("api", source)).await.unwrap_err();
        assert!(status.code() == Code::InvalidArgument && status.message().contains(problem), "{status}");
    }
    let source = v1::IntentionSource { other_json: r#"{"action": "allow"}"#.into(), ..deny() };
    mesh.put_intentions(intentions("api", source)).await.unwrap();
    assert!(json_of(&mut mesh, "service-intentions").await.contains(r#""Action":"deny""#));
}

#[tokio::test]
async fn a_split_is_written_back_without_a_loss_and_shows_in_the_chain() {
    let (_served, mut mesh) = start().await;
    put(
        &mut mesh,
        json!({"Kind": "service-resolver", "Name": "api", "Subsets": {"v1": {"OnlyPassing": true}}}),
    )
    .await;
    let splits = json!([
        {"Weight": 79.5, "ServiceSubset": "v1", "RequestHeaders": {"Add": {"a": "b"}, "Set": {"c": ""}}},
        {"Weight": 20.5, "Service": "new", "Namespace": "team", "ResponseHeaders": {"Remove": ["d"]}},
        {"Weight": 0, "Service": "old"}
    ]);
    let done = put(
        &mut mesh,
        json!({"Kind": "service-splitter", "Name": "api", "Meta": {"e": "f"}, "Splits": splits}),
    )
    .await;
    assert_eq!(done.get("x-spine-ignored-fields").unwrap(), "Splits[1].Namespace");
    let before = json_of(&mut mesh, "service-splitter").await;

    let request = v1::GetSplitRequest { service: "api".into(), ..Default::default() };
    let mut split = mesh.get_split(request).await.unwrap().into_inner().split.unwrap();
    let request =
        v1::PutSplitRequest { split: Some(split.clone()), expected_index: Some(split.modify_index) };
    let again = mesh.put_split(request).await.unwrap().into_inner();
    assert!(again.stored);
    assert_eq!(again.ignored_fields, ["Splits[1].Namespace"]);
    assert_eq!(json_of(&mut mesh, "service-splitter").await, before);
    split.shares[2].percent = f64::NAN;
    let status =
        mesh.put_split(v1::PutSplitRequest { split: Some(split), expected_index: None }).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);

    let request = v1::GetDiscoveryChainRequest { service: "api".into(), ..Default::default() };
    let chain = mesh.get_discovery_chain(request).await.unwrap().into_inner();
    let Some(chain_node::Kind::Splitter(splitter)) = &chain.nodes[&chain.start_node].kind else {
        panic!("{chain:?}")
    };
    let share = &splitter.shares[0];
    let Some(chain_node::Kind::Resolver(resolver)) = &chain.nodes[&share.next_node].kind else {
        panic!("{chain:?}")
    };
    let target = &chain.targets[&resolver.target];
    assert_eq!((share.percent, &*target.subset, target.only_passing), (79.5, "v1", true));
}

#[tokio::test]
async fn strangers_read_and_write_nothing() {
    let (served, mut mesh) = start().await;
    mesh.put_intentions(intentions("api", deny())).await.unwrap();
    let mut settings = AccessSettings::default();
    settings.mode = Mode::All;
    apply(
        &served,
        Command::Governance(GovernanceUpdate::always(GovernanceChange::SetSettings(settings)).into()),
    )
    .await;

    let name = || "api".to_owned();
    // Its JSON isn't parsed, or the answer would be another.
    let unparsed = v1::IntentionSource { other_json: "[".into(), ..deny() };
    for status in [
        mesh.put_intentions(intentions("api", unparsed)).await.unwrap_err(),
        mesh.put_split(v1::PutSplitRequest::default()).await.unwrap_err(),
        mesh.get_intentions(v1::GetIntentionsRequest { destination: name(), consistency: 0 })
            .await
            .unwrap_err(),
        mesh.get_split(v1::GetSplitRequest { service: name(), consistency: 0 }).await.unwrap_err(),
        mesh.get_discovery_chain(v1::GetDiscoveryChainRequest { service: name(), consistency: 0 })
            .await
            .unwrap_err(),
    ] {
        assert!(matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated), "{status}");
    }
    let page = mesh.list_intentions(v1::ListIntentionsRequest::default()).await.unwrap().into_inner();
    assert_eq!(page.intentions, []);
}
