//! Steps of the tutorials, for a registry or an agent on `localhost:8500` that takes requests without a token.
//! They need namespaces of their own. `tests/tests/tutorial.rs` lists their differences from the texts.

use std::{
    fs,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::ReaderSession;
use crate::{http, wait};

/// Time limit for events that happen at once on an idle machine.
pub const SOON: Duration = Duration::from_secs(20);

/// Time limit for the removal of a registration: "A stopped heartbeat means the road crew removes the
/// listing."
const REMOVED_WITHIN: Duration = Duration::from_secs(40);

/// Time limit for a service that has stopped: "Within 30 s the Registry health check will mark it dead."
const DEAD_WITHIN: Duration = Duration::from_secs(30);

/// Time in which a kiosk repeats its registration three times, which it does every 10 s. From the third repeat
/// on, a registration counts as a heartbeat.
const HEARTBEATS: Duration = Duration::from_secs(32);

/// Runs the tutorial [`BACKBONE`](super::BACKBONE).
pub fn backbone(session: &ReaderSession) {
    // 4.2 and 4.3: a kiosk registers itself, is found, and is called.
    session.write("notify_svc.py");
    session.write("call_notify.py");
    session.spawn("kiosk", session.blocks.shell("python notify_svc.py"));
    listed("notify-svc", SOON);
    let kiosk_since = Instant::now();
    wait::until_true("the kiosk answers", SOON, || http::get("http://localhost:5001/").is_some());
    let call = session.blocks.shell("python call_notify.py");
    let answer = "POST http://localhost:5001/notify\nRESPONSE: {'status': 'queued'}\n";
    assert_eq!(session.run(call).stdout, answer);
    assert!(session.output("kiosk").contains("Your passport app #123 received."));

    // 6.1: another kiosk, which sends heartbeats by POST.
    session.build_heartbeat(session.blocks.file("registry/heartbeat.go"));
    session.spawn("heartbeat", "./heartbeat email-svc localhost 5002");
    listed("email-svc", SOON);
    let heartbeat_since = Instant::now();

    // 6.3: the health loop of the kiosk names its service instead of a check.
    session.write("health.py");
    session.spawn("health", "python health.py");
    wait::until_true("the kiosk is healthy", SOON, || status("notify-svc") == "passing");

    // 6.2: the circuit breaker opens at the third failure. Then it also blocks calls to the healthy
    // kiosk.
    session.prepare_breaker();
    let (up, down) = ("http://localhost:5001/notify", "http://localhost:5999/notify");
    let calls = format!("node breaker.mjs {up} {down} {down} {down} {up}");
    assert_eq!(session.run(&calls).stdout, "200\nfailed\nfailed\nfailed\ncircuit open\n");

    // 9.3: the page that shows all services.
    assert!(http::is_ok(&url("/ui/")));

    // "A stopped heartbeat removes the listing." Before that, the health loop reports the kiosk as
    // critical.
    wait::until_true("both kiosks have repeated three times", HEARTBEATS * 2, || {
        kiosk_since.elapsed() > HEARTBEATS && heartbeat_since.elapsed() > HEARTBEATS
    });
    end("notify_svc.py");
    end("./heartbeat");
    let stopped = Instant::now();
    wait::until_true("the kiosk is critical", SOON, || status("notify-svc") == "critical");
    for service in ["notify-svc", "email-svc"] {
        let left = REMOVED_WITHIN.saturating_sub(stopped.elapsed());
        wait::until_true(&format!("{service} is off the map"), left, || !is_listed(service));
        eprintln!("{service} was off the map {:.1} s after it stopped", stopped.elapsed().as_secs_f64());
    }

    // 9.5: the kiosk registers itself again.
    session.spawn("kiosk-again", session.blocks.shell("python notify_svc.py"));
    listed("notify-svc", SOON);
    wait::until_true("the kiosk answers again", SOON, || session.run(call).stdout == answer);
}

/// Runs the tutorial [`SPINE`](super::SPINE), without its section 8.
pub fn spine(session: &ReaderSession) {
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
    let key = http::get(&url("/v1/kv/services/identity?raw")).and_then(|answer| answer.text().ok());
    assert_eq!(key.as_deref(), Some("http://localhost:8001"));

    // 10: the photo service stops. The program that called it before gets an open circuit.
    let calling_photo = session.blocks.file("caller.py").replacen("\"identity\"", "\"photo\"", 1);
    assert_ne!(calling_photo, session.blocks.file("caller.py"));
    session.write_text("caller.py", &calling_photo);
    let mut step =
        session.blocks.shell("pkill -f").lines().map(|line| line.split("  ").next().unwrap_or(line));
    let pattern = step.next().and_then(|line| line.strip_prefix("pkill -f ")).expect("the step's first line");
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
}

/// Runs the upgrade without an outage that section 8 of [`SPINE`](super::SPINE) describes.
pub fn upgrade(session: &ReaderSession) {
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

fn url(path: &str) -> String {
    format!("http://127.0.0.1:8500{path}")
}

fn is_listed(service: &str) -> bool {
    let rows = http::get_json(&url(&format!("/v1/catalog/service/{service}")));
    !rows.expect("the registry answers").as_array().expect("a list").is_empty()
}

fn listed(service: &str, within: Duration) {
    wait::until_true(&format!("{service} is listed"), within, || is_listed(service));
}

/// Status of the only check of `service`; empty if there is none.
fn status(service: &str) -> String {
    let checks = http::get_json(&url(&format!("/v1/health/checks/{service}"))).expect("the registry answers");
    checks[0]["Status"].as_str().unwrap_or_default().to_owned()
}

/// Ends every process of this namespace whose command line contains `pattern`, by its id. There must be at
/// least one.
pub fn end(pattern: &str) {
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
