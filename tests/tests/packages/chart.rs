//! The Helm chart. Its rendered pods are run with the names, variables, volumes and probes that Kubernetes
//! gives them.

use std::{
    fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;
use spine_tests::{
    compat::{self, must, output},
    spine_process,
};
use spine_x::package;

use crate::{
    containers::{Container, Network, await_cluster},
    image::Image,
    items, old_release, repository, run, sealed, status_of, strings, text, yaml,
};

const SECURE: &str = "governance=all,tlsSecret=tls,sealKeySecret=seal,managementTokenSecret=management";
const TOKEN: &str = "5f0c1d52-7b1e-4c57-9a55-0e6f3b8a2d41";

fn helm(arguments: &[&str], values: &str) -> Command {
    helm_in(&repository().join("deploy"), arguments, values)
}

fn helm_in(deploy: &Path, arguments: &[&str], values: &str) -> Command {
    let mut helm = Command::new(compat::helm());
    helm.args(arguments).arg(deploy.join("helm/spine"));
    helm.args(["--namespace=shop", "--kube-version=1.30.0", "--set", values]);
    helm
}

/// Rendered chart.
struct Release {
    objects: Vec<Value>,
    /// Directory with a folder for each Secret, and in it a file for each key.
    secrets: PathBuf,
}

impl Release {
    fn render(place: &Path, values: &str) -> Self {
        Self::of(place, &mut helm(&["template", "spine"], values))
    }

    /// Renders the chart of release 0.4.0.
    fn render_old(place: &Path, values: &str) -> Self {
        Self::of(place, &mut helm_in(&old_release::deploy(place), &["template", "spine"], values))
    }

    fn of(place: &Path, helm: &mut Command) -> Self {
        Self { objects: yaml(&output(helm)), secrets: place.join("secrets") }
    }

    /// Value of a key in a Secret of the chart, or else in one of the user.
    fn secret(&self, name: &str, key: &str) -> String {
        let is_wanted = |object: &&Value| object["kind"] == "Secret" && object["metadata"]["name"] == name;
        match self.objects.iter().find(is_wanted) {
            Some(secret) => String::from_utf8(STANDARD.decode(text(&secret["data"][key])).unwrap()).unwrap(),
            None => fs::read_to_string(self.secrets.join(name).join(key)).unwrap(),
        }
    }

    /// Name, kind and specification of each object, without the tag of the image.
    fn specs(&self) -> Vec<Value> {
        let spec = |object: &Value| {
            let mut spec = object["spec"].clone();
            if let Some(image) = spec.pointer_mut("/template/spec/containers/0/image") {
                image.take();
            }
            serde_json::json!([object["metadata"]["name"], object["kind"], spec])
        };
        // Release 0.4.0 lacks it.
        self.objects.iter().filter(|object| object["metadata"]["name"] != "spine-stale").map(spec).collect()
    }

    fn spec(&self, kind: &str, name: &str) -> &Value {
        let is_wanted = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
        &self.objects.iter().find(is_wanted).unwrap()["spec"]
    }

    fn pod(&self) -> &Value {
        &self.spec("StatefulSet", "spine")["template"]["spec"]
    }

    fn container(&self) -> &Value {
        &self.pod()["containers"][0]
    }

    /// DNS names of the pods. Checks that Kubernetes starts and publishes all pods before one is ready.
    fn names(&self) -> Vec<String> {
        let set = self.spec("StatefulSet", "spine");
        let name = text(&set["serviceName"]);
        let service = self.spec("Service", name);
        assert_eq!(set["podManagementPolicy"], "Parallel");
        assert_eq!(service["clusterIP"], "None");
        assert_eq!(service["publishNotReadyAddresses"], true);
        assert_eq!(service["selector"], set["template"]["metadata"]["labels"]);
        let ordinals = 0..set["replicas"].as_u64().unwrap();
        ordinals.map(|ordinal| format!("spine-{ordinal}.{name}.shop.svc.cluster.local")).collect()
    }

    /// Creates a pod with its volumes. They belong to root and to the pod's `fsGroup`.
    fn create(&self, image: &Image, network: &Network, ordinal: usize) -> Container {
        let pod = Container::new(image, network, &format!("spine-{ordinal}"));
        let number = |value: &Value| u32::try_from(value.as_u64().unwrap()).unwrap();
        let group = number(&self.pod()["securityContext"]["fsGroup"]);
        for mount in items(&self.container()["volumeMounts"]) {
            let directory = pod.add_volume(text(&mount["mountPath"]));
            chown(&directory, Some(0), Some(group)).unwrap();
            run(&format!("chmod 2775 {}", directory.display()));
            let volume = items(&self.pod()["volumes"]).find(|volume| volume["name"] == mount["name"]);
            if let Some(secret) = volume.and_then(|volume| volume.get("secret")) {
                for key in fs::read_dir(self.secrets.join(text(&secret["secretName"]))).unwrap() {
                    let (key, mode) = (key.unwrap(), number(&secret["defaultMode"]) | 0o440);
                    let file = directory.join(key.file_name());
                    package::copy(&key.path(), &file, mode).unwrap();
                    chown(file, Some(0), Some(group)).unwrap();
                }
            }
        }
        pod.make_read_only();
        pod
    }

    /// Starts pods, and waits until all their probes pass.
    fn start(&self, pods: &mut [Container]) {
        for pod in pods.iter_mut() {
            pod.arguments = strings(&self.container()["args"]);
            pod.variables.clear();
            for variable in items(&self.container()["env"]) {
                let value = self.value(variable, pod);
                pod.variables.insert(text(&variable["name"]).to_owned(), value);
            }
            pod.start();
            // A server that waits for the others must not be killed.
            pod.await_ready(|pod| self.passes("startupProbe", pod) && self.passes("livenessProbe", pod));
        }
        for pod in pods {
            pod.await_ready(|pod| self.passes("readinessProbe", pod));
        }
    }

    fn value(&self, variable: &Value, pod: &Container) -> String {
        let source = &variable["valueFrom"];
        if source["fieldRef"]["fieldPath"] == "metadata.name" {
            return pod.host.clone();
        }
        if let Some(secret) = source.get("secretKeyRef") {
            return self.secret(text(&secret["name"]), text(&secret["key"]));
        }
        let mut value = text(&variable["value"]).to_owned();
        for (name, earlier) in &pod.variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        value
    }

    fn passes(&self, probe: &str, pod: &Container) -> bool {
        if let Some(exec) = self.container()[probe].get("exec") {
            return pod.exec().args(strings(&exec["command"])).output().unwrap().status.success();
        }
        let get = &self.container()[probe]["httpGet"];
        let port = items(&self.container()["ports"]).find(|port| port["name"] == get["port"]);
        let port = &port.unwrap()["containerPort"];
        let url = format!("{}://{}:{port}{}", text(&get["scheme"]), pod.address, text(&get["path"]));
        // The kubelet doesn't verify certificates either.
        let arguments = ["--fail", "--insecure", "--noproxy", "*", "--max-time", "5", &url];
        Command::new("curl").args(arguments).output().unwrap().status.success()
    }
}

/// Writes the Secrets that `SECURE` names.
fn make_secrets(place: &Path) {
    let script = format!(
        "mkdir secrets; cd secrets; mkdir tls seal management
         \"$0\" tls init --dir . --server spine.shop.svc
         mv ca.pem tls/ca.crt; mv spine.shop.svc.pem tls/tls.crt; mv spine.shop.svc.key tls/tls.key
         head -c 32 /dev/urandom > seal/seal.key
         printf {TOKEN} > management/token"
    );
    must(Command::new("sh").args(["-ec", &script]).arg(spine_process::binary()).current_dir(place));
}

fn assert_nobody_can_bootstrap(pod: &Container) {
    let url = format!("https://{}:8501/v1/acl/bootstrap", pod.address);
    assert_eq!(status_of("PUT", &url, &["--insecure"]), 403);
}

fn assert_etcd_needs_tls(pod: &Container) {
    let status =
        |scheme| status_of("GET", &format!("{scheme}://{}:2379/version", pod.address), &["--insecure"]);
    assert_eq!(status("https"), 200);
    assert_ne!(status("http"), 200);
}

#[test]
fn lint_finds_nothing_and_the_versions_are_those_of_the_release() {
    for values in [
        "",
        SECURE,
        "governance=all,foundingSecret=mine,certificateNames={a,b}",
        "join=true,antiAffinity=false,networkPolicy=false",
        "governance=writes,tlsSecret=tls,etcd=true,kubernetesLogin=true",
    ] {
        let report = output(&mut helm(&["lint", "--strict"], values));
        assert!(!report.lines().any(|line| line.starts_with('[')), "{report}");
    }
    let chart = yaml(&fs::read_to_string(repository().join("deploy/helm/spine/Chart.yaml")).unwrap());
    assert_eq!(chart[0]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart[0]["appVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
fn wrong_values_are_refused() {
    for (values, reason) in [
        ("governance=open,foundingSecret=mine", "no effect"),
        ("tlsSecrets=tls", "tlsSecrets"),
        ("replicas=0", "replicas"),
    ] {
        let refused = helm(&["template"], values).output().unwrap();
        let message = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && message.contains(reason), "{message}");
    }
}

#[test]
fn values_that_choose_a_mode_render_as_in_release_0_4() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    for values in [SECURE, "governance=open,tlsSecret=tls,join=true", "governance=open,replicas=5"] {
        assert_eq!(
            Release::render(place, values).specs(),
            Release::render_old(place, values).specs(),
            "{values}"
        );
    }
    // `helm upgrade --reuse-values` passes the old chart's defaults.
    let defaults = old_release::deploy(place).join("helm/spine/values.yaml");
    let reused = Release::of(place, helm(&["template", "spine"], "").arg("--values").arg(defaults));
    assert_eq!(reused.specs(), Release::render_old(place, "").specs());
}

#[test]
fn the_default_values_keep_each_port_and_volume_of_release_0_4() {
    let place = tempfile::tempdir().unwrap();
    let (old, new) = (Release::render_old(place.path(), ""), Release::render(place.path(), ""));
    for (kind, name, list) in [
        ("Service", "spine", "/ports"),
        ("Service", "spine-peers", "/ports"),
        ("NetworkPolicy", "spine", "/ingress/0/ports"),
        ("NetworkPolicy", "spine", "/ingress/1/ports"),
        ("StatefulSet", "spine", "/template/spec/containers/0/ports"),
        ("StatefulSet", "spine", "/volumeClaimTemplates"),
    ] {
        let [old, new] = [&old, &new].map(|release| release.spec(kind, name).pointer(list).unwrap());
        assert!(items(old).all(|item| items(new).any(|kept| kept == item)), "{kind} {list}: {new}");
    }
}

#[test]
fn a_second_service_reaches_servers_without_a_quorum() {
    let place = tempfile::tempdir().unwrap();
    let release = Release::render(place.path(), "");
    let [ready, stale] = ["spine", "spine-stale"].map(|name| release.spec("Service", name));
    assert_eq!(ready.get("publishNotReadyAddresses"), None);
    assert_eq!((&stale["publishNotReadyAddresses"], &stale["selector"]), (&true.into(), &ready["selector"]));
    let ports: Vec<_> = items(&stale["ports"]).map(|port| text(&port["name"])).collect();
    assert_eq!(ports, ["http", "https", "dns-tcp", "dns-udp"]);
    let names =
        items(&release.container()["env"]).find(|it| it["name"] == "SPINE_CERTIFICATE_NAMES").unwrap();
    assert!(text(&names["value"]).contains(",spine-stale,spine-stale."), "{names}");
}

#[test]
fn the_notes_name_each_server_for_stale_readers() {
    let place = tempfile::tempdir().unwrap();
    assert_eq!(
        Release::render(place.path(), "").spec("Service", "spine-peers")["publishNotReadyAddresses"],
        true
    );
    let mut install = Command::new(compat::helm());
    install.args(["install", "--dry-run=client", "--namespace=shop", "spine"]);
    let printed = output(install.arg(repository().join("deploy/helm/spine")));
    let (_, notes) = printed.split_once("NOTES:").unwrap();
    for pod in 0..3 {
        assert!(notes.contains(&format!("spine-{pod}.spine-peers.shop.svc.cluster.local")), "{notes}");
    }
}

#[test]
fn the_usual_values_adapt_the_pods() {
    let place = tempfile::tempdir().unwrap();
    let release = Release::render(
        place.path(),
        "env[0].name=TZ,env[0].value=UTC,env[1].name=SPINE_LOG_FORMAT,env[1].value=text,priorityClassName=high,\
         topologySpreadConstraints[0].topologyKey=zone,podSecurityContext.fsGroup=null,\
         securityContext.readOnlyRootFilesystem=false",
    );
    let (pod, container) = (release.pod(), release.container());
    let variables =
        items(&container["env"]).filter_map(|it| Some((text(&it["name"]), it["value"].as_str()?)));
    let given: Vec<_> = variables.filter(|(name, _)| ["TZ", "SPINE_LOG_FORMAT"].contains(name)).collect();
    assert_eq!(
        given,
        [("TZ", "UTC"), ("SPINE_LOG_FORMAT", "text")],
        "a later one may refer to an earlier one"
    );
    assert_eq!(pod["priorityClassName"], "high");
    let selector = &release.spec("StatefulSet", "spine")["selector"];
    assert_eq!(pod["topologySpreadConstraints"][0]["labelSelector"], *selector);
    assert_eq!(pod["securityContext"].get("fsGroup"), None);
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], false);
    assert_eq!(container["securityContext"]["allowPrivilegeEscalation"], false);
}

