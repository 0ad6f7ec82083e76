//! Tokens that the agent uses. An operator may replace them while it runs, with `PUT /v1/agent/token/KIND`.

use std::{collections::BTreeMap, fmt, io, sync::Arc};

use http::HeaderValue;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use spine_consul::host::ProgramCredential;
use spine_core::Dialect;
use spine_grant::Contents;
use tokio::sync::watch;
use tonic::metadata::AsciiMetadataValue;

use super::options::{AgentCredential, Settings};

/// Secret of a token or a grant. Its `Debug` output doesn't contain it.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Token(Arc<str>);

/// Hash by which a client's token is recognized without keeping it. Clients without a token have one, too.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct TokenHash(Box<str>);

impl Token {
    /// `None` if it has characters that no header may have.
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let mut value = HeaderValue::from_str(&self.0).ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// Form in which a renewal of the host's lease asks about it.
    pub(super) fn for_renewal(&self) -> ProgramCredential {
        ProgramCredential(self.0.clone())
    }

    /// True if [`header`](Self::header) gives one.
    pub(super) fn fits_header(&self) -> bool {
        self.0.bytes().all(|byte| byte == b'\t' || !byte.is_ascii_control())
    }

    pub(super) fn secret(&self) -> &str {
        &self.0
    }

    /// Token of a client's request.
    pub(super) fn of(uri: &http::Uri, headers: &http::HeaderMap) -> Option<Self> {
        spine_consul::credential_of(uri, headers).map(|credential| Self(credential.into_secret()))
    }

    /// Token of a client's gRPC call.
    pub(super) fn of_call(headers: &http::HeaderMap) -> Option<Self> {
        spine_registry::bearer::credential_of(headers).map(|credential| Self(credential.into_secret()))
    }

    /// Value of `authorization` in a gRPC call.
    pub(super) fn bearer(&self) -> Option<AsciiMetadataValue> {
        let mut value: AsciiMetadataValue = format!("Bearer {}", self.0).parse().ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    /// True for a grant whose restrictions exclude this API.
    pub(super) fn excludes(&self, api: Dialect) -> bool {
        let Ok(grant) = Contents::read(&self.0) else { return false };
        grant.blocks.iter().any(|block| !block.restrictions.caveats.allow_dialect(api))
    }
}

impl From<&str> for Token {
    fn from(secret: &str) -> Self {
        Self(secret.into())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

impl TokenHash {
    pub(super) fn of(token: Option<&Token>) -> Self {
        Self(hex::encode(Sha256::digest(token.map_or("", |token| &token.0))).into())
    }
}

/// Purpose of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TokenKind {
    /// Requests of programs that have no token, and DNS.
    Default,
    /// The host's node, its lease, its checks and removals.
    Agent,
    /// Definitions in files that have no token, and services whose own token has ended.
    Registrations,
}

impl TokenKind {
    /// Parses Consul's name of a kind, or its older one.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "default" | "acl_token" => Some(Self::Default),
            "agent" | "acl_agent_token" => Some(Self::Agent),
            "config_file_service_registration" => Some(Self::Registrations),
            _ => None,
        }
    }
}

/// Tokens of an agent.
#[derive(Default)]
pub(super) struct Tokens {
    /// Credentials from the options.
    configured: BTreeMap<TokenKind, AgentCredential>,
    /// Token of the host's identity, if it has one.
    of_identity: Option<Token>,
    /// Tokens that an operator has set since the start. They are kept in memory only.
    replaced: watch::Sender<BTreeMap<TokenKind, Token>>,
}

/// Body of a request that sets a token.
#[derive(Deserialize)]
struct TokenBody {
    token: String,
}

impl Tokens {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            configured: settings.credentials.clone(),
            of_identity: settings.identity_token.clone(),
            replaced: watch::Sender::default(),
        }
    }

    fn read(&self, kind: TokenKind) -> io::Result<Option<Token>> {
        match self.replaced.borrow().get(&kind) {
            Some(token) if !token.0.is_empty() => return Ok(Some(token.clone())),
            // The agent can't do without its own token, so that one returns to what the options say.
            Some(_) if kind != TokenKind::Agent => return Ok(None),
            Some(_) | None => {}
        }
        let token = self.configured.get(&kind).map(AgentCredential::token).transpose()?;
        Ok(token.filter(|token| !token.0.is_empty()))
    }

    /// `None` also if its file can't be read.
    pub(super) fn get(&self, kind: TokenKind) -> Option<Token> {
        self.read(kind).ok().flatten()
    }

    /// Token for the agent's own calls. Without one, it uses the default token, as Consul's agent does.
    pub(super) fn of_agent(&self) -> io::Result<Option<Token>> {
        Ok(self.read(TokenKind::Agent)?.or_else(|| self.get(TokenKind::Default)))
    }

    /// True if the host has an identity, but the agent uses another token. No renewal helps that one.
    pub(super) fn overrides_identity(&self) -> bool {
        self.of_identity.is_some() && self.of_agent().ok().flatten() != self.of_identity
    }

    /// Header value by which servers recognize this agent. It is empty if the agent has no token that can be
    /// read and sent.
    pub(super) fn proof(&self) -> HeaderValue {
        let token = self.of_agent().ok().flatten();
        token.and_then(|token| token.header()).unwrap_or(HeaderValue::from_static(""))
    }

    /// Sets a token from the body of a request. An empty token means none. The error doesn't repeat the body.
    pub(super) fn set(&self, kind: TokenKind, body: &[u8]) -> Result<(), &'static str> {
        let body = spine_model::Reader::REQUEST.read_json::<TokenBody>(body).ok().map(|(body, _)| body);
        let token = body.map(|body| Token::from(body.token.trim())).filter(|token| token.header().is_some());
        let token = token.ok_or(r#"Request decode failed: the body must be {"Token": "SECRET"}"#)?;
        self.replaced.send_modify(|replaced| _ = replaced.insert(kind, token));
        tracing::warn!(
            ?kind,
            "a token of this agent was replaced until its next start; to keep it, put it into a file"
        );
        Ok(())
    }

    /// Tells the receivers that a token which was refused may serve again.
    pub(super) fn announce(&self) {
        self.replaced.send_modify(|_| ());
    }

    /// Receiver that is marked whenever an operator sets a token, and by [`Self::announce`].
    pub(super) fn subscribe(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.replaced.subscribe()
    }
}
