use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::lists::List;

/// Both sides, and the options.
struct World {
    objects: Vec<Value>,
    rows: Rows,
    settings: Settings,
    /// Names with instances on other nodes.
    foreign: Vec<&'static str>,
    samples: BTreeMap<ObjectKey, v1::Service>,
    idle: BTreeSet<String>,
}

impl World {
    fn of(objects: impl IntoIterator<Item = Value>) -> Self {
        let name = "prod".parse().unwrap();
        let settings =
            Settings { name, all: true, namespaces: Vec::new(), allowed_names: Vec::new(), keep: None };
        Self {
            objects: objects.into_iter().collect(),
            rows: Rows::new(),
            settings,
            foreign: Vec::new(),
            samples: BTreeMap::new(),
            idle: BTreeSet::new(),
        }
    }

    fn allowing(mut self, allowed: &str) -> Self {
        self.settings.allowed_names.push(allowed.parse().unwrap());
        self
    }

    fn list<T: crate::objects::Object>(&self) -> List<T> {
        let objects = self.objects.iter().filter(|object| object["kind"] == T::KIND);
        List::complete(objects.map(|object| T::deserialize(object).unwrap()).collect())
    }

    fn plan(&self) -> Plan {
        let lists = Lists { services: self.list(), slices: self.list(), nodes: self.list() };
        let mut memory =
            Memory { samples: self.samples.clone(), idle: self.idle.clone(), ..Memory::default() };
        for claim in plan(&lists, &self.rows, &self.settings, &memory).questions {
            let others = self.foreign.contains(&claim.name.as_str()).then(|| "other instances".to_owned());
            memory.neighbours.insert(claim, others);
        }
        plan(&lists, &self.rows, &self.settings, &memory)
    }

    /// Carries a plan out, and returns a line for each instance and each problem.
    fn sync(&mut self) -> Vec<String> {
        let Plan { writes, problems, samples, idle, .. } = self.plan();
        self.idle = idle;
        self.samples = samples;
        for write in &writes {
            write.apply_to(&mut self.rows);
        }
        assert_eq!(self.plan().writes, [], "a second plan has nothing to do");
        let row = |Row { service, readiness }: &Row| {
            format!("{} {}:{} {:?}", service.name, service.address, service.port, readiness.unwrap())
        };
        self.rows
            .values()
            .map(row)
            .chain(problems.iter().map(|(key, reason)| format!("{key}: {reason}")))
            .collect()
    }

    fn annotate(&mut self, name: &str, value: &str) {
        self.objects[0]["metadata"]["annotations"][format!("consul.hashicorp.com/service-{name}")] =
            value.into();
    }
}

fn service(namespace: &str, name: &str, kind: &str) -> Value {
    let ports = json!([{ "name": "http", "port": 80, "nodePort": 30080 }, { "name": "admin", "port": 81, "nodePort": 30081 }]);
    json!({
        "kind": "Service",
        "metadata": { "namespace": namespace, "name": name, "creationTimestamp": "2026-01-01T00:00:00Z" },
        "spec": { "type": kind, "ports": ports, "ipFamilies": ["IPv4", "IPv6"] },
    })
}

fn slice(namespace: &str, service: &str, endpoints: &[Value]) -> Value {
    let labels = json!({ "kubernetes.io/service-name": service });
    json!({
        "kind": "EndpointSlice",
        "metadata": { "namespace": namespace, "name": format!("{service}-1"), "labels": labels },
        "addressType": "IPv4",
        "ports": [{ "name": "admin", "port": 8081 }, { "name": "http", "port": 8080 }],
        "endpoints": endpoints,
    })
}

fn pod(number: u8, ready: bool) -> Value {
    json!({
        "addresses": [format!("10.1.0.{number}")],
        "conditions": { "ready": ready },
        "nodeName": format!("n{}", number % 2),
        "targetRef": { "name": format!("pod-{number}") },
    })
}

