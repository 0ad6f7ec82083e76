//! Nodes as kubeadm sets them up, and the commands of `docs/etcd.md` on them.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use spine_tests::{
    compat::{conda_program, must},
    namespace, spine_process,
};

use crate::{node::Node, repository};

const KUBERNETES_VERSION: &str = "1.34.3";
const HELM_VERSION: &str = "4.2.0";
/// Name of an API server that the commands of the page don't stop.
pub(crate) const BYSTANDER: &str = "bystander";

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
}

impl Cluster {
    /// Runs a test in namespaces of its own, with nodes on which only etcd runs yet.
    pub(crate) fn test(name: &str, size: usize, scenario: impl FnOnce(Self)) {
        // The namespaces have no network, so the run outside installs them.
        let programs = programs();
        namespace::sealed(name, || {
            let prepare = "mount -t tmpfs tmpfs /run; cd /run; mkdir bin etc work
                mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work overlay /etc
                mkdir -p /etc/kubernetes
                ip link add name nodes up type bridge
                ip address add 10.0.0.254/24 dev nodes";
            must(Command::new("sh").args(["-ec", prepare]));
            let (place, bin) = (Path::new("/run"), Path::new("/run/bin"));
            for (name, program) in programs {
                symlink(program, bin.join(name)).unwrap();
            }
            let mut cluster =
                Self { nodes: (1..=size).map(|number| Node::new(number, place, bin)).collect() };
            cluster.set_up();
            scenario(cluster);
        });
    }

    fn set_up(&mut self) {
        let members = self.list(|node| format!("{}=https://{}:2380", node.name, node.address));
        let first = self.nodes[0].file("pki");
        for (position, node) in self.nodes.iter_mut().enumerate() {
            if position > 0 {
                let shared = "ca.* sa.* front-proxy-ca.* etcd/ca.*";
                let to = "/etc/kubernetes/pki";
                node.run(&format!("mkdir {to}; cd {}; cp --parents {shared} {to}", first.display()));
            }
            fs::write(node.home().join("kubeadm.yaml"), kubeadm_config(node, &members)).unwrap();
            fs::copy(repository().join("deploy/kubernetes/spine.yaml"), node.home().join("spine.yaml"))
                .unwrap();
            let kubeconfigs = ["kubeconfig super-admin", "kubeconfig controller-manager"];
            let kubeconfigs = kubeconfigs.into_iter().filter(|_| position == 0);
            for phase in ["certs all", "control-plane all", "etcd local"].into_iter().chain(kubeconfigs) {
                node.run(&format!("kubeadm init phase {phase} --config kubeadm.yaml"));
            }
            // Debian's etcd is older than kubeadm's.
            let edit = "/--feature-gates/d; s/--watch-progress/--experimental-watch-progress/";
            node.run(&format!("sed -i '{edit}' /etc/kubernetes/manifests/etcd.yaml"));
            node.enable(&["etcd", "spine"]);
        }
        for node in &mut self.nodes {
            node.wait("etcd", |node| node.attempt("curl --fail http://127.0.0.1:2381/health").is_ok());
        }
    }

    /// One text for each node, with commas between them.
    fn list(&self, text: impl Fn(&Node) -> String) -> String {
        self.nodes.iter().map(text).collect::<Vec<_>>().join(",")
    }

    /// Runs the commands of one step of the move.
    pub(crate) fn follow(&mut self, heading: &str) {
        let page = fs::read_to_string(repository().join("docs/etcd.md")).unwrap();
        let page = page.replace(
            "10.0.0.1:2380,10.0.0.2:2380,10.0.0.3:2380",
            &self.list(|node| format!("{}:2380", node.address)),
        );
        let (_, section) = page.split_once(&format!("\n### {heading}\n")).expect(heading);
        let section = section.split("\n##").next().unwrap();
        let blocks = section.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
        let lines: Vec<&str> = blocks.flat_map(str::lines).collect();
        assert!(!lines.is_empty(), "{heading} has no commands");
        for line in lines {
            let (prompt, command) = line.split_once("# ").expect(line);
            for node in self.nodes.iter_mut().filter(|node| prompt == "all" || prompt == node.name) {
                node.enter(command);
            }
        }
    }
}

/// Installs the programs. Returns the name and the file of each.
fn programs() -> Vec<(&'static str, PathBuf)> {
    let server = conda_program("kubernetes-server", KUBERNETES_VERSION);
    let mut programs = vec![
        ("spine", fs::canonicalize(spine_process::binary()).unwrap()),
        ("kubectl", conda_program("kubernetes-client", KUBERNETES_VERSION).with_file_name("kubectl")),
        ("helm", conda_program("kubernetes-helm", HELM_VERSION).with_file_name("helm")),
        (BYSTANDER, server.with_file_name("kube-apiserver")),
    ];
    let names = ["kubeadm", "kube-apiserver", "kube-controller-manager"];
    programs.extend(names.map(|name| (name, server.with_file_name(name))));
    programs
}

fn kubeadm_config(Node { name, address, .. }: &Node, members: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{ advertiseAddress: {address} }}
nodeRegistration: {{ name: {name}, criSocket: 'unix:///run/none.sock' }}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v{KUBERNETES_VERSION}
etcd:
  local:
    extraArgs: [{{ name: initial-cluster, value: '{members}' }}]
"
    )
}
