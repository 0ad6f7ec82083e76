//! Binding rules: the rights that the holder of a verified credential gets.

use std::{collections::HashMap, sync::Arc};

use sha2::{Digest, Sha256};
use spine_core::{
    access::{
        AuthMethodKind, BUILTIN_POLICIES, BindingKind, BindingRule, BoundIdentity, Governance, NodeIdentity,
        PolicyLinks, PolicyTemplate, ServiceIdentity, TemplatedPolicy, TokenOrigin,
    },
    codec,
};
use spine_model::filter::{Filter, JWT_IDENTITY};

use super::{ClaimField, Identity, Notation, method::MethodConfig};
use crate::access::IdentityError;

/// Applies the binding rules of an auth method.
///
/// # Errors
/// No rule gives a right, or a name that follows from the credential is invalid.
pub(super) fn bind(
    governance: &Governance,
    method: &Arc<str>,
    identity: &Identity,
    datacenter: &str,
    notation: Notation,
) -> Result<BoundIdentity, IdentityError> {
    let row = governance.auth_methods().get(method);
    let row = row.ok_or_else(|| IdentityError::NoMethod(method.clone()))?;
    let rules = governance.binding_rules().iter().map(|(_, row)| &row.content);
    let kind = row.content.kind;
    let mut links = PolicyLinks::default();
    let mut roles = Vec::new();
    for rule in rules.filter(|rule| rule.method == *method && selects(rule, identity, kind, notation)) {
        let Some(name) = name(rule, &identity.variables)? else {
            continue;
        };
        match rule.kind {
            BindingKind::Service => {
                add(&mut links.services, ServiceIdentity { service: name.into(), datacenters: Vec::new() });
            }
            BindingKind::Node => {
                add(&mut links.nodes, NodeIdentity { node: name.into(), datacenter: datacenter.into() });
            }
            // As in Consul, a rule for a missing role or policy gives nothing.
            BindingKind::Role => {
                let mut rows = governance.roles().iter();
                if let Some((id, _)) = rows.find(|(_, row)| *row.content.name == *name) {
                    add(&mut roles, id.clone());
                }
            }
            BindingKind::Policy => {
                if let Some(id) = policy(governance, &name) {
                    add(&mut links.policies, id);
                }
            }
            BindingKind::Template => {
                let template = template(rule)?;
                let policy = TemplatedPolicy { template, name: name.into(), datacenters: Vec::new() };
                add(&mut links.templates, policy);
            }
        }
    }
    if links.is_empty() && roles.is_empty() {
        return Err(IdentityError::NoRight(method.clone()));
    }
    let origin = TokenOrigin {
        method: method.clone(),
        method_since: row.create_index,
        subject: identity.subject.clone(),
    };
    Ok(BoundIdentity {
        accessor: accessor(&origin, &links, &roles),
        origin,
        links,
        roles,
        not_before: identity.not_before,
        expires: identity.expires,
    })
}

/// Checks a binding rule of an auth method.
///
/// # Errors
/// The selector can't be parsed, or the name can't be valid.
pub(super) fn check(
    config: &MethodConfig,
    rule: &BindingRule,
    notation: Notation,
) -> Result<(), IdentityError> {
    let of_jwt = |config: &super::method::JwtConfig| {
        (AuthMethodKind::Jwt, config.claim_mappings.values().map(|name| format!("value.{name}")).collect())
    };
    let (kind, variables): (_, Vec<String>) = match config {
        MethodConfig::Jwt(config) => of_jwt(config),
        MethodConfig::Oidc(config) => of_jwt(&config.jwt),
        MethodConfig::Kubernetes(_) => {
            let names = ["namespace", "name", "uid"];
            (AuthMethodKind::Kubernetes, names.map(|name| format!("serviceaccount.{name}")).into())
        }
    };
    if !rule.selector.is_empty() {
        let invalid = |error| {
            IdentityError::Configuration(format!("invalid Binding Rule: Selector is invalid: {error}"))
        };
        (notation.selector)(&rule.selector, kind).map_err(invalid).map(drop)?;
    }
    if rule.name.is_empty() {
        return Err(IdentityError::Configuration("Invalid Binding Rule: no BindName is set".into()));
    }
    let sample = variables.into_iter().map(|name| (name, Some("fake".to_owned()))).collect();
    name(rule, &sample).map(drop)
}

/// Says so if the role or the policy of a rule doesn't exist. A name with values of the credential can't be checked.
pub(super) fn missing_link(governance: &Governance, rule: &BindingRule) -> Option<String> {
    let (kind, exists) = match rule.kind {
        BindingKind::Role => {
            ("role", governance.roles().iter().any(|(_, row)| row.content.name == rule.name))
        }
        BindingKind::Policy => ("policy", policy(governance, &rule.name).is_some()),
        BindingKind::Service | BindingKind::Node | BindingKind::Template => return None,
    };
    (!exists && !rule.name.contains("${")).then(|| format!("there is no {kind} {}", rule.name))
}