fn node(number: u8, kinds: &[&str]) -> Value {
    let address = |(at, kind)| json!({ "type": kind, "address": format!("10.{at}.9.{number}") });
    let labels = json!({ "topology.kubernetes.io/region": "eu", "topology.kubernetes.io/zone": "eu-a" });
    let addresses: Vec<_> = kinds.iter().enumerate().map(address).collect();
    json!({ "kind": "Node", "metadata": { "name": format!("n{number}"), "labels": labels }, "status": { "addresses": addresses } })
}

fn api(kind: &str) -> World {
    let pods = [pod(1, true), pod(2, false), pod(3, false)];
    let nodes = [node(0, &["InternalIP"]), node(1, &["InternalIP", "ExternalIP"])];
    World::of([service("shop", "api", kind), slice("shop", "api", &pods)].into_iter().chain(nodes))
}

#[test]
fn the_type_of_a_service_decides_what_an_instance_is() {
    let pods = [
        "api-shop 10.1.0.1:8080 Ready",
        "api-shop 10.1.0.2:8080 NotReady",
        "api-shop 10.1.0.3:8080 NotReady",
    ];
    assert_eq!(api("ClusterIP").sync(), pods);
    assert_eq!(api("NodePort").sync(), ["api-shop 10.0.9.0:30080 NotReady", "api-shop 10.1.9.1:30080 Ready"]);
    assert_eq!(api("ExternalName").sync(), ["shop/api: a Service of the type ExternalName is not supported"]);

    let mut world = api("LoadBalancer");
    assert_eq!(world.sync(), ["shop/api: its load balancer has no address yet"]);
    world.objects[0]["status"] = json!({ "loadBalancer": { "ingress": [{ "hostname": "lb.example.net" }] } });
    assert_eq!(world.sync(), ["api-shop lb.example.net:80 Ready"]);
    world.objects[0]["spec"]["externalIPs"] = json!(["192.0.2.1"]);
    world.objects[1]["endpoints"] = Value::Null;
    assert_eq!(world.sync(), ["api-shop 192.0.2.1:80 NotReady"]);
}

#[test]
fn annotations_give_the_form() {
    let mut world = api("ClusterIP").allowing("shop=AP*");
    let given = [
        ("name", "Api"),
        ("port", "admin"),
        ("tags", r" v1, a\,b,,k8s"),
        ("weight", "7"),
        ("meta-version", "2"),
    ];
    for (name, value) in &given {
        world.annotate(name, value);
    }
    assert_eq!(world.sync()[0], "Api 10.1.0.1:8081 Ready");
    let first = &world.rows["api.shop@10.1.0.1:8081"].service;
    assert_eq!(first.tags, ["k8s", "v1", "a,b"]);
    assert_eq!(first.weights, Some(v1::Weights { passing: 7, warning: 1 }));
    assert_eq!(first.locality, Some(v1::Locality { region: "eu".into(), zone: "eu-a".into() }));
    let ports: Vec<_> =
        first.ports.iter().map(|port| (port.name.as_str(), port.port, port.is_default)).collect();
    assert_eq!(ports, [("admin", 8081, true), ("http", 8080, false)]);
    let meta = json!({
        "external-source": "kubernetes", "external-k8s-ns": "shop", "external-k8s-ref-name": "pod-1",
        "external-k8s-node-name": "n1", "port-admin": "8081", "port-http": "8080", "version": "2",
    });
    assert_eq!(json!(first.meta), meta);
    world.annotate("port", "9999");
    assert_eq!(world.sync()[0], "Api 10.1.0.1:9999 Ready");
}

