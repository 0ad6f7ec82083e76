//! Both tutorials, run as they are printed, each in PID, mount and network namespaces of its own.
//!
//! The code is taken from the texts in `tests/compat/tutorials/`. These are the only differences from the
//! texts:
//! - `docker run … hashicorp/consul` is replaced by the binary under test: plain `spine dev`.
//! - In the step that ends in `CircuitOpen`, `caller.py` looks up `photo`, because the printed output
//!   requires that.
//! - The test replaces `pkill -f "uvicorn photo"`: it looks for that command line among the processes of its
//!   own namespace, and ends them by their ids.
//! - The host name `sys` resolves to this machine.
//!
//! The test adds what the texts leave to the reader: a `main` around the Go function, a driver for the
//! JavaScript module, and the upgrade that section 8 describes in prose. Run by `cargo x compat`; needs root.
//!
//! The scripts that write are also run against three servers that need a credential for each write.
//! [`with_token`] has the only change that they need there, and `register.py` needs none.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
};

use spine_tests::{
    http, namespace,
    server::{self, Server},
    spine_process::{self, SpineProcess},
    tutorial::{
        BACKBONE, InstalledPrograms, ReaderSession, SPINE,
        scenarios::{self, SOON, end},
    },
    wait,
};

#[test]
fn backbone() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("backbone", || {
        let session = ReaderSession::open(&programs, BACKBONE);
        let _registry = registry(&session);
        scenarios::backbone(&session);
    });
}

#[test]
fn spine() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("spine", || {
        let session = ReaderSession::open(&programs, SPINE);
        let _registry = registry(&session);
        scenarios::spine(&session);
    });
}

#[test]
fn upgrade_without_an_outage() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("upgrade_without_an_outage", || {
        let session = ReaderSession::open(&programs, SPINE);
        let _registry = registry(&session);
        scenarios::upgrade(&session);
    });
}

#[test]
fn backbone_with_governance() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("backbone_with_governance", || {
        let session = ReaderSession::open(&programs, BACKBONE);
        let registry = Governed::start(&session);
        session.write_text("shown.py", SHOWN);
        let heartbeat = session.blocks.file("registry/heartbeat.go");

        // As printed, the scripts have no credential. They ignore the refusal, so `shown.py` prints it.
        session.write("notify_svc.py");
        session.write("health.py");
        session.build_heartbeat(heartbeat);
        session.spawn("kiosk", "python shown.py notify_svc.py");
        let refused = "register 403 Permission denied: anonymous token lacks permission 'service:write' on \"notify-svc\". The \
                       anonymous token is used implicitly when a request does not specify a token.";
        printed(&session, "kiosk", refused);
        session.spawn("health", "python shown.py health.py");
        printed(&session, "health", "notify-svc 403 Permission denied: ");
        let before = registry.refusals();
        session.spawn("heartbeat", "./heartbeat email-svc localhost 5002");
        wait::until_true("the heartbeat is refused", SOON, || registry.refusals() > before);
        for program in ["notify_svc.py", "health.py", "./heartbeat"] {
            end(program);
        }
        assert_eq!(registry.services(), ["consul"]);

        // With a grant for their services, they work.
        let grant = registry.grant(&["service:notify-svc", "service:email-svc"]);
        let run = |script: &str| format!("CONSUL_HTTP_TOKEN={grant} {script}");
        let kiosk = with_token(session.blocks.file("notify_svc.py"));
        session.write_text("notify_svc.py", &kiosk);
        session.write_text("health.py", &with_token(session.blocks.file("health.py")));
        session.write("call_notify.py");
        session.build_heartbeat(&with_token(heartbeat));
        session.spawn("kiosk", &run("python notify_svc.py"));
        session.spawn("heartbeat", &run("./heartbeat email-svc localhost 5002"));
        wait::until_true("both are listed", SOON, || {
            registry.services() == ["consul", "email-svc", "notify-svc"]
        });
        wait::until_true("the kiosk is called", SOON, || {
            session.run("python call_notify.py").stdout.ends_with("{'status': 'queued'}\n")
        });
        session.spawn("health", &run("python shown.py health.py"));
        printed(&session, "health", "notify-svc 200");

        // The grant allows no other service, and no keys.
        let other = kiosk.replace("notify-svc", "tax-svc").replace("5001", "5003");
        session.write_text("tax_svc.py", &other);
        session.spawn("tax", &run("python shown.py tax_svc.py"));
        printed(&session, "tax", "lacks permission 'service:write' on \"tax-svc\"");
        registry.refuses_key(&grant, "services/notify-svc");
        assert_eq!(registry.services(), ["consul", "email-svc", "notify-svc"]);
    });
}

