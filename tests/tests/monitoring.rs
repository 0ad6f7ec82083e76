//! Alert rules and dashboard of the cluster, in `deploy/`, with a real Prometheus. Run by `cargo x compat`.

use std::{collections::BTreeSet, fs, net::SocketAddr, process::Command, time::Duration};

use serde_json::{Value, json};
use spine_server::telemetry::metrics::SERIES;
use spine_tests::{
    cluster::Cluster,
    compat, http,
    prometheus::Prometheus,
    spine_process::{self, SpineProcess, free_address},
    wait,
};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus");
const CONFIGURATION: &str = include_str!("../../deploy/prometheus/prometheus.yml");
const ALERTS: &str = include_str!("../../deploy/prometheus/alerts.yml");
const CASES: &str = include_str!("../../deploy/prometheus/alerts_test.yml");
const DASHBOARD: &str = include_str!("../../deploy/grafana/cluster.json");
const MANUAL: &str = include_str!("../../docs/monitoring.md");

/// Time within which the manual promises the alert for a killed server. All other steps get as much.
const WITHIN: Duration = Duration::from_mins(1);

#[test]
fn promtool_accepts_the_rules_and_their_cases() {
    for arguments in [["check", "config", "prometheus.yml"], ["test", "rules", "alerts_test.yml"]] {
        compat::must(Command::new("promtool").args(arguments).current_dir(DIRECTORY));
    }
}

#[test]
fn each_alert_has_a_case_and_a_row_in_the_manual() {
    let alerts = |text| -> BTreeSet<_> {
        words(text).filter(|word| word.starts_with("Spine") && *word != "Spine").collect()
    };
    assert!(alerts(ALERTS).contains("SpineServerDown"));
    assert_eq!(alerts(ALERTS), alerts(CASES));
    assert_eq!(alerts(ALERTS), alerts(MANUAL));
}

#[test]
fn each_metric_exists() {
    let named = words(ALERTS).chain(words(DASHBOARD));
    let (known, unknown): (BTreeSet<_>, _) = named
        .filter(|word| word.starts_with("spine_") || word.starts_with("process_"))
        .map(|name| name.trim_end_matches("_bucket"))
        .partition(|name| SERIES.iter().any(|row| row.name == *name));
    assert!(!known.is_empty() && unknown.is_empty(), "no such metrics: {unknown:?}");
}

#[test]
fn a_killed_server_fires_its_alert() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::start(directory.path());
    let prometheus = monitor(&[0, 1, 2].map(|at| cluster.http(at)));
    assert_eq!(firing(&prometheus, "instance"), [""; 0]);

    let leader = cluster.leader();
    cluster.kill(leader);
    let took = wait::until_true("an alert fires", WITHIN, || !firing(&prometheus, "instance").is_empty());
    assert!(took > Duration::from_secs(25), "a restart would fire it, too: {took:?}");
    assert_eq!(firing(&prometheus, "instance"), [format!("SpineServerDown {}", cluster.http(leader))]);

    cluster.start_all();
    wait::until_true("the alert ends", WITHIN, || firing(&prometheus, "instance").is_empty());
}

#[test]
fn certificates_fire_their_alert_until_they_are_replaced() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let directory = format!("{}/tls", temporary.path().display());
    make_certificates(&directory, "7");
    let server = server_with_tls(&directory, &[]);
    let prometheus = monitor(&[server.http_addr()]);
    let expected = ["grpc", "https", "peer"].map(|port| format!("SpineCertificateExpiresSoon {port}"));
    wait::until_true("each port has its alert", WITHIN, || firing(&prometheus, "port") == expected);

    fs::remove_dir_all(&directory).expect("made above");
    make_certificates(&directory, "30");
    server.put("/v1/agent/reload", "");
    wait::until_true("the alerts end", WITHIN, || firing(&prometheus, "port").is_empty());
}

#[test]
fn each_panel_has_data() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let directory = temporary.path().to_string_lossy();
    make_certificates(&directory, "30");
    let options = ["--backup-to", &directory, "--governance=writes", "--client-rate=5"];
    let server = server_with_tls(&directory, &options);
    let prometheus = monitor(&[server.http_addr()]);
    let token = server.bootstrap();
    let probed = json!({"Name": "web", "Check": {"TCP": free_address(), "Interval": "1s"}});
    server.put(&format!("/v1/agent/service/register?token={token}"), &probed.to_string());
    for refusal in [403, 429] {
        wait::until_true(&format!("a write gets {refusal}"), WITHIN, || {
            http::put(&server.url("/v1/kv/a"), "").is_some_and(|answer| answer.status() == refusal)
        });
    }

    let dashboard = DASHBOARD.replace("$cluster", "dc1").replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&dashboard).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("a dashboard has panels");
    for panel in panels.iter().filter(|panel| panel["type"] != "row") {
        for target in panel["targets"].as_array().expect("a panel has queries") {
            let expression = target["expr"].as_str().expect("a query has an expression");
            let series = wait::until(expression, WITHIN, || prometheus.query(expression).pop());
            for label in words(target["legendFormat"].as_str().unwrap_or_default()) {
                assert!(series["metric"][label].is_string(), "{expression} has no label {label}");
            }
        }
    }
}

/// Starts Prometheus with the shipped configuration, but shorter intervals, and waits until it has scraped
/// all servers.
fn monitor(servers: &[SocketAddr]) -> Prometheus {
    let example = r#"["n1:2381", "n2:2381", "n3:2381"]"#;
    assert!(CONFIGURATION.contains(example), "the example's servers must be replaced");
    let configuration = CONFIGURATION
        .replace(example, &json!(servers).to_string())
        .replace("alerts.yml", &format!("{DIRECTORY}/alerts.yml"))
        .replace("15s", "2s");
    let prometheus = Prometheus::start("prometheus".as_ref(), &configuration);
    wait::until_true("all servers are scraped", WITHIN, || {
        prometheus.query("up == 1").len() == servers.len()
    });
    prometheus
}

/// Sorted names of the alerts that fire, each followed by the value of one label.
fn firing(prometheus: &Prometheus, label: &str) -> Vec<String> {
    let alerts = prometheus.query(r#"ALERTS{alertstate="firing"}"#);
    let describe = |alert: &Value| {
        ["alertname", label].map(|label| alert["metric"][label].as_str().unwrap_or("-")).join(" ")
    };
    let mut alerts: Vec<_> = alerts.iter().map(describe).collect();
    alerts.sort();
    alerts
}

fn make_certificates(directory: &str, days: &str) {
    compat::must(
        Command::new(spine_process::binary()).args(["tls", "init", "--dir", directory, "--days", days]),
    );
}

/// Starts a server whose three kinds of ports use the certificates in `directory`.
fn server_with_tls(directory: &str, options: &[&str]) -> SpineProcess {
    let tls = [
        "--grpc-tls=require",
        "--peer-tls=require",
        &format!("--https-addr={}", free_address()),
        &format!("--peer-addr={}", free_address()),
        &format!("--tls-cert={directory}/server.pem"),
        &format!("--tls-key={directory}/server.key"),
        &format!("--peer-tls-cert={directory}/server.pem"),
        &format!("--peer-tls-key={directory}/server.key"),
        &format!("--peer-tls-ca={directory}/ca.pem"),
    ];
    SpineProcess::dev_with(&[&tls, options].concat())
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.filter(|word| !word.is_empty())
}
