//! `/v1/acl/token`, `/v1/acl/tokens` and `/v1/acl/bootstrap`.

use std::sync::Arc;

use serde::Deserialize;
use spine_core::{
    GovernanceStatus, GovernanceTables, Index, TokenBySecret, TokenWithLinks,
    access::{self, ANONYMOUS},
};
use spine_model::objects::{Definition, NO_SECRET, Token, is_uuid};
use spine_registry::{
    access::hash_secret,
    objects::{Existence, GovernanceKind, builtin, check_missing_id, shown},
    registry::Consistency,
};

use super::{
    check_enabled, decode, id_to_set, only_found, read_tables, remove,
    wire::{BootstrapWire, ExpandedWire},
};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Body of `acl/bootstrap`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct BootstrapBody {
    bootstrap_secret: String,
}

/// Creates the first management token.
pub(crate) async fn bootstrap(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let body = if call.body.is_empty() { BootstrapBody::default() } else { decode(&call, "Request")?.0 };
    let reset = call.settings().host.bootstrap_reset().map(Index);
    let secret = call.objects().bootstrap(&body.bootstrap_secret, reset).await?;
    if reset.is_some() {
        call.settings().host.bootstrap_was_reset();
    }
    // This server has applied the change.
    let view = call.query_local(&TokenBySecret(hash_secret(&secret))).await?;
    let view = view.ok_or_else(|| Failure::Acl("the row was removed right after the change".into()))?;
    Ok(call.json(&BootstrapWire { secret: &secret, token: shown::token(&view, &secret) }))
}

/// Lists the tokens, with one parameter those of an auth method, or that are linked to a policy, a role or a
/// service.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let now = call.settings().host.wall();
    let policy = call.params.text("policy");
    let role = call.params.text("role");
    let service = call.params.text("servicename");
    let method = call.params.text("authmethod");
    if [policy, role, service, method].iter().flatten().count() > 1 {
        let text = "can only filter by one of policy, role, serviceName, or methodName at a time";
        return Err(Failure::Acl(text.into()));
    }
    let is_listed = |token: &access::Token| {
        let policies = &token.links.policies;
        let services = &token.links.services;
        let has = |ids: &[Arc<str>], id: &str| ids.iter().any(|other| other.eq_ignore_ascii_case(id));
        builtin::is_live(token, now)
            && policy.is_none_or(|id| has(policies, id))
            && role.is_none_or(|id| has(&token.roles, id))
            && service.is_none_or(|name| services.iter().any(|identity| *identity.service == *name))
            && method.is_none_or(|name| token.origin.as_ref().is_some_and(|origin| *origin.method == *name))
    };
    let tokens = builtin::tokens(&found.value).filter(|row| is_listed(&row.content));
    let tokens: Vec<_> = tokens.map(|row| TokenWithLinks::of(&found.value, row)).collect();
    let tokens: Vec<_> = tokens.iter().map(|view| shown::token(view, "")).collect();
    Ok(call.json(&tokens).with_all(found.headers))
}

/// Reads a token by its accessor id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let accessor = call.name_or(Failure::bad_request("Missing token AccessorID"))?;
    let found = read_tables(&call).await?;
    let now = call.settings().host.wall();
    let token = builtin::live_token(&found.value, &accessor, now);
    let view = token.map(|row| TokenWithLinks::of(&found.value, row));
    if view.is_none() {
        check_missing_id("token", &accessor)?;
    }
    let reply = response(&call, view.as_ref()).await?;
    Ok(reply.with_all(found.headers))
}

/// Reads the token of the request. That needs no right.
pub(crate) async fn read_self(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let found = call.query(&TokenBySecret(hash_secret(&credential(&call)))).await?;
    let now = call.settings().host.wall();
    let view = if call.sent_token() == Some(NO_SECRET) { anonymous(&call)? } else { found.value };
    let reply =
        response(&call, view.filter(|view| builtin::is_live(&view.token.content, now)).as_ref()).await?;
    Ok(reply.with_all(found.headers))
}

/// Anonymous token. Everybody holds it, so everybody may read it.
fn anonymous(call: &Call) -> Result<Option<TokenWithLinks>, Failure> {
    let tables = call.unrestricted_view().ask(&GovernanceTables)?.value;
    Ok(builtin::token(&tables, ANONYMOUS).map(|row| TokenWithLinks::of(&tables, row)))
}

/// Response with a token, with `?expanded` also with the policies and roles that it refers to.
async fn response(call: &Call, view: Option<&TokenWithLinks>) -> HandlerResult {
    let missing = Failure::NoSuchToken;
    // The secret of the server's default token stays hidden from those who use it.
    let wire = |view| shown::token(view, call.sent_token().unwrap_or_default());
    if !call.params.has("expanded") {
        return Ok(only_found(call, view.map(wire), &missing));
    }
    let settings = call.query_local(&GovernanceStatus).await?.settings;
    let policies = view.map_or_default(builtin::all_policies);
    let expanded = view.map(|view| ExpandedWire {
        policies: policies.iter().map(|row| shown::policy(row)).collect(),
        roles: view.roles.iter().map(|row| shown::role(row, |id| builtin::policy_of(view, id))).collect(),
        namespace_policies: None,
        namespace_roles: None,
        default_policy: if settings.tokens_allow_by_default { "allow" } else { "deny" },
        down_policy: "deny",
        agent: call.settings().node.as_str(),
        token: wire(view),
    });
    Ok(only_found(call, expanded, &missing))
}

/// Creates a token, or a copy of the one that the path names, or changes that one.
pub(crate) async fn write(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let path = call.name()?;
    let (token, ignored) = decode::<Token>(&call, "Token")?;
    if let Some(original) = path.strip_suffix("/clone") {
        let copy = call.objects().copy_token(original, &token.description).await?;
        return Ok(call.json(&copy).with_ignored(&ignored));
    }
    if path.is_empty() {
        return super::write(&call, Definition::Token(token), Existence::New, ignored).await;
    }
    let accessor_id =
        id_to_set(&path, &token.accessor_id, "Token Accessor ID in URL and payload do not match")?;
    super::write(&call, Definition::Token(Token { accessor_id, ..token }), Existence::Stored, ignored).await
}

/// Removes a token.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let accessor = call.name_or(Failure::bad_request("Missing token AccessorID"))?;
    if !is_uuid(&accessor) {
        let text = "Accessor ID is missing or an invalid UUID";
        return Err(Failure::Acl(text.into()));
    }
    remove(&call, GovernanceKind::Token, &accessor.to_ascii_lowercase(), "token").await
}

/// Secret that the request presents. Empty if it has none.
fn credential(call: &Call) -> Arc<str> {
    let credential = call.context(Consistency::Stale).credential;
    credential.map_or_default(spine_registry::registry::Credential::into_secret)
}
