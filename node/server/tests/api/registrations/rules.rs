//! Native registrations and updates beyond a plain write-back: clearing on purpose, rights, and hosts' agents.

use axum::body::Body;
use serde_json::json;
use spine_core::access::{Access, Resource};
use spine_fixtures::registrations::{SERVICE, SIDECAR, of_release_0_5, write_back};
use spine_proto::v1::{self, check_definition::Kind};
use tonic::{Code, Status};
use tower::ServiceExt;

use super::{NODE, Site, signed};

const REGISTER: &str = "/v1/agent/service/register";

impl Site {
    async fn start() -> Self {
        let site = Self::empty().await;
        site.put("/v1/catalog/register", &json!({"Node": NODE, "Address": "192.0.2.1"})).await;
        site
    }

    /// Registers the instance as the agent of the host `h` does.
    async fn put_on_host(&self, service: serde_json::Value) {
        for (path, body) in
            [("/v1/spine/host", json!({"Address": "192.0.2.9", "Lease": "30s"})), (REGISTER, service)]
        {
            let request =
                http::Request::put(path).header("x-spine-host", "h").header("x-spine-agent-token", "a");
            let request = request.body(Body::from(body.to_string())).unwrap();
            assert!(self.governed.router.clone().oneshot(request).await.unwrap().status().is_success());
        }
    }

    async fn web(&self) -> v1::RegisterRequest {
        write_back(&self.instances(SERVICE, "owner").await[0])
    }

    async fn update(&self, request: v1::UpdateInstanceRequest, token: &str) -> Result<bool, Status> {
        Ok(self.native.clone().update_instance(signed(request, token)).await?.into_inner().changed)
    }
}

fn weight(weight: u32) -> v1::UpdateInstanceRequest {
    let (node, instance) = (NODE.into(), SERVICE.into());
    v1::UpdateInstanceRequest { node, instance, passing_weight: Some(weight), ..Default::default() }
}

