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
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use spine_tests::{
    http, namespace,
    server::{self, Server},
    spine_process::{self, SpineProcess},
    tutorial::{BACKBONE, InstalledPrograms, ReaderSession, SPINE},
    wait,
};

/// Time limit for events that happen at once on an idle machine.
const SOON: Duration = Duration::from_secs(20);

/// Time limit for the removal of a registration: "A stopped heartbeat means the road crew removes the
/// listing."
const REMOVED_WITHIN: Duration = Duration::from_secs(40);

/// Time limit for a service that has stopped: "Within 30 s the Registry health check will mark it dead."
const DEAD_WITHIN: Duration = Duration::from_secs(30);

/// Time in which a kiosk registers itself three times, which it does every 10 s. From the second repetition
/// on, a registration counts as a heartbeat.
const HEARTBEATS: Duration = Duration::from_secs(22);

#[test]
fn backbone() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("backbone", || {
        let session = ReaderSession::open(&programs, BACKBONE);
        let registry = registry(&session);

        // 4.2 and 4.3: a kiosk registers itself, is found, and is called.
        session.write("notify_svc.py");
        session.write("call_notify.py");
        session.spawn("kiosk", session.blocks.shell("python notify_svc.py"));
        listed(&registry, "notify-svc", SOON);
        let kiosk_since = Instant::now();
        wait::until_true("the kiosk answers", SOON, || http::get("http://localhost:5001/").is_some());
        let call = session.blocks.shell("python call_notify.py");
        let answer = "POST http://localhost:5001/notify\nRESPONSE: {'status': 'queued'}\n";
        assert_eq!(session.run(call).stdout, answer);
        assert!(session.output("kiosk").contains("Your passport app #123 received."));

        // 6.1: another kiosk, which sends heartbeats by POST.
        session.build_heartbeat(session.blocks.file("registry/heartbeat.go"));
        session.spawn("heartbeat", "./heartbeat email-svc localhost 5002");
        listed(&registry, "email-svc", SOON);
        let heartbeat_since = Instant::now();

        // 6.3: the health loop of the kiosk names its service instead of a check.
        session.write("health.py");
        session.spawn("health", "python health.py");
        wait::until_true("the kiosk is healthy", SOON, || status(&registry, "notify-svc") == "passing");

        // 6.2: the circuit breaker opens at the third failure. Then it also blocks calls to the healthy
        // kiosk.
        session.prepare_breaker();
        let (up, down) = ("http://localhost:5001/notify", "http://localhost:5999/notify");
        let calls = format!("node breaker.mjs {up} {down} {down} {down} {up}");
        assert_eq!(session.run(&calls).stdout, "200\nfailed\nfailed\nfailed\ncircuit open\n");

        // 9.3: the page that shows all services.
        assert!(http::is_ok(&registry.url("/ui/")));

        // "A stopped heartbeat removes the listing." Before that, the health loop reports the kiosk as
        // critical.
        wait::until_true("both kiosks have beaten three times", HEARTBEATS * 2, || {
            kiosk_since.elapsed() > HEARTBEATS && heartbeat_since.elapsed() > HEARTBEATS
        });
        end("notify_svc.py");
        end("./heartbeat");
        let stopped = Instant::now();
        wait::until_true("the kiosk is critical", SOON, || status(&registry, "notify-svc") == "critical");
        for service in ["notify-svc", "email-svc"] {
            let left = REMOVED_WITHIN.saturating_sub(stopped.elapsed());
            wait::until_true(&format!("{service} is off the map"), left, || !is_listed(&registry, service));
            eprintln!("{service} was off the map {:.1} s after it stopped", stopped.elapsed().as_secs_f64());
        }

        // 9.5: the kiosk registers itself again.
        session.spawn("kiosk-again", session.blocks.shell("python notify_svc.py"));
        listed(&registry, "notify-svc", SOON);
        wait::until_true("the kiosk answers again", SOON, || session.run(call).stdout == answer);
    });
}