#[test]
fn etcds_port_is_opened_only_on_request() {
    let place = tempfile::tempdir().unwrap();
    for (values, is_open) in [("", false), ("etcd=true", true)] {
        let release = Release::render(place.path(), values);
        for (kind, name, list) in [
            ("Service", "spine", "/ports"),
            ("Service", "spine-peers", "/ports"),
            ("NetworkPolicy", "spine", "/ingress/0/ports"),
        ] {
            let mut ports = items(release.spec(kind, name).pointer(list).unwrap());
            assert_eq!(ports.any(|port| port["port"] == 2379), is_open, "{kind} {name} with {values:?}");
        }
    }
}

#[test]
fn a_management_token_is_drawn_only_if_nothing_else_closes_the_bootstrap() {
    let place = tempfile::tempdir().unwrap();
    let by_variable = "env[0].name=SPINE_INITIAL_MANAGEMENT_TOKEN_FILE,env[0].value=/token";
    for (values, is_drawn) in [
        ("tlsSecret=tls,governance=writes", true),
        (&format!("tlsSecret=tls,governance=writes,{by_variable}"), false),
        (SECURE, false),
        ("tlsSecret=tls", true),
        ("tlsSecret=tls,governance=open", false),
        ("governance=all", false),
    ] {
        let objects = Release::render(place.path(), values).objects;
        let found = objects.iter().any(|object| object["metadata"]["name"] == "spine-management");
        assert_eq!(found, is_drawn, "{values}");
    }
}

