//! `/v1/agent/metrics`: metrics of this server, in Prometheus' text format or in Consul's JSON.

use std::{borrow::Cow, collections::BTreeMap, fmt::Write};

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;
use spine_registry::{Consistency, Read, fair::BusyClient, overview::busiest_clients};

use super::{
    call::{Call, HandlerResult},
    moment::rfc3339,
    reply::Reply,
};

/// Metric with its current value.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Name, as in Prometheus' text format.
    pub name: &'static str,
    /// Values of the labels, by name.
    pub labels: BTreeMap<&'static str, &'static str>,
    /// Current value.
    pub value: MetricValue,
}

/// Value of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MetricValue {
    /// Number that rises and falls. Left out of JSON if it isn't finite.
    Gauge(f64),
    /// Number that has only risen since the start of the server.
    Counter(f64),
    /// Observed values since the start of the server.
    Distribution {
        /// Number of values.
        count: u64,
        /// Sum of the values.
        sum: f64,
    },
}

/// Returns all metrics.
pub(crate) async fn all(call: Call) -> HandlerResult {
    call.require_agent(&call.settings().node)?;
    let host = &call.settings().host;
    if call.params.first("format") == Some("prometheus") {
        let media_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        let view = call.registry().newest_view(&call.context(Consistency::Stale));
        let busiest = busiest_clients(&view, call.registry().workload()).unwrap_or_default();
        let page = with_names(host.metrics(), &busiest);
        return Ok(Reply::bytes(StatusCode::OK, media_type, Bytes::from(page)));
    }
    let metrics = host.metric_values();
    let mut body = MetricsWire {
        timestamp: rfc3339(host.wall()),
        gauges: Vec::new(),
        points: [],
        counters: Vec::new(),
        samples: Vec::new(),
    };
    for metric in &metrics {
        match metric.value {
            MetricValue::Gauge(value) => body.gauges.extend(GaugeWire::of(metric, value)),
            MetricValue::Counter(value) => body.counters.push(SampledWire::counter(metric, value)),
            MetricValue::Distribution { count, sum } => {
                body.samples.push(SampledWire::distribution(metric, count, sum));
            }
        }
    }
    let memory = memory(&body.gauges, call.settings().node.as_str());
    body.gauges.extend(memory);
    Ok(call.json(&body))
}

/// Adds the names of the busiest clients to a page of metrics. `/metrics` has only their ranks, because it asks for
/// no credential.
fn with_names(page: String, busiest: &[BusyClient]) -> String {
    const NAME: &str = "spine_busiest_client_named_work_ratio";
    const END: &str = "# EOF\n";
    let Some(start) = page.strip_suffix(END).filter(|_| !busiest.is_empty()) else { return page };
    let mut page =
        format!("{start}# HELP {NAME} Share of a client in the recent work.\n# TYPE {NAME} gauge\n");
    for BusyClient { client, share, .. } in busiest {
        let client = client.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let _ = writeln!(page, "{NAME}{{client=\"{client}\"}} {share}");
    }
    page + END
}

/// Memory gauge under its Consul name, by which clients recognize the response as Consul's.
fn memory<'a>(gauges: &[GaugeWire<'a>], node: &str) -> Option<GaugeWire<'a>> {
    let memory = gauges.iter().find(|gauge| gauge.name == "process_resident_memory_bytes")?;
    Some(GaugeWire { name: format!("consul.{node}.runtime.alloc_bytes").into(), ..*memory })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct MetricsWire<'a> {
    timestamp: String,
    gauges: Vec<GaugeWire<'a>>,
    points: [(); 0],
    counters: Vec<SampledWire<'a>>,
    samples: Vec<SampledWire<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GaugeWire<'a> {
    name: Cow<'a, str>,
    value: f64,
    labels: &'a BTreeMap<&'static str, &'static str>,
}

impl<'a> GaugeWire<'a> {
    /// `None` if the value isn't finite, because JSON has no such numbers.
    fn of(metric: &'a Metric, value: f64) -> Option<Self> {
        value.is_finite().then(|| Self { name: metric.name.into(), value, labels: &metric.labels })
    }
}

/// Counter or distribution since the start of the server. Clients read the count as an integer.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SampledWire<'a> {
    name: &'a str,
    count: u64,
    sum: f64,
    mean: f64,
    labels: &'a BTreeMap<&'static str, &'static str>,
}

impl<'a> SampledWire<'a> {
    fn counter(metric: &'a Metric, value: f64) -> Self {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the sum has the exact value, which is not negative"
        )]
        let whole = value as u64;
        Self::new(metric, whole, value, value)
    }

    fn distribution(metric: &'a Metric, count: u64, sum: f64) -> Self {
        #[expect(clippy::cast_precision_loss, reason = "a mean needs no more")]
        let exact = count as f64;
        Self::new(metric, count, exact, sum)
    }

    fn new(metric: &'a Metric, count: u64, exact_count: f64, sum: f64) -> Self {
        Self {
            name: metric.name,
            count,
            sum,
            mean: if count == 0 { 0.0 } else { sum / exact_count },
            labels: &metric.labels,
        }
    }
}
