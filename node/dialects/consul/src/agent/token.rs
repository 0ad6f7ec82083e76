//! `/v1/agent/token/`: tokens that an operator gives this server. They are kept in memory only.

use http::{HeaderValue, StatusCode};
use serde::Deserialize;
use spine_model::objects::NO_SECRET;
use spine_registry::registry::Credential;

use crate::{
    HOST, PROBE, acl, body,
    call::{Call, HandlerResult},
    error::Failure,
    reply::Reply,
    unsupported,
};

/// Tokens that an operator has given a server since its start.
#[derive(Clone, Debug, Default)]
pub struct ServerTokens {
    /// Token for requests to Consul's API that have none. Also for DNS and definitions, if those have none.
    pub default: Option<Credential>,
    /// Token for DNS.
    pub dns: Option<Credential>,
    /// Token for definitions in files that have none.
    pub registration: Option<Credential>,
}

#[derive(Deserialize)]
struct TokenBody {
    token: String,
}

/// Sets the token that the path names. An empty one means none.
pub(crate) async fn set(call: Call) -> HandlerResult {
    acl::check_enabled(&call).await?;
    call.require_agent_write()?;
    // The error doesn't repeat the body, which may hold a secret.
    let wrong = || Failure::Decode(r#"the body must be {"Token": "SECRET"}"#.into());
    let TokenBody { token } = body::decode(&call).map_err(|_| wrong())?;
    let token = token.trim();
    HeaderValue::from_str(token).map_err(|_| wrong())?;
    let token = (!matches!(token, "" | NO_SECRET)).then(|| Credential::Secret(token.into()));
    let (kind, is_set) = (call.name()?, token.is_some());
    let mut tokens = call.dialect.tokens.write();
    match kind.as_str() {
        "default" | "acl_token" => tokens.default = token,
        "dns" => tokens.dns = token,
        "config_file_service_registration" => tokens.registration = token,
        // A server needs no token for its own node, and replicates nothing from other data centres.
        "agent" | "acl_agent_token" | "replication" | "acl_replication_token" => {
            return Ok(Reply::empty(StatusCode::OK));
        }
        "agent_recovery" | "agent_master" | "acl_agent_master_token" => {
            return Err(unsupported::error("a recovery token, which the cluster doesn't know"));
        }
        _ => return Err(Failure::NoTokenKind(kind)),
    }
    // Under the lock, so that the process gets the changes in their order.
    call.settings().host.use_tokens(&tokens);
    drop(tokens);
    tracing::info!(kind, "a token of this server was replaced, until its next start");
    if is_set && matches!(kind.as_str(), "default" | "acl_token") {
        tracing::warn!(
            "everybody who reaches this server's Consul API now has the rights of its default token"
        );
    }
    Ok(Reply::empty(StatusCode::OK))
}

impl Call {
    /// Token for a request that has none. The clients of a host agent have that agent's. A health check gets
    /// none, because the author of any service can aim one at this server.
    pub(crate) fn default_token(&self) -> Option<Credential> {
        let token = self.dialect.tokens.read().default.clone();
        token.filter(|_| !self.headers.contains_key(HOST) && !self.headers.contains_key(PROBE))
    }
}
