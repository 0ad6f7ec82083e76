//! Finds rows of the governance tables, among them those that every cluster has: policies
//! `global-management` and `builtin/global-read-only`, and the anonymous token. The tables don't contain these
//! policies, and the token only after a change.

use std::sync::{Arc, LazyLock};

use spine_core::{
    Index, TokenWithLinks, WallTime,
    access::{
        ANONYMOUS, Access, BUILTIN_POLICIES, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Governance, GovernanceRow,
        NamePattern, Policy, PolicyLinks, Resource, Role, Rule, TemplatedPolicy, Token, read_only_rules,
    },
};
use spine_model::rules;

/// Policy that allows everything.
static MANAGEMENT: LazyLock<Arc<GovernanceRow<Policy>>> = LazyLock::new(|| {
    // People copy this text as the start of a policy, which must not get all secrets by that.
    let resources = Resource::ALL.into_iter().filter(|resource| *resource != Resource::Secret);
    let everything: Vec<_> =
        resources.map(|resource| Rule { resource, names: NamePattern::ALL, access: Access::Write }).collect();
    let [(id, name), _] = BUILTIN_POLICIES;
    let mut policy = Policy::default();
    (policy.id, policy.name) = (id.into(), name.into());
    policy.description = "Builtin Policy that grants unlimited access".into();
    policy.text = rules::write(&everything).into();
    unchanged(policy)
});

/// Policy that allows reading everything but secrets.
static READ_ONLY: LazyLock<Arc<GovernanceRow<Policy>>> = LazyLock::new(|| {
    let rules: Vec<_> = read_only_rules().collect();
    let [_, (id, name)] = BUILTIN_POLICIES;
    let mut policy = Policy::default();
    (policy.id, policy.name) = (id.into(), name.into());
    policy.description = "Builtin Policy that grants unlimited read access".into();
    policy.text = rules::write(&rules).into();
    unchanged(policy)
});

/// Finds a built-in policy by its id.
fn builtin_policy(id: &str) -> Option<&'static Arc<GovernanceRow<Policy>>> {
    match id {
        GLOBAL_MANAGEMENT => Some(&*MANAGEMENT),
        GLOBAL_READ_ONLY => Some(&*READ_ONLY),
        _ => None,
    }
}

/// Token of requests without a credential, before its first change.
static ANONYMOUS_TOKEN: LazyLock<Arc<GovernanceRow<Token>>> = LazyLock::new(|| {
    let mut token = Token::default();
    token.accessor = ANONYMOUS.into();
    token.description = "Anonymous Token".into();
    unchanged(token)
});

fn unchanged<T>(content: T) -> Arc<GovernanceRow<T>> {
    Arc::new(GovernanceRow { content, create_index: Index(1), modify_index: Index(1) })
}

/// All policies, by id.
pub fn policies(tables: &Governance) -> impl Iterator<Item = &Arc<GovernanceRow<Policy>>> {
    [&*MANAGEMENT, &*READ_ONLY].into_iter().chain(tables.policies().iter().map(|(_, row)| row))
}

/// Finds a policy by its id.
pub fn policy<'a>(tables: &'a Governance, id: &str) -> Option<&'a Arc<GovernanceRow<Policy>>> {
    let id = id.to_ascii_lowercase();
    let stored = tables.policies().get(&id.as_str().into());
    stored.or_else(|| builtin_policy(&id))
}

/// Finds a policy by its name.
pub fn policy_named<'a>(tables: &'a Governance, name: &str) -> Option<&'a Arc<GovernanceRow<Policy>>> {
    policies(tables).find(|row| *row.content.name == *name)
}

/// Finds a policy by its id, if a token or one of its roles is linked to it.
pub fn policy_of<'a>(view: &'a TokenWithLinks, id: &str) -> Option<&'a Arc<GovernanceRow<Policy>>> {
    let stored = view.policies.iter().find(|row| *row.content.id == *id);
    stored.or_else(|| builtin_policy(id))
}