#[test]
fn a_pod_is_one_instance_and_is_critical_once_it_terminates() {
    let mut world = api("ClusterIP");
    let terminating = |number| json!({ "addresses": [format!("10.1.0.{number}")], "conditions": { "ready": true, "terminating": true } });
    world.objects[1]["endpoints"] = json!([terminating(1), terminating(2), { "addresses": ["10.1.0.3"] }]);
    let mut second = slice("shop", "api", &[pod(2, true)]);
    second["metadata"]["name"] = "api-2".into();
    let mut ipv6 = slice("shop", "api", &[json!({ "addresses": ["fd00::1"] })]);
    (ipv6["metadata"]["name"], ipv6["addressType"]) = ("api-3".into(), "IPv6".into());
    world.objects.extend([second, ipv6]);
    assert_eq!(
        world.sync(),
        [
            "api-shop 10.1.0.1:8080 Terminating",
            "api-shop 10.1.0.2:8080 Ready",
            "api-shop 10.1.0.3:8080 Ready"
        ]
    );
}

#[test]
fn only_selected_services_are_copied() {
    let pair = |namespace| [service(namespace, "api", "ClusterIP"), slice(namespace, "api", &[pod(1, true)])];
    let mut world = World::of([pair("shop"), pair("kube-system")].concat());
    assert_eq!(world.sync(), ["api-shop 10.1.0.1:8080 Ready"]);
    world.settings.namespaces = vec!["kube-system".into()];
    assert_eq!(world.plan().dropped.len(), 1, "the log says why a living Service leaves");
    assert_eq!(world.sync(), ["api-kube-system 10.1.0.1:8080 Ready"]);
    (world.settings.all, world.settings.namespaces) = (false, Vec::new());
    assert_eq!(world.sync(), [""; 0]);
    world.annotate("sync", "true");
    assert_eq!(world.sync(), ["api-shop 10.1.0.1:8080 Ready"]);
}

#[test]
fn an_invalid_annotation_keeps_the_form_and_not_the_pods() {
    let (long, many) = ("x".repeat(513), (0..256).map(|n| n.to_string()).collect::<Vec<_>>().join(","));
    let wrong = [
        ("sync", "yes"),
        ("name", "a b"),
        ("name", "payments"),
        ("port", "htp"),
        ("port", "70000"),
        ("weight", "-1"),
        ("tags", &many),
        ("tags", &long),
        ("tags", "a\\"),
        ("meta-a.b", "x"),
        ("meta-a", &long),
        ("meta-external-k8s-ns", "bank"),
    ];
    for (name, value) in wrong {
        let mut world = api("ClusterIP");
        world.annotate("meta-team", "blue");
        world.sync();
        let mut right = World { objects: world.objects.clone(), ..api("ClusterIP") };
        world.annotate(name, value);
        assert_eq!(world.plan().writes, [], "{name}={value}");
        for world in [&mut world, &mut right] {
            world.objects[1]["endpoints"] = Value::Null;
            world.sync();
            world.objects[1]["endpoints"] = json!([pod(2, true), pod(4, true)]);
        }
        right.sync();
        assert!(world.sync()[2].ends_with("keep their last good form)"), "{name}={value}");
        assert_eq!(world.rows, right.rows, "{name}={value}");
    }
}

#[test]
fn instances_stay_while_a_port_is_renamed_or_a_load_balancer_is_made() {
    let changes =
        [(0, "/spec/ports/0/name", "web"), (1, "/ports/1/name", "web"), (0, "/spec/type", "LoadBalancer")];
    for (kind, (object, field, value)) in
        ["ClusterIP", "NodePort"].into_iter().flat_map(|kind| changes.map(|change| (kind, change)))
    {
        let mut world = api(kind);
        let mut second = slice("shop", "api", &[pod(4, true)]);
        second["metadata"]["name"] = "api-2".into();
        world.objects.push(second);
        let before = world.sync();
        *world.objects[object].pointer_mut(field).unwrap() = value.into();
        assert_eq!(world.sync()[..before.len()], before, "{kind} {field}");
        if value == "LoadBalancer" {
            (world.objects[1]["endpoints"], world.objects[4]["endpoints"]) =
                (json!([pod(5, true)]), Value::Null);
            let [instance, problem] = &world.sync()[..] else { panic!("{kind}") };
            assert!(instance.ends_with(" Ready") && problem.ends_with("former type)"), "{kind}");
        }
    }
}

