//! `spine sync kubernetes` with the real API server and controller manager, and with the chart's account and options.
//! No kubelet runs: the test gives the pods their addresses and conditions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use spine_testbed::process::{Process, Signal};
use spine_tests::{http, wait};

use crate::{SOON, api::Api, cluster::Cluster, node::Node, repository, until};

const REGISTRY: &str = "http://10.0.0.1:8500/v1";
const ROOT_TOKEN: &str = "5f0c1d52-7b1e-4c57-9a55-0e6f3b8a2d41";
const AS_ROOT: &str = "cd; export SPINE_TOKEN_FILE=root.token; spine";
const SHOP: &str = "/api/v1/namespaces/shop";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices";
const MOVED_INSTANCES: u8 = 6;

/// A Kubernetes node, on which the registry and the replicas of the sync run too.
struct Site {
    node: Node,
    api: Api,
    _registry: Process,
    replicas: [Process; 2],
    /// Arguments of the chart's container.
    arguments: Vec<String>,
}

impl Site {
    fn new(mut cluster: Cluster) -> Self {
        let (api, mut node) = (Api::new(&cluster, 0), cluster.nodes.remove(0));
        node.enable(&["kube-apiserver"]);
        node.await_ready("kube-apiserver");
        // Without a kubelet, this controller would mark all pods as not ready.
        node.run("sed -i 's/--controllers=\\*/&,-node-lifecycle-controller/' /etc/kubernetes/manifests/kube-controller-manager.yaml");
        node.enable(&["kube-controller-manager"]);
        let chart = repository().join("deploy/helm/spine");
        node.run(&format!(
            "cd; umask 077; echo {ROOT_TOKEN} > root.token
             kubectl create namespace shop
             helm install spine '{}' --namespace shop \
                 --set 'sync.only=true,sync.name=prod,sync.addr=registry,sync.allowNames={{shop=api}},sync.keep=40s'
             cp $KUBECONFIG sync.conf; export KUBECONFIG=sync.conf
             kubectl config set-credentials sync --token $(kubectl --namespace shop create token spine-sync)
             kubectl config set-context --current --user sync",
            chart.display()
        ));
        let mut registry = Process::new("registry", node.home().join("registry.log"));
        let serve = "spine serve --governance all --data-dir registry --initial-management-token-file root.token \
            --http-addr 10.0.0.1:8500 --governance-without-tls";
        registry.start(node.exec().args(serve.split(' '))).unwrap();
        registry.await_ready(SOON, || node.attempt(&format!("{AS_ROOT} policy list")).is_ok()).unwrap();
        node.run(&format!(
            "{AS_ROOT} sync kubernetes --name prod --print-policy > sync.hcl
             spine policy write sync sync.hcl
             spine token write --policy sync --out sync.token"
        ));
        api.create("/api/v1/nodes", &json!({ "metadata": { "name": "cp1" } }));
        let deployment = api.get("/apis/apps/v1/namespaces/shop/deployments/spine-sync");
        let arguments = deployment["spec"]["template"]["spec"]["containers"][0]["args"].clone();
        let replicas =
            ["a", "b"].map(|name| Process::new(name, node.home().join(format!("sync-{name}.log"))));
        node.wait("the namespace's account", |node| {
            node.attempt("kubectl -n shop get serviceaccount default").is_ok()
        });
        Self {
            node,
            api,
            _registry: registry,
            replicas,
            arguments: serde_json::from_value(arguments).unwrap(),
        }
    }

    fn start(&mut self, replica: usize) {
        let mut command = self.node.exec();
        command
            .arg("spine")
            .args(&self.arguments)
            .env("KUBECONFIG", "sync.conf")
            .env("SPINE_TOKEN_FILE", "sync.token");
        self.replicas[replica].start(&mut command).unwrap();
    }

    fn spine(&self, line: &str) -> Result<String, String> {
        self.node.attempt(&format!("{AS_ROOT} {line}"))
    }

    fn await_status(&self, expected: &str) {
        until(expected, || self.spine("sync status").unwrap().contains(expected));
    }

    fn add_service(&self, name: &str, annotations: &Value, selector: &Value) {
        let metadata = json!({ "name": name, "annotations": annotations });
        let spec =
            json!({ "selector": selector, "ports": [{ "name": "http", "port": 80, "targetPort": 8080 }] });
        self.api.create(&format!("{SHOP}/services"), &json!({ "metadata": metadata, "spec": spec }));
    }

    fn add_pod(&self, number: u8) {
        let metadata = json!({ "name": format!("api-{number}"), "labels": { "app": "api" }, "finalizers": ["example.net/kubelet"] });
        let spec = json!({ "nodeName": "cp1", "containers": [{ "name": "api", "image": "api" }] });
        self.api.create(&format!("{SHOP}/pods"), &json!({ "metadata": metadata, "spec": spec }));
        self.set_ready(number, true);
    }

