//! OTLP over HTTP, in its JSON encoding.

use std::{io, sync::Arc, time::Duration};

use serde_json::{Value, json};
use spine_net::{Authorities, ClientTls};
use spine_replica::world::clock::Clock;
use tokio::time::Instant;
use url::Url;

use super::FinishedSpan;
use crate::outgoing;

const ANSWER_TIME: Duration = Duration::from_secs(5);
/// Numbers of OTLP's enums.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// Client of an OpenTelemetry collector.
pub(crate) struct Collector {
    client: reqwest::Client,
    url: Url,
    /// Name of this server.
    server: String,
    clock: Arc<dyn Clock>,
}

impl Collector {
    /// Creates a client. A URL without a path gets the usual one.
    pub(crate) fn new(mut url: Url, server: String, clock: Arc<dyn Clock>) -> io::Result<Self> {
        // A machine without CAs can still use plain text.
        let is_plain = url.scheme() == "http";
        let roots = if is_plain { Authorities::none() } else { Authorities::of_machine() };
        if !is_plain && roots.is_empty() {
            return Err(io::Error::other("none was found"));
        }
        let client = outgoing::client_with(ClientTls::trusting(roots)).timeout(ANSWER_TIME).no_proxy();
        if url.path() == "/" {
            url.set_path("/v1/traces");
        }
        Ok(Self { client: client.build().map_err(io::Error::other)?, url, server, clock })
    }

    pub(super) async fn send(&self, spans: &[FinishedSpan]) -> reqwest::Result<()> {
        let answer = self.client.post(self.url.clone()).json(&self.encode(spans)).send().await;
        // The URL may hold a credential.
        answer.and_then(reqwest::Response::error_for_status).map(drop).map_err(reqwest::Error::without_url)
    }

    fn encode(&self, spans: &[FinishedSpan]) -> Value {
        let now = Instant::now();
        let wall = Duration::from_millis(self.clock.wall().0);
        let nanoseconds = |at: Instant| wall.saturating_sub(now - at).as_nanos().to_string();
        let attribute = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
        let spans = spans.iter().map(|span| {
            json!({
                "name": span.name,
                "traceId": format!("{:032x}", span.context.trace),
                "spanId": format!("{:016x}", span.context.span),
                "parentSpanId": span.parent.map_or_default(|id| format!("{id:016x}")),
                "kind": if span.is_request { KIND_SERVER } else { KIND_INTERNAL },
                "startTimeUnixNano": nanoseconds(span.during.start),
                "endTimeUnixNano": nanoseconds(span.during.end),
                "attributes": span.attributes.iter().map(|(key, value)| attribute(key, value)).collect::<Value>(),
                "status": {"code": if span.has_failed { STATUS_ERROR } else { 0 }},
            })
        });
        let resource = [
            attribute("service.name", "spine"),
            attribute("service.instance.id", &self.server),
            attribute("service.version", env!("CARGO_PKG_VERSION")),
        ];
        json!({"resourceSpans": [{
            "resource": {"attributes": resource},
            "scopeSpans": [{"scope": {"name": "spine"}, "spans": spans.collect::<Value>()}],
        }]})
    }
}
