//! Decisions about reads: which of them are equal, which may be answered from an earlier response, and for
//! how long one waits. Nothing here blocks.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use spine_consul::{
    AtAgent, Classified, ResponseSize, classify,
    limits::{WAIT_DEFAULT, WAIT_MAX},
};
use spine_registry::link::DOWN_AFTER;

use super::{
    host::ANSWER_TIME,
    kept::age_of,
    servers::{Answer, Lane, ServerRequest},
    tokens::{Token, TokenHash},
};

/// Parameters that don't determine the content of a response.
const ABOUT_READING: &[&str] = &["index", "hash", "wait", "token", "stale", "cached", "max_stale"];

/// What a client asks for. Clients with equal requests and equal credentials get the same response.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Question {
    /// Path, and the parameters that determine the content.
    pub(super) content: String,
    pub(super) credential: TokenHash,
    /// True if the client wants plain text, which some calls give instead of JSON.
    pub(super) as_text: bool,
}

impl Question {
    /// True if it asks where services are, and how they are. Only such responses are written to disk.
    pub(super) fn is_discovery(&self) -> bool {
        self.route().class.at_agent == AtAgent::KeptOnDisk || self.executes_query()
    }

    /// True for the execution of a prepared query.
    pub(super) fn executes_query(&self) -> bool {
        self.path().starts_with("/v1/query/") && self.path().ends_with("/execute")
    }

    pub(super) fn path(&self) -> &str {
        self.content.split('?').next().unwrap_or_default()
    }

    /// Route of a read with this path.
    pub(super) fn route(&self) -> Classified<'_> {
        classify(&Method::GET, self.path())
    }

    /// True if a read of a key means all keys with that prefix.
    pub(super) fn lists_keys(&self) -> bool {
        self.values("recurse").chain(self.values("keys")).next().is_some()
    }

    /// Decoded values of a parameter.
    pub(super) fn values<'a>(&'a self, wanted: &'a str) -> impl Iterator<Item = String> {
        let parameters = self.content.split_once('?').map_or("", |(_, query)| query).split('&');
        parameters.filter(move |part| name(part) == wanted).map(|part| {
            let value = part.split_once('=').map_or("", |(_, value)| value).replace('+', " ");
            percent_decode_str(&value).decode_utf8_lossy().into_owned()
        })
    }
}

/// A read, with the options that say how it is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Read {
    pub(super) question: Question,
    /// Path and query as the client sent them, without the token.
    pub(super) target: String,
    /// Index that the client has seen. 0 if it doesn't wait for a newer one.
    pub(super) seen: u64,
    /// Time for which the client waits. `None` if it doesn't.
    pub(super) wait: Option<Duration>,
    /// True if an older response may be used while no server can be reached.
    pub(super) may_be_old: bool,
    /// True if the client asks for `?stale`.
    is_stale: bool,
    /// Greatest age of a response that the client accepts.
    age_max: Option<Duration>,
}

impl Read {
    pub(super) fn of(uri: &Uri, headers: &HeaderMap) -> Self {
        let path = uri.path();
        let query = uri.query().unwrap_or_default();
        let parameters = || query.split('&').filter(|part| !part.is_empty());
        let value = |wanted| {
            let named = parameters().find(|part| name(part) == wanted)?;
            Some(named.split_once('=').map_or("", |(_, value)| value))
        };
        let seen = value("index").and_then(|index| index.parse().ok()).unwrap_or(0);
        let waits = seen > 0 || value("hash").is_some_and(|hash| !hash.is_empty());
        let asked = value("wait").and_then(duration).filter(|wait| !wait.is_zero());
        let is_kept =
            matches!(classify(&Method::GET, path).class.at_agent, AtAgent::Kept | AtAgent::KeptOnDisk);
        Self {
            question: Question {
                content: joined(path, parameters().filter(|part| !ABOUT_READING.contains(&name(part)))),
                credential: TokenHash::of(Token::of(uri, headers).as_ref()),
                as_text: headers
                    .get(header::ACCEPT)
                    .is_some_and(|accept| accept.as_bytes().starts_with(b"text/plain")),
            },
            target: joined(path, parameters().filter(|part| name(part) != "token")),
            seen,
            wait: waits.then(|| asked.unwrap_or(WAIT_DEFAULT).min(WAIT_MAX)),
            may_be_old: is_kept && value("consistent").is_none(),
            is_stale: value("stale").is_some(),
            // As at a server, 0 without `?stale` is no bound.
            age_max: value("max_stale")
                .and_then(duration)
                .filter(|age| !age.is_zero() || value("stale").is_some()),
        }
    }

