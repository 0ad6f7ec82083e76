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
use spine_testbed::process::Process;
use spine_tests::{
    cluster::{Cluster, SERVERS},
    spine_process::{binary, free_address},
};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::{
    founded::Founded,
    routes::Port,
    shipped::{self, SetUp, Shipped},
    wire::{self, Content},
    words::Facts,
};

/// Names of the servers.
pub(crate) const SERVER_NAMES: [&str; SERVERS] = ["n1", "n2", "n3"];
/// Stands for the loopback address of B's host: only the agent's probes may reach it.
const HOST_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Address of A's machine. Servers know an agent of an earlier release by its address, so A has another one.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

const PROBE_ALLOW: &str = "--probe-allow=127.0.0.1/32";
/// Option for long timeouts between the servers. An election or a lost server on a loaded machine would
/// change B's answers.
const PATIENT: &str = "--peer-round-trip=300ms";

enum Servers {
    /// Servers of `spine serve`, with their addresses for DNS.
    Plain(Cluster, [SocketAddr; SERVERS]),
    Founded(Founded),
    /// One server, which has the names of all three.
    Shipped(Shipped),
}

pub(crate) struct Site {
    agent: Process,
    servers: Servers,
    agent_dns: SocketAddr,
    agent_http: SocketAddr,
    agent_grpc: SocketAddr,
    /// Requests that the listeners have received: path, headers and body.
    probes: Arc<Mutex<Vec<String>>>,
    place: TempDir,
}

impl Site {
    /// Starts the servers in the mode `open`, and adds the addresses of the listeners to the facts.
    pub(crate) async fn start(facts: &mut Facts) -> Self {
        let place = tempfile::tempdir().unwrap();
        let seal_key = private_file(place.path(), "seal-key", &"5e".repeat(16));
        let dns_token = dns_token(place.path(), facts);
        let keys = place.path().join("keys");
        spine(&format!("governance init --out {}", keys.display()));
        issue_grants(&keys.join("root.key"), facts);
        let root = format!("--governance-root={}", keys.join("root.pub").display());
        let mut cluster = Cluster::new(SERVER_NAMES.map(|name| place.path().join(name)), place.path());
        cluster.serve_etcd(&[&seal_key, &dns_token, &root, PROBE_ALLOW, PATIENT]);
        let dns = std::array::from_fn(|_| free_address());
        for (at, address) in dns.iter().enumerate() {
            cluster.set_binary(at, binary(), &[&format!("--dns-addr={address}")]);
        }
        tokio::task::block_in_place(|| cluster.start_all());
        Self::around(Servers::Plain(cluster, dns), place, facts).await
    }

    /// The same with a cluster of `spine init` in this mode. The facts get the token of its founder, too.
    pub(crate) async fn found(mode: &str, facts: &mut Facts) -> Self {
        let place = tempfile::tempdir().unwrap();
        let dns_token = dns_token(place.path(), facts);
        let options = [&*dns_token, PROBE_ALLOW, PATIENT];
        let cluster = tokio::task::block_in_place(|| Founded::start(place.path(), mode, &options));
        issue_grants(&cluster.recovery_file(), facts);
        facts.insert("founder-token".into(), cluster.token());
        facts.insert("mode".into(), mode.to_uppercase());
        Self::around(Servers::Founded(cluster), place, facts).await
    }

    /// The same with a set-up that we ship. DNS has no token.
    pub(crate) async fn ship(set_up: SetUp, facts: &mut Facts) -> Self {
        let place = TempDir::with_prefix(&facts["directory"]).unwrap();
        let server = tokio::task::block_in_place(|| Shipped::start(set_up, place.path(), &[PROBE_ALLOW]));
        issue_grants(&server.recovery_file(), facts);
        facts.insert("founder-token".into(), server.token());
        Self::around(Servers::Shipped(server), place, facts).await
    }

    /// Server of a site from [`Self::ship`].
    pub(crate) fn shipped(&mut self) -> &mut Shipped {
        let Servers::Shipped(server) = &mut self.servers else { panic!("this set-up isn't shipped") };
        server
    }

    /// Servers of a site from [`Self::found`].
    pub(crate) fn founded(&mut self) -> &mut Founded {
        let Servers::Founded(cluster) = &mut self.servers else { panic!("no `spine init` has run") };
        cluster
    }

