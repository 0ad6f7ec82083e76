//! The Rust client's resolver, while instances are held and rights change.

use std::time::Duration;

use serde_json::json;
use spine_client::{Error, Registration, Resolver};
use spine_core::{GovernanceChange, Ttl, access::Policy, limits::MASS_FAILURE_MIN};
use spine_fixtures::wait::until_true;
use spine_proto::v1;

use super::both_apis::BothApis;

const SOON: Duration = Duration::from_secs(30);

async fn until_targets(resolver: &Resolver, count: usize) {
    until_true(&format!("{count} targets"), SOON, async || resolver.targets().len() == count).await;
}

async fn register_without_check(apis: &BothApis) {
    let body = json!({"Node": "h", "Address": "10.0.0.1", "Service": {"Service": "photo", "Port": 80}});
    apis.consul("PUT", "/v1/catalog/register", &body.to_string()).await;
}

#[tokio::test]
async fn held_instances_get_requests_until_a_healthy_one_comes() {
    let apis = BothApis::start().await;
    let client = apis.client.within(SOON);
    for number in 0..MASS_FAILURE_MIN {
        let id = format!("photo-{number}");
        let registration = Registration::new("photo", &format!("10.0.1.{number}"), 80).id(&id);
        client.catalog.register(registration.ttl_check(Duration::from_secs(5))).await.unwrap();
        client.health.report(&format!("service:{id}"), v1::Status::Passing, "").await.unwrap();
    }
    let resolver = client.resolver("photo").start().await.unwrap();
    apis.registry.local.advance(Ttl::seconds(6));
    assert_eq!(client.catalog.resolve("photo").await.unwrap().targets.len(), MASS_FAILURE_MIN);
    until_targets(&resolver, MASS_FAILURE_MIN).await;
    register_without_check(&apis).await;
    until_targets(&resolver, 1).await;
    assert_eq!(client.health.release_hold().await.unwrap(), MASS_FAILURE_MIN as u64);
    assert_eq!(resolver.registered(), MASS_FAILURE_MIN + 1);
}

#[tokio::test]
async fn instances_follow_the_rights_and_stay_when_the_credential_is_revoked() {
    let apis = BothApis::start().await;
    register_without_check(&apis).await;
    apis.registry.catalog_token("reader", &[]).await;
    apis.enforce().await;
    let reader = apis.client_with("reader").within(SOON);
    let resolver = reader.resolver("photo").start().await.unwrap();
    assert_eq!(resolver.targets().len(), 1);

    let mut without_rules = Policy::default();
    (without_rules.id, without_rules.name) = ("reader".into(), "reader".into());
    apis.registry.change(GovernanceChange::SetPolicy(without_rules)).await;
    until_targets(&resolver, 0).await;
    apis.registry.catalog_token("reader", &[]).await;
    until_targets(&resolver, 1).await;

    apis.registry.change(GovernanceChange::RemoveToken("reader".into())).await;
    until_true("it is refused", SOON, async || matches!(resolver.problem(), Some(Error::Refused(_)))).await;
    assert_eq!(resolver.targets().len(), 1);
    apis.registry.catalog_token("reader", &[]).await;
    until_true("it follows again", SOON, async || resolver.problem().is_none()).await;
}
