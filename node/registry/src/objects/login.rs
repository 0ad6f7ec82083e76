//! Rules for writing auth methods and binding rules.

use std::fmt::Display;

use serde_json::{Map, Value};
use spine_core::{
    GovernanceChange,
    access::{AuthMethod, AuthMethodKind, BindingKind, BindingRule, Governance, PolicyTemplate},
};
use spine_model::{duration::GoDuration, limits::BIND_NAME_BYTES_MAX, objects as model};

use super::{ObjectError, ObjectStore};
use crate::{
    access::{ExternalIdentities, IdentityError},
    login::{NOTATION, selects_everybody, unrequired_claim},
};

/// Verifier of credentials of other systems, or the error of a server without one.
type Verifier<'a> = Result<&'a dyn ExternalIdentities, ObjectError>;

impl ObjectStore<'_> {
    pub(super) fn identities(&self) -> Verifier<'_> {
        let identities = self.registry.access().identities();
        Ok(&**identities.ok_or_else(|| ObjectError::unsupported("login at this server"))?)
    }
}

/// Converts a definition, and checks its configuration.
pub(super) fn method(identities: Verifier<'_>, given: model::AuthMethod) -> Result<AuthMethod, ObjectError> {
    let method = converted(given)?;
    identities?.check_method(&method).map_err(|error| match error {
        IdentityError::Configuration(text) => ObjectError::Invalid(format!("Invalid Auth Method: {text}")),
        other => other.into(),
    })?;
    Ok(method)
}

/// Change that stores an auth method, unless it has another type now.
pub(super) fn set_method(tables: &Governance, method: AuthMethod) -> Result<GovernanceChange, ObjectError> {
    let before = tables.auth_methods().get(&method.name);
    if before.is_some_and(|row| row.content.kind != method.kind) {
        let text = "Changing an auth method's type is not permitted";
        return Err(ObjectError::Invalid(text.into()));
    }
    Ok(GovernanceChange::SetAuthMethod(method))
}

fn converted(given: model::AuthMethod) -> Result<AuthMethod, ObjectError> {
    let invalid = |text: &str| ObjectError::Invalid(format!("Invalid Auth Method: {text}"));
    let is_valid = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_');
    if given.name.is_empty() || given.name.len() > 128 || !given.name.bytes().all(is_valid) {
        return Err(invalid("invalid Name. Only alphanumeric characters, '-' and '_' are allowed"));
    }
    let mut method = AuthMethod::default();
    method.kind = match given.kind.as_str() {
        "jwt" => AuthMethodKind::Jwt,
        "kubernetes" => AuthMethodKind::Kubernetes,
        "oidc" => AuthMethodKind::Oidc,
        "aws-iam" => {
            return Err(ObjectError::unsupported(&format!("auth methods of the type {:?}", given.kind)));
        }
        _ => return Err(invalid("Type should be one of: [jwt kubernetes oidc]")),
    };
    method.is_global = match given.token_locality.as_str() {
        "" | "local" => false,
        "global" => true,
        other => {
            return Err(invalid(&format!(
                "TokenLocality {other:?}: it should be one of 'local' or 'global'"
            )));
        }
    };
    if given.max_token_ttl < GoDuration(0) {
        return Err(invalid(&format!("MaxTokenTTL {} cannot be less than 0", given.max_token_ttl)));
    }
    method.token_ttl = given.max_token_ttl.ttl().unwrap_or_default();
    method.name = given.name.into();
    method.display_name = given.display_name.into();
    method.description = given.description.into();
    method.config =
        given.config.filter(Value::is_object).unwrap_or_else(|| Map::new().into()).to_string().into();
    Ok(method)
}