#[test]
fn no_mode_is_passed_unless_a_value_names_it() {
    let place = tempfile::tempdir().unwrap();
    for values in ["", "tlsSecret=tls", "join=true"] {
        let variables = Release::render(place.path(), values).container()["env"].to_string();
        assert!(!variables.to_lowercase().contains("governance"), "{values}: {variables}");
    }
}

#[test]
fn on_empty_volumes_the_pods_found_a_secure_cluster_that_others_join() {
    compat::helm();
    sealed("chart::on_empty_volumes_the_pods_found_a_secure_cluster_that_others_join", |place| {
        let first = Release::render(place, "etcd=true");
        let grown = Release::render(place, "replicas=4,foundingSecret=copy");
        fs::create_dir_all(place.join("secrets/copy")).unwrap();
        let secret = first.secret("spine-founding", "founding-secret");
        fs::write(place.join("secrets/copy/founding-secret"), secret).unwrap();
        assert_eq!(first.names().len(), 3);
        let (image, network) = (Image::build(place), Network::new(place, &grown.names()));
        let mut pods = [0, 1, 2, 3].map(|ordinal| first.create(&image, &network, ordinal));
        first.start(&mut pods[..3]);
        await_cluster(&pods[..3]);
        pods[0].await_spine("secret put db hunter2");
        assert!(pods[1].await_spine("invite host").contains("spine1-"));
        assert_nobody_can_bootstrap(&pods[0]);
        assert_etcd_needs_tls(&pods[0]);

        // Another run of `helm template` has drawn another secret.
        pods[2].stop();
        Release::render(place, "").start(&mut pods[2..3]);
        grown.start(&mut pods[3..]);
        await_cluster(&pods);
        pods[0].lose_data();
        grown.start(&mut pods[..1]);
        await_cluster(&pods);
        for pod in &pods {
            assert_eq!(pod.await_spine("secret get db").trim(), "hunter2");
            pod.assert_secure("spine.shop.svc");
        }
    });
}

