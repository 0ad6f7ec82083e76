//! `/v1/acl/auth-method` and `/v1/acl/auth-methods`.

use spine_model::objects::{AuthMethod, Definition};
use spine_registry::objects::{Existence, GovernanceKind, shown};

use super::{check_enabled, decode, only_found, read_tables, remove};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Lists the auth methods, without their configurations.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let methods = found.value.auth_methods().iter();
    let methods: Vec<_> = methods
        .map(|(_, row)| shown::auth_method(row).map(|method| AuthMethod { config: None, ..method }))
        .collect();
    Ok(call.json(&methods).with_all(found.headers))
}

/// Reads an auth method by its name.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let name = call.name_or(Failure::bad_request("Missing auth method name"))?;
    let found = read_tables(&call).await?;
    let method = found.value.auth_methods().get(&name.as_str().into());
    let method = method.map(|row| shown::auth_method(row));
    Ok(only_found(&call, method, &Failure::NoAclRow("auth method")).with_all(found.headers))
}

/// Creates or changes an auth method.
pub(crate) async fn write(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let path = call.name()?;
    let (mut body, ignored) = decode::<AuthMethod>(&call, "AuthMethod")?;
    if body.name.is_empty() {
        body.name.clone_from(&path);
    } else if !path.is_empty() && body.name != path {
        let text = "AuthMethod Name in URL and payload do not match";
        return Err(Failure::bad_request(text));
    }
    super::write(&call, Definition::AuthMethod(body), Existence::New, ignored).await
}

/// Removes an auth method, with its binding rules and the tokens of its logins.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let name = call.name_or(Failure::bad_request("Missing auth method name"))?;
    remove(&call, GovernanceKind::AuthMethod, &name, "auth method").await
}
