//! `deploy/demo`, run as its description says. One command starts the registry, two kiosks and the gateway. A
//! kiosk is stopped, started, killed and started again. Its registration disappears, the gateway answers 503
//! for this kiosk alone, and traffic resumes. The same commands work for the other kiosk, which `spine run` lists.
//!
//! The compose file describes the same with containers. Its commands are run without containers, in
//! namespaces of their own (root).
//!
//! The second form releases a new version of a kiosk through Envoy, and Prometheus measures it.
//!
//! All install Python packages by name. Run by `cargo x compat`.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use spine_tests::{
    compat, http, namespace,
    sidecar_metrics::Prometheus,
    spine_process::{self, free_address},
    wait,
};

/// Time limit for an installation over a slow connection, and for the start of four programs.
const STARTED_WITHIN: Duration = Duration::from_mins(10);

/// Time limit for events that happen at once on an idle machine.
const SOON: Duration = Duration::from_mins(1);

/// Time limit for a command. Most of it is the start of a Python program.
const CARRIED_OUT_WITHIN: Duration = Duration::from_mins(3);

/// Time after which a kiosk has repeated its registration. The third repeat is due 9 s after its start. From
/// then on, the registry notices when the kiosk stops repeating it.
const KNOWN_TO_REPEAT: Duration = Duration::from_secs(15);

/// Time limit for the removal of a kiosk that was killed. `spine dev` waits 30 s for the next registration,
/// and longer on a machine that doesn't let it run, because its clock stops meanwhile.
const REMOVED_WITHIN: Duration = Duration::from_mins(2);

#[test]
fn a_kiosk_goes_and_comes_back_and_the_other_never_notices() {
    let mut demo = Demo::start::<5>("run.py");
    wait::until_true("the gateway knows the other kiosk", SOON, || demo.call("photo").0 == 200);
    let first = demo.email_becomes(200);
    assert_eq!(first["kiosk"], "email-svc");
    assert_eq!(demo.listed(), ["consul", "email-svc", "photo-svc"]);

    // A kiosk that is stopped in order deregisters itself.
    demo.say("stop email-svc", "email-svc stopped");
    let refused = demo.email_becomes(503);
    demo.email_is_off_the_map(SOON);
    assert!(is_about_email(&refused), "{refused}");

    // It starts again as another process.
    demo.say("start email-svc", "email-svc runs");
    let started = Instant::now();
    let second = demo.email_becomes(200);
    assert_ne!(first["pid"], second["pid"]);
    assert_eq!(demo.listed(), ["consul", "email-svc", "photo-svc"]);

    // A kiosk that is killed doesn't deregister itself. After three failed calls, the gateway sends it no
    // more requests until the registry has removed it.
    wait::until_true("the kiosk is known to repeat itself", KNOWN_TO_REPEAT * 2, || {
        started.elapsed() > KNOWN_TO_REPEAT
    });
    demo.say("kill email-svc", "email-svc stopped");
    wait::until_true("the circuit opens", SOON, || {
        let refused = demo.email_becomes(503);
        assert!(is_about_email(&refused), "{refused}");
        text(&refused, "error").contains("CircuitOpen: 'email-svc' temporarily unavailable (3/3 failures)")
    });
    demo.email_is_off_the_map(REMOVED_WITHIN);
    wait::until_true("the gateway knows", SOON, || {
        text(&demo.email_becomes(503), "error").contains("NotFound")
    });
    demo.say("start email-svc", "email-svc runs");
    demo.email_becomes(200);

    // `spine run` deregisters the other kiosk, also if it is killed.
    for verb in ["stop", "kill"] {
        demo.say(&format!("{verb} photo-svc"), "photo-svc stopped");
        wait::until_true("the listing is gone", SOON, || demo.listed() == ["consul", "email-svc"]);
        demo.say("start photo-svc", "photo-svc runs");
        wait::until_true("the kiosk answers again", SOON, || demo.call("photo").0 == 200);
    }

    // Four programs, and each kiosk twice more.
    demo.end(8);
}