#[test]
fn a_load_balancer_without_an_address_keeps_its_former_type_through_a_time_without_pods() {
    for kind in ["ClusterIP", "NodePort"] {
        let mut world = api(kind);
        world.annotate("port", "30080");
        let before = world.sync();
        world.objects[0]["spec"]["type"] = "LoadBalancer".into();
        assert_eq!(world.sync()[..before.len()], before, "{kind}");
        let pods = world.objects[1]["endpoints"].take();
        assert_eq!(world.sync().len(), 1, "only the problem");
        world.objects[1]["endpoints"] = pods;
        assert_eq!(world.sync()[..before.len()], before, "{kind}");
    }
}

#[test]
fn a_port_that_no_pod_has_is_reported_and_new_pods_get_the_former_one() {
    let mut world = api("ClusterIP");
    world.sync();
    world.objects[0]["spec"]["ports"][0]["name"] = "grpc".into();
    world.objects[1]["endpoints"] = json!([pod(1, true), pod(5, true)]);
    let problem = "shop/api: no endpoint has the Service's port \"grpc\"; check its targetPort (its instances keep their former port)";
    assert_eq!(world.sync(), ["api-shop 10.1.0.1:8080 Ready", "api-shop 10.1.0.5:8080 Ready", problem]);
    world.objects[1]["endpoints"] = Value::Null;
    assert_eq!(world.sync(), [""; 0]);
    world.objects[1]["endpoints"] = json!([pod(6, true)]);
    assert_eq!(world.sync(), ["api-shop 10.1.0.6:8080 Ready", problem]);
}

#[test]
fn endpoints_without_pods_stay_while_a_load_balancer_is_made() {
    let mut world = api("ClusterIP");
    world.objects[1]["endpoints"] = json!([{ "addresses": ["10.2.0.1"] }, { "addresses": ["10.2.0.2"] }]);
    world.sync();
    world.objects[0]["spec"]["type"] = "LoadBalancer".into();
    world.objects[1]["endpoints"] = json!([{ "addresses": ["10.2.0.2"] }]);
    assert_eq!(world.sync()[0], "api-shop 10.2.0.2:8080 Ready");
}

#[test]
fn misspelled_annotations_and_namespaces_are_named() {
    let mut world = api("NodePort");
    world.annotate("nmae", "api");
    world.settings.namespaces = vec!["shop".into(), "shpo".into()];
    let problems = [
        "shop/api: the annotation consul.hashicorp.com/service-nmae is unknown, and has no effect",
        "shpo/*: this namespace has no Service; check --namespaces",
    ];
    assert_eq!(world.sync()[2..], problems);
}

#[test]
fn nobody_joins_the_service_of_another_team() {
    let pair =
        |namespace, name| [service(namespace, name, "ClusterIP"), slice(namespace, name, &[pod(1, true)])];
    let mut world = World::of(pair("prod", "pay"));
    world.foreign.push("pay-prod");
    assert_eq!(
        world.sync(),
        ["prod/pay: the name pay-prod has other instances; joining it needs --allow-name prod=pay-prod"]
    );
    world.annotate("name", "Payments");
    assert_eq!(world.sync(), ["prod/pay: the name payments needs --allow-name prod=payments"]);
    let mut world = world.allowing("other=payments").allowing("prod=payments");
    assert_eq!(world.sync(), ["Payments 10.1.0.1:8080 Ready"]);
    world.settings.allowed_names.pop();
    assert_eq!(world.sync().len(), 1, "a name ends with its permission");
    assert!(world.rows.is_empty());

    // The older Service gets a default name, but never from one that has instances.
    let mut world = World::of([pair("c", "a-b"), pair("b-c", "a")].concat());
    world.objects[2]["metadata"]["creationTimestamp"] = "2026-02-01T00:00:00Z".into();
    let refused = "b-c/a: the name a-b-c belongs to the namespace c; joining it needs --allow-name b-c=a-b-c";
    assert_eq!(world.sync(), ["a-b-c 10.1.0.1:8080 Ready", refused]);
    world.objects[2]["metadata"]["creationTimestamp"] = "2025-01-01T00:00:00Z".into();
    world.foreign.push("a-b-c");
    assert_eq!(world.sync(), ["a-b-c 10.1.0.1:8080 Ready", refused]);
}

