//! `/v1/acl/binding-rule` and `/v1/acl/binding-rules`.

use std::sync::Arc;

use serde::Serialize;
use spine_core::{
    GovernanceChange,
    access::{BindingKind, BindingRule, Governance, GovernanceRow, PolicyTemplate},
};
use spine_registry::access::IdentityError;

use super::{
    super::{
        call::{Call, HandlerResult},
        error::Failure,
    },
    body::BindingRuleBody,
    change, check_enabled, check_writer, decode, id_to_set, identities, new_id, only_found, read_tables,
    stored,
    template::Variables,
};
use crate::limits::BIND_NAME_BYTES_MAX;

/// Binding rule.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BindingRuleWire<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    description: &'a str,
    auth_method: &'a str,
    selector: &'a str,
    bind_type: &'static str,
    bind_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind_vars: Option<Variables>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> BindingRuleWire<'a> {
    pub(super) fn of(row: &'a GovernanceRow<BindingRule>) -> Self {
        let rule = &row.content;
        Self {
            id: &rule.id,
            description: &rule.description,
            auth_method: &rule.method,
            selector: &rule.selector,
            bind_type: match rule.kind {
                BindingKind::Service => "service",
                BindingKind::Node => "node",
                BindingKind::Role => "role",
                BindingKind::Policy => "policy",
                BindingKind::Template => "templated-policy",
            },
            bind_name: &rule.name,
            bind_vars: Variables::of(&rule.template_variable),
            create_index: row.create_index.0,
            modify_index: row.modify_index.0,
        }
    }
}

/// Lists the binding rules, with `?authmethod` those of one auth method.
pub(crate) async fn list(call: Call) -> HandlerResult {
    let found = read_tables(&call).await?;
    let method = call.params.text("authmethod");
    let rules = found.value.binding_rules().iter().map(|(_, row)| row);
    let rules = rules.filter(|row| method.is_none_or(|method| *row.content.method == *method));
    let rules: Vec<_> = rules.map(|row| BindingRuleWire::of(row)).collect();
    Ok(call.json(&rules).with_all(found.headers))
}

/// Reads a binding rule by its id.
pub(crate) async fn read(call: Call) -> HandlerResult {
    let id = call.name_or(Failure::bad_request("Missing binding rule ID"))?;
    let found = read_tables(&call).await?;
    let rule = found.value.binding_rules().get(&id.to_ascii_lowercase().into());
    let rule = rule.map(|row| BindingRuleWire::of(row));
    Ok(only_found(&call, rule, &Failure::NoAclRow("binding rule")).with_all(found.headers))
}

/// Creates a binding rule, or changes the one that the path names.
pub(crate) async fn write(call: Call) -> HandlerResult {
    check_writer(&call).await?;
    let path = call.name()?;
    let body: BindingRuleBody = decode(&call, "BindingRule")?;
    let id = id_to_set(&path, &body.id, "BindingRule ID in URL and payload do not match")?;
    let is_new = id.is_empty();
    let id: Arc<str> = if is_new { new_id(&call) } else { id }.into();
    check_limits(&call, &body).await?;
    let tables = change(&call, |tables| {
        if !is_new && !tables.binding_rules().contains(&id) {
            return Err(Failure::Acl(format!("cannot find binding rule {id}")));
        }
        set(&call, tables, rule(tables, &id, &body)?)
    });
    let tables = tables.await?.0;
    let row = tables.binding_rules().get(&id);
    stored(&call, row.map(|row| BindingRuleWire::of(row)))
}

/// Converts a body. A stored rule keeps its auth method.
pub(super) fn rule(tables: &Governance, id: &str, body: &BindingRuleBody) -> Result<BindingRule, Failure> {
    let mut rule = BindingRule::default();
    rule.id = id.into();
    rule.kind = kind(&body.bindtype)?;
    rule.method = match tables.binding_rules().get(&rule.id).map(|row| &row.content.method) {
        Some(method) if !body.authmethod.is_empty() && **method != *body.authmethod => {
            let text = "the AuthMethod field of an Binding Rule is immutable";
            return Err(Failure::Acl(text.into()));
        }
        Some(method) => method.clone(),
        None if body.authmethod.is_empty() => {
            return Err(Failure::Acl("Invalid Binding Rule: no AuthMethod is set".into()));
        }
        None => body.authmethod.as_str().into(),
    };
    rule.description = body.description.as_str().into();
    rule.selector = body.selector.as_str().into();
    rule.name = body.bindname.as_str().into();
    rule.template_variable = body.bindvars.name.clone();
    let takes_name = rule.kind == BindingKind::Template
        && PolicyTemplate::parse(&rule.name).is_none_or(PolicyTemplate::needs_name);
    if !takes_name && !rule.template_variable.is_empty() {
        let text = "Invalid Binding Rule: BindVars are only for a templated policy that has variables";
        return Err(Failure::Acl(text.into()));
    }
    Ok(rule)
}

/// Change that stores a rule, if it fits its auth method.
pub(super) fn set(call: &Call, tables: &Governance, rule: BindingRule) -> Result<GovernanceChange, Failure> {
    let missing = || Failure::Acl(format!("cannot find auth method with name {:?}", rule.method));
    let method = tables.auth_methods().get(&rule.method).ok_or_else(missing)?;
    identities(call)?.check_rule(&method.content, &rule)?;
    Ok(GovernanceChange::SetBindingRule(rule))
}

/// Checks the limits for new rules. Stored rules may exceed them.
pub(super) async fn check_limits(call: &Call, body: &BindingRuleBody) -> Result<(), Failure> {
    let invalid = |text| Err(IdentityError::Configuration(text).into());
    for (field, text) in [("BindName", &*body.bindname), ("BindVars.Name", &*body.bindvars.name)] {
        if text.len() > BIND_NAME_BYTES_MAX {
            return invalid(format!(
                "Invalid Binding Rule: {field} is longer than {BIND_NAME_BYTES_MAX} bytes"
            ));
        }
    }
    match call.compile_filter(&body.selector).await?.error() {
        Some(error) => invalid(format!("invalid Binding Rule: Selector is invalid: {error}")),
        None => Ok(()),
    }
}

fn kind(name: &str) -> Result<BindingKind, Failure> {
    Ok(match name {
        "service" => BindingKind::Service,
        "node" => BindingKind::Node,
        "role" => BindingKind::Role,
        "policy" => BindingKind::Policy,
        "templated-policy" => BindingKind::Template,
        _ => {
            return Err(Failure::Acl(format!("Invalid Binding Rule: unknown BindType {name:?}")));
        }
    })
}

/// Removes a binding rule. Tokens of earlier logins keep their rights until they expire.
pub(crate) async fn delete(call: Call) -> HandlerResult {
    check_enabled(&call).await?;
    let id = call.name_or(Failure::bad_request("Missing binding rule ID"))?;
    let id: Arc<str> = id.to_ascii_lowercase().into();
    let removed = change(&call, |_| Ok(GovernanceChange::RemoveBindingRule(id.clone())));
    match removed.await? {
        (_, true) => Ok(call.json(&true)),
        (_, false) => Err(Failure::NothingToDelete("binding rule")),
    }
}