#[test]
fn the_commands_of_the_compose_file_bring_it_up() {
    let packages = tempfile::tempdir().expect("a temporary directory");
    let demo = directory();
    let environment = compat::python_environment("demo", &demo.join("requirements.txt"));
    namespace::sealed("the_commands_of_the_compose_file_bring_it_up", || {
        compat::python_package(&environment, &demo.join("../../client/python"), packages.path());
        let text = fs::read_to_string(demo.join("compose.yaml")).expect("the compose file is there");
        let services = composed(&text);
        let names: Vec<&str> = services.iter().map(|service| service.name).collect();
        assert_eq!(names, ["registry", "email-svc", "photo-svc", "gateway"]);
        // Every container's name resolves to this machine. No two of them use the same port.
        namespace::hosts(&names, packages.path());
        for service in &services {
            let is_registry = service.name == "registry";
            let mut command = if ["dev", "run"].contains(&service.command[0].as_str()) {
                Command::new(spine_process::binary())
            } else {
                Command::new(environment.join("bin/python"))
            };
            command.args(&service.command).current_dir(&demo);
            command.env("PYTHONPATH", packages.path()).env("PYTHONDONTWRITEBYTECODE", "1");
            // `spine run` finds `python` there.
            command.env("PATH", environment.join("bin"));
            command.envs(service.registry.map(|url| ("REG_URL", url)));
            start(&mut command);
            // The kiosks and the gateway wait until the registry is healthy.
            if let Some(check) = &service.healthcheck {
                assert!(is_registry && check[0] == "CMD" && check[1] == "spine", "{check:?}");
                wait::until_true("the registry is healthy", SOON, || {
                    let mut healthy = Command::new(spine_process::binary());
                    healthy.args(&check[2..]).stdout(Stdio::null()).stderr(Stdio::null());
                    healthy.status().is_ok_and(|status| status.success())
                });
            }
        }
        for kiosk in ["email", "photo"] {
            wait::until_true("a kiosk answers through the gateway", CARRIED_OUT_WITHIN, || {
                http::post(&format!("http://127.0.0.1:8080/{kiosk}/apply"), "{}")
                    .is_some_and(|answer| answer.status().is_success())
            });
        }
    });
}

#[test]
fn a_release_through_the_mesh_fails_no_request_and_is_measured() {
    let mut demo = Demo::start::<12>("mesh.py");
    for expected in [
        "version 2 waits: v1=200 v2=0 v3=0; 0 of",
        "version 2 takes over: v1=0 v2=200 v3=0; 0 of",
        "version 1 is gone: v1=0 v2=200 v3=0; 0 of",
        "error: rolled back to v1=0 v2=100 v3=0, because the check has failed at 20 %",
        "version 3 is rolled back: v1=0 v2=200 v3=0;",
    ] {
        assert!(demo.said.iter().any(|line| line.starts_with(expected)), "{expected}");
    }

    let prometheus = Prometheus::start(&demo.registry);
    let dashboard = fs::read(directory().join("../grafana/mesh.json")).expect("the dashboard is there");
    let dashboard: Value = serde_json::from_slice(&dashboard).expect("it is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels");
    let errors = panels.iter().find(|panel| text(panel, "title").starts_with("Error rate"));
    let errors = errors.expect("one of them shows errors");
    for panel in panels {
        await_value(&prometheus, panel, |value| if panel == errors { value == 0.0 } else { value > 0.0 });
    }
    demo.say("kill kiosk-v2", "kiosk-v2 stopped");
    await_value(&prometheus, errors, |value| value > 0.0);
    demo.end(8);
}

/// Waits until a panel shows a certain value for version 2 of the kiosk.
fn await_value(prometheus: &Prometheus, panel: &Value, is_wanted: impl Fn(f64) -> bool) {
    let query =
        text(&panel["targets"][0], "expr").replace("$service", "email-svc").replace("$__rate_interval", "1m");
    let url =
        reqwest::Url::parse_with_params(&format!("{}/api/v1/query", prometheus.url), [("query", query)])
            .expect("a URL");
    let value = wait::until(text(panel, "title"), SOON, || {
        let answer = http::get_json(url.as_str())?;
        let mut series = answer["data"]["result"].as_array()?.iter();
        let series = series.find(|series| series["metric"]["version"] == "v2")?;
        series["value"][1].as_str()?.parse().ok().filter(|value| is_wanted(*value))
    });
    eprintln!("{}: {value}", panel["title"]);
}

/// Starts a program, and lets it run on.
#[expect(clippy::zombie_processes, reason = "it ends with the namespace, if not before")]
fn start(command: &mut Command) {
    command.stdin(Stdio::null()).spawn().expect("a program of the demo starts");
}

/// One container in the compose file.
struct Composed<'a> {
    name: &'a str,
    command: Vec<String>,
    registry: Option<&'a str>,
    healthcheck: Option<Vec<String>>,
}

/// Services in the demo's compose file, in which each list is written as JSON on one line.
fn composed(text: &str) -> Vec<Composed<'_>> {
    let list = |json: &str| serde_json::from_str(json).expect("lists are written as JSON");
    let mut services: Vec<Composed<'_>> = Vec::new();
    for line in text.lines().skip_while(|line| *line != "services:").skip(1) {
        let indent = line.len() - line.trim_start().len();
        let (field, value) = line.trim().split_once(':').unwrap_or_default();
        let value = value.trim();
        match (indent, field, services.last_mut()) {
            (2, name, _) if value.is_empty() => {
                services.push(Composed { name, command: Vec::new(), registry: None, healthcheck: None });
            }
            (4, "command", Some(service)) => service.command = list(value),
            (4, "environment", Some(service)) => service.registry = value.split('"').nth(1),
            (6, "test", Some(service)) => service.healthcheck = Some(list(value)),
            _ => {}
        }
    }
    services
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/demo")
}

fn is_about_email(refused: &Value) -> bool {
    text(refused, "error").starts_with("email-svc is closed: ")
}

fn text<'a>(document: &'a Value, field: &str) -> &'a str {
    document[field].as_str().unwrap_or_default()
}

