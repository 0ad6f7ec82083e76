//! The Helm chart and the static pod, judged by a real API server that runs on a single Spine server.

use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::compat::yaml;

use crate::{SOON, cluster::Cluster, node::Node, repository};

const VALIDATE: &str = "kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename";
const EVERYTHING: &str = "kubernetesLogin=true,etcd=true,volumes[0].name=backups,\
    volumes[0].persistentVolumeClaim.claimName=backups,volumeMounts[0].name=backups,\
    volumeMounts[0].mountPath=/mnt/backups,env[0].name=SPINE_BACKUP_TO,env[0].value=/mnt/backups";

#[test]
fn the_api_server_accepts_the_chart_and_its_account_verifies_logins() {
    Cluster::test(
        "chart::the_api_server_accepts_the_chart_and_its_account_verifies_logins",
        1,
        |mut cluster| {
            for step in ["Prepare", "Stop the API servers", "Replace etcd", "Start the API servers"] {
                cluster.follow(step);
            }
            let node = &mut cluster.nodes[0];
            node.enable(&["kube-apiserver"]);
            node.await_ready("kube-apiserver");
            node.enable(&["kube-controller-manager"]);
            node.run(
                "kubectl create namespace shop
             kubectl label namespace shop pod-security.kubernetes.io/{enforce,warn}=restricted",
            );
            the_objects_are_valid(node);
            the_static_pod_is_valid(node);
            let pod = install(node);
            pods_log_in(node, &pod);
        },
    );
}

fn helm(command: &str, values: &str) -> String {
    format!(
        "helm {command} spine '{}' --namespace shop --set '{values}'",
        repository().join("deploy/helm/spine").display()
    )
}

fn the_objects_are_valid(node: &Node) {
    let validate = |values: &str| node.attempt(&format!("{} | {VALIDATE} -", helm("template", values)));
    for values in [
        "",
        EVERYTHING,
        "governance=open,replicas=5,join=true,antiAffinity=false,networkPolicy=false,storage.className=fast",
        "governance=all,foundingSecret=own,certificateNames={a,b},kubernetesLogin=true,serviceAccountName=own",
        "governance=all,tlsSecret=tls,sealKeySecret=seal,managementTokenSecret=management,etcd=true",
        "tlsSecret=tls",
        "sync.name=prod,sync.secret=sync,sync.all=true,sync.namespaces={a,b},sync.allowNames={a=api}",
    ] {
        let accepted = validate(values).unwrap_or_else(|error| panic!("{values}: {error}"));
        assert!(accepted.contains("statefulset.apps/spine created"), "{values}: {accepted}");
    }
    let refusal = validate("volumes[0].name=more,volumes[0].emptyDirectory.medium=Memory").unwrap_err();
    assert!(refusal.contains("unknown field"), "{refusal}");
}

fn the_static_pod_is_valid(node: &mut Node) {
    // Unlike the kubelet, the API server admits a pod only once its service account exists.
    let account = "kubectl get serviceaccount default --namespace kube-system";
    node.wait("the controller manager creates accounts", |node| node.attempt(account).is_ok());
    node.run(&format!("{VALIDATE} manifests/spine.yaml"));

    // The test's kubelet shows a process all files of its node.
    let spec = yaml(&node.run("cat manifests/spine.yaml"))[0]["spec"].take();
    let container = &spec["containers"][0];
    let paths = items(&container["args"]).filter_map(|word| Some(word.as_str()?.split_once('=')?.1));
    for path in paths.filter(|path| path.starts_with('/')) {
        let mount = mount_of(container, path);
        let volume = items(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]).unwrap();
        assert_eq!(volume["hostPath"]["path"], mount["mountPath"]);
    }
}

/// Installs the chart, and returns the specification of a pod that the controller manager has created.
fn install(node: &mut Node) -> Value {
    node.run(&helm("install", EVERYTHING));
    let get = "kubectl get pod spine-2 --namespace shop --output json";
    node.wait("the last pod of the StatefulSet", |node| node.attempt(get).is_ok());
    let pod = serde_json::from_str::<Value>(&node.run(get)).unwrap()["spec"].take();

    // An upgrade draws no secret again.
    let secrets = "kubectl get secret spine-founding spine-management --namespace shop --ignore-not-found \
        --output 'jsonpath={..data}'";
    let drawn = [EVERYTHING, "tlsSecret=tls,governance=all", "tlsSecret=tls,governance=writes", EVERYTHING]
        .map(|values| node.run(&format!("{} > /dev/null; {secrets}", helm("upgrade", values))));
    assert!(drawn[1].contains(&drawn[0]) && drawn[1].contains("token"), "{drawn:?}");
    assert!(drawn[1] == drawn[2] && drawn[2] == drawn[3], "{drawn:?}");
    pod
}

/// Starts a server with the token of the pod's account, and logs in with the token of another account.
fn pods_log_in(node: &Node, pod: &Value) {
    let container = &pod["containers"][0];
    let variable =
        items(&container["env"]).find(|variable| variable["name"] == "SPINE_KUBERNETES_TOKEN_FILE");
    let mount = mount_of(container, variable.unwrap()["value"].as_str().unwrap());
    assert!(mount["name"].as_str().unwrap().starts_with("kube-api-access"), "{mount}");
    node.run(&format!(
        "cd; umask 077; cat /proc/sys/kernel/random/uuid > root.token
         kubectl --namespace shop create token {} > own.token
         kubectl --namespace shop create serviceaccount web",
        pod["serviceAccountName"]
    ));
    let mut server = Process::new("registry", node.home().join("registry.log"));
    let command = "spine serve --governance all --data-dir registry --kubernetes-token-file own.token \
        --initial-management-token-file root.token";
    server.start(node.exec().args(command.split(' '))).unwrap();
    let as_root = "cd; export SPINE_TOKEN_FILE=root.token; spine";
    server.await_ready(SOON, || node.attempt(&format!("{as_root} auth-method list")).is_ok()).unwrap();
    for (method, option) in [("any", ""), ("bound", "--audience spine")] {
        node.run(&format!(
            "{as_root} auth-method write {method} --type kubernetes --kubernetes-host {}:6443 \
                 --kubernetes-ca-cert @/etc/kubernetes/pki/ca.crt {option}
             {as_root} binding-rule write --method {method} --bind-type service \
                 --bind-name '${{serviceaccount.name}}'",
            node.address
        ));
    }
    for (method, option, is_accepted) in [
        ("any", "", true),
        ("any", "--audience spine", false),
        ("bound", "--audience spine", true),
        ("bound", "--audience vault", false),
        ("bound", "", false),
    ] {
        let login = node.attempt(&format!(
            "cd; umask 077; rm -f web.token; kubectl --namespace shop create token web {option} > web.jwt
             spine login --method {method} --bearer-token-file web.jwt --out web.token
             spine service register web --port 80 --token-file web.token"
        ));
        match login {
            Ok(_) => assert!(is_accepted, "{method} {option}"),
            Err(error) => {
                assert!(!is_accepted && error.contains("isn't valid"), "{method} {option}: {error}");
            }
        }
    }
}

fn mount_of<'a>(container: &'a Value, path: &str) -> &'a Value {
    let covers = |mount: &&Value| path.starts_with(mount["mountPath"].as_str().unwrap());
    items(&container["volumeMounts"]).find(covers).unwrap_or_else(|| panic!("no volume has {path}"))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap().iter()
}