    fn set_ready(&self, number: u8, is_ready: bool) {
        let ready = json!([{ "type": "Ready", "status": if is_ready { "True" } else { "False" } }]);
        let ip = format!("10.1.0.{number}");
        let status = json!({ "status": { "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }], "conditions": ready } });
        self.api.patch(&format!("{SHOP}/pods/api-{number}/status"), &status).unwrap();
    }
}

fn get(path: &str) -> (Value, u64) {
    let request = http::builder().timeout(SOON).build().unwrap().get(format!("{REGISTRY}/{path}"));
    let response = request.bearer_auth(ROOT_TOKEN).send().unwrap().error_for_status().unwrap();
    let index = response.headers()["x-consul-index"].to_str().unwrap().parse().unwrap();
    (response.json().unwrap(), index)
}

fn addresses(rows: &Value) -> BTreeSet<String> {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| row["Service"]["Address"].as_str().unwrap().to_owned())
        .collect()
}

fn passing(service: &str) -> BTreeSet<String> {
    addresses(&get(&format!("health/service/{service}?passing")).0)
}

fn await_pod(number: u8, is_passing: bool) {
    until(&format!("pod {number}: {is_passing}"), || {
        passing("api").contains(&format!("10.1.0.{number}")) == is_passing
    });
}

#[test]
fn a_service_moves_to_pods_and_no_ready_instance_leaves() {
    Cluster::test("sync::a_service_moves_to_pods_and_no_ready_instance_leaves", 1, |cluster| {
        let mut site = Site::new(cluster);
        let named = |name| json!({ "consul.hashicorp.com/service-sync": "true", "consul.hashicorp.com/service-name": name });
        site.add_service("api", &named("api"), &json!({ "app": "api" }));
        site.add_service("thief", &named("payments"), &json!({ "app": "api" }));
        // Addresses that must be passing in each response.
        let (promised, is_over) = (Mutex::new(BTreeSet::new()), AtomicBool::new(false));
        for number in 1..=MOVED_INSTANCES {
            site.spine(&format!(
                "service register api --id host{number} --address 10.2.0.{number} --port 80"
            ))
            .unwrap();
            promised.lock().unwrap().insert(format!("10.2.0.{number}"));
        }
        thread::scope(|scope| {
            let watcher = scope.spawn(|| watch(&promised, &is_over));
            let _end = scopeguard::guard((), |()| is_over.store(true, Relaxed));
            move_to_pods(&mut site, &promised);
            a_restart_changes_no_row(&mut site);
            a_refused_list_removes_nothing(&mut site);
            is_over.store(true, Relaxed);
            assert!(watcher.join().unwrap() > MOVED_INSTANCES.into());
        });
        assert_eq!(passing("payments"), BTreeSet::new());
        site.await_status("shop/thief: the name payments needs --allow-name shop=payments");
        changes_of_both_sides_are_followed(&site);
        a_sync_that_may_not_read_its_rows_is_down(&mut site);
        without_a_sync_the_instances_become_critical(&mut site);
    });
}

/// Follows the service with blocking queries. Returns the number of responses.
fn watch(promised: &Mutex<BTreeSet<String>>, is_over: &AtomicBool) -> usize {
    let (mut index, mut responses) = (0, 0);
    while !is_over.load(Relaxed) {
        let before = promised.lock().unwrap().clone();
        let (rows, next) = get(&format!("health/service/api?passing&wait=1s&index={index}"));
        let throughout = &before & &promised.lock().unwrap();
        assert!(addresses(&rows).is_superset(&throughout), "{throughout:?}: {rows}");
        (index, responses) = (next, responses + 1);
    }
    responses
}

/// The replica with the lock is killed or paused just before each pod begins.
fn move_to_pods(site: &mut Site, promised: &Mutex<BTreeSet<String>>) {
    site.start(0);
    site.await_status(" up ");
    for number in 1..=MOVED_INSTANCES {
        let (holder, standby) = (usize::from(number + 1) % 2, usize::from(number) % 2);
        let is_paused = number % 3 == 2;
        if site.replicas[standby].id().is_none() {
            site.start(standby);
        }
        if is_paused {
            site.replicas[holder].signal(Signal::STOP).unwrap();
        } else {
            site.replicas[holder].kill().unwrap();
        }
        site.add_pod(number);
        await_pod(number, true);
        let mut promised = promised.lock().unwrap();
        promised.insert(format!("10.1.0.{number}"));
        promised.remove(&format!("10.2.0.{number}"));
        drop(promised);
        if is_paused {
            // It wakes with lists that lack the new pod.
            site.replicas[holder].signal(Signal::CONT).unwrap();
        }
        site.spine(&format!("service deregister host{number}")).unwrap();
    }
}

fn a_restart_changes_no_row(site: &mut Site) {
    let before = get("health/service/api");
    for replica in &mut site.replicas {
        assert!(replica.stop(SOON).unwrap().is_none_or(|status| status.success()));
    }
    site.await_status("stopped");
    let output = site.replicas[0].output_from_now();
    site.start(0);
    until("the first comparison", || output.count("follows Kubernetes") > 0);
    assert_eq!(get("health/service/api"), before);
}

fn a_refused_list_removes_nothing(site: &mut Site) {
    let role = "/apis/rbac.authorization.k8s.io/v1/clusterroles/spine:shop:spine-sync";
    let rules = site.api.get(role)["rules"].take();
    site.api.patch(role, &json!({ "rules": [rules[0], rules[2]] })).unwrap();
    site.await_status("endpointslices.discovery.k8s.io is forbidden");
    site.api.patch(role, &json!({ "rules": rules })).unwrap();
    site.await_status(" up ");
}

fn changes_of_both_sides_are_followed(site: &Site) {
    site.set_ready(1, false);
    await_pod(1, false);
    site.node.run("kubectl --namespace shop delete pod api-2 --wait=false");
    await_pod(2, false);
    site.spine("service deregister api.shop@10.1.0.3:8080 --node k8s-prod").unwrap();
    await_pod(3, true);

    let refusal = site.spine("sync remove prod").unwrap_err();
    assert!(refusal.contains("is running"), "{refusal}");
    let other =
        json!({ "Node": "k8s-other", "Address": "h", "NodeMeta": { "external-k8s-cluster-uid": "1" } });
    let register = http::builder().build().unwrap().put(format!("{REGISTRY}/catalog/register"));
    register.bearer_auth(ROOT_TOKEN).json(&other).send().unwrap().error_for_status().unwrap();
    let refusal = site.spine("sync kubernetes --name other").unwrap_err();
    assert!(refusal.contains("belongs to another Kubernetes cluster"), "{refusal}");
}

fn a_sync_that_may_not_read_its_rows_is_down(site: &mut Site) {
    site.replicas[0].stop(SOON).unwrap();
    site.node.run(r#"cd; (cat sync.hcl; echo 'service "api" { policy = "deny" }') > narrow.hcl"#);
    site.spine("policy write sync narrow.hcl").unwrap();
    site.start(0);
    site.await_status("so they don't follow their pods");
    site.spine("policy write sync sync.hcl").unwrap();
    site.await_status(" up ");
}

fn without_a_sync_the_instances_become_critical(site: &mut Site) {
    site.replicas[0].kill().unwrap();
    until("the end of --keep", || passing("api").is_empty());
    let doctor = site.spine("doctor || true").unwrap();
    assert!(doctor.contains("prod is stopped"), "{doctor}");
    site.start(0);
    await_pod(3, true);
    site.replicas[0].stop(SOON).unwrap();
    site.spine("sync remove prod").unwrap();
    assert_eq!(get("health/service/api").0, json!([]));
}

/// Prints the time from a change in Kubernetes until a blocking query returns it, with 10,000 endpoints.
#[test]
fn ten_thousand_endpoints_are_followed() {
    Cluster::test("sync::ten_thousand_endpoints_are_followed", 1, |cluster| {
        let mut site = Site::new(cluster);
        let endpoints = |service: usize, first_is_ready: bool| -> Vec<_> {
            let endpoint = |at| json!({ "addresses": [format!("10.3.{service}.{at}")], "conditions": { "ready": at > 1 || first_is_ready } });
            (1..=100).map(endpoint).collect()
        };
        for service in 0..100 {
            let name = format!("s{service}");
            site.add_service(&name, &json!({ "consul.hashicorp.com/service-sync": "true" }), &Value::Null);
            let metadata =
                json!({ "name": name, "labels": BTreeMap::from([("kubernetes.io/service-name", &name)]) });
            let ports = json!([{ "name": "http", "port": 8080 }]);
            let slice = json!({ "metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints(service, true) });
            site.api.create(SLICES, &slice);
        }
        site.start(0);
        let first_copy = wait::until_true("the first copy", SOON, || {
            site.replicas[0].output().contains("with 10000 instances")
        });
        let mut delays: Vec<Duration> = Vec::new();
        for service in 0..100 {
            let path = format!("health/service/s{service}-shop?passing");
            let (index, began) = (get(&path).1, Instant::now());
            site.api
                .patch(&format!("{SLICES}/s{service}"), &json!({ "endpoints": endpoints(service, false) }))
                .unwrap();
            assert_eq!(addresses(&get(&format!("{path}&index={index}")).0).len(), 99);
            delays.push(began.elapsed());
        }
        delays.sort();
        let status = fs::read_to_string(format!("/proc/{}/status", site.replicas[0].id().unwrap())).unwrap();
        let memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap();
        println!(
            "first copy {first_copy:?}; a change: median {:?}, longest {:?}; {memory}",
            delays[50], delays[99]
        );
    });
}
