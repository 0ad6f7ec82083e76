//! Responses of servers, and their meaning for the agent.

use std::fmt;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use spine_consul::host::{ERROR_CODE, ErrorCode, NO_COPY, NO_DATACENTER, RIGHTS, Statement};

use super::X_SPINE_OUTCOME;

/// Complete response of a server.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Meaning of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// The server has found no leader. Nothing was written.
    NoLeader,
    /// The server can't take the request now, mostly for too much work.
    Busy,
    /// The cluster has no room for more. Other requests may succeed.
    Full,
    /// The request is for a cluster of which the servers have no copy, or no longer.
    NoCopy,
    /// Any other failure that may pass. A write may have been applied.
    Unavailable,
    /// The credential is unknown, revoked or expired.
    CredentialEnded,
    /// The credential lacks a right.
    Forbidden,
    /// There is no such row, or no such route.
    NotFound,
    Unsupported,
    /// The request is wrong.
    Invalid,
}

impl Verdict {
    /// True if the same request may succeed later.
    pub(crate) fn is_transient(self) -> bool {
        matches!(self, Self::NoLeader | Self::Busy | Self::Full | Self::NoCopy | Self::Unavailable)
    }
}

impl Answer {
    pub(crate) fn verdict(&self) -> Verdict {
        let by_status = match self.status {
            status if status.is_success() => return Verdict::Accepted,
            StatusCode::NOT_FOUND => return Verdict::NotFound,
            StatusCode::NOT_IMPLEMENTED => return Verdict::Unsupported,
            StatusCode::FORBIDDEN if self.statement().is_some_and(|it| it.has_ended) => {
                Verdict::CredentialEnded
            }
            StatusCode::FORBIDDEN => Verdict::Forbidden,
            StatusCode::TOO_MANY_REQUESTS => Verdict::Busy,
            status if status.is_server_error() => Verdict::Unavailable,
            _ => Verdict::Invalid,
        };
        match (by_status, self.error_code()) {
            (Verdict::Busy, Some(error)) if error.code != "overloaded" => Verdict::Full,
            (Verdict::Unavailable, Some(error)) if error.code == "no_leader" => Verdict::NoLeader,
            (Verdict::Busy | Verdict::Unavailable | Verdict::Invalid, Some(_)) => by_status,
            _ => self.verdict_by_text().unwrap_or(by_status),
        }
    }

    /// The only place that reads a server's sentences. Failures that only Consul's API has come without a code.
    /// Consul's clients depend on the same texts, so they don't change.
    fn verdict_by_text(&self) -> Option<Verdict> {
        let texts = [
            (StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader", Verdict::NoLeader),
            (StatusCode::INTERNAL_SERVER_ERROR, NO_DATACENTER, Verdict::NoCopy),
            (StatusCode::INTERNAL_SERVER_ERROR, NO_COPY, Verdict::NoCopy),
            (StatusCode::FORBIDDEN, "ACL not found", Verdict::CredentialEnded),
            // The server hasn't got the whole request in time, because it or this host has stalled.
            (StatusCode::BAD_REQUEST, "Request body could not be read", Verdict::Unavailable),
        ];
        let is_said = |status, text: &str| self.status == status && self.body.starts_with(text.as_bytes());
        texts.into_iter().find(|(status, text, _)| is_said(*status, text)).map(|(.., verdict)| verdict)
    }

    pub(crate) fn has_no_leader(&self) -> bool {
        self.verdict() == Verdict::NoLeader
    }

    /// True if this response to a request for `target` shows that the request's credential is no longer valid.
    pub(crate) fn says_credential_ended(&self, target: &str) -> bool {
        let path = target.split('?').next();
        match self.verdict() {
            Verdict::Accepted => path == Some("/v1/acl/logout"),
            // A login gets the same text for an unknown auth method.
            Verdict::CredentialEnded => {
                path != Some("/v1/acl/login") || self.statement().is_some_and(|it| it.has_ended)
            }
            _ => false,
        }
    }

    /// Code of the error, if the server has sent one.
    pub(crate) fn error_code(&self) -> Option<ErrorCode> {
        serde_json::from_slice(self.headers.get(ERROR_CODE)?.as_bytes()).ok()
    }

    /// Statement of the server about the request's credential.
    pub(crate) fn statement(&self) -> Option<Statement> {
        serde_json::from_slice(self.headers.get(RIGHTS)?.as_bytes()).ok()
    }

    /// Outcome of a write that another server may have applied before this one answered. A failure here says
    /// nothing about that attempt.
    pub(super) fn of_repetition(mut self, earlier: &FailureCause) -> Result<Self, NoAnswer> {
        if self.verdict().is_transient() {
            return Err(NoAnswer::Unknown(format!("{earlier}; then {}", self.status).into()));
        }
        if !self.status.is_success() {
            self.headers.insert(X_SPINE_OUTCOME, HeaderValue::from_static("unknown"));
        }
        Ok(self)
    }

    /// True if something other than a server has answered a call of the agent.
    pub(crate) fn is_web_page(&self) -> bool {
        self.body.trim_ascii_start().starts_with(b"<")
    }

    /// Body of a refusal, for a message.
    pub(crate) fn text(&self) -> String {
        if self.is_web_page() {
            return format!(
                "{} with a web page, which no server of Spine sends; check --join and any proxy",
                self.status
            );
        }
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }
}

/// Reason why there is no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoAnswer {
    /// No server has received the request.
    #[error("No known Consul servers: {0}")]
    Unreachable(FailureCause),
    /// A server may have received the request, and may have executed it.
    #[error("outcome unknown: {0}")]
    Unknown(FailureCause),
    /// A server has received this read and given no response, and the others weren't asked.
    #[error(
        "a server gave no response to this read, which may be too large for its memory, so the agent has asked \
         no other server; check the servers, and try again or read a smaller part: {0}"
    )]
    Withheld(FailureCause),
}