    /// True if a kept response may answer this read. A key may have been replaced, and a session may have ended, so
    /// they need `?stale`.
    pub(super) fn may_repeat(&self, kept: &Answer) -> bool {
        let Classified { class, route, .. } = self.question.route();
        // A prepared query may be tied to a session.
        let shows_session = || route == "/v1/query/" && sessions_in(kept).is_some_and(|count| count > 0);
        self.age_max.is_none_or(|limit| age_of(&kept.headers) <= limit)
            && (self.is_stale || class.size != ResponseSize::Keys && !shows_session())
    }

    /// True if equal reads may share one request. A read that doesn't wait may follow a write, whose result a
    /// response that is already on its way doesn't have.
    pub(super) fn is_shared(&self) -> bool {
        self.wait.is_some() && self.may_be_old
    }

    /// Request to a server, whose response may be compressed.
    pub(super) fn request(&self, mut headers: HeaderMap) -> ServerRequest {
        // A server compresses a list once for all that wait for it, and then sends a twentieth of the bytes.
        if self.wait.is_some() && self.question.is_discovery() {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        ServerRequest {
            method: Method::GET,
            target: self.target.clone(),
            headers,
            body: Bytes::new(),
            within: self.answered_within(),
            lane: Lane::Programs,
            is_repeatable: true,
            suspect_for: Duration::ZERO,
        }
    }

    /// The same read for a client whose wait is over.
    pub(super) fn without_waiting(self) -> Self {
        self.waiting(Duration::ZERO)
    }

    /// The same read for a client that waits only so long.
    pub(super) fn waiting(self, wait: Duration) -> Self {
        Self { target: self.target_with(wait), wait: Some(wait), ..self }
    }

    /// The same read without waiting, which a server answers only with the newest state.
    pub(super) fn of_newest(self) -> Self {
        let (path, query) = self.target.split_once('?').unwrap_or((&self.target, ""));
        let others = query.split('&').filter(|part| !part.is_empty() && !ABOUT_READING.contains(&name(part)));
        Self { target: joined(path, others), seen: 0, wait: None, ..self }
    }

    /// Path and query of the same read, for a client that waits only so long.
    pub(super) fn target_with(&self, wait: Duration) -> String {
        let (path, query) = self.target.split_once('?').unwrap_or((&self.target, ""));
        let wait = format!("wait={}ms", wait.as_millis().max(1));
        let others = query.split('&').filter(|part| !part.is_empty() && name(part) != "wait");
        joined(path, others.chain([wait.as_str()]))
    }

    /// Time within which a server answers. It adds up to a sixteenth to the time for which a client waits.
    pub(super) fn answered_within(&self) -> Duration {
        let has = |wanted| self.target.split(['?', '&']).skip(1).any(|part| name(part) == wanted);
        // For a link's copy, the server waits until the other cluster has confirmed it.
        let may_be_of_link = self.question.is_discovery() && has("dc");
        let confirmation = if may_be_of_link && has("consistent") { DOWN_AFTER } else { Duration::ZERO };
        ANSWER_TIME + confirmation + self.wait.map_or(Duration::ZERO, |wait| wait + wait / 16)
    }
}

/// Number of rows that name a session. `None` if the response is no list of rows.
fn sessions_in(answer: &Answer) -> Option<usize> {
    #[derive(Deserialize)]
    struct Row {
        #[serde(rename = "Session", default)]
        session: String,
    }
    answer.headers.get(header::CONTENT_TYPE).filter(|kind| *kind == "application/json")?;
    let rows: Vec<Row> = serde_json::from_slice(&answer.body).ok()?;
    Some(rows.iter().filter(|row| !row.session.is_empty()).count())
}

fn name(parameter: &str) -> &str {
    parameter.split_once('=').map_or(parameter, |(name, _)| name)
}

fn joined<'a>(path: &str, parameters: impl Iterator<Item = &'a str>) -> String {
    let mut joined = path.to_owned();
    for (at, parameter) in parameters.enumerate() {
        joined.push(if at == 0 { '?' } else { '&' });
        joined.push_str(parameter);
    }
    joined
}

