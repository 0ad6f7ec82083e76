//! No outcome of a request takes a whole service from its callers.

use axum::{Router, extract::Path, http::StatusCode, routing::get};
use serde_json::json;
use spine_proto::v1::{ListProxiesRequest, proxies_client::ProxiesClient};
use spine_tests::spine_process::free_address;
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    application::Application,
    mesh::Mesh,
    wire::{self, arrival, await_stat, stat},
};

#[test]
fn a_gateway_ejects_only_for_502_to_504_and_never_all_instances() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_protocol("rpc", "grpc");
    mesh.set_intention("gateway", "*", "allow");
    let answering = || {
        let answer = async |Path(status): Path<u16>| StatusCode::from_u16(status).unwrap();
        Application::serve(Router::new().route("/status/{status}", get(answer)))
    };
    let instances =
        [("api", "v1", answering()), ("api", "v2", answering()), ("rpc", "rpc", Application::grpc())];
    let _sidecars = instances.each_ref().map(|(service, id, application)| {
        mesh.register(service, id, application.address.port());
        mesh.sidecar(id, "")
    });
    let [front, admin] = [(); 2].map(|()| free_address());
    let routes = "--route /status=api --route /=rpc";
    let _gateway = mesh.envoy("gateway", &format!("gateway --listen {front} {routes} --admin-bind {admin}"));
    await_stat(admin, "cluster.api.membership_healthy", 2);
    await_stat(admin, "cluster.rpc.membership_healthy", 1);
    await_stat(admin, "listener_manager.workers_started", 1);
    let ejections = |service| stat(admin, &format!("cluster.{service}.outlier_detection.ejections_active"));
    let request = |status: &str| assert_eq!(arrival(front, &format!("GET /status/{status}")), status);

    ["500"; 30].into_iter().chain(["200"]).for_each(request);
    let (channel, runtime) = wire::channel(front);
    runtime.block_on(async {
        for _ in 0..30 {
            let unknown =
                ProxiesClient::new(channel.clone()).list_proxies(ListProxiesRequest::default()).await;
            assert_eq!(unknown.unwrap_err().code(), Code::Unimplemented);
        }
        HealthClient::new(channel).check(HealthCheckRequest::default()).await.unwrap();
    });
    assert_eq!([ejections("api"), ejections("rpc")], [Some(0); 2]);

    ["502"; 30].into_iter().chain(["200"]).for_each(request);
    await_stat(admin, "cluster.api.outlier_detection.ejections_active", 1);
    ["504"; 30].into_iter().chain(["200"]).for_each(request);
    assert_eq!(ejections("api"), Some(1));
}

#[test]
fn a_slow_url_leaves_the_service_its_instances() {
    let (mesh, _server) = Mesh::secured();
    mesh.set_protocol("api", "http");
    mesh.set_intention("web", "api", "allow");
    mesh.configure(&json!({"Kind": "service-resolver", "Name": "api", "RequestTimeout": "1s"}));
    let _instances = ["v1", "v2"].map(|id| {
        let routes =
            Router::new().route("/", get(async || ())).route("/report", get(std::future::pending::<()>));
        let application = Application::serve(routes);
        mesh.register("api", id, application.address.port());
        (mesh.sidecar(id, ""), application)
    });
    let [upstream, admin] = [(); 2].map(|()| free_address());
    mesh.register("web", "web", 0);
    let _caller = mesh.sidecar("web", &format!("--upstream api={} --admin-bind {admin}", upstream.port()));
    await_stat(admin, "cluster.api.membership_healthy", 2);
    await_stat(admin, "listener_manager.workers_started", 1);

    for _ in 0..6 {
        assert_eq!(arrival(upstream, "GET /report"), "504");
    }
    await_stat(admin, "cluster.api.outlier_detection.ejections_active", 2);
    assert_eq!(arrival(upstream, "GET /"), "200");
}