/// Failure of the way to one or several servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureCause {
    pub(crate) text: String,
    /// True if a server has refused the agent's certificate, or the agent that of a server.
    pub(crate) concerns_certificate: bool,
}

impl NoAnswer {
    pub(crate) fn cause(&self) -> &FailureCause {
        let (Self::Unknown(cause) | Self::Unreachable(cause) | Self::Withheld(cause)) = self;
        cause
    }
}

impl FailureCause {
    /// Appends the failure of a further server.
    pub(super) fn add(&mut self, other: &Self) {
        self.text.push_str(if self.text.is_empty() { "" } else { "; " });
        self.text.push_str(&other.text);
        self.concerns_certificate |= other.concerns_certificate;
    }
}

impl From<String> for FailureCause {
    fn from(text: String) -> Self {
        Self { text, concerns_certificate: false }
    }
}

impl From<&str> for FailureCause {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(status: u16, text: &'static str, code: Option<&str>) -> Verdict {
        let header = code.map(|code| {
            let error = ErrorCode { code: code.into(), grpc_status: 8, remedy: String::new(), retry: false };
            (ERROR_CODE, serde_json::to_string(&error).unwrap().parse().unwrap())
        });
        let status = StatusCode::from_u16(status).unwrap();
        Answer { status, headers: header.into_iter().collect(), body: text.into() }.verdict()
    }

    #[test]
    fn the_code_of_an_error_decides_whatever_its_text_is() {
        assert_eq!(verdict(429, "too many", Some("overloaded")), Verdict::Busy);
        assert_eq!(verdict(429, "too many", Some("quota_exceeded")), Verdict::Full);
        assert_eq!(verdict(500, "in other words", Some("no_leader")), Verdict::NoLeader);
        assert_eq!(verdict(500, "No cluster leader", Some("outcome_unknown")), Verdict::Unavailable);
    }

    #[test]
    fn a_web_page_is_named_and_not_repeated() {
        let body = "\n<!DOCTYPE HTML>".into();
        let text = Answer { status: StatusCode::NOT_FOUND, headers: HeaderMap::new(), body }.text();
        assert!(text.starts_with("404 Not Found with a web page") && !text.contains('<'), "{text}");
    }

    #[test]
    fn without_a_code_the_status_and_the_text_decide() {
        for (status, text, expected) in [
            (429, "quota exceeded", Verdict::Busy),
            (500, "No cluster leader", Verdict::NoLeader),
            (502, "No cluster leader", Verdict::Unavailable),
            (500, NO_COPY, Verdict::NoCopy),
            (403, "ACL not found", Verdict::CredentialEnded),
            (403, "Permission denied", Verdict::Forbidden),
            (400, "Request body could not be read: it took too long", Verdict::Unavailable),
            (400, "Missing key name", Verdict::Invalid),
            (200, "No cluster leader", Verdict::Accepted),
        ] {
            assert_eq!(verdict(status, text, None), expected, "{status} {text}");
        }
    }
}