/// Parses the usual durations of Go. Another one is the server's business, and counts as the default here.
fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(uri: &str) -> Read {
        Read::of(&uri.parse().unwrap(), &HeaderMap::new())
    }

    #[test]
    fn reads_are_equal_if_path_content_and_credential_are() {
        let plain = read("/v1/health/service/web?passing");
        for same in ["/v1/health/service/web?passing&index=7&wait=5s", "/v1/health/service/web?stale&passing"]
        {
            assert_eq!(read(same).question, plain.question, "{same}");
        }
        for other in [
            "/v1/health/service/web",
            "/v1/health/service/web?passing&tag=a",
            "/v1/health/service/web?passing&token=t",
        ] {
            assert_ne!(read(other).question, plain.question, "{other}");
        }
        let header = HeaderMap::from_iter([(
            http::HeaderName::from_static("x-consul-token"),
            HeaderValue::from_static("t"),
        )]);
        let with_header = Read::of(&"/v1/health/service/web?passing".parse().unwrap(), &header);
        let with_parameter = read("/v1/health/service/web?token=t&passing");
        assert_eq!(with_header.question, with_parameter.question);
        assert_eq!(with_parameter.target, "/v1/health/service/web?passing");
    }

    #[test]
    fn only_waiting_reads_that_may_be_old_are_shared() {
        assert!(read("/v1/kv/a?index=3").is_shared());
        assert!(read("/v1/agent/service/web?hash=abc&wait=10s").is_shared());
        for alone in
            ["/v1/kv/a", "/v1/kv/a?index=0", "/v1/kv/a?index=3&consistent", "/v1/session/list?index=3"]
        {
            assert!(!read(alone).is_shared(), "{alone}");
        }
    }

    #[test]
    fn a_response_is_awaited_longer_than_a_server_waits() {
        assert_eq!(read("/v1/kv/a").answered_within(), ANSWER_TIME);
        assert_eq!(read("/v1/kv/a?consistent&dc=dc1").answered_within(), ANSWER_TIME);
        assert!(read("/v1/catalog/services?consistent&dc=west").answered_within() > ANSWER_TIME);
        let minute = Duration::from_mins(1);
        let wait = read("/v1/kv/a?index=1&wait=1m").answered_within();
        assert!(wait > minute + minute / 16 && wait < 2 * minute);
        assert_eq!(read("/v1/kv/a?index=1&wait=300000000000y").wait, Some(WAIT_MAX));
        let endless = read("/v1/kv/a?index=1");
        assert!(endless.answered_within() > WAIT_DEFAULT);
        assert_eq!(endless.target_with(minute), "/v1/kv/a?index=1&wait=60000ms");
    }

    #[test]
    fn keys_and_sessions_are_repeated_only_for_a_stale_read() {
        for (target, body, is_repeated) in [
            ("/v1/kv/a", r#"[{"Key": "a"}]"#, false),
            ("/hex/v1/kv/?recurse", r#"[{"Key": "a"}]"#, false),
            ("/v1/kv/?keys", r#"["a"]"#, false),
            ("/v1/kv/a?max_stale=1m", r#"[{"Key": "a"}]"#, false),
            ("/v1/kv/a?stale", r#"[{"Key": "a", "Session": "5e"}]"#, true),
            ("/v1/kv/a?stale&max_stale=1m", r#"[{"Key": "a"}]"#, true),
            ("/v1/query", r#"[{"Session": ""}]"#, true),
            ("/v1/query", r#"[{"Session": "5e"}]"#, false),
            ("/v1/query/a/execute", r#"{"Nodes": []}"#, true),
        ] {
            let headers = HeaderMap::from_iter([
                (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
                (http::HeaderName::from_static("x-consul-lastcontact"), 0.into()),
            ]);
            let kept = Answer { status: http::StatusCode::OK, headers, body: body.into() };
            assert_eq!(read(target).may_repeat(&kept), is_repeated, "{target} {body}");
        }
    }

    #[test]
    fn old_sessions_tokens_and_secrets_are_not_shown() {
        for never in [
            "/v1/session/list",
            "/v1/acl/token/self",
            "/v1/spine/secret/a",
            "/v1/status/leader",
            "/v1/kv/lock?consistent",
        ] {
            assert!(!read(never).may_be_old, "{never}");
        }
        assert!(read("/v1/catalog/services").may_be_old && read("/v1/agent/services").may_be_old);
    }
}
