//! User events: the same as in Consul's API.

use std::time::Duration;

use spine_core::{
    access::{Access, Resource},
    limits,
};
use spine_proto::v1;
use tokio::time::timeout;

use super::both_apis::{BothApis, assert_refused};

const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_follower_gets_each_later_event_of_its_name_from_either_api() {
    let apis = BothApis::start().await;
    let events = apis.client.events();
    events.fire("deploy", "before").await.unwrap();
    let mut deploys = events.follow("deploy").await.unwrap();
    let index = events.fire("deploy", "1").await.unwrap();
    events.fire("other", "x").await.unwrap();
    apis.consul("PUT", "/v1/event/fire/deploy?service=web", "2").await;
    let mut next = async || timeout(PATIENCE, deploys.next()).await.unwrap().unwrap();
    let (first, second) = (next().await, next().await);
    assert_eq!((first.index, &first.payload[..]), (index, &b"1"[..]));
    assert_eq!((&second.payload[..], &*second.audience.unwrap().service), (&b"2"[..], "web"));
    events.fire("deploy", "3").await.unwrap();
    assert_eq!(next().await.payload, "3");

    assert_eq!(apis.consul_get("/v1/event/list?name=deploy").await[1]["ID"], first.id);
    assert_eq!(events.list("").await.unwrap().len(), 5);
}

#[tokio::test]
async fn a_wrong_event_is_refused() {
    let events = BothApis::start().await.client.events();
    let for_audience =
        |audience| v1::FireEventRequest { name: "e".into(), audience: Some(audience), ..Default::default() };
    let broken = for_audience(v1::EventAudience { node: "(".into(), ..Default::default() });
    assert_refused(events.fire_with(broken).await, "invalid: invalid node filter");
    let only_tag = for_audience(v1::EventAudience { tag: "a".into(), ..Default::default() });
    assert_refused(events.fire_with(only_tag).await, "without service filter");
    assert_refused(events.fire("", "").await, "invalid_name");
    assert_refused(events.fire("e", vec![0; limits::USER_EVENT_BYTES_MAX]).await, "too_large");
    assert_eq!(events.list("").await, Ok(Vec::new()));
}

#[tokio::test]
async fn events_need_the_right_to_their_name() {
    let apis = BothApis::start().await;
    apis.client.events().fire("other", "").await.unwrap();
    apis.registry.catalog_token("deploy", &[(Access::Write, Resource::Event, "deploy")]).await;
    apis.enforce().await;
    let events = apis.client_with("deploy").events();
    let mut all = events.follow("").await.unwrap();
    assert_refused(events.fire("other", "").await, "no_rule");
    events.fire("deploy", "").await.unwrap();
    let event = timeout(PATIENCE, all.next()).await.unwrap().unwrap();
    assert_eq!(events.list("").await.unwrap(), [event]);
}
