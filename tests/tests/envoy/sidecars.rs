//! Life of a service behind sidecars, in both protocols.

use std::{collections::BTreeSet, net::SocketAddr};

use serde_json::{Value, json};
use spine_testbed::process::{Process, Signal};
use spine_tests::{cluster::Cluster, http, spine_process::free_address, wait::until_true};

use crate::{
    application::Application,
    load::{Caller, SAMPLE, assert_80_20},
    mesh::{Mesh, WITHIN},
    wire,
};

const WEB: &str = "web-sidecar-proxy";

#[test]
fn with_the_delta_protocol() {
    Scenario::run("delta");
}

#[test]
fn with_state_of_the_world() {
    Scenario::run("sotw");
}

/// `web` calls `api`, which has the instances `v1` and `v2`.
struct Scenario<'a> {
    protocol: &'static str,
    mesh: &'a Mesh,
    api: Caller,
    /// Admin interface of the sidecar of `web`.
    admin: SocketAddr,
}

impl Scenario<'_> {
    fn run(protocol: &'static str) {
        let (mesh, mut cluster) = Mesh::of_three();
        mesh.configure(&json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}));
        let [v1, v2, v3] = ["v1", "v2", "v3"].map(|id| {
            let application = Application::echo(id);
            mesh.register("api", id, application.address.port());
            (application, mesh.sidecar(id, &format!("--xds {protocol}")))
        });
        let [api, empty, admin] = [(); 3].map(|()| free_address());
        mesh.register("web", "web", 0);
        let options = format!(
            "--xds {protocol} --upstream api={} --upstream empty={} --admin-bind {admin}",
            api.port(),
            empty.port()
        );
        let web = mesh.sidecar("web", &options);
        let scenario = Scenario { protocol, mesh: &mesh, api: Caller::new(api), admin };
        scenario.await_stat("cluster.api.membership_healthy", 3);
        for id in ["v1", "v2", "v3"] {
            scenario.api.await_answer(id);
        }

        drop(v3.0);
        scenario.without_failures("a service without instances, and a dead application", || {
            assert_eq!(Caller::new(empty).calls(100), [("503".into(), 100)].into());
        });
        mesh.put("agent/service/deregister/v3", &Value::Null);
        drop(v3.1);
        scenario.eject(&v2.0);
        scenario.deny();
        scenario.shift(v1);
        scenario.rotate();
        scenario.name_a_slow_proxy(&web);
        scenario.kill_server(&mut cluster);
        assert!(!web.output().contains("rejected"), "{}", web.output());
    }

    fn without_failures(&self, what: &str, change: impl FnOnce()) {
        self.api.without_failures(&format!("{}: {what}", self.protocol), &["v1", "v2"], change);
    }

    fn stat(&self, name: &str) -> Option<u64> {
        wire::stat(self.admin, name)
    }

    fn await_stat(&self, name: &str, value: u64) {
        wire::await_stat(self.admin, name, value);
    }

    /// Replaces the cluster of `api`, and so its connections.
    fn set_ejection_time(&self, seconds: usize) {
        let settings =
            json!({"Defaults": {"PassiveHealthCheck": {"BaseEjectionTime": format!("{seconds}s")}}});
        self.mesh.configure(&json!({"Kind": "service-defaults", "Name": "web", "UpstreamConfig": settings}));
    }

    fn eject(&self, v2: &Application) {
        let fail_three_times = || {
            v2.set_failing(true);
            for _ in 0..3 {
                self.api.await_answer("503");
            }
            self.await_stat("cluster.api.membership_degraded", 1);
            v2.set_failing(false);
        };
        self.set_ejection_time(3_600);
        fail_three_times();
        assert_eq!(self.api.calls(200), [("v1".into(), 200)].into());
        self.mesh.put("agent/check/fail/v2", &Value::Null);
        self.await_stat("cluster.api.membership_total", 1);
        self.mesh.put("agent/check/pass/v2", &Value::Null);
        self.api.await_answer("v2");
        self.set_ejection_time(1);
        fail_three_times();
        self.api.await_answer("v2");
        println!(
            "{}: avoided after 3 failures; back when its check passed again, and after its time",
            self.protocol
        );
    }

    fn deny(&self) {
        assert!(self.caller_certificate().ends_with("/svc/web"));
        let connections = self.stat("cluster.api.upstream_cx_total").unwrap();
        self.mesh.set_intention("web", "api", "deny");
        assert_eq!(self.api.calls(10), [("403".into(), 10)].into());
        self.mesh.set_intention("web", "api", "allow");
        assert!(self.api.calls(10).keys().eq(["v1", "v2"]));
        assert_eq!(self.stat("cluster.api.upstream_cx_total"), Some(connections));
        println!("{}: denied from the next request on, without a new connection", self.protocol);
    }

    fn shift(&self, v1: (Application, Process)) {
        let split = |shares| drop(self.mesh.spine(&format!("split api {shares} --wait")).unwrap());
        self.without_failures("first split", || split("v1=80 v2=20"));
        assert_80_20(self.protocol, || self.api.calls(SAMPLE));
        self.without_failures("shift to 0/100 and removal of v1", || {
            split("v1=0 v2=100");
            assert_eq!(self.api.calls(200), [("v2".into(), 200)].into());
            self.await_stat("cluster.api~v1.upstream_rq_active", 0);
            self.mesh.put("agent/service/deregister/v1", &Value::Null);
            drop(v1);
            split("v2=100");
            // Left are the servers, and `empty`, `api~v2` and its successors, each with a cluster for WebSockets.
            self.await_stat("cluster_manager.active_clusters", 7);
        });
    }

    /// Hash and identity of the caller's certificate, as the application is told.
    fn caller_certificate(&self) -> String {
        self.api.echo().unwrap()["headers"]["x-forwarded-client-cert"].as_str().unwrap().into()
    }

    fn rotate(&self) {
        let (mut seen, mut rounds) = (BTreeSet::from([self.caller_certificate()]), 2..);
        let mut await_new_certificate = || {
            until_true("a handshake with a new certificate", WITHIN, || {
                self.set_ejection_time(rounds.next().unwrap());
                seen.insert(self.caller_certificate())
            });
        };
        self.without_failures("rotation of leaves and of the root", || {
            self.mesh.spine("ca set --leaf-ttl 15s").unwrap();
            await_new_certificate();
            await_new_certificate();
            for command in ["ca set --leaf-ttl 72h", "ca rotate"] {
                self.mesh.spine(command).unwrap();
                await_new_certificate();
            }
            self.mesh.spine("ca retire").unwrap();
            self.set_ejection_time(1);
        });
    }

    fn name_a_slow_proxy(&self, web: &Process) {
        web.signal(Signal::STOP).unwrap();
        let error = self.mesh.spine("split api v1=50 v2=50 --wait=500ms").unwrap_err();
        web.signal(Signal::CONT).unwrap();
        assert!(error.contains(WEB), "{error}");
        self.mesh.spine("split api --wait").unwrap();
    }

    fn kill_server(&self, cluster: &mut Cluster) {
        let before = self.mesh.status(WEB)["server"].clone();
        let server = cluster.running().find(|at| before == cluster.name(*at)).unwrap();
        self.without_failures("the proxy's server is killed", || {
            cluster.kill(server);
            until_true("another server", WITHIN, || self.mesh.status(WEB)["pending"] == json!([]));
            cluster.await_leader_beside(server);
        });
        let after = self.mesh.status(WEB);
        println!(
            "{}: from server {before} to {}, resources sent: {}",
            self.protocol, after["server"], after["resources_sent"]
        );
        assert_eq!(after["resources_sent"], 0);
    }
}