    async fn around(servers: Servers, place: TempDir, facts: &mut Facts) -> Self {
        let site = Self {
            agent: Process::new("agent", place.path().join("agent.log")),
            servers,
            agent_dns: free_address(),
            agent_http: free_address(),
            agent_grpc: free_address(),
            probes: Arc::default(),
            place,
        };
        let shared = site.listen(Ipv4Addr::LOCALHOST, &facts["b-response"]).await;
        let on_host = site.listen(HOST_LOOPBACK, &facts["b-response"]).await;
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

    /// Starts the agent of the host `bhost`, and doesn't wait for it. On a cluster of `spine init` it has an
    /// invitation in place of the token.
    pub(crate) fn start_agent(&mut self, token: &str) {
        let all = |port| SERVER_NAMES.map(|name| self.address(name, port).to_string()).join(",");
        let mut command = Command::new(binary());
        command.args(["agent", "--name=bhost", "--advertise-addr=127.0.0.1", "--lease=10m"]);
        match &self.servers {
            Servers::Plain(..) => {
                command.args(["--token", token, "--join", &all(Port::Http), "--dns-servers", &all(Port::Dns)])
            }
            Servers::Founded(cluster) => command.args(["--join", &cluster.invite("host")]),
            Servers::Shipped(server) => command.args(["--join", &server.invite_host()]),
        };
        command
            .arg("--probe-allow=127.0.0.1/32,127.0.0.2/32")
            .arg(format!("--http-addr={}", self.agent_http))
            .arg(format!("--grpc-addr={}", self.agent_grpc))
            .arg(format!("--dns-addr={}", self.agent_dns))
            .arg("--data-dir")
            .arg(self.place.path().join("agent"));
        self.agent.start(&mut command).unwrap();
    }

    /// Address from which A reaches the servers.
    pub(crate) fn elsewhere(&self) -> Ipv4Addr {
        if matches!(self.servers, Servers::Shipped(_)) { shipped::CLIENT } else { ELSEWHERE }
    }

    /// Request to a port of a server, or of `agent`.
    pub(crate) fn request(
        &self,
        receiver: &'static str,
        from: Ipv4Addr,
        port: Port,
        headers: Vec<(String, String)>,
        content: Content,
    ) -> wire::Request {
        let tls = match (&self.servers, &content) {
            _ if receiver == "agent" => None,
            (Servers::Shipped(server), Content::Http { .. }) => Some(server.tls("http/1.1")),
            (Servers::Shipped(server), Content::Grpc(..)) => Some(server.tls("h2")),
            _ => None,
        };
        wire::Request { receiver, from: from.into(), to: self.address(receiver, port), tls, headers, content }
    }

    fn address(&self, receiver: &str, port: Port) -> SocketAddr {
        let Some(at) = SERVER_NAMES.iter().position(|name| *name == receiver) else {
            return match port {
                Port::Dns => self.agent_dns,
                Port::Grpc => self.agent_grpc,
                Port::Http | Port::Etcd => self.agent_http,
            };
        };
        match (&self.servers, port) {
            (Servers::Shipped(_), port) => Shipped::address(port),
            (Servers::Founded(_), port) => Founded::address(at, port),
            (Servers::Plain(_, dns), Port::Dns) => dns[at],
            (Servers::Plain(cluster, _), Port::Http) => cluster.http(at),
            (Servers::Plain(cluster, _), Port::Grpc) => cluster.grpc(at),
            (Servers::Plain(cluster, _), Port::Etcd) => cluster.etcd(at),
        }
    }

    /// Takes the requests that the listeners have received.
    pub(crate) fn take_probes(&self) -> Vec<String> {
        std::mem::take(&mut self.probes.lock().unwrap())
    }

    /// Lines about panics in the output of all processes.
    pub(crate) fn panics(&self) -> Vec<String> {
        let of_servers: String = match &self.servers {
            Servers::Plain(cluster, _) => (0..SERVERS).map(|at| cluster.output(at)).collect(),
            Servers::Founded(cluster) => cluster.output(),
            Servers::Shipped(server) => server.output(),
        };
        let all = of_servers + &self.agent.output();
        let lines = all.lines().filter(|line| line.contains("panicked"));
        lines.map(str::to_owned).collect()
    }
}

/// Writes a file for the option with its name, and returns that option.
fn private_file(place: &Path, name: &str, text: &str) -> String {
    let path = place.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    format!("--{name}={}", path.display())
}

/// Option with which all questions of DNS are asked as A: they have no credential of their own.
fn dns_token(place: &Path, facts: &Facts) -> String {
    private_file(place, "dns-token-file", &facts["a-token"])
}

fn spine(arguments: &str) -> String {
    let output = Command::new(binary()).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Adds a grant of each tenant to the facts. Only grants give rights to secrets.
fn issue_grants(authority: &Path, facts: &mut Facts) {
    let authority = authority.display();
    for tenant in ["a", "b"] {
        let rights = format!("--write secret:{tenant}/ --write key:{tenant}/ --write service:{tenant}");
        let issue = format!("grant issue --authority {authority} --subject {tenant} --ttl 1h {rights}");
        facts.insert(format!("{tenant}-grant"), spine(&issue));
    }
}
