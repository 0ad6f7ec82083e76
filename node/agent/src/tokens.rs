//! Tokens that the agent uses. An operator may replace them while it runs, with `PUT /v1/agent/token/KIND`.

use std::{collections::BTreeMap, io};

use http::HeaderValue;
use parking_lot::Mutex;
use serde::Deserialize;

use super::options::{AgentCredential, Settings};

/// Purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TokenKind {
    /// Requests of programs that have no token.
    Default,
    /// The host's node, its lease and its checks.
    Agent,
    /// Definitions in files that have no token.
    Definitions,
}

impl TokenKind {
    /// Parses Consul's name of a kind, or its older one.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "default" | "acl_token" => Some(Self::Default),
            "agent" | "acl_agent_token" => Some(Self::Agent),
            "config_file_service_registration" => Some(Self::Definitions),
            _ => None,
        }
    }
}

/// Tokens of an agent. They are kept in memory only.
#[derive(Default)]
pub(super) struct Tokens {
    /// Credential of the agent from its options.
    configured: AgentCredential,
    by_kind: Mutex<BTreeMap<TokenKind, String>>,
}

/// Body of a request that sets a token.
#[derive(Deserialize)]
struct TokenBody {
    #[serde(alias = "Token")]
    token: String,
}

impl Tokens {
    pub(super) fn new(settings: &Settings) -> Self {
        let default =
            settings.default_token.iter().map(|token| (TokenKind::Default, token.expose().to_owned()));
        Self { configured: settings.credential.clone(), by_kind: Mutex::new(default.collect()) }
    }

    pub(super) fn get(&self, kind: TokenKind) -> Option<String> {
        self.by_kind.lock().get(&kind).filter(|token| !token.is_empty()).cloned()
    }

    /// Token for the agent's own calls. Without one, it uses the default token, as Consul's agent does.
    pub(super) fn of_agent(&self) -> io::Result<Option<String>> {
        match self.get(TokenKind::Agent) {
            Some(token) => Ok(Some(token)),
            None => Ok(self.configured.token()?.or_else(|| self.get(TokenKind::Default))),
        }
    }

    /// Header value by which servers recognize this agent. It is empty if the agent has no token that can be
    /// read and sent.
    pub(super) fn proof(&self) -> HeaderValue {
        let token = self.of_agent().ok().flatten();
        let token = token.and_then(|token| HeaderValue::try_from(token).ok());
        let mut proof = token.unwrap_or(HeaderValue::from_static(""));
        proof.set_sensitive(true);
        proof
    }

    /// Sets a token from the body of a request. An empty token means none. The error doesn't repeat the body.
    pub(super) fn set(&self, kind: TokenKind, body: &[u8]) -> Result<(), &'static str> {
        let body = serde_json::from_slice::<TokenBody>(body).ok();
        let token = body
            .map(|body| body.token.trim().to_owned())
            .filter(|token| HeaderValue::from_str(token).is_ok());
        let token = token.ok_or(r#"Request decode failed: the body must be {"Token": "SECRET"}"#)?;
        self.by_kind.lock().insert(kind, token);
        Ok(())
    }
}
