//! Typed intentions and splits, with compare-and-set.

use spine_client::{
    Client,
    proto::{IntentionAction, IntentionSource, ServiceIntentions, ServiceSplit, SplitShare, chain_node},
};
use spine_tests::local_api::{LocalApi, local};

/// Server that knows all features, and its client.
async fn start() -> (LocalApi, Client) {
    let registry = local("").await;
    let api = LocalApi::serve(registry);
    let client = Client::builder(&api.address().to_string()).build().unwrap();
    (api, client)
}

fn intentions(destination: &str, action: IntentionAction) -> ServiceIntentions {
    let source = IntentionSource { name: "web".into(), action: action.into(), ..Default::default() };
    ServiceIntentions { destination: destination.into(), sources: vec![source], ..Default::default() }
}

fn split(percent_new: f64) -> ServiceSplit {
    let share =
        |service: &str, percent| SplitShare { percent, service: service.into(), ..Default::default() };
    let shares = vec![share("old", 100.0 - percent_new), share("new", percent_new)];
    ServiceSplit { service: "api".into(), shares, ..Default::default() }
}

#[tokio::test]
async fn intentions_change_only_at_the_expected_index() {
    let (_api, client) = start().await;
    let mesh = &client.mesh;
    assert_eq!(mesh.get_intentions("api").await.unwrap(), None);
    assert!(mesh.put_intentions(intentions("api", IntentionAction::Allow), Some(0)).await.unwrap().stored);
    let first = mesh.get_intentions("api").await.unwrap().unwrap().modify_index;

    let denied = intentions("api", IntentionAction::Deny);
    assert!(mesh.put_intentions(denied, Some(first)).await.unwrap().stored);
    for stale in [0, first] {
        let allowed = intentions("api", IntentionAction::Allow);
        assert!(!mesh.put_intentions(allowed, Some(stale)).await.unwrap().stored);
        assert_eq!(mesh.delete_intentions("api", Some(stale)).await.unwrap(), None);
    }
    let read = mesh.get_intentions("api").await.unwrap().unwrap();
    assert_eq!(read.sources[0].action(), IntentionAction::Deny);

    assert!(mesh.put_intentions(intentions("db", IntentionAction::Allow), None).await.unwrap().stored);
    let listed = mesh.list_intentions().await.unwrap();
    assert_eq!(listed.iter().map(|it| it.destination.as_str()).collect::<Vec<_>>(), ["api", "db"]);
    assert!(mesh.delete_intentions("api", Some(read.modify_index)).await.unwrap().is_some());
    assert_eq!(mesh.list_intentions().await.unwrap(), listed[1..]);
}

#[tokio::test]
async fn a_split_changes_only_at_the_expected_index_and_shows_in_the_chain() {
    let (_api, client) = start().await;
    let mesh = &client.mesh;
    mesh.put_config(r#"{"Kind": "proxy-defaults", "Config": {"protocol": "http"}}"#).await.unwrap();
    assert!(mesh.put_split(split(10.0), Some(0)).await.unwrap().stored);
    let first = mesh.get_split("api").await.unwrap().unwrap().modify_index;
    assert!(mesh.put_split(split(20.5), Some(first)).await.unwrap().stored);
    assert!(!mesh.put_split(split(90.0), Some(first)).await.unwrap().stored);
    assert_eq!(mesh.delete_split("api", Some(first)).await.unwrap(), None);
    assert_eq!(mesh.get_split("api").await.unwrap().unwrap().shares, split(20.5).shares);

    let chain = mesh.discovery_chain("api").await.unwrap();
    let Some(chain_node::Kind::Splitter(splitter)) = &chain.nodes[&chain.start_node].kind else {
        panic!("{chain:?}")
    };
    assert_eq!(splitter.shares.iter().map(|share| share.percent).collect::<Vec<_>>(), [79.5, 20.5]);

    assert!(mesh.delete_split("api", None).await.unwrap().is_some());
    assert_eq!(mesh.get_split("api").await.unwrap(), None);
}