#[test]
fn tcp_with_named_ports_and_a_port_in_use() {
    let (mesh, _server) = Mesh::secured();
    let [sql, admin] = ["sql", "admin"].map(Application::echo);
    let ports = json!([{"Name": "sql", "Port": sql.address.port(), "Default": true}, {"Name": "admin", "Port": admin.address.port()}]);
    mesh.put(
        "agent/service/register",
        &json!({"Name": "db", "Ports": ports, "Check": {"TTL": "1h", "Status": "passing"}}),
    );
    mesh.configure(&json!({"Kind": "service-defaults", "Name": "db", "MaxInboundConnections": 100}));
    mesh.register("web", "web", 0);
    mesh.set_intention("web", "db", "allow");
    let [to_sql, to_admin, metrics] = [(); 3].map(|()| free_address());
    let _db = mesh.sidecar("db", &format!("--metrics-port {}", metrics.port()));
    let _web = mesh
        .sidecar("web", &format!("--upstream db={} --upstream db:admin={}", to_sql.port(), to_admin.port()));
    let open = Caller::new(to_sql);
    open.await_answer("sql");
    Caller::new(to_admin).await_answer("admin");

    let get = |path| http::get(&format!("http://{metrics}{path}")).unwrap();
    assert!(get("/metrics").text().unwrap().contains("envoy_tcp_downstream_cx_total"));
    assert_eq!(get("/config_dump").status(), 404);

    mesh.set_intention("other", "db", "allow");
    until_true("the end of the open connection", WITHIN, || open.echo().is_err());
    assert!(Caller::new(to_sql).echo().is_err());

    mesh.spine(&format!("connect envoy --sidecar-for web --upstream db={} --bootstrap", sql.address.port()))
        .unwrap();
    until_true("the rejection", WITHIN, || {
        mesh.spine("connect status").unwrap().contains("Address already in use")
    });
    drop(sql);
    until_true("the port is taken once it is free", WITHIN, || mesh.status(WEB)["pending"] == json!([]));
}