/// Converts a definition. A stored rule keeps its auth method.
pub(super) fn rule(
    tables: &Governance,
    id: &str,
    given: &model::BindingRule,
) -> Result<BindingRule, ObjectError> {
    let mut rule = BindingRule::default();
    rule.id = id.into();
    let unknown =
        || ObjectError::Invalid(format!("Invalid Binding Rule: unknown BindType {:?}", given.bind_type));
    rule.kind = given.kind().ok_or_else(unknown)?;
    rule.method = match tables.binding_rules().get(&rule.id).map(|row| &row.content.method) {
        Some(method) if !given.auth_method.is_empty() && **method != *given.auth_method => {
            let text = "the AuthMethod field of an Binding Rule is immutable";
            return Err(ObjectError::Invalid(text.into()));
        }
        Some(method) => method.clone(),
        None if given.auth_method.is_empty() => {
            return Err(ObjectError::Invalid("Invalid Binding Rule: no AuthMethod is set".into()));
        }
        None => given.auth_method.as_str().into(),
    };
    rule.description = given.description.as_str().into();
    rule.selector = given.selector.as_str().into();
    rule.name = given.bind_name.as_str().into();
    rule.template_variable = given.bind_vars.name.as_str().into();
    let takes_name = rule.kind == BindingKind::Template
        && PolicyTemplate::parse(&rule.name).is_none_or(PolicyTemplate::needs_name);
    if !takes_name && !rule.template_variable.is_empty() {
        let text = "Invalid Binding Rule: BindVars are only for a templated policy that has variables";
        return Err(ObjectError::Invalid(text.into()));
    }
    Ok(rule)
}

/// Change that stores a rule, if it fits its auth method.
pub(super) fn set_rule(
    identities: Verifier<'_>,
    tables: &Governance,
    rule: BindingRule,
) -> Result<GovernanceChange, ObjectError> {
    let missing = || ObjectError::Invalid(format!("cannot find auth method with name {:?}", rule.method));
    let method = tables.auth_methods().get(&rule.method).ok_or_else(missing)?;
    identities?.check_rule(&method.content, &rule)?;
    // A stored rule keeps working, and may be written again.
    let stored = tables.binding_rules().get(&rule.id).map(|row| &row.content);
    let is_new = stored.is_none_or(|stored| stored.selector != rule.selector);
    if let Some(problem) = is_new.then(|| selects_everybody(tables, &rule)).flatten() {
        return Err(invalid_selector(format!(
            "{problem}; correct the name, or leave the selector out to admit everybody"
        )));
    }
    // Another name may no longer require the claim.
    let is_kept = !is_new && stored.is_some_and(|stored| unrequired_claim(tables, stored).is_some());
    if let Some(claim) = unrequired_claim(tables, &rule).filter(|_| !is_kept) {
        return Err(invalid_selector(format!(
            "it also selects a JWT that lacks {claim}; add `and {claim} is not empty`, or admit such a JWT by \
             `or {claim} is empty`"
        )));
    }
    Ok(GovernanceChange::SetBindingRule(rule))
}

/// Checks the limits for new rules. Stored rules may exceed them.
pub(super) fn check_lengths(given: &model::BindingRule) -> Result<(), ObjectError> {
    let invalid = |text| Err(ObjectError::Invalid(text));
    for (field, text) in [("BindName", &*given.bind_name), ("BindVars.Name", &*given.bind_vars.name)] {
        if text.len() > BIND_NAME_BYTES_MAX {
            return invalid(format!(
                "Invalid Binding Rule: {field} is longer than {BIND_NAME_BYTES_MAX} bytes"
            ));
        }
    }
    Ok(())
}

/// Checks that the selector of a rule suits some type of auth method. Its own method isn't known yet.
pub(super) fn check_selector_for_any_method(rule: &BindingRule) -> Result<(), ObjectError> {
    let compile = |kind| (NOTATION.selector)(&rule.selector, kind).map(drop);
    if rule.selector.is_empty() || compile(AuthMethodKind::Kubernetes).is_ok() {
        return Ok(());
    }
    compile(AuthMethodKind::Jwt).map_err(invalid_selector)
}

pub(super) fn invalid_selector(error: impl Display) -> ObjectError {
    ObjectError::Invalid(format!("invalid Binding Rule: Selector is invalid: {error}"))
}
