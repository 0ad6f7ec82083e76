//! Settings of the autopilot: the same as in Consul's API.

use spine_proto::v1::AutopilotSettings;

use super::both_apis::{BothApis, assert_refused};

#[tokio::test]
async fn an_operator_replaces_the_settings_that_it_has_read() {
    let apis = BothApis::start().await;
    let admin = &apis.client.admin;
    let read = admin.autopilot().await.unwrap();
    let settings = AutopilotSettings { replaces_lost: true, voters_min: 3, ..read.settings.unwrap() };
    for written in [true, false] {
        assert_eq!(admin.set_autopilot(settings, Some(read.modify_index)).await, Ok(written));
    }
    assert_eq!(admin.autopilot().await.unwrap().settings, Some(settings));
    let shown = apis.consul_get("/v1/operator/autopilot/configuration").await;
    assert_eq!((shown["MinQuorum"].as_u64(), shown["LastContactThreshold"].as_str()), (Some(3), Some("1s")));
    let inert = AutopilotSettings { replaces_lost: false, ..settings };
    assert_refused(admin.set_autopilot(inert, None).await, "set both, or neither");

    apis.registry.catalog_token("reader", &[]).await;
    apis.enforce().await;
    let reader = apis.client_with("reader").admin;
    assert_refused(reader.autopilot().await, "read operator");
    assert_refused(reader.set_autopilot(settings, None).await, "write operator");
}