#[test]
fn the_pods_of_release_0_4_stay_open_and_empty_ones_join_them() {
    compat::helm();
    let old_binary = old_release::binary();
    sealed("chart::the_pods_of_release_0_4_stay_open_and_empty_ones_join_them", |place| {
        let (old, unchanged) = (Release::render_old(place, ""), Release::render(place, ""));
        // An empty pod joins an open cluster only if the values name that mode.
        let grown = Release::render(place, "governance=open,join=true,replicas=4");
        let (image, network) = (Image::build(place), Network::new(place, &grown.names()));
        let mut pods = [0, 1, 2, 3].map(|ordinal| old.create(&image, &network, ordinal));
        for pod in &pods[..3] {
            pod.downgrade(&old_binary);
        }
        old.start(&mut pods[..3]);
        pods[0].await_spine("kv put color blue");

        // An upgrade that skips releases stops all pods.
        pods[..3].iter_mut().for_each(Container::upgrade);
        unchanged.start(&mut pods[..3]);
        grown.start(&mut pods[3..]);
        await_cluster(&pods);
        pods[0].lose_data();
        grown.start(&mut pods[..1]);
        await_cluster(&pods);
        for pod in &pods {
            assert_eq!(pod.await_spine("kv get color").trim(), "blue");
            pod.assert_open();
        }
    });
}

