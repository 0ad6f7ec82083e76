//! Page of the metrics.

use spine_server::telemetry::metrics::SERIES;
use spine_tests::{http, spine_process::SpineProcess};

use crate::markdown::{Page, from_plain};

/// Sections of the page, each with the beginnings of its metrics' names after `spine_`.
const SECTIONS: &[(&str, &[&str])] = &[
    ("Server", &["build", "ready", "findings", "certificate", "credentials", "memory", "process"]),
    ("Raft and upgrades", &["raft", "index", "rules", "digest"]),
    (
        "Requests and connections",
        &["command", "request", "forbidden", "waiters", "connections", "client", "busiest"],
    ),
    ("Storage and backups", &["state", "team", "log", "checkpoint", "backup"]),
    ("Health checks", &["probe", "held"]),
    ("Service mesh", &["xds"]),
    ("Linked clusters", &["link"]),
];

pub(crate) fn page() -> Page {
    let mut page = Page::new("Metrics reference");
    page.paragraph(
        "Each server shows these metrics at `/metrics`, for Prometheus. A metric with labels appears once it has
        a value. [Monitoring](../monitoring.md) has alerts and a dashboard, and says where the metrics under
        etcd's names are. *Rules* means the [feature level](../upgrading.md#rollback).",
    );
    for (title, _) in SECTIONS {
        page.heading(2, title);
        let rows = SERIES.iter().filter(|row| section(row.name) == *title);
        let rows =
            rows.map(|row| [format!("`{}`", row.name), kind(row.name).to_owned(), from_plain(row.meaning)]);
        page.table(["metric", "type", "meaning"], rows);
    }
    page
}

fn section(name: &str) -> &'static str {
    let rest = name.trim_start_matches("spine_");
    let found =
        SECTIONS.iter().find(|(_, beginnings)| beginnings.iter().any(|begin| rest.starts_with(begin)));
    found.unwrap_or_else(|| panic!("{name} has no section: add it to SECTIONS")).0
}

/// Type of a metric, which its name tells.
fn kind(name: &str) -> &'static str {
    if name.ends_with("_total") {
        "counter"
    } else if name.ends_with("_duration_seconds") || name.ends_with("_delay_seconds") {
        "histogram"
    } else {
        "gauge"
    }
}

#[test]
fn the_types_are_those_that_a_server_reports() {
    let server = SpineProcess::dev_with(&["--etcd-addr", "off", "--dns-addr", "off"]);
    server.put("/v1/kv/key", "value");
    let text = http::get(&server.url("/metrics")).unwrap().text().unwrap();
    let types: Vec<_> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    assert!(types.len() > SERIES.len() / 2, "{text}");
    for (family, reported) in types {
        // The family of a counter has no `_total`.
        let row = SERIES
            .iter()
            .find(|row| row.name.trim_end_matches("_total") == family.trim_end_matches("_total"));
        assert_eq!(row.map(|row| kind(row.name)), Some(reported), "{family}");
    }
}
