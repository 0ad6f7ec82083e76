//! `/v1/agent/monitor`: the lines of this server's log.
//!
//! Following the log needs the right to read the agent in the mode `writes` too. The log tells about all
//! clients, only a few clients can follow it, and a verbose level slows the server down.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use spine_core::{
    Index,
    access::{Access, Need, Refusal, Resource},
};
use spine_registry::{read::Read, registry::Consistency};
use tracing::Level;

use crate::{
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
};

/// Interval at which the right to follow a silent log is checked. No event announces the expiry of a
/// credential.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the lines of the log, until the client leaves or loses the right, or the server stops.
pub(super) async fn follow(call: Call) -> HandlerResult {
    let mut client = LogClient { call, waived_at: None };
    client.authorize()?;
    let call = &client.call;
    let level = match call.params.text("loglevel") {
        None => Level::INFO,
        Some(word) => {
            level(word).ok_or_else(|| Failure::bad_request(format!("Unknown log level: {word}")))?
        }
    };
    let json = call.params.switch("logjson")?.unwrap_or(false);
    let lines = call.process()?.log(level, json)?;
    let registry = call.dialect.registry.clone();
    let lines = stream::unfold((client, lines), |(client, lines)| client.next_line(lines));
    let lines = lines.take_until(async move { registry.stopping().await });
    Ok(Reply::stream("text/plain; charset=utf-8", lines.map(Ok)))
}

type Lines = BoxStream<'static, Bytes>;

/// Client that follows the log.
struct LogClient {
    call: Call,
    /// Governance revision at which it was accepted without the right: in the mode `open`, or in a dry run. A
    /// dry run logs its refusals, so a check for each line would make lines for ever.
    waived_at: Option<Index>,
}

impl LogClient {
    fn authorize(&mut self) -> Result<(), Failure> {
        let call = &self.call;
        let need = Need::named(Access::Read, Resource::Agent, call.settings().node.as_str());
        let view = call.registry().newest_view(&call.context(Consistency::Stale));
        if self.waived_at == Some(view.governance_revision()) || view.explain(&need).allowed {
            return Ok(());
        }
        // Who may not read may not write, and that is refused in both modes.
        call.require_agent_write().map_err(|failure| match failure {
            Failure::Forbidden(refusal) if refusal.need.is_some() => {
                let refusal = Refusal { need: Some(need), ..Refusal::clone(&refusal) };
                Failure::Forbidden(refusal.into())
            }
            other => other,
        })?;
        self.waived_at = Some(view.governance_revision());
        Ok(())
    }

    /// Waits for the next line. `None` once the client may not read it.
    async fn next_line(mut self, mut lines: Lines) -> Option<(Bytes, (Self, Lines))> {
        loop {
            let line = tokio::time::timeout(RECHECK_INTERVAL, lines.next()).await;
            self.authorize().ok()?;
            if let Ok(line) = line {
                return Some((line?, (self, lines)));
            }
        }
    }
}

/// Parses a level by Consul's names.
fn level(word: &str) -> Option<Level> {
    Some(match word.to_ascii_lowercase().as_str() {
        "trace" => Level::TRACE,
        "debug" => Level::DEBUG,
        "info" => Level::INFO,
        "warn" => Level::WARN,
        "err" | "error" => Level::ERROR,
        _ => return None,
    })
}
