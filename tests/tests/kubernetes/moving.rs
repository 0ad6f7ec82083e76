//! A cluster moves from etcd to Spine, and goes on working.

use std::{collections::BTreeMap, fs, ops::RangeInclusive, thread, time::Instant};

use serde_json::{Value, json};
use spine_testbed::process::Signal;

use crate::{
    api::{Api, Watch},
    cluster::{BYSTANDER, Cluster},
    node::Node,
    ports, until,
};

const CONFIG_MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const EVENTS: &str = "/api/v1/namespaces/shop/events";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
const PODS: &str = "/api/v1/namespaces/shop/pods";
const OBJECTS: usize = 5_000;
const WRITERS: usize = 8;
/// Updates of the object of 1 MB. Their history is more than the 128 MiB that a server keeps for other
/// clients.
const LARGE_UPDATES: usize = 140;
/// Number of times that each watch cache was filled by a list.
const FILLS: &str = "apiserver_watch_cache_initializations_total";

/// The first node runs the API server and the controller manager, and follows the page. The second one has an
/// API server that is only suspended during the move. So its watch caches, and the watches of its clients,
/// pass from etcd to Spine.
#[test]
fn a_cluster_moves_with_all_objects_and_watches() {
    Cluster::test("moving::a_cluster_moves_with_all_objects_and_watches", 3, |mut cluster| {
        let start = Instant::now();
        let done = |what: &str| println!("{:5.1} s: {what}", start.elapsed().as_secs_f64());
        let (api, bystander) = (Api::new(&cluster, 0), Api::new(&cluster, 1));
        cluster.nodes[0].enable(&["kube-apiserver"]);
        cluster.nodes[0].await_ready("kube-apiserver");
        fill(&mut cluster.nodes[0], &api);
        start_bystander(&mut cluster.nodes[1]);
        done("Kubernetes runs on etcd");

        let version = api.get(&format!("{CONFIG_MAPS}?limit=1"))["metadata"]["resourceVersion"].take();
        let version = version.as_str().unwrap();
        let open_watch = bystander.watch(CONFIG_MAPS, "counter", version);
        count(&api, 1..=5);
        await_progress(&bystander);
        let fills = bystander.metric(FILLS);
        cluster.nodes[1].process(BYSTANDER).signal(Signal::STOP).unwrap();
        count(&api, 6..=10);
        let objects = objects_in_shop(&api);
        assert!(objects.len() >= OBJECTS, "{}", objects.len());

        move_in(&mut cluster);
        cluster.nodes[1].process(BYSTANDER).signal(Signal::CONT).unwrap();
        cluster.nodes[0].await_ready("kube-apiserver");
        assert_same(&objects, &objects_in_shop(&api));
        done(&format!("{} objects have moved", objects.len()));

        // Events have no watch cache, so this watch reads the history that Spine has taken from etcd.
        let resumed_watch = api.watch(EVENTS, "counter", version);
        count(&api, 11..=15);
        assert_counted(&open_watch, 1..=15);
        assert_counted(&resumed_watch, 1..=15);
        await_progress(&bystander);
        assert_eq!(bystander.metric(FILLS), fills);
        done("both watches have all changes");

        ports::assert_closed(&cluster.nodes);
        done("no port gives the Secret to a stranger");

        let fills = [api.metric(FILLS), fills];
        assert!(fills.iter().all(|caches| caches.len() > 40), "{fills:?}");
        for update in 0..LARGE_UPDATES {
            patch(
                &api,
                &format!("{CONFIG_MAPS}/large"),
                &json!({ "data": { "update": update.to_string() } }),
            );
        }
        done("the large object was updated");
        let last = restart_under_load(&mut cluster, &api, 16);
        assert_counted(&open_watch, 16..=last);
        assert_counted(&resumed_watch, 16..=last);
        for (api, fills) in [&api, &bystander].into_iter().zip(fills) {
            await_progress(api);
            assert_eq!(api.metric(FILLS), fills);
        }
        // No server has compacted under the API server.
        assert_counted(&api.watch(EVENTS, "counter", version), 1..=last);
        done("a rolling restart has refilled no watch cache");

        controllers_work(&mut cluster.nodes[0], &api);
        done("the controller manager works");

        cluster.nodes[2].restart("spine", "find /var/lib/spine -mindepth 1 -delete");
        cluster.nodes[0].wait("the empty server has its data again", |node| {
            let get = "etcdctl get /registry/secrets/shop/db --keys-only";
            let keys = node.attempt(&format!("ETCDCTL_ENDPOINTS=https://10.0.0.3:2379 {get}"));
            keys.is_ok_and(|keys| keys.contains("shop/db"))
        });
        done("a server with an empty disk has joined again");
    });
}

/// Creates the objects, and lets the controller manager create some more.
fn fill(node: &mut Node, api: &Api) {
    node.run(&format!(
        "kubectl create namespace shop
         kubectl --namespace shop create deployment web --image web --replicas 2
         kubectl --namespace shop create secret generic db --from-literal password={}",
        ports::PASSWORD
    ));
    let config_map =
        |name: &str, text: &str| json!({ "metadata": { "name": name }, "data": { "text": text } });
    let event = |name: &str| {
        let object = json!({ "namespace": "shop" });
        json!({ "metadata": { "name": name }, "involvedObject": object, "reason": "Tested" })
    };
    api.create(CONFIG_MAPS, &config_map("large", &"x".repeat(1_000_000)));
    api.create(CONFIG_MAPS, &config_map("counter", ""));
    api.create(EVENTS, &event("counter"));
    let create = |number: usize| {
        let name = format!("object-{number}");
        match number % 5 {
            0 => api.create(EVENTS, &event(&name)),
            1 => api.create(SECRETS, &json!({ "metadata": { "name": name }, "stringData": { "key": name } })),
            _ => api.create(CONFIG_MAPS, &config_map(&name, &name.repeat(20))),
        }
    };
    thread::scope(|scope| {
        for first in 0..WRITERS {
            scope.spawn(move || (first..OBJECTS).step_by(WRITERS).for_each(create));
        }
    });
    node.enable(&["kube-controller-manager"]);
    await_pods(node, api, 2);
}

