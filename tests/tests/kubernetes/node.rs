//! A control-plane node: a network namespace with its own `/etc/kubernetes` and `/var/lib`, and a substitute
//! for the kubelet, which runs the commands of static pods.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use serde_json::Value;
use spine_testbed::process::Process;
use spine_tests::compat::{must, yaml};

use crate::{SOON, until};

/// Time after SIGTERM until Kubernetes' programs are killed. An API server would wait a minute for its
/// watches.
const GRACE: Duration = Duration::from_secs(2);

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) address: String,
    /// Directory with this node's files.
    place: PathBuf,
    /// Value of `PATH`.
    programs: String,
    /// Earlier commands that have changed the state of the shell.
    history: String,
    /// Pods by the names of their manifests. Other manifests are ignored, to spare the processors.
    pods: BTreeMap<&'static str, Pod>,
}

struct Pod {
    process: Process,
    /// Manifest with which it runs.
    manifest: Option<String>,
    container: Value,
}

impl Node {
    /// Creates the node `cpNUMBER` on the bridge `nodes`. It finds the programs in `bin`.
    pub(crate) fn new(number: usize, place: &Path, bin: &Path) -> Self {
        let (name, address) = (format!("cp{number}"), format!("10.0.0.{number}"));
        let script = format!(
            "mkdir -p {name}/kubernetes {name}/lib {name}/home
             ip netns add {name}
             ip link add veth{number} up master nodes type veth peer name eth0 netns {name}
             ip -n {name} address add {address}/24 dev eth0
             ip -n {name} link set eth0 up
             ip -n {name} link set lo up"
        );
        must(Command::new("sh").args(["-ec", &script]).current_dir(place));
        Self {
            place: place.join(&name),
            name,
            address,
            programs: format!("{}:/usr/sbin:/usr/bin", bin.display()),
            history: String::new(),
            pods: BTreeMap::new(),
        }
    }

    /// Location of a path below `/etc/kubernetes` outside of the node.
    pub(crate) fn file(&self, path: &str) -> PathBuf {
        self.place.join("kubernetes").join(path)
    }

    /// Directory in which commands begin.
    pub(crate) fn home(&self) -> PathBuf {
        self.place.join("home")
    }

    /// Command that runs its further arguments on the node.
    pub(crate) fn exec(&self) -> Command {
        let enter = "mount --bind $0/kubernetes /etc/kubernetes; mount --bind $0/lib /var/lib; exec \"$@\"";
        let mut command = Command::new("ip");
        command.env_clear().env("PATH", &self.programs).env("HOME", self.home()).current_dir(self.home());
        command.env("KUBECONFIG", "/etc/kubernetes/super-admin.conf");
        command.args(["netns", "exec", &self.name, "sh", "-ec", enter]).arg(&self.place);
        command
    }

    /// Runs a script. Returns its output, or its error output if it fails.
    pub(crate) fn attempt(&self, script: &str) -> Result<String, String> {
        let mut shell = self.exec();
        shell.args(["timeout", &SOON.as_secs().to_string(), "bash", "-eo", "pipefail", "-c"]);
        let ended = shell.arg(format!("{}{script}", self.history)).output().unwrap();
        if ended.status.success() {
            Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
        } else {
            Err(format!("{}: {}", ended.status, String::from_utf8_lossy(&ended.stderr)))
        }
    }

    /// Runs a script that must succeed, and returns its output.
    pub(crate) fn run(&self, script: &str) -> String {
        self.attempt(script).unwrap_or_else(|error| panic!("{}# {script}\n{error}", self.name))
    }

    /// Runs a line of an operator, and lets the kubelet react to it.
    pub(crate) fn enter(&mut self, line: &str) {
        if line.starts_with("export ") || line.starts_with("cd ") {
            self.history.extend([line, "\n"]);
        } else {
            self.run(line);
            self.sync();
        }
    }

    /// Runs these pods from now on, while they have a manifest.
    pub(crate) fn enable(&mut self, pods: &[&'static str]) {
        for &name in pods {
            let log = self.place.join(format!("{name}.log"));
            let process = Process::new(&format!("{name} on {}", self.name), log);
            self.pods.insert(name, Pod { process, manifest: None, container: Value::Null });
        }
        self.sync();
    }

    /// Starts and stops pods until they match the manifests.
    fn sync(&mut self) {
        for name in self.pods.keys().copied().collect::<Vec<_>>() {
            let wanted = fs::read_to_string(self.file(&format!("manifests/{name}.yaml"))).ok();
            let pod = self.pods.get_mut(name).unwrap();
            if let Some(status) = pod.process.await_end(Duration::ZERO).unwrap() {
                // It ends when it can't renew its lease.
                assert_eq!(name, "kube-controller-manager", "it ended on {} with {status}", self.name);
                pod.manifest = None;
            }
            if pod.manifest != wanted {
                self.stop(name);
                if let Some(manifest) = wanted {
                    self.start(name, manifest);
                }
            }
        }
    }

    fn start(&mut self, name: &str, manifest: String) {
        let container = yaml(&manifest)[0]["spec"]["containers"][0].take();
        let mut command = self.exec();
        if container["securityContext"]["capabilities"]["drop"][0] == "ALL" {
            command.args(["setpriv", "--bounding-set=-all", "--inh-caps=-all"]);
        }
        // Spine's manifest has only the arguments, for the entry point of its image.
        let words = container["command"].as_array().unwrap_or_else(|| {
            command.arg("spine");
            container["args"].as_array().unwrap()
        });
        command.args(words.iter().map(|word| word.as_str().unwrap()));
        let pod = self.pods.get_mut(name).unwrap();
        pod.process.start(&mut command).unwrap();
        (pod.manifest, pod.container) = (Some(manifest), container);
    }

    fn stop(&mut self, name: &str) {
        let pod = self.pods.get_mut(name).unwrap();
        pod.manifest = None;
        if name != "spine" {
            pod.process.stop(GRACE).unwrap();
        } else if let Some(status) = pod.process.stop(SOON).unwrap() {
            assert!(status.success(), "Spine ended on {} with {status}", self.name);
        }
    }

    /// Stops a pod, runs a script, and starts the pod again.
    pub(crate) fn restart(&mut self, name: &str, meanwhile: &str) {
        self.stop(name);
        self.run(meanwhile);
        self.await_ready(name);
    }

    pub(crate) fn process(&self, name: &str) -> &Process {
        &self.pods[name].process
    }

    /// Waits for a condition, while the kubelet does its work.
    pub(crate) fn wait(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        until(what, || {
            self.sync();
            condition(self)
        });
    }

    /// Waits until all probes of a pod pass.
    pub(crate) fn await_ready(&mut self, name: &str) {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            self.wait(&format!("{probe} of {name} on {}", self.name), |node| node.passes(name, probe));
        }
    }

    fn passes(&self, name: &str, probe: &str) -> bool {
        let container = &self.pods[name].container;
        let get = &container[probe]["httpGet"];
        // kubeadm names the only port of a container.
        let port =
            if get["port"].is_string() { &container["ports"][0]["containerPort"] } else { &get["port"] };
        let scheme = get["scheme"].as_str().unwrap_or("HTTP");
        let [host, path] = ["host", "path"].map(|field| get[field].as_str().unwrap());
        self.attempt(&format!("curl --fail --insecure --max-time 15 {scheme}://{host}:{port}{path}")).is_ok()
    }
}
