//! Three servers, the agent of B's host, and the listeners at which all probes point.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use axum::{Router, extract::Request};
use prost_reflect::MethodDescriptor;
use spine_testbed::process::Process;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::{binary, free_address},
};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::words::Facts;

/// Names of the servers.
pub(crate) const SERVER_NAMES: [&str; SERVERS] = ["n1", "n2", "n3"];
/// Stands for the loopback address of B's host: only the agent's probes may reach it.
const HOST_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Option for long timeouts between the servers. An election or a lost server on a loaded machine would
/// change B's answers.
const PATIENT: &str = "--peer-round-trip=300ms";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Http,
    Grpc,
    Etcd,
    Dns,
}

impl Port {
    pub(crate) fn of(method: &MethodDescriptor) -> Self {
        let is_of_etcd = method.parent_service().package_name().ends_with("pb");
        if is_of_etcd { Self::Etcd } else { Self::Grpc }
    }
}

pub(crate) struct Site {
    agent: Process,
    cluster: Cluster,
    /// Addresses for DNS of the servers, and then of the agent.
    dns: [SocketAddr; SERVERS + 1],
    agent_http: SocketAddr,
    /// Requests that the listeners have received: path, headers and body.
    probes: Arc<Mutex<Vec<String>>>,
    place: TempDir,
}

impl Site {
    /// Starts the servers in the mode `open`, and adds the addresses of the listeners to the facts.
    pub(crate) async fn start(facts: &mut Facts) -> Self {
        let place = tempfile::tempdir().unwrap();
        let private = |name: &str, text: &str| {
            let path = place.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            format!("--{name}={}", path.display())
        };
        let seal_key = private("seal-key", &"5e".repeat(16));
        // DNS has no credential in a request. All questions are asked as A.
        let dns_token = private("dns-token-file", &facts["a-token"]);
        let root = issue_grants(&place.path().join("keys"), facts);
        let mut cluster = Cluster::new(SERVER_NAMES.map(|name| place.path().join(name)), place.path());
        cluster.serve_etcd(&[&seal_key, &dns_token, &root, "--probe-allow=127.0.0.1/32", PATIENT]);
        let dns = std::array::from_fn(|_| free_address());
        for (at, address) in dns.iter().take(SERVERS).enumerate() {
            cluster.set_binary(at, binary(), &[&format!("--dns-addr={address}")]);
        }
        tokio::task::block_in_place(|| cluster.start_all());
        let site = Self {
            agent: Process::new("agent", place.path().join("agent.log")),
            cluster,
            dns,
            agent_http: free_address(),
            probes: Arc::default(),
            place,
        };
        let shared = site.listen(Ipv4Addr::LOCALHOST, &facts["b-value"]).await;
        let on_host = site.listen(HOST_LOOPBACK, &facts["b-value"]).await;
        facts.insert("listener".into(), shared.to_string());
        facts.insert("listener-port".into(), shared.port().to_string());
        facts.insert("host-listener".into(), on_host.to_string());
        site
    }

    /// Opens a target of probes. B's path answers with B's value.
    async fn listen(&self, host: Ipv4Addr, b_value: &str) -> SocketAddr {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (probes, b_value) = (self.probes.clone(), b_value.to_owned());
        let answer = move |request: Request| async move {
            let (head, body) = request.into_parts();
            let body = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
            let probe = format!("{} {:?} {body:?}", head.uri, head.headers);
            probes.lock().unwrap().push(probe);
            if head.uri.path() == "/b" { b_value } else { String::new() }
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        address
    }

    /// Starts the agent of the host `bhost`, and doesn't wait for it.
    pub(crate) fn start_agent(&mut self, token: &str) {
        let all = |port| SERVER_NAMES.map(|name| self.address(name, port).to_string()).join(",");
        let mut command = Command::new(binary());
        command
            .args(["agent", "--name=bhost", "--advertise-addr=127.0.0.1", "--lease=10m"])
            .args(["--token", token, "--probe-allow=127.0.0.1/32,127.0.0.2/32"])
            .args(["--join", &all(Port::Http), "--dns-servers", &all(Port::Dns)])
            .arg(format!("--http-addr={}", self.agent_http))
            .arg(format!("--dns-addr={}", self.dns[SERVERS]))
            .arg("--data-dir")
            .arg(self.place.path().join("agent"));
        self.agent.start(&mut command).unwrap();
    }

    /// Address of a port of a server, or of `agent`.
    pub(crate) fn address(&self, receiver: &str, port: Port) -> SocketAddr {
        match (SERVER_NAMES.iter().position(|name| *name == receiver), port) {
            (at, Port::Dns) => self.dns[at.unwrap_or(SERVERS)],
            (None, _) => self.agent_http,
            (Some(at), Port::Http) => self.cluster.http(at),
            (Some(at), Port::Grpc) => self.cluster.grpc(at),
            (Some(at), Port::Etcd) => self.cluster.etcd(at),
        }
    }

    /// Takes the requests that the listeners have received.
    pub(crate) fn take_probes(&self) -> Vec<String> {
        std::mem::take(&mut self.probes.lock().unwrap())
    }

    /// Lines about panics in the output of all processes.
    pub(crate) fn panics(&self) -> Vec<String> {
        let outputs = (0..SERVERS).map(|at| self.cluster.output(at));
        let all: String = outputs.chain([self.agent.output()]).collect();
        let lines = all.lines().filter(|line| line.contains("panicked"));
        lines.map(str::to_owned).collect()
    }
}

/// Adds a grant of each tenant to the facts, and returns the option with which servers accept them. Only
/// grants give rights to secrets.
fn issue_grants(keys: &Path, facts: &mut Facts) -> String {
    let spine = |arguments: &str| {
        let output = Command::new(binary()).args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let keys = keys.display();
    spine(&format!("governance init --out {keys}"));
    for tenant in ["a", "b"] {
        let rights = format!("--write secret:{tenant}/ --write key:{tenant}/ --write service:{tenant}");
        let issue = format!("grant issue --authority {keys}/root.key --subject {tenant} --ttl 1h {rights}");
        facts.insert(format!("{tenant}-grant"), spine(&issue));
    }
    format!("--governance-root={keys}/root.pub")
}
