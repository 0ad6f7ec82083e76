//! `/v1/acl/auth-method` and `/v1/acl/auth-methods`.

use std::sync::Arc;

use serde::Serialize;
use serde_json::{Map, Value};
use spine_core::{
    GovernanceChange, Ttl,
    access::{AuthMethod, AuthMethodKind, Governance, GovernanceRow},
};
use spine_registry::access::IdentityError;

use super::{
    super::{
        call::{Call, HandlerResult},
        duration::GoDuration,
        error::Failure,
        unsupported,
    },
    body::AuthMethodBody,
    change, check_enabled, check_writer, decode, identities, only_found, read_tables, stored,
};

/// Auth method.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AuthMethodWire<'a> {
    name: &'a str,
    #[serde(rename = "Type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    display_name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    description: &'a str,
    #[serde(rename = "MaxTokenTTL", skip_serializing_if = "Option::is_none")]
    max_token_ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_locality: Option<&'static str>,
    /// Missing in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Value>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> AuthMethodWire<'a> {
    pub(super) fn of(row: &'a GovernanceRow<AuthMethod>) -> Self {
        let method = &row.content;
        Self {
            name: &method.name,
            kind: match method.kind {
                AuthMethodKind::Jwt => "jwt",
                AuthMethodKind::Kubernetes => "kubernetes",
            },
            display_name: &method.display_name,
            description: &method.description,
            max_token_ttl: (method.token_ttl > Ttl(0))
                .then(|| GoDuration::from(method.token_ttl).to_string()),
            token_locality: method.is_global.then_some("global"),
            config: serde_json::from_str(&method.config).ok(),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }

    /// Auth method in a list, without its configuration.
    fn listed(row: &'a GovernanceRow<AuthMethod>) -> Self {
        Self { config: None, ..Self::of(row) }
    }
}

/// Lists the auth methods.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let methods = found.value.auth_methods().iter();
    let methods: Vec<_> = methods.map(|(_, row)| AuthMethodWire::listed(row)).collect();
    Ok(call.json(&methods).with_all(found.headers))
}

/// Reads an auth method by its name.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing auth method name"))?;
    let found = read_tables(&call).await?;
    let method = found.value.auth_methods().get(&name.as_str().into());
    let method = method.map(|row| AuthMethodWire::of(row));
    Ok(only_found(&call, method, &Failure::NoAclRow("auth method")).with_all(found.headers))
}

/// Creates or changes an auth method.
pub(crate) async fn write(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let path = call.name()?;
    let mut body: AuthMethodBody = decode(&call, "AuthMethod")?;
    if body.name.is_empty() {
        body.name.clone_from(&path);
    } else if !path.is_empty() && body.name != path {
        let text = "AuthMethod Name in URL and payload do not match";
        return Err(Failure::bad_request(text));
    }
    let method = checked(&call, body)?;
    let tables = change(&call, |tables| set(tables, method.clone())).await?.0;
    let row = tables.auth_methods().get(&method.name);
    stored(&call, row.map(|row| AuthMethodWire::of(row)))
}

/// Converts a body, and checks its configuration.
pub(super) fn checked(call: &Call, body: AuthMethodBody) -> Result<AuthMethod, Failure> {
    let method = method(call, body)?;
    identities(call)?.check_method(&method).map_err(|error| match error {
        IdentityError::Configuration(text) => Failure::Acl(format!("Invalid Auth Method: {text}")),
        other => other.into(),
    })?;
    Ok(method)
}

/// Change that stores an auth method, unless it has another type now.
pub(super) fn set(tables: &Governance, method: AuthMethod) -> Result<GovernanceChange, Failure> {
    let before = tables.auth_methods().get(&method.name);
    if before.is_some_and(|row| row.content.kind != method.kind) {
        let text = "Changing an auth method's type is not permitted";
        return Err(Failure::Acl(text.into()));
    }
    Ok(GovernanceChange::SetAuthMethod(method))
}

fn method(call: &Call, body: AuthMethodBody) -> Result<AuthMethod, Failure> {
    let invalid = |text: &str| Failure::Acl(format!("Invalid Auth Method: {text}"));
    let is_valid = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
    if body.name.is_empty() || body.name.len() > 128 || !body.name.bytes().all(is_valid) {
        return Err(invalid("invalid Name. Only alphanumeric characters, '-' and '_' are allowed"));
    }
    let mut method = AuthMethod::default();
    method.kind = match body.kind.as_str() {
        "jwt" => AuthMethodKind::Jwt,
        "kubernetes" => AuthMethodKind::Kubernetes,
        "oidc" | "aws-iam" => {
            return Err(unsupported::error(format!("auth methods of the type {:?}", body.kind)));
        }
        _ => return Err(invalid("Type should be one of: [jwt kubernetes]")),
    };
    method.is_global = match body.tokenlocality.as_str() {
        "" | "local" => false,
        "global" => true,
        other => {
            return Err(invalid(&format!(
                "TokenLocality {other:?}: it should be one of 'local' or 'global'"
            )));
        }
    };
    if body.maxtokenttl < GoDuration(0) {
        return Err(invalid(&format!("MaxTokenTTL {} cannot be less than 0", body.maxtokenttl)));
    }
    method.token_ttl = body.maxtokenttl.ttl().unwrap_or_default();
    method.name = body.name.into();
    method.display_name = body.displayname.into();
    method.description = body.description.into();
    method.config = config(&call.body).to_string().into();
    Ok(method)
}

/// Configuration as the client sent it. Its maps have keys that mustn't be changed as the names of fields
/// are.
fn config(body: &[u8]) -> Value {
    let fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let mut fields = fields.into_iter();
    let config = fields.find(|(name, value)| name.eq_ignore_ascii_case("config") && value.is_object());
    config.map_or_else(|| Map::new().into(), |(_, config)| config)
}

/// Removes an auth method, with its binding rules and the tokens of its logins.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let name = call.name_or(Failure::bad_request("Missing auth method name"))?;
    let name: Arc<str> = name.into();
    let removed = change(&call, |_| Ok(GovernanceChange::RemoveAuthMethod(name.clone())));
    match removed.await? {
        (_, true) => Ok(call.json(&true)),
        (_, false) => Err(Failure::NothingToDelete("auth method")),
    }
}