fn proxy_for_db() -> serde_json::Value {
    json!({"Name": SERVICE, "Port": 1, "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "db"}})
}

fn http_probe(request: &mut v1::RegisterRequest) -> &mut v1::HttpProbe {
    let Some(Kind::Http(probe)) = &mut request.checks[0].kind else { panic!("no HTTP check") };
    probe
}

#[tokio::test]
async fn a_new_client_clears_each_field_on_purpose() {
    let site = Site::start().await;
    let checks = json!([
        {"HTTP": "http://web.example/", "Interval": "1s", "Header": {"A": ["b"]}, "Body": "c"},
        {"AliasService": "db"},
    ]);
    let body =
        json!({"Name": SERVICE, "Connect": {"Native": true}, "EnableTagOverride": true, "Checks": checks});
    site.put(REGISTER, &body).await;
    let mut request = site.web().await;
    let service = request.service.as_mut().unwrap();
    (service.is_mesh_native, service.enable_tag_override) = (Some(false), Some(false));
    let probe = http_probe(&mut request);
    (probe.headers, probe.body) = Default::default();
    request.checks[1].kind = Some(Kind::External(v1::ExternalCheck::default()));
    site.register(request.clone(), "owner").await.unwrap();
    assert_eq!(
        site.web().await,
        v1::RegisterRequest { service: request.service.clone(), ..of_release_0_5(request) }
    );
}

#[tokio::test]
async fn hidden_secrets_never_follow_a_probe_to_another_url() {
    let site = Site::start().await;
    let check = json!({"HTTP": "http://web.example/", "Interval": "1s", "Header": {"A": ["b"]}});
    site.put(REGISTER, &json!({"Name": SERVICE, "Check": check})).await;
    site.require_rights().await;
    let mut request = write_back(&site.instances(SERVICE, "reader").await[0]);
    http_probe(&mut request).url = "http://other.example/".into();
    site.register(request, "owner").await.unwrap();
    assert_eq!(http_probe(&mut site.web().await).headers, []);
}

#[tokio::test]
async fn a_changed_kind_ends_the_place_in_the_mesh_that_no_longer_fits() {
    let native = json!({"Name": SERVICE, "Port": 1, "Connect": {"Native": true}});
    for (body, kind) in [(proxy_for_db(), ""), (native, "connect-proxy")] {
        let site = Site::start().await;
        site.put(REGISTER, &body).await;
        let mut request = of_release_0_5(site.web().await);
        request.service.as_mut().unwrap().kind = kind.into();
        site.register(request, "owner").await.unwrap();
        let service = site.web().await.service.unwrap();
        assert_eq!((service.proxy, service.is_mesh_native), (None, Some(false)));
    }
}

#[tokio::test]
async fn a_proxy_needs_the_right_to_its_destination_also_if_that_is_unstated() {
    let site = Site::start().await;
    site.put(REGISTER, &proxy_for_db()).await;
    site.governed.catalog_token("web", &[(Access::Write, Resource::Service, SERVICE)]).await;
    site.require_rights().await;
    let mut request = site.web().await;
    request.service.as_mut().unwrap().port = 2;
    for request in [of_release_0_5(request.clone()), request] {
        assert_eq!(site.register(request, "web").await.unwrap_err().code(), Code::PermissionDenied);
    }
    assert_eq!(site.update(weight(5), "web").await.unwrap_err().code(), Code::PermissionDenied);
    assert!(site.update(weight(5), "owner").await.unwrap());
}

#[tokio::test]
async fn a_refused_sidecar_leaves_its_instance_unwritten() {
    let site = Site::start().await;
    site.put_on_host(json!({"Name": "db"})).await;
    site.governed.catalog_token("web", &[(Access::Write, Resource::Service, SERVICE)]).await;
    site.require_rights().await;
    let request = |node: &str, bind_port, config_json: &str| {
        let config_json = config_json.into();
        let upstreams =
            vec![v1::Upstream { service: "db".into(), bind_port, config_json, ..Default::default() }];
        let sidecar =
            v1::Service { proxy: Some(v1::Proxy { upstreams, ..Default::default() }), ..Default::default() };
        v1::RegisterRequest {
            node: node.into(),
            service: Some(v1::Service { name: SERVICE.into(), ..Default::default() }),
            sidecar: Some(v1::Sidecar { service: Some(sidecar), checks: Vec::new() }),
            ..Default::default()
        }
    };
    for (request, token, code) in [
        (request(NODE, 1, ""), "web", Code::PermissionDenied),
        (request(NODE, 0, ""), "owner", Code::InvalidArgument),
        (request(NODE, 1, "[]"), "owner", Code::InvalidArgument),
        (request(NODE, 1, r#"{"protocol":"smtp"}"#), "owner", Code::InvalidArgument),
        (request("h", 1, ""), "owner", Code::InvalidArgument),
    ] {
        assert_eq!(site.register(request, token).await.unwrap_err().code(), code);
        assert_eq!(site.instances(SERVICE, "owner").await, []);
    }
    for (bind_port, changed) in [(1, true), (1, false), (2, true)] {
        let response = site.register(request(NODE, bind_port, ""), "owner").await.unwrap();
        let sidecar = response.sidecar.unwrap();
        assert_eq!((&*sidecar.name, sidecar.port, response.changed), (SIDECAR, 21_000, changed));
    }
}

#[tokio::test]
async fn a_write_back_leaves_a_hosts_probe_and_lease_with_its_agent() {
    let site = Site::start().await;
    site.put_on_host(json!({"Name": SERVICE, "Check": {"HTTP": "http://web.example/", "Interval": "1s"}}))
        .await;
    let marks = async || {
        let checks = site.instances(SERVICE, "owner").await.remove(0).checks;
        checks.iter().map(|check| (check.runs_on_host, check.is_host_lease)).collect::<Vec<_>>()
    };
    let mut request = of_release_0_5(site.web().await);
    assert!(!site.register(request.clone(), "owner").await.unwrap().changed);
    assert_eq!(marks().await, [(true, false), (false, true)]);
    // Only the agent chooses what it probes.
    http_probe(&mut request).url = "http://other.example/".into();
    site.register(request, "owner").await.unwrap();
    assert_eq!(marks().await, [(false, false), (false, true)]);
}

#[tokio::test]
async fn a_server_refuses_an_update_that_an_agent_would_undo() {
    let site = Site::start().await;
    site.put_on_host(json!({"Name": SERVICE, "EnableTagOverride": true})).await;
    let on_host = v1::UpdateInstanceRequest { node: "h".into(), ..weight(5) };
    let refusal = site.update(on_host.clone(), "owner").await.unwrap_err();
    assert!(refusal.message().contains("the agent of the host h would undo"), "{refusal}");
    let tags =
        v1::UpdateInstanceRequest { passing_weight: None, add_tags: vec!["t".into()], ..on_host.clone() };
    assert!(site.update(tags, "owner").await.unwrap());
    assert!(site.update(v1::UpdateInstanceRequest { force: true, ..on_host }, "owner").await.unwrap());
}

#[tokio::test]
async fn an_update_changes_what_it_names_and_nothing_else() {
    let site = Site::start().await;
    let mut body = proxy_for_db();
    (body["Tags"], body["Meta"]) = (json!(["a", "b"]), json!({"a": "1", "b": "2"}));
    body["Check"] = json!({"TTL": "30s", "Status": "warning"});
    site.put(REGISTER, &body).await;
    let before = site.instances(SERVICE, "owner").await.remove(0);
    let update = v1::UpdateInstanceRequest {
        remove_tags: vec!["a".into()],
        add_tags: vec!["b".into(), "c".into()],
        remove_meta: vec!["a".into()],
        set_meta: [("c".into(), "3".into())].into(),
        ..weight(0)
    };
    assert!(site.update(update.clone(), "owner").await.unwrap());
    assert!(!site.update(update, "owner").await.unwrap());
    let after = site.instances(SERVICE, "owner").await.remove(0);
    assert_eq!(after.checks, before.checks);
    let expected = v1::Service {
        tags: vec!["b".into(), "c".into()],
        meta: [("b".into(), "2".into()), ("c".into(), "3".into())].into(),
        weights: Some(v1::Weights { passing: 0, warning: 1 }),
        ..before.instance.unwrap().service.unwrap()
    };
    assert_eq!(after.instance.unwrap().service, Some(expected));

    let add_tags = (0..spine_core::limits::TAGS_MAX).map(|number| number.to_string()).collect();
    for wrong in [weight(65_536), v1::UpdateInstanceRequest { add_tags, ..weight(1) }] {
        assert_eq!(site.update(wrong, "owner").await.unwrap_err().code(), Code::InvalidArgument);
    }
}