#[test]
fn with_secrets_the_pods_use_tls_and_ask_for_a_token() {
    compat::helm();
    sealed("chart::with_secrets_the_pods_use_tls_and_ask_for_a_token", |place| {
        make_secrets(place);
        let release = Release::render(place, SECURE);
        let (image, network) = (Image::build(place), Network::new(place, &release.names()));
        let mut pods = [0, 1, 2].map(|ordinal| release.create(&image, &network, ordinal));
        release.start(&mut pods);

        pods[0].await_spine(&format!("secret put db hunter2 --token {TOKEN}"));
        assert_eq!(pods[2].await_spine(&format!("secret get db --token {TOKEN}")).trim(), "hunter2");
        let refusal = pods[2].spine("kv put color blue").unwrap_err();
        assert!(refusal.contains("has no credential"), "{refusal}");
    });
}

#[test]
fn without_a_secret_for_the_first_token_the_chart_draws_it() {
    compat::helm();
    sealed("chart::without_a_secret_for_the_first_token_the_chart_draws_it", |place| {
        make_secrets(place);
        let release = Release::render(place, "tlsSecret=tls,replicas=1,etcd=true");
        let (image, network) = (Image::build(place), Network::new(place, &release.names()));
        let mut pods = [release.create(&image, &network, 0)];
        release.start(&mut pods);

        let token = release.secret("spine-management", "token");
        pods[0].await_spine(&format!("kv put color blue --token {token}"));
        let refusal = pods[0].spine("kv put color red").unwrap_err();
        assert!(refusal.contains("has no credential"), "{refusal}");
        assert_nobody_can_bootstrap(&pods[0]);
        assert_etcd_needs_tls(&pods[0]);
    });
}