/// Policies of a token and of its roles. Identities and templated policies are shown as policies with the
/// same rules.
pub fn all_policies(view: &TokenWithLinks) -> Vec<Arc<GovernanceRow<Policy>>> {
    let roles = view.roles.iter().map(|row| &row.content.links);
    let links: Vec<_> = std::iter::once(&view.token.content.links).chain(roles).collect();
    let mut policies = view.policies.clone();
    for (id, _) in BUILTIN_POLICIES {
        if links.iter().any(|links| links.policies.iter().any(|linked| **linked == *id)) {
            policies.extend(builtin_policy(id).cloned());
        }
    }
    for PolicyLinks { services, nodes, templates, .. } in links {
        policies.extend(templates.iter().map(of_template));
        policies.extend(services.iter().map(|identity| {
            let name = &identity.service;
            synthetic("service", name, &identity.rules(), identity.datacenters.clone())
        }));
        policies.extend(nodes.iter().map(|identity| {
            let datacenters = vec![identity.datacenter.clone()];
            synthetic("node", &identity.node, &identity.rules(), datacenters)
        }));
    }
    policies
}

/// Policy with the rules of a templated one.
pub fn of_template(templated: &TemplatedPolicy) -> Arc<GovernanceRow<Policy>> {
    let TemplatedPolicy { template, name, datacenters } = templated;
    let mut policy = Policy::default();
    let id = format!("{}-{name}", template.as_str().replace('/', "-"));
    policy.id = id.trim_end_matches('-').into();
    policy.name = format!("synthetic-policy-{}", policy.id).into();
    policy.description =
        format!("synthetic policy generated from templated policy: {}", template.as_str()).into();
    policy.text = rules::write(&template.rules(name)).into();
    policy.datacenters.clone_from(datacenters);
    unchanged(policy)
}

fn synthetic(
    kind: &str,
    name: &str,
    rules: &[Rule],
    datacenters: Vec<Arc<str>>,
) -> Arc<GovernanceRow<Policy>> {
    let mut policy = Policy::default();
    policy.id = format!("{kind}-identity-{name}").into();
    policy.name = format!("synthetic-policy-{kind}-{name}").into();
    policy.description = format!("synthetic policy for {kind} identity {name:?}").into();
    policy.text = rules::write(rules).into();
    policy.datacenters = datacenters;
    unchanged(policy)
}

/// Finds a role by its id.
pub fn role<'a>(tables: &'a Governance, id: &str) -> Option<&'a Arc<GovernanceRow<Role>>> {
    tables.roles().get(&id.to_ascii_lowercase().into())
}

/// Finds a role by its name.
pub fn role_named<'a>(tables: &'a Governance, name: &str) -> Option<&'a Arc<GovernanceRow<Role>>> {
    let mut roles = tables.roles().iter().map(|(_, row)| row);
    roles.find(|row| *row.content.name == *name)
}

/// All tokens, by accessor id.
pub fn tokens(tables: &Governance) -> impl Iterator<Item = &Arc<GovernanceRow<Token>>> {
    let stored = tables.tokens();
    let anonymous = (!stored.contains(&ANONYMOUS.into())).then_some(&*ANONYMOUS_TOKEN);
    anonymous.into_iter().chain(stored.iter().map(|(_, row)| row))
}

/// Finds a token by its accessor id.
pub fn token<'a>(tables: &'a Governance, accessor: &str) -> Option<&'a Arc<GovernanceRow<Token>>> {
    let accessor = accessor.to_ascii_lowercase();
    let stored = tables.tokens().get(&accessor.as_str().into());
    stored.or_else(|| (accessor == ANONYMOUS).then_some(&*ANONYMOUS_TOKEN))
}

/// Finds a token by its accessor id, unless it has expired.
pub fn live_token<'a>(
    tables: &'a Governance,
    accessor: &str,
    now: WallTime,
) -> Option<&'a Arc<GovernanceRow<Token>>> {
    token(tables, accessor).filter(|row| is_live(&row.content, now))
}

/// True if a token hasn't expired.
pub fn is_live(token: &Token, now: WallTime) -> bool {
    token.expires.is_none_or(|expires| now < expires)
}
