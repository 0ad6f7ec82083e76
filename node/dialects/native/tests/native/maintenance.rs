//! Maintenance mode: the same as in Consul's API.

use spine_client::Registration;
use spine_core::access::{Access, Resource};
use spine_proto::v1::{self, maintenance_client::MaintenanceClient};

use super::both_apis::{BothApis, assert_refused};

#[tokio::test]
async fn an_instance_is_found_at_any_server_and_leaves_the_traffic() {
    let apis = BothApis::start().await;
    apis.register("n1", "web", "web-1", &[]).await;
    apis.register("n2", "web", "web-2", &[]).await;
    let maintenance = apis.client.catalog.maintenance(None, "web-2");
    for changed in [true, false] {
        let begun = maintenance.begin("new disk").await.unwrap();
        assert_eq!((&*begun.node, begun.changed), ("n2", changed));
    }
    assert_eq!(apis.resolved("web").await, ["web-1"]);
    let critical = apis.consul_get("/v1/health/state/critical").await;
    assert_eq!([&critical[0]["CheckID"], &critical[0]["Notes"]], ["_service_maintenance:web-2", "new disk"]);

    apis.consul("PUT", "/v1/agent/service/maintenance/web-2?enable=false", "").await;
    assert!(!maintenance.end().await.unwrap().changed);
    apis.consul("PUT", "/v1/agent/service/maintenance/web-2?enable=true", "").await;
    assert!(maintenance.end().await.unwrap().changed);
    assert_eq!(apis.resolved("web").await, ["web-1", "web-2"]);
}

#[tokio::test]
async fn a_registration_keeps_a_maintenance_and_the_address_of_its_node() {
    let apis = BothApis::start().await;
    apis.register("a", "web", "web-1", &[]).await;
    let maintenance = apis.client.catalog.maintenance(Some("a"), "web-1");
    maintenance.begin("").await.unwrap();
    let request = v1::RegisterRequest {
        node: "a".into(),
        node_definition: Some(v1::NodeDefinition::default()),
        service: Some(v1::Service { name: "web".into(), id: "web-1".into(), ..Default::default() }),
        ..Default::default()
    };
    apis.client.catalog.register(request).await.unwrap();
    let checks = apis.consul_get("/v1/health/checks/web").await;
    assert_eq!(checks.as_array().unwrap().len(), 1);
    assert_eq!(checks[0]["CheckID"], "_service_maintenance:web-1");
    assert_eq!(apis.consul_get("/v1/catalog/service/web").await[0]["Address"], "192.0.2.1");
}

#[tokio::test]
async fn a_sidecar_keeps_its_maintenance_and_what_a_registration_leaves_out() {
    let apis = BothApis::start().await;
    let web = |enable_tag_override| {
        let service = Some(v1::Service { enable_tag_override, ..Default::default() });
        Registration::new("web", "192.0.2.1", 80)
            .id("web")
            .sidecar_with(v1::Sidecar { service, checks: Vec::new() })
    };
    apis.client.catalog.register(web(Some(true))).await.unwrap();
    let maintenance = apis.client.catalog.maintenance(None, "web-sidecar-proxy");
    maintenance.begin("").await.unwrap();
    let again = apis.client.catalog.register(web(None)).await.unwrap();
    assert!(maintenance.end().await.unwrap().changed);
    assert_eq!(again.sidecar.unwrap().enable_tag_override, Some(true));
}

#[tokio::test]
async fn a_node_takes_its_instances_with_it() {
    let apis = BothApis::start().await;
    apis.register("a", "web", "web-1", &[]).await;
    apis.register("n1", "web", "web-2", &[]).await;
    for (node, left) in [(Some("a"), "web-2"), (None, "web-1")] {
        let maintenance = apis.client.catalog.node_maintenance(node);
        maintenance.begin("").await.unwrap();
        assert_eq!(apis.resolved("web").await, [left]);
        assert!(maintenance.end().await.unwrap().changed);
    }
}

#[tokio::test]
async fn a_missing_or_misspelt_target_is_refused() {
    let apis = BothApis::start().await;
    let catalog = &apis.client.catalog;
    for (maintenance, code) in [
        (catalog.maintenance(None, "web"), "unknown_instance"),
        (catalog.maintenance(Some("n2"), "web"), "unknown_instance"),
        (catalog.maintenance(None, ""), "invalid_name"),
        (catalog.node_maintenance(Some("nowhere")), "unknown_node"),
    ] {
        assert_refused(maintenance.begin("").await, code);
        assert_refused(maintenance.end().await, code);
    }
    let request = v1::SetMaintenanceRequest { enable: true, ..Default::default() };
    let status = MaintenanceClient::new(apis.channel()).set_maintenance(request).await.unwrap_err();
    assert_eq!(status.message(), "target must be an instance or the whole node");
}

#[tokio::test]
async fn it_needs_the_right_to_write_the_service_or_the_node() {
    let apis = BothApis::start().await;
    apis.register("a", "web", "web-1", &[]).await;
    apis.registry.catalog_token("web", &[(Access::Write, Resource::Service, "web")]).await;
    apis.registry.catalog_token("reader", &[]).await;
    apis.enforce().await;
    let (web, reader) = (apis.client_with("web").catalog, apis.client_with("reader").catalog);
    for refused in [reader.maintenance(Some("a"), "web-1"), web.node_maintenance(Some("a"))] {
        assert_refused(refused.begin("").await, "denied");
        assert_refused(refused.end().await, "denied");
    }
    assert!(web.maintenance(Some("a"), "web-1").begin("").await.unwrap().changed);
    assert!(web.maintenance(Some("a"), "web-1").end().await.unwrap().changed);
}