fn start_bystander(node: &mut Node) {
    let manifest = fs::read_to_string(node.file("manifests/kube-apiserver.yaml")).unwrap();
    // The lease of its endpoint would expire while it is suspended, and that is a write. On a slow machine it
    // would also compact the history that the test reads.
    let command =
        format!("- {BYSTANDER}\n    - --endpoint-reconciler-type=none\n    - --etcd-compaction-interval=0\n");
    let manifest = manifest.replace("- kube-apiserver\n", &command);
    fs::write(node.file(&format!("manifests/{BYSTANDER}.yaml")), manifest).unwrap();
    node.enable(&[BYSTANDER]);
    node.await_ready(BYSTANDER);
}

/// Follows the page, and checks that every key has kept its value, revisions, version and lease.
fn move_in(cluster: &mut Cluster) {
    let read = |cluster: &Cluster| {
        let all = cluster.nodes[0].run("etcdctl get '' --prefix --write-out json --command-timeout 1m");
        let all: Value = serde_json::from_str(&all).unwrap();
        (all["header"]["revision"].as_u64().unwrap(), by_name(&all["kvs"], "/key"))
    };
    cluster.follow("Prepare");
    cluster.follow("Stop the API servers");
    let (revision, keys) = read(cluster);
    assert!(keys.values().filter(|key| key["lease"].is_number()).count() >= OBJECTS / 5);
    cluster.follow("Replace etcd");
    for node in &mut cluster.nodes {
        node.await_ready("spine");
    }
    let (continued, moved) = read(cluster);
    assert_eq!(continued, revision);
    assert_same(&keys, &moved);
    cluster.follow("Start the API servers");
}

fn objects_in_shop(api: &Api) -> BTreeMap<String, Value> {
    let lists = [CONFIG_MAPS, EVENTS, SECRETS, PODS].into_iter();
    lists.flat_map(|list| by_name(&api.get(list)["items"], "/metadata/uid")).collect()
}

fn by_name(list: &Value, name: &str) -> BTreeMap<String, Value> {
    let items = list.as_array().unwrap().iter();
    items.map(|item| (item.pointer(name).unwrap().to_string(), item.clone())).collect()
}

/// Checks that each earlier item is still there, unchanged.
fn assert_same(before: &BTreeMap<String, Value>, after: &BTreeMap<String, Value>) {
    for (name, item) in before {
        assert_eq!(after.get(name), Some(item));
    }
}

/// Writes each number into the `ConfigMap` and the event with the name `counter`.
fn count(api: &Api, numbers: RangeInclusive<u64>) {
    for number in numbers {
        let fields = json!({ "metadata": { "labels": { "count": number.to_string() } } });
        for list in [CONFIG_MAPS, EVENTS] {
            patch(api, &format!("{list}/counter"), &fields);
        }
    }
}

/// Repeats a patch until it succeeds, because the API server's only store may be restarting. A patch that was
/// applied already changes nothing.
fn patch(api: &Api, path: &str, fields: &Value) {
    until(path, || api.patch(path, fields).inspect_err(|error| println!("{path}: {error}")).is_ok());
}

fn assert_counted(watch: &Watch, numbers: RangeInclusive<u64>) {
    for number in numbers {
        assert_eq!(watch.next_change()["metadata"]["labels"]["count"], number.to_string());
    }
}

/// Restarts one server after the other, and counts from `first` on meanwhile. Returns the last number.
fn restart_under_load(cluster: &mut Cluster, api: &Api, first: u64) -> u64 {
    thread::scope(|scope| {
        let restarts = scope.spawn(|| cluster.nodes.iter_mut().for_each(|node| node.restart("spine", "")));
        let mut number = first;
        loop {
            count(api, number..=number);
            if restarts.is_finished() {
                return number;
            }
            number += 1;
        }
    })
}

/// Waits until the watch of each cache has had a further progress notice. A cache whose watch has failed was
/// refilled by then.
fn await_progress(api: &Api) {
    let notices = || api.metric("etcd_bookmark_counts");
    let (caches, before) = (api.metric(FILLS), notices());
    // Resources that change all the time get no notices.
    let idle = || caches.keys().filter(|cache| !cache.contains("\"leases\""));
    until("a progress notice for each watch cache", || {
        let now = notices();
        idle().all(|cache| now.get(cache) > before.get(cache))
    });
}

fn controllers_work(node: &mut Node, api: &Api) {
    node.run("kubectl --namespace shop scale deployment web --replicas 5");
    await_pods(node, api, 5);
    node.run("kubectl --namespace shop delete deployment web");
    await_pods(node, api, 0);
}

fn await_pods(node: &mut Node, api: &Api, wanted: usize) {
    node.wait(&format!("{wanted} pods"), |_| api.get(PODS)["items"].as_array().unwrap().len() == wanted);
}
