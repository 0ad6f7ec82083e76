//! `/v1/acl/binding-rule` and `/v1/acl/binding-rules`.

use spine_model::objects::{BindingRule, Definition};
use spine_registry::objects::{GovernanceKind, shown};

use super::{check_enabled, decode, only_found, read_tables, remove, stored_or_new_id};
use crate::{
    call::{Call, HandlerResult},
    error::Failure,
};

/// Lists the binding rules, with `?authmethod` those of one auth method.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let method = call.params.text("authmethod");
    let rules = found.value.binding_rules().iter().map(|(_, row)| row);
    let rules = rules.filter(|row| method.is_none_or(|method| *row.content.method == *method));
    let rules: Vec<_> = rules.map(|row| shown::binding_rule(row)).collect();
    Ok(call.json(&rules).with_all(found.headers))
}

/// Reads a binding rule by its id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::bad_request("Missing binding rule ID"))?;
    let found = read_tables(&call).await?;
    let rule = found.value.binding_rules().get(&id.to_ascii_lowercase().into());
    let rule = rule.map(|row| shown::binding_rule(row));
    Ok(only_found(&call, rule, &Failure::NoAclRow("binding rule")).with_all(found.headers))
}

/// Creates a binding rule, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    call.objects().check_writer().await?;
    let (rule, ignored) = decode::<BindingRule>(&call, "BindingRule")?;
    let (id, existence) =
        stored_or_new_id(&call, &rule.id, "BindingRule ID in URL and payload do not match")?;
    super::write(&call, Definition::BindingRule(BindingRule { id, ..rule }), existence, ignored).await
}

/// Removes a binding rule. Tokens of earlier logins keep their rights until they expire.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing binding rule ID"))?;
    remove(&call, GovernanceKind::BindingRule, &id.to_ascii_lowercase(), "binding rule").await
}