#[test]
fn spine_with_governance() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("spine_with_governance", || {
        let session = ReaderSession::open(&programs, SPINE);
        let registry = Governed::start(&session);
        for file in ["identity.py", "photo.py", "register.py", "caller.py"] {
            session.write(file);
        }
        session.spawn("services", session.blocks.shell("uvicorn identity:app"));

        // As printed, and without a credential.
        let refused = session.run("python register.py");
        assert!(!refused.status.success());
        let error = refused.stderr.lines().last().unwrap_or_default();
        assert!(
            error
                .starts_with("hms_spine.exceptions.Forbidden: the registry refused: 403 Permission denied: ")
                && error.ends_with("when a request does not specify a token."),
            "{}",
            refused.stderr
        );
        assert_eq!(registry.services(), ["consul"]);

        // As printed, with a grant for its two services and their keys in the environment.
        let names = ["identity", "photo"];
        let rights = names.map(|name| [format!("service:{name}"), format!("key:services/{name}")]);
        let rights: Vec<_> = rights.iter().flatten().map(String::as_str).collect();
        let grant = registry.grant(&rights);
        let registered = session.run(&format!("SPINE_TOKEN={grant} python register.py"));
        assert!(registered.status.success(), "{}", registered.stderr);
        wait::until_true("the service is found and called", SOON, || {
            session.run("python caller.py").stdout == "{'up': True}\n"
        });

        // The grant allows no other service, and no other key.
        let other = session.blocks.file("register.py").replace("\"photo\"", "\"tax\"");
        session.write_text("other.py", &other);
        let refused = session.run(&format!("SPINE_TOKEN={grant} python other.py"));
        assert!(refused.stderr.contains("'service:write' on \"tax\""), "{}", refused.stderr);
        registry.refuses_key(&grant, "services/tax");
        // With the key alone, the registration fails and writes no key.
        let with_key = registry.grant(&[&rights[..], &["key:services/tax"]].concat());
        let refused = session.run(&format!("SPINE_TOKEN={with_key} python other.py"));
        assert!(refused.stderr.contains("lacks permission 'service:write' on \"tax\""), "{}", refused.stderr);
        assert_eq!(http::get("http://127.0.0.1:8500/v1/kv/services/tax").unwrap().status(), 404);
        assert_eq!(registry.services(), ["consul", "identity", "photo"]);

        // 7: the printed class writes keys, and ignores the refusal.
        session.write_literal_sdk();
        session.write_text("shown.py", SHOWN);
        let refused = session.run("python shown.py literal.py register");
        assert!(refused.stdout.contains("literal 403 Permission denied: anonymous token"), "{refused:?}");
        let class = with_token(session.blocks.file("hms_spine/core.py"));
        session.write_text("literal/hms_spine/core.py", &class);
        let grant = registry.grant(&["key:services/literal"]);
        let registered = session.run(&format!("CONSUL_HTTP_TOKEN={grant} python literal.py register"));
        assert!(registered.status.success(), "{}", registered.stderr);
        assert_eq!(session.run("python lookup.py").stdout, "http://localhost:8009\n");
    });
}

/// Waits until a program has printed a text.
fn printed(session: &ReaderSession, program: &str, text: &str) {
    wait::until_true(&format!("{program} prints {text:?}"), SOON, || session.output(program).contains(text));
}

/// Program that runs a script as it is, and prints the end of the URL, the status and the text of each
/// response that the script gets.
const SHOWN: &str = "import runpy, sys, requests
send = requests.Session.request
def shown(session, method, url, **options):
    response = send(session, method, url, **options)
    print(url.rsplit('/')[-1], response.status_code, response.text.strip(), flush=True)
    return response
requests.Session.request = shown
sys.argv = sys.argv[1:]
sys.path.insert(0, '.')
runpy.run_path(sys.argv[0], run_name='__main__')
";