/// Objects of two namespaces whose default names collide.
fn objects() -> impl Strategy<Value = Vec<Value>> {
    let one = |namespace: &'static str, name: &'static str| {
        let kind = prop::sample::select(vec!["ClusterIP", "ClusterIP", "NodePort"]);
        let annotations = prop::sample::subsequence(
            vec![("name", "shared"), ("port", "admin"), ("port", "wrong"), ("tags", "t"), ("sync", "false")],
            0..3,
        );
        (kind, annotations, prop::collection::btree_map(1..6_u8, any::<bool>(), 0..5)).prop_map(
            move |(kind, annotations, pods)| {
                let pods: Vec<_> = pods.into_iter().map(|(number, ready)| pod(number, ready)).collect();
                let mut world = World::of([service(namespace, name, kind), slice(namespace, name, &pods)]);
                for (name, value) in &annotations {
                    world.annotate(name, value);
                }
                world.objects
            },
        )
    };
    [one("c", "a-b"), one("b-c", "a")]
        .prop_map(|pairs| [pairs.concat(), vec![node(0, &["InternalIP"]), node(1, &["InternalIP"])]].concat())
}

proptest! {
    /// The sync may be killed after any write.
    #[test]
    fn each_moment_between_two_writes_is_safe(states in prop::collection::vec((objects(), 0..12_usize), 1..5)) {
        let mut world = World::of([]).allowing("c=shared");
        let served = |rows: &Rows| -> BTreeSet<_> {
            let ready = rows.iter().filter(|(_, row)| row.readiness == Some(Readiness::Ready));
            ready.map(|(id, row)| (service_of(id), row.service.name.clone())).collect()
        };
        for (objects, done) in states {
            world.objects = objects;
            let (writes, mut goal) = (world.plan().writes, world.rows.clone());
            for write in &writes { write.apply_to(&mut goal); }
            let throughout = &served(&world.rows) & &served(&goal);
            for write in writes.iter().take(done) {
                write.apply_to(&mut world.rows);
                prop_assert!(served(&world.rows).is_superset(&throughout), "{write:?}");
                let owners = |name: &str| -> BTreeSet<_> {
                    world.rows.values().filter(|row| row.service.name == name).map(|row| &row.service.meta["external-k8s-ns"]).collect()
                };
                prop_assert!(owners("a-b-c").len() <= 1 && owners("shared").iter().all(|owner| *owner == "c"));
            }
        }
    }
}

#[test]
fn a_service_keeps_its_name_while_it_has_no_pods() {
    let mut world = api("ClusterIP");
    let before = world.sync();
    world.foreign.push("api-shop");
    let pods = world.objects[1]["endpoints"].take();
    assert_eq!(world.sync(), [""; 0]);
    world.objects[1]["endpoints"] = pods;
    assert_eq!(world.sync(), before);
}

#[test]
fn only_pods_leave_while_kubernetes_is_away() {
    let without = |mut world: World| {
        world.sync();
        without_pods(&world.rows).len()
    };
    assert_eq!([without(api("ClusterIP")), without(api("NodePort"))], [1, 0]);
    let mut by_hand = api("ClusterIP");
    by_hand.objects[1]["endpoints"] = json!([{ "addresses": ["192.0.2.7"] }]);
    assert_eq!(without(by_hand), 0);
}

#[test]
fn a_node_port_is_listed_in_a_family_of_its_service() {
    let mut world = api("NodePort");
    world.objects[0]["spec"]["ipFamilies"] = json!(["IPv4"]);
    world.objects[3]["status"]["addresses"][1]["address"] = "2001:db8::1".into();
    assert_eq!(world.sync()[1], "api-shop 10.0.9.1:30080 Ready");
}