#[test]
fn spine() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("spine", || {
        let session = ReaderSession::open(&programs, SPINE);
        let registry = registry(&session);

        // 4.1 to 4.3: two services are registered, found and called.
        for file in ["identity.py", "photo.py", "register.py", "caller.py"] {
            session.write(file);
        }
        session.spawn("services", session.blocks.shell("uvicorn identity:app"));
        for port in [8001, 8002] {
            let health = format!("http://localhost:{port}/health");
            wait::until_true("a service answers", SOON, || http::is_ok(&health));
        }
        assert!(session.run("python register.py").status.success());
        assert_eq!(session.run("python caller.py").stdout, "{'up': True}\n");

        // "register() writes a key/value pair so any other service can discover the URL."
        let key =
            http::get(&registry.url("/v1/kv/services/identity?raw")).and_then(|answer| answer.text().ok());
        assert_eq!(key.as_deref(), Some("http://localhost:8001"));

        // 10: the photo service stops. The program that called it before gets an open circuit.
        let calling_photo = session.blocks.file("caller.py").replacen("\"identity\"", "\"photo\"", 1);
        assert_ne!(calling_photo, session.blocks.file("caller.py"));
        session.write_text("caller.py", &calling_photo);
        let mut step =
            session.blocks.shell("pkill -f").lines().map(|line| line.split("  ").next().unwrap_or(line));
        let pattern =
            step.next().and_then(|line| line.strip_prefix("pkill -f ")).expect("the step's first line");
        let call = step.next().expect("the step's second line");
        let printed = session.blocks.output("CircuitOpen").lines().last().expect("the output's last line");
        assert_eq!(session.run(call).stdout, "{'up': True}\n");
        end(pattern.trim_matches('"'));
        let opened = wait::until_true("the circuit opens", DEAD_WITHIN, || {
            let refused = session.run(call);
            !refused.status.success()
                && refused.stderr.starts_with("Traceback")
                && refused.stderr.lines().last() == Some(printed)
        });

        eprintln!("the circuit opened {:.1} s after the service stopped", opened.as_secs_f64());

        // The circuit closes when the service has returned.
        session.spawn("photo", "uvicorn photo:app --port 8002");
        wait::until_true("the circuit closes", DEAD_WITHIN, || session.run(call).stdout == "{'up': True}\n");

        // 7: the shipped package finds the service that the printed core.py has registered.
        session.write_literal_sdk();
        assert!(session.run("python literal.py register").status.success());
        assert_eq!(session.run("python lookup.py").stdout, "http://localhost:8009\n");

        // 7, at the mount that keeps values in hex: the printed class finds the service that it has
        // registered, and so do other clients.
        let literal = "REG_URL=http://localhost:8500/hex python literal.py";
        assert!(session.run(&format!("{literal} register")).status.success());
        assert_eq!(session.run(&format!("{literal} lookup")).stdout, "http://localhost:8009\n");
        assert_eq!(session.run("python lookup.py").stdout, "http://localhost:8009\n");
    });
}

#[test]
fn upgrade_without_an_outage() {
    let programs = InstalledPrograms::installed();
    namespace::sealed("upgrade_without_an_outage", || {
        let session = ReaderSession::open(&programs, SPINE);
        let _registry = registry(&session);
        session.write("identity.py");
        session.copy("upgrade.py");
        let ran = session.run("python upgrade.py");
        assert!(ran.status.success(), "{}", ran.stderr);
        let told: Value = serde_json::from_str(&ran.stdout).expect("the driver prints JSON");
        eprintln!("{told}");
        assert_eq!(told["failures"], Value::Array(Vec::new()));
        assert!(told["total"].as_u64() >= Some(2000), "{told}");
        let steps = told["steps"].as_array().expect("the driver tells its steps");
        assert_eq!(steps.len(), 3);
        for step in steps {
            within_three_sigma(step);
        }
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
        assert!(refused.stderr.contains("lacks permission 'service:write' on \"tax\""), "{}", refused.stderr);
        registry.refuses_key(&grant, "services/tax");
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

/// Checks that the number of calls to each version matches its weight, within three standard deviations.
fn within_three_sigma(step: &Value) {
    let number = |table: &Value, version: &str| table[version].as_f64().unwrap_or(0.0);
    let weights = &step["weights"];
    let versions: Vec<&String> = weights.as_object().expect("weights by version").keys().collect();
    let weight: f64 = versions.iter().map(|version| number(weights, version)).sum();
    let calls: f64 =
        step["calls"].as_object().expect("calls by version").values().filter_map(Value::as_f64).sum();
    for version in versions {
        let share = number(weights, version) / weight;
        let sigma = (calls * share * (1.0 - share)).sqrt();
        let off = (number(&step["calls"], version) - calls * share).abs();
        assert!(off <= 3.0 * sigma, "{version} is {off} calls off its share, sigma is {sigma}: {step}");
    }
}

/// Starts the registry of section 4.1 in the first text. This is the only change to the text's shell blocks:
/// instead of a container, the binary under test runs without further arguments.
fn registry(session: &ReaderSession) -> SpineProcess {
    namespace::hosts(&["sys"], session.place());
    SpineProcess::dev_on_default_ports()
}

fn is_listed(registry: &SpineProcess, service: &str) -> bool {
    let rows = http::get_json(&registry.url(&format!("/v1/catalog/service/{service}")));
    !rows.expect("the registry answers").as_array().expect("a list").is_empty()
}

fn listed(registry: &SpineProcess, service: &str, within: Duration) {
    wait::until_true(&format!("{service} is listed"), within, || is_listed(registry, service));
}

/// Status of the only check of `service`; empty if there is none.
fn status(registry: &SpineProcess, service: &str) -> String {
    let checks =
        http::get_json(&registry.url(&format!("/v1/health/checks/{service}"))).expect("the registry answers");
    checks[0]["Status"].as_str().unwrap_or_default().to_owned()
}

/// Ends every process of this namespace whose command line contains `pattern`, by its id. There must be at
/// least one.
fn end(pattern: &str) {
    let mut ended = 0;
    for id in processes() {
        let line = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        let id = Pid::from_raw(id).expect("a process id is positive");
        if id != Pid::INIT && line.contains(pattern) && kill_process(id, Signal::TERM).is_ok() {
            ended += 1;
        }
    }
    assert!(ended > 0, "no process has {pattern:?} in its command line");
}

fn processes() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").expect("/proc is mounted in every namespace");
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}