/// A script of the texts that sends the token in `CONSUL_HTTP_TOKEN` with each write. The scripts in Python
/// put it into a header, and the one in Go into the URL.
fn with_token(script: &str) -> String {
    let edited = if script.contains("http.Post(") {
        script.replacen("/register\"", "/register?token=\" + os.Getenv(\"CONSUL_HTTP_TOKEN\")", 1)
    } else {
        let session = "import os, requests\nregistry = requests.Session()\n\
                       registry.headers['X-Consul-Token'] = os.environ['CONSUL_HTTP_TOKEN']\n";
        format!("{session}{}", script.replace("requests.put(", "registry.put("))
    };
    assert!(edited.contains("TOKEN") && !edited.contains("requests.put("), "{edited}");
    edited
}

/// Three servers that need a credential for each write. The first one is where the texts expect the registry.
struct Governed<'a> {
    servers: [Server; 3],
    /// Folder with the signing key.
    place: &'a Path,
}

impl<'a> Governed<'a> {
    fn start(session: &'a ReaderSession) -> Self {
        let place = session.place();
        namespace::hosts(&["sys"], place);
        let (mut servers, founders) = server::three(place, ["n1", "n2", "n3"]);
        servers[0].http = SocketAddr::from((Ipv4Addr::LOCALHOST, 8500));
        let mut registry = Self { servers, place };
        registry.run("governance init --out keys");
        let root = place.join("keys/root.pub").display().to_string();
        for server in &mut registry.servers {
            server.start(&["serve", "--initial-cluster", &founders, "--governance-root", &root]);
        }
        for server in &mut registry.servers {
            server.await_ready();
        }
        registry.run("governance mode writes");
        registry
    }

    /// Runs a command of `spine`, and returns its output.
    fn run(&self, arguments: &str) -> String {
        let mut command = Command::new(spine_process::binary());
        command
            .args(arguments.split(' '))
            .env("SPINE_ADDR", self.servers[0].grpc.to_string())
            .current_dir(self.place);
        let ran = command.output().expect("the binary under test starts");
        assert!(ran.status.success(), "{arguments}: {ran:?}");
        String::from_utf8(ran.stdout).expect("its output is text")
    }

    /// Issues a grant with the right to write these.
    fn grant(&self, rights: &[&str]) -> String {
        let rights = rights.join(" --write ");
        let issue = "grant issue --authority keys/root.key --subject kiosks --ttl 1h";
        self.run(&format!("{issue} --write {rights}")).trim().to_owned()
    }

    /// Names of all services.
    fn services(&self) -> Vec<String> {
        let url = format!("http://{}/v1/catalog/services?consistent", self.servers[0].http);
        let services = http::get_json(&url).expect("reads need no credential");
        let names = services.as_object().expect("services by name").keys();
        names.cloned().collect()
    }

    /// Checks that the token can't write a key, and that the key doesn't exist then.
    fn refuses_key(&self, token: &str, key: &str) {
        let url = format!("http://{}/v1/kv/{key}", self.servers[0].http);
        let answer = http::put(&format!("{url}?token={token}"), "x").expect("the registry answers");
        assert_eq!(answer.status(), 403);
        let text = answer.text().expect("a refusal has a text");
        assert!(text.contains(&format!("lacks permission 'key:write' on {key:?}")), "{text}");
        assert_eq!(http::get(&url).map(|answer| answer.status().as_u16()), Some(404));
    }

    /// Number of requests that were refused for lack of a credential.
    fn refusals(&self) -> u64 {
        let metrics = self
            .servers
            .iter()
            .filter_map(|server| http::get(&format!("http://{}/metrics", server.http))?.text().ok());
        let series = "spine_forbidden_total{";
        let counted = metrics.flat_map(|text| {
            let lines =
                text.lines().filter(|line| line.starts_with(series) && line.contains("no_credential"));
            let numbers = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
            numbers.collect::<Vec<_>>()
        });
        counted.sum()
    }
}

/// Starts the registry of section 4.1 in the first text. This is the only change to the text's shell blocks:
/// instead of a container, the binary under test runs without further arguments.
fn registry(session: &ReaderSession) -> SpineProcess {
    namespace::hosts(&["sys"], session.place());
    SpineProcess::dev_on_default_ports()
}
