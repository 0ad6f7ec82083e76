//! Origins of rule sets. Credentials with the same origin have the same rules, so a server merges them once.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Governance, NodeIdentity, Permission, PolicyTemplate, ROOT, Reason,
    Resource, Rule, RuleSet, ServiceIdentity, Team, Token, User,
    consul::{default_rules, derived_rules, is_builtin_policy, management_rules, read_only_rules},
};
use crate::id::Index;

/// Rows and identities from which the rules of a token or a user are merged. Equal origins give equal rules,
/// in all states of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RulesOrigin {
    /// Ids of the policies that exist and are valid in this data centre.
    policies: BTreeSet<Arc<str>>,
    services: BTreeSet<Arc<str>>,
    nodes: BTreeSet<Arc<str>>,
    templates: BTreeSet<(PolicyTemplate, Arc<str>)>,
    user_roles: BTreeSet<Arc<str>>,
    /// Index of the last change of these policies and user roles.
    changed: Index,
    allows_by_default: bool,
    /// True if it has a team's policy, and public discovery doesn't show the URLs of services.
    reads_urls: bool,
    /// Rules of a team's token. All of the above are then those of the team, and only limit these.
    team_token: Option<Vec<Rule>>,
}

impl Governance {
    /// Origin of a token's rules. Removed policies and roles have none.
    pub fn origin_of_token(&self, token: &Token, datacenter: &str) -> RulesOrigin {
        let is_here = |datacenters: &[Arc<str>]| {
            datacenters.is_empty() || datacenters.iter().any(|name| **name == *datacenter)
        };
        let mut origin = RulesOrigin {
            allows_by_default: self.settings().content.tokens_allow_by_default,
            team_token: token.team.as_ref().map(|_| match &token.rules {
                Some(own) => own.rules().to_vec(),
                None => management_rules().collect(),
            }),
            ..RulesOrigin::default()
        };
        let roles = token.roles.iter().chain(&token.team).filter_map(|id| self.roles().get(id));
        for links in std::iter::once(&token.links).chain(roles.map(|role| &role.content.links)) {
            for id in &links.policies {
                if is_builtin_policy(id) {
                    origin.policies.insert(id.clone());
                } else if let Some(policy) = self.policies().get(id)
                    && is_here(&policy.content.datacenters)
                {
                    origin.policies.insert(id.clone());
                    origin.changed = origin.changed.max(policy.modify_index);
                    origin.reads_urls |=
                        !self.settings().content.public_discovery && self.teams().contains(id);
                }
            }
            let services = links.services.iter().filter(|identity| is_here(&identity.datacenters));
            origin.services.extend(services.map(|identity| identity.service.clone()));
            let nodes = links.nodes.iter().filter(|identity| *identity.datacenter == *datacenter);
            origin.nodes.extend(nodes.map(|identity| identity.node.clone()));
            let templates = links.templates.iter().filter(|policy| is_here(&policy.datacenters));
            origin.templates.extend(templates.map(|policy| (policy.template, policy.name.clone())));
        }
        origin
    }

    /// Origin of a user's rules.
    pub(super) fn origin_of_user(&self, user: &User) -> RulesOrigin {
        let mut origin = RulesOrigin::default();
        for name in &user.roles {
            if let Some(role) = self.user_roles().get(name) {
                origin.user_roles.insert(name.clone());
                origin.changed = origin.changed.max(role.modify_index);
            }
            if **name == *ROOT {
                origin.policies.insert(GLOBAL_MANAGEMENT.into());
            }
        }
        origin
    }

    /// Merges the rules of an origin that was found in these tables. It takes about a microsecond for each
    /// rule.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub fn merge_rules(&self, origin: &RulesOrigin) -> Result<Arc<RuleSet>, Reason> {
        let mut rules: Vec<Rule> = Vec::new();
        for id in &origin.policies {
            if **id == *GLOBAL_MANAGEMENT {
                rules.extend(management_rules());
            } else if **id == *GLOBAL_READ_ONLY {
                rules.extend(read_only_rules());
            } else if let Some(policy) = self.policies().get(id) {
                rules.extend_from_slice(policy.content.rules.rules());
            }
        }
        for service in origin.services.iter().cloned() {
            let datacenters = Vec::new();
            rules.extend(ServiceIdentity { service, datacenters }.rules());
        }
        for node in origin.nodes.iter().cloned() {
            let datacenter = "".into();
            rules.extend(NodeIdentity { node, datacenter }.rules());
        }
        rules.extend(origin.templates.iter().flat_map(|(template, name)| template.rules(name)));
        let roles = origin.user_roles.iter().filter_map(|name| self.user_roles().get(name));
        let permissions = roles.flat_map(|role| &role.content.permissions);
        rules.extend(permissions.map(Permission::rule));
        rules.extend(origin.reads_urls.then(Team::rule_for_urls));
        rules.extend(derived_rules(&rules));
        if origin.allows_by_default {
            rules.extend(default_rules());
        }
        let merged = match &origin.team_token {
            None => RuleSet::new(rules),
            Some(own) => {
                // It creates no credential, whatever its team may do.
                rules.retain(|rule| rule.resource != Resource::Governance);
                RuleSet::new(rules).and_then(|team| RuleSet::new(own.iter().cloned())?.within(&team))
            }
        };
        merged.map(Arc::new).map_err(|_| Reason::TooManyRules)
    }
}
