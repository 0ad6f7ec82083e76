//! One server, started as each set-up that we ship starts it. Its clients come from other addresses, with TLS.
//!
//! Only the options that describe the machine are replaced. The ports for etcd's API and DNS are added.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::Value;
use spine_testbed::{
    process::{Process, keep_from_user},
    server::is_ready,
};
use spine_tests::{
    compat::{self, must, output, yaml},
    spine_process::binary,
    wait,
};
use tokio_rustls::TlsConnector;

use crate::routes::Port;

/// Addresses of the server and of a client's machine. They exist only in the test's network namespace.
const SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
pub(crate) const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);

/// Time limit for a start on a loaded machine.
const SOON: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetUp {
    Init,
    /// `spine init` with a founding secret.
    Automated,
    Chart,
    Compose,
    Debian,
    /// `spine init --governance writes`.
    Writes,
}

pub(crate) struct Shipped {
    server: Process,
    home: PathBuf,
}

impl Shipped {
    /// Starts the server with further options, and waits until it is ready.
    pub(crate) fn start(set_up: SetUp, place: &Path, options: &[&str]) -> Self {
        for address in [SERVER, CLIENT] {
            must(Command::new("ip").args(["address", "add", &format!("{address}/32"), "dev", "lo"]));
        }
        let mut shipped = Self { server: Process::new("n1", place.join("n1.log")), home: place.to_owned() };
        let mut command = shipped.starter(set_up);
        command.arg("--data-dir").arg(place.join("data")).args(options);
        command.arg(format!("--etcd-addr={}", Self::address(Port::Etcd)));
        command.arg(format!("--dns-addr={}", Self::address(Port::Dns)));
        shipped.server.start(&mut command).unwrap();
        shipped.server.await_ready(SOON, || is_ready((Ipv4Addr::LOCALHOST, 8500).into(), SOON)).unwrap();
        let may_operate = || shipped.operator().arg("members").output().unwrap().status.success();
        wait::until_true("the founder's token is accepted", SOON, may_operate);
        shipped
    }

    /// Does the steps of a set-up, and returns its last command, which runs the server.
    fn starter(&self, set_up: SetUp) -> Command {
        let machine = ["--name=n1".to_owned(), format!("--advertise={SERVER}")];
        let (arguments, variables) = match set_up {
            SetUp::Init | SetUp::Automated => (vec!["init".to_owned()], BTreeMap::new()),
            SetUp::Writes => (vec!["init".to_owned(), "--governance=writes".to_owned()], BTreeMap::new()),
            SetUp::Chart => of_chart(),
            SetUp::Compose => of_compose_file(),
            SetUp::Debian => {
                fs::copy("../deploy/spine.toml", self.home.join("spine.toml")).unwrap();
                let init = ["init", "--setup-only", "--config=spine.toml", "--data-dir=data"];
                must(self.spine().args(init).args(machine));
                let mut serve = self.spine();
                serve.args(["serve", "--config=spine.toml"]);
                return serve;
            }
        };
        let is_replaced = |option: &str| {
            let option = option.to_lowercase().replace('_', "-");
            ["advertise", "founding-secret", "context"].iter().any(|name| option.contains(name))
        };
        let mut command = self.spine();
        command.args(arguments.iter().filter(|argument| !is_replaced(argument))).args(machine);
        command.envs(variables.iter().filter(|(name, _)| !is_replaced(name)));
        if matches!(set_up, SetUp::Automated | SetUp::Chart | SetUp::Compose) {
            let prepare = ["init", "--prepare", "--out=founding", "--recovery-file=spine-recovery.txt"];
            must(self.spine().args(prepare));
            command.args(["--founding-secret-file=founding/founding-secret", "--expect=1"]);
            command.arg(format!("--servers={SERVER}"));
        }
        command
    }

    fn spine(&self) -> Command {
        let mut command = Command::new(binary());
        keep_from_user(command.env("HOME", &self.home).current_dir(&self.home), &self.home);
        command
    }

    /// Command with the credential of the founder.
    fn operator(&self) -> Command {
        let mut command = self.spine();
        command.env("SPINE_CONTEXT", self.home.join("data/identity/context.env"));
        command
    }

    pub(crate) fn address(port: Port) -> SocketAddr {
        let port = match port {
            Port::Http => 8501,
            Port::Grpc => 8502,
            Port::Etcd => 2379,
            Port::Dns => 8600,
        };
        (SERVER, port).into()
    }

    /// TLS of a client that has the cluster's CA, which is public, and no certificate.
    pub(crate) fn tls(&self, protocol: &str) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.home.join("data/identity/ca.pem")).unwrap()).unwrap();
        let provider = Arc::new(spine_net::crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = builder.unwrap().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        Arc::new(config).into()
    }

    pub(crate) fn invite_host(&self) -> String {
        let printed = output(self.operator().args(["invite", "host"]));
        printed.split_whitespace().find(|word| word.starts_with("spine1-")).unwrap().to_owned()
    }

    /// File that can sign grants.
    pub(crate) fn recovery_file(&self) -> PathBuf {
        self.home.join("spine-recovery.txt")
    }

    /// Management token of the server.
    pub(crate) fn token(&self) -> String {
        fs::read_to_string(self.home.join("data/identity/token")).unwrap().trim().to_owned()
    }

    pub(crate) fn kill(&mut self) {
        self.server.kill().unwrap();
    }

    pub(crate) fn output(&self) -> String {
        self.server.output()
    }
}

/// Arguments and variables of a server of the compose file.
fn of_compose_file() -> (Vec<String>, BTreeMap<String, String>) {
    let mut file = yaml(&fs::read_to_string("../deploy/container/compose.yaml").unwrap());
    let service = &mut file[0]["services"]["spine-1"];
    let (arguments, variables) = (service["command"].take(), service["environment"].take());
    (serde_json::from_value(arguments).unwrap(), serde_json::from_value(variables).unwrap())
}

/// The same for a pod of the chart with its default values, without the variables that Kubernetes fills in.
fn of_chart() -> (Vec<String>, BTreeMap<String, String>) {
    let template = ["template", "spine", "../deploy/helm/spine", "--kube-version=1.30.0"];
    let objects = yaml(&output(Command::new(compat::helm()).args(template)));
    let set = objects.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let literal = |it: &Value| Some((it["name"].as_str()?.to_owned(), it["value"].as_str()?.to_owned()));
    let variables = container["env"].as_array().unwrap().iter().filter_map(literal).collect();
    (serde_json::from_value(container["args"].clone()).unwrap(), variables)
}
