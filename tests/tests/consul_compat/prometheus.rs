//! Prometheus' service discovery. It calls `/v1/agent/self`, `/v1/catalog/services` and
//! `/v1/health/service/NAME`.

use std::{collections::BTreeSet, time::Duration};

use serde_json::json;
use spine_tests::{compat, prometheus::Prometheus, spine_process::SpineProcess, wait};

/// Time limit for a change. Prometheus' blocking queries wait for two minutes, so one that isn't woken
/// exceeds it.
const PATIENCE: Duration = Duration::from_mins(1);

#[test]
fn targets_follow_the_catalog() {
    let server = SpineProcess::dev_with(&["--name", "n1"]);
    register(&server, "web", "web-1", "metrics");
    register(&server, "web", "web-2", "other");
    let configuration = json!({"scrape_configs": [{
        "job_name": "services",
        "scrape_interval": "2s",
        "metrics_path": "/v1/agent/metrics",
        "params": {"format": ["prometheus"]},
        "consul_sd_configs": [{"server": server.http_addr(), "tags": ["metrics"], "refresh_interval": "1s"}],
        "relabel_configs": [{"action": "labelmap", "regex": "__meta_consul_(.+)"}],
    }]});
    // Debian builds Prometheus without this discovery.
    let program = compat::conda_program("prometheus", "2.34.0");
    let prometheus = Prometheus::start(&program, &configuration.to_string());
    await_targets(&prometheus, &[("web-1", "passing")]);
    let series =
        r#"spine_ready{dc="dc1",node="n1",service="web",tags=",metrics,",service_metadata_version="v1"}"#;
    wait::until_true("the target is scraped, with its labels", PATIENCE, || {
        prometheus.query(series).len() == 1
    });

    register(&server, "db", "db-1", "metrics");
    server.put("/v1/agent/check/fail/service:web-1", "");
    await_targets(&prometheus, &[("db-1", "passing"), ("web-1", "critical")]);
    server.put("/v1/agent/service/deregister/web-1", "");
    await_targets(&prometheus, &[("db-1", "passing")]);
    let failures = prometheus.own_metric("prometheus_sd_consul_rpc_failures_total");
    assert_eq!(failures, Some(0.0));
}

/// Registers an instance at the server's own port, where Prometheus finds metrics.
fn register(server: &SpineProcess, name: &str, id: &str, tag: &str) {
    let address = server.http_addr();
    let instance = json!({
        "Name": name, "ID": id, "Address": address.ip(), "Port": address.port(),
        "Tags": [tag], "Meta": {"version": "v1"}, "Check": {"TTL": "1h", "Status": "passing"},
    });
    server.put("/v1/agent/service/register", &instance.to_string());
}

/// Waits until the targets have exactly these service IDs and health states.
fn await_targets(prometheus: &Prometheus, expected: &[(&str, &str)]) {
    wait::until_true(&format!("the targets are {expected:?}"), PATIENCE, || {
        let targets = prometheus.targets();
        let labels = targets.iter().map(|target| &target["labels"]);
        let found: BTreeSet<_> =
            labels.map(|labels| labels["service_id"].as_str().zip(labels["health"].as_str())).collect();
        found == expected.iter().copied().map(Some).collect()
    });
}