/// The demo's single command, with its input and its output.
struct Demo {
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    registry: String,
    gateway: String,
    pids: Vec<String>,
    /// Lines that were heard so far.
    said: Vec<String>,
}

impl Demo {
    /// Starts a form of the demo on free ports, and waits until it is ready.
    fn start<const PORTS: usize>(script: &str) -> Self {
        let ports: [u16; PORTS] = std::array::from_fn(|_| free_address().port());
        let named = ports.map(|port| port.to_string()).join(",");
        let mut child = Command::new("python3")
            .arg("-B")
            .arg(directory().join(script))
            .args(["--ports", &named, "--home"])
            .arg(PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("demo").join(script))
            .env("SPINE_BIN", spine_process::binary())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3 starts");
        let output = child.stdout.take().expect("asked for as a pipe just above");
        let (sender, lines) = mpsc::channel();
        // The thread ends with the output. The channel needs no bound: the demo prints few lines, and the
        // test reads them all.
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                eprintln!("demo: {line}");
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        let mut demo = Self {
            input: child.stdin.take(),
            child,
            lines,
            registry: format!("http://127.0.0.1:{}", ports[0]),
            gateway: format!("http://127.0.0.1:{}", ports[4]),
            pids: Vec::new(),
            said: Vec::new(),
        };
        demo.hear("ready", STARTED_WITHIN);
        demo
    }

    /// Sends a command, and waits until the demo has carried it out.
    fn say(&mut self, command: &str, answer: &str) {
        let input = self.input.as_mut().expect("open until the end");
        writeln!(input, "{command}").expect("the demo reads its input");
        self.hear(answer, CARRIED_OUT_WITHIN);
    }

    /// Waits for a line that begins with `beginning`. Records the process ids in the lines up to there.
    fn hear(&mut self, beginning: &str, within: Duration) {
        let end = Instant::now() + within;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let line = self
                .lines
                .recv_timeout(left)
                .unwrap_or_else(|error| panic!("{beginning:?} was not said: {error}"));
            if let Some((_, rest)) = line.split_once("pid ") {
                self.pids.extend(rest.split(',').next().map(str::to_owned));
            }
            self.said.push(line.clone());
            if line.starts_with(beginning) {
                return;
            }
        }
    }

    /// Calls both kiosks until the gateway returns the status `wanted` for `email-svc`. The other kiosk must
    /// always answer.
    fn email_becomes(&self, wanted: u16) -> Value {
        wait::until(&format!("email is answered with {wanted}"), SOON, || {
            let (status, photo) = self.call("photo");
            assert_eq!(status, 200, "the other kiosk noticed: {photo}");
            assert_eq!(photo["kiosk"], "photo-svc");
            let (status, email) = self.call("email");
            assert!([200, 503].contains(&status), "{status}: {email}");
            (status == wanted).then_some(email)
        })
    }

    fn email_is_off_the_map(&self, within: Duration) {
        let took = wait::until_true("the listing is gone", within, || {
            self.email_becomes(503);
            self.listed() == ["consul", "photo-svc"]
        });
        eprintln!("the listing was gone {:.1} s later", took.as_secs_f64());
    }

    fn call(&self, route: &str) -> (u16, Value) {
        let url = format!("{}/{route}/apply", self.gateway);
        let answer = http::post(&url, "{}").expect("the gateway answers");
        let status = answer.status().as_u16();
        let body = answer.text().expect("an answer has a body");
        let document = serde_json::from_str(&body).unwrap_or(Value::String(body));
        (status, document)
    }

    /// Names of the services in the catalog.
    fn listed(&self) -> Vec<String> {
        let services =
            http::get_json(&format!("{}/v1/catalog/services", self.registry)).expect("the registry answers");
        let services = services.as_object().expect("services by name");
        services.keys().cloned().collect()
    }

    /// Sends `quit`. Checks that the demo ends successfully, and that no process which it started is left.
    fn end(mut self, started: usize) {
        let input = self.input.as_mut().expect("open until the end");
        writeln!(input, "quit").expect("the demo reads its input");
        let status = wait::until("the demo ends", SOON * 2, || {
            self.child.try_wait().expect("a child can be waited for")
        });
        assert!(status.success(), "{status}");
        assert_eq!(self.pids.len(), started, "{:?}", self.pids);
        for pid in &self.pids {
            assert!(!is_of_the_demo(pid), "process {pid} was started by the demo and is left");
        }
    }
}

impl Drop for Demo {
    /// Closes the demo's input, which makes the demo stop its programs and itself.
    fn drop(&mut self) {
        self.input = None;
        let end = Instant::now() + SOON;
        let left = || end.saturating_duration_since(Instant::now());
        // The output ends with the demo.
        while self.lines.recv_timeout(left()).is_ok() {}
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns whether the process runs one of the demo's programs. Its id may belong to another process by now.
fn is_of_the_demo(pid: &str) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    line.contains("deploy/demo/") || line.contains("--http-addr") || line.contains("python-mesh")
}
