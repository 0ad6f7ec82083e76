//! `/v1/agent/metrics`: metrics of this server, in Prometheus' text format or in Consul's JSON.

use std::{borrow::Cow, collections::BTreeMap};

use bytes::Bytes;
use http::StatusCode;
use serde::Serialize;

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
        return Ok(Reply::bytes(StatusCode::OK, media_type, Bytes::from(host.metrics())));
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