/// True if a rule applies to the holder. An invalid selector selects nobody.
pub(super) fn selects(
    rule: &BindingRule,
    identity: &Identity,
    kind: AuthMethodKind,
    notation: Notation,
) -> bool {
    if uses_unverified_address(rule, identity) {
        return false;
    }
    rule.selector.is_empty()
        || (notation.selector)(&rule.selector, kind).is_ok_and(|selects| selects(&identity.fields))
}

/// True if the selector or the name of a rule uses an email address that isn't verified. Such an address can't
/// count as a missing claim, because `value.email != "intern@example.com"` selects a holder without one.
pub(super) fn uses_unverified_address(rule: &BindingRule, identity: &Identity) -> bool {
    identity.unverified.iter().any(|ClaimField { map, name }| {
        let selector = Filter::compile_stored(&rule.selector, &JWT_IDENTITY);
        selector.is_ok_and(|selector| selector.uses_entry(map, name)) || is_in_name(rule, map, name)
    })
}

/// True if the name that a rule binds contains a claim. A holder without it gets nothing from the rule.
pub(super) fn is_in_name(rule: &BindingRule, map: &str, name: &str) -> bool {
    [&rule.name, &rule.template_variable].into_iter().any(|text| {
        let mut variables = text.split("${").skip(1).filter_map(|opened| opened.split_once('}'));
        variables.any(|(variable, _)| variable.trim().split_once('.') == Some((map, name)))
    })
}

/// Template that a rule names. It takes no values of the credential, whose holder could else choose it.
fn template(rule: &BindingRule) -> Result<PolicyTemplate, IdentityError> {
    PolicyTemplate::parse(&rule.name).ok_or_else(|| {
        let text = format!("Invalid Binding Rule: invalid BindName: no templated policy is {:?}", rule.name);
        IdentityError::Configuration(text)
    })
}

/// Name of the service, node, role or policy, or the name for which a templated policy is made, with the
/// values of the credential. `None` if the credential lacks one of them: the rest of `admin${value.team}`
/// names somebody else's role.
///
/// # Errors
/// The name is invalid. As in Consul, that holds also for the rest of a name.
fn name(
    rule: &BindingRule,
    variables: &HashMap<String, Option<String>>,
) -> Result<Option<String>, IdentityError> {
    let (field, mut rest) = match rule.kind {
        BindingKind::Template if !template(rule)?.needs_name() => return Ok(Some(String::new())),
        BindingKind::Template => ("BindVars.Name", &*rule.template_variable),
        BindingKind::Service | BindingKind::Node | BindingKind::Role | BindingKind::Policy => {
            ("BindName", &*rule.name)
        }
    };
    let invalid =
        |text: String| IdentityError::Configuration(format!("Invalid Binding Rule: invalid {field}: {text}"));
    let mut name = String::new();
    let mut is_complete = true;
    while let Some((before, opened)) = rest.split_once("${") {
        let (variable, after) = opened.split_once('}').ok_or_else(|| invalid("a '}' is missing".into()))?;
        let value = variables.get(variable.trim());
        let value = value.ok_or_else(|| invalid(format!("unknown variable {:?}", variable.trim())))?;
        name.push_str(before);
        name.push_str(value.as_deref().unwrap_or_default());
        is_complete &= value.is_some();
        rest = after;
    }
    name.push_str(rest);
    let is_valid = match rule.kind {
        BindingKind::Service | BindingKind::Node | BindingKind::Template => is_identity_name(&name),
        BindingKind::Role | BindingKind::Policy => is_link_name(&name),
    };
    if is_valid { Ok(is_complete.then_some(name)) } else { Err(invalid(format!("{name:?}"))) }
}

/// True if an identity can have this name. Consul allows fewer names than the catalog has.
pub fn is_identity_name(name: &str) -> bool {
    let is_inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, b'-' | b'_');
    let is_outer = |c: Option<&u8>| c.is_some_and(|c| !matches!(c, b'-' | b'_'));
    let name = name.as_bytes();
    name.len() <= 256 && name.iter().copied().all(is_inner) && is_outer(name.first()) && is_outer(name.last())
}

/// True if a role or a policy can have this name.
fn is_link_name(name: &str) -> bool {
    let is_valid = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'_' | b'/');
    !name.is_empty() && name.len() <= 256 && name.bytes().all(is_valid)
}

fn policy(governance: &Governance, name: &str) -> Option<Arc<str>> {
    let stored = governance.policies().iter().map(|(id, row)| (&**id, &*row.content.name));
    BUILTIN_POLICIES.into_iter().chain(stored).find(|(_, own)| *own == name).map(|(id, _)| id.into())
}

fn add<T: PartialEq>(list: &mut Vec<T>, element: T) {
    if !list.contains(&element) {
        list.push(element);
    }
}

/// Accessor id of the tokens of a subject with these rights: a UUID of version 8, made from their hash.
fn accessor(origin: &TokenOrigin, links: &PolicyLinks, roles: &[Arc<str>]) -> Arc<str> {
    let hash = Sha256::digest(codec::encode_row(&(origin, links, roles)));
    let bytes = *hash.first_chunk().expect("the hash has 32 bytes");
    uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string().into()
}
