//! Rows of the governance tables as clients get them.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Serialize;
use sha2::{Digest, Sha256};
use spine_core::{
    ByteSize, TokenWithLinks,
    access::{self as stored, ANONYMOUS, AuthMethodKind, Governance, GovernanceRow, PolicyLinks},
    codec,
};
use spine_model::objects::{
    AuthMethod, BindingRule, HIDDEN, Link, NO_SECRET, NodeIdentity, Policy, Role, ServiceIdentity, Stored,
    Team, TemplatedPolicy, Token, Variables,
};

use super::builtin;
use crate::access::hash_secret;

type PolicyRow<'a> = &'a Arc<GovernanceRow<stored::Policy>>;

/// Converts a policy.
pub fn policy(row: &GovernanceRow<stored::Policy>) -> Stored<Policy> {
    policy_without_rules(row).map(|policy| Policy { rules: Some(row.content.text.to_string()), ..policy })
}

/// Converts a policy for a list.
pub fn policy_without_rules(row: &GovernanceRow<stored::Policy>) -> Stored<Policy> {
    let stored::Policy { id, name, description, text, datacenters, .. } = &row.content;
    let policy = Policy {
        id: id.to_string(),
        name: name.to_string(),
        description: description.to_string(),
        rules: None,
        datacenters: texts(datacenters),
    };
    at(row, policy, Some(hash(&(name, description, text, datacenters))))
}

/// Converts a role. `policy` finds a policy by its id.
pub fn role<'a>(
    row: &GovernanceRow<stored::Role>,
    policy: impl Fn(&str) -> Option<PolicyRow<'a>>,
) -> Stored<Role> {
    let stored::Role { id, name, description, links, .. } = &row.content;
    let role = Role {
        id: id.to_string(),
        name: name.to_string(),
        description: description.to_string(),
        ..role_with(links, policy)
    };
    at(row, role, Some(hash(&(name, description, links))))
}

/// Converts a team.
pub fn team(row: &GovernanceRow<stored::Team>, tables: &Governance) -> Stored<Team> {
    let stored::Team { id, name, description, services, prefixes, policies, quota, .. } = &row.content;
    let policies = policies.iter().filter_map(|id| builtin::policy(tables, id));
    let team = Team {
        id: id.to_string(),
        name: name.to_string(),
        description: description.to_string(),
        services: texts(services),
        prefixes: texts(prefixes),
        policies: policies.map(|row| link(&row.content.id, &row.content.name)).collect(),
        quota: ByteSize(*quota).exact(),
        ..Team::default()
    };
    at(row, team, None)
}

/// Converts a token. Only the hash of its secret is stored, so the secret is shown if it is the given one.
pub fn token(view: &TokenWithLinks, secret: &str) -> Stored<Token> {
    let row = &view.token.content;
    let Role { policies, service_identities, node_identities, templated_policies, .. } =
        role_with(&row.links, |id| builtin::policy_of(view, id));
    let token = Token {
        accessor_id: row.spelled_accessor.as_ref().unwrap_or(&row.accessor).to_string(),
        secret_id: secret_of(row, secret).to_owned(),
        description: row.description.to_string(),
        policies,
        service_identities,
        node_identities,
        templated_policies,
        roles: view.roles.iter().map(|role| link(&role.content.id, &role.content.name)).collect(),
        team: view.team.as_deref().unwrap_or_default().to_owned(),
        team_rules: row.rules.as_ref().map(|_| row.text.to_string()),
        local: row.local,
        auth_method: row.origin.as_ref().map_or_default(|origin| origin.method.to_string()),
        expiration_time: row.expires,
        create_time: Some(row.created),
        ..Token::default()
    };
    at(&view.token, token, Some(hash(&(&row.description, &row.links, &row.roles, row.local))))
}

/// Secret of a token if it is the given one, otherwise the text in its place.
pub(super) fn secret_of<'a>(token: &stored::Token, secret: &'a str) -> &'a str {
    if *token.accessor == *ANONYMOUS {
        NO_SECRET
    } else if token.secret == hash_secret(secret) {
        secret
    } else {
        HIDDEN
    }
}

/// Converts an auth method.
pub fn auth_method(row: &GovernanceRow<stored::AuthMethod>) -> Stored<AuthMethod> {
    let method = &row.content;
    let kind = match method.kind {
        AuthMethodKind::Jwt => "jwt",
        AuthMethodKind::Kubernetes => "kubernetes",
        AuthMethodKind::Oidc => "oidc",
    };
    let method = AuthMethod {
        name: method.name.to_string(),
        kind: kind.to_owned(),
        display_name: method.display_name.to_string(),
        description: method.description.to_string(),
        max_token_ttl: method.token_ttl.into(),
        token_locality: if method.is_global { "global" } else { "" }.to_owned(),
        config: serde_json::from_str(&method.config).ok(),
        ..AuthMethod::default()
    };
    at(row, method, None)
}

/// Converts a binding rule.
pub fn binding_rule(row: &GovernanceRow<stored::BindingRule>) -> Stored<BindingRule> {
    let rule = &row.content;
    let rule = BindingRule {
        id: rule.id.to_string(),
        description: rule.description.to_string(),
        auth_method: rule.method.to_string(),
        selector: rule.selector.to_string(),
        bind_type: BindingRule::type_of(rule.kind).to_owned(),
        bind_name: rule.name.to_string(),
        bind_vars: Variables { name: rule.template_variable.to_string() },
    };
    at(row, rule, None)
}

/// Role that has nothing but these links. Those to removed policies are left out.
fn role_with<'a>(links: &PolicyLinks, policy: impl Fn(&str) -> Option<PolicyRow<'a>>) -> Role {
    let policies = links.policies.iter().filter_map(|id| policy(id));
    let services = links.services.iter().map(|identity| ServiceIdentity {
        service_name: identity.service.to_string(),
        datacenters: texts(&identity.datacenters),
    });
    let nodes = links.nodes.iter().map(|identity| NodeIdentity {
        node_name: identity.node.to_string(),
        datacenter: identity.datacenter.to_string(),
    });
    let templates = links.templates.iter().map(|policy| TemplatedPolicy {
        template_name: policy.template.as_str().to_owned(),
        template_variables: Variables { name: policy.name.to_string() },
        datacenters: texts(&policy.datacenters),
        ..TemplatedPolicy::default()
    });
    Role {
        policies: policies.map(|row| link(&row.content.id, &row.content.name)).collect(),
        service_identities: services.collect(),
        node_identities: nodes.collect(),
        templated_policies: templates.collect(),
        ..Role::default()
    }
}

fn link(id: &str, name: &str) -> Link {
    Link { id: id.to_owned(), name: name.to_owned() }
}

pub(super) fn texts(shared: &[Arc<str>]) -> Vec<String> {
    shared.iter().map(ToString::to_string).collect()
}

fn at<R, T>(row: &GovernanceRow<R>, object: T, hash: Option<String>) -> Stored<T> {
    Stored { object, hash, create_index: row.create_index.0, modify_index: row.modify_index.0 }
}

fn hash(content: &impl Serialize) -> String {
    STANDARD.encode(Sha256::digest(codec::encode_row(content)))
}
