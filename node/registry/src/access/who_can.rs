//! Holders of a right: everybody who has an access, or can give it.
//!
//! Each credential, and each source of credentials, becomes the principals that it stands for. The authorizer then
//! decides about these as it does about requests.

use std::{collections::HashMap, sync::Arc};

use spine_core::{
    access::{
        ANONYMOUS, Access, BUILTIN_POLICIES, BindingKind, BindingRule, CredentialId, Governance, NamePattern,
        Need, NodeIdentity, PolicyTemplate, Principal, Resource, Rule, RuleSet, RulesOrigin, ServiceIdentity,
        Team, TemplatedPolicy, Token,
    },
    identity::{Identity, IdentityRole},
    mesh::SIDECAR_SUFFIX,
};

use super::AccessControl;

/// Somebody who has a right, or can give it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RightHolder {
    /// Kind, such as `person` or `binding rule`.
    pub kind: &'static str,
    /// Id or name of its row.
    pub id: Arc<str>,
    /// Name for people.
    pub name: Arc<str>,
    /// First rule that allows the access to one of the names.
    pub rule: Option<Rule>,
    /// True if it has the access to all of the names.
    pub has_all: bool,
    /// True if it may write the governance tables.
    pub can_give: bool,
    /// Position from which a list begins with this holder.
    pub position: String,
}

/// Row that gives rights, in the order of the list.
enum Source<'a> {
    Anonymous,
    Token(&'a Token),
    User(&'a Arc<str>),
    Authority(&'a Arc<str>),
    BindingRule(&'a BindingRule),
    Invitation(&'a spine_core::identity::Invitation),
    Team(&'a Team),
}

impl Source<'_> {
    fn id(&self) -> Arc<str> {
        match self {
            Self::Anonymous => ANONYMOUS.into(),
            Self::Token(token) => token.accessor.clone(),
            Self::User(name) | Self::Authority(name) => Arc::clone(name),
            Self::BindingRule(rule) => rule.id.clone(),
            Self::Invitation(invitation) => invitation.id.clone(),
            Self::Team(team) => team.id.clone(),
        }
    }

    fn position(&self) -> String {
        let table = match self {
            Self::Anonymous => 0,
            Self::Token(_) => 1,
            Self::User(_) => 2,
            Self::Authority(_) => 3,
            Self::BindingRule(_) => 4,
            Self::Invitation(_) => 5,
            Self::Team(_) => 6,
        };
        format!("{table}{}", self.id())
    }
}

/// Question, with what its answers share.
struct Search<'a> {
    access: &'a AccessControl,
    tables: &'a Governance,
    datacenter: &'a str,
    need: &'a Need,
    /// Servers, hosts and operators by their tokens.
    identities: HashMap<&'a str, &'a Identity>,
    /// Rules of recent tokens. Many have the same ones.
    merged: HashMap<RulesOrigin, Option<Arc<RuleSet>>>,
}

/// Rule sets that a search keeps.
const MERGED_KEPT: usize = 256;

impl AccessControl {
    /// Lists those who have a need, for all or some of its names, or can give it. The list begins at the position `from`.
    pub fn who_can<'a>(
        &'a self,
        tables: &'a Governance,
        datacenter: &'a str,
        need: &'a Need,
        from: &'a str,
    ) -> impl Iterator<Item = RightHolder> {
        let tokens = tables.tokens().iter().filter(|(id, _)| ***id != *ANONYMOUS);
        let invitations =
            tables.identities().invitations().filter(|invitation| invitation.is_open(self.wall()));
        let sources = [Source::Anonymous]
            .into_iter()
            .chain(tokens.map(|(_, row)| Source::Token(&row.content)))
            .chain(tables.users().iter().map(|(name, _)| Source::User(name)))
            .chain(tables.authorities().iter().map(|(name, _)| Source::Authority(name)))
            .chain(tables.binding_rules().iter().map(|(_, row)| Source::BindingRule(&row.content)))
            .chain(invitations.map(Source::Invitation))
            .chain(tables.teams().iter().map(|(_, row)| Source::Team(&row.content)));
        let identities =
            tables.identities().all().filter(|it| !it.is_revoked).map(|it| (&*it.token, it)).collect();
        let mut search =
            Search { access: self, tables, datacenter, need, identities, merged: HashMap::new() };
        sources
            .skip_while(move |source| source.position().as_str() < from)
            .filter_map(move |source| search.holder(&source))
    }
}

impl Search<'_> {
    fn holder(&mut self, source: &Source<'_>) -> Option<RightHolder> {
        let principals = self.principals(source);
        let allows =
            |principal, need: &Need| self.access.explain_for(self.tables, Ok(principal), need).allowed;
        let governance = Need::unnamed(Access::Write, Resource::Governance);
        let authorizer = self.tables.authorizer(self.access.clock_skew);
        let mut valid = principals.iter().filter(|it| authorizer.check_time(it, self.access.wall()).is_ok());
        let rule = valid.find_map(|principal| principal.rules.first_allowing(self.need)).cloned();
        let can_give = principals.iter().any(|principal| allows(principal, &governance));
        if rule.is_none() && !can_give {
            return None;
        }
        let has_all = principals.iter().any(|principal| allows(principal, self.need));
        let (kind, name) = self.describe(source);
        Some(RightHolder {
            kind,
            id: source.id(),
            name,
            rule,
            has_all,
            can_give,
            position: source.position(),
        })
    }

    fn principals(&mut self, source: &Source<'_>) -> Vec<Principal> {
        let tokens = match source {
            Source::Anonymous => return self.tables.anonymous(self.datacenter).into_iter().collect(),
            Source::User(name) => return self.tables.user(name).into_iter().collect(),
            Source::Authority(name) => return self.tables.widest_grant(name).into_iter().collect(),
            Source::Token(token) => {
                let is_accepted = self.tables.accepts(&CredentialId::Token(token.accessor.clone()), None);
                return self.principal(token).filter(|_| is_accepted).into_iter().collect();
            }
            Source::BindingRule(rule) => self.tokens_of(rule),
            Source::Team(team) => {
                let mut token = Token::default();
                token.roles.push(team.id.clone());
                vec![token]
            }
            Source::Invitation(invitation) => {
                let mut token = Token::default();
                (token.roles, token.links.policies) =
                    invitation.policies.iter().cloned().partition(|id| self.tables.teams().contains(id));
                let pattern = if invitation.names.is_empty() { "*" } else { &invitation.names };
                let host = self
                    .names_like(&pattern.to_ascii_lowercase())
                    .pop()
                    .filter(|_| invitation.role == IdentityRole::Host);
                token
                    .links
                    .nodes
                    .extend(host.map(|node| NodeIdentity { node, datacenter: self.datacenter.into() }));
                if invitation.role == IdentityRole::Server {
                    token.links.policies.push(spine_core::access::GLOBAL_MANAGEMENT.into());
                }
                vec![token]
            }
        };
        tokens.iter().filter_map(|token| self.principal(token)).collect()
    }

    fn principal(&mut self, token: &Token) -> Option<Principal> {
        if self.merged.len() >= MERGED_KEPT {
            self.merged.clear();
        }
        let origin = self.tables.origin_of_token(token, self.datacenter);
        let rules =
            self.merged.entry(origin).or_insert_with_key(|origin| self.tables.merge_rules(origin).ok());
        Some(Principal {
            id: token.accessor.clone(),
            credentials: vec![CredentialId::Token(token.accessor.clone())],
            authority: None,
            rules: rules.clone()?,
            not_before: None,
            expires: token.expires,
        })
    }

    /// Tokens that a rule can give by itself, with any values of the credential.
    fn tokens_of(&self, rule: &BindingRule) -> Vec<Token> {
        let template = PolicyTemplate::parse(&rule.name).filter(|_| rule.kind == BindingKind::Template);
        let pattern = pattern_of(if template.is_some() { &rule.template_variable } else { &rule.name });
        let names: Vec<Arc<str>> = match rule.kind {
            BindingKind::Role => {
                let roles =
                    self.tables.roles().iter().filter(|(_, row)| matches(&pattern, &row.content.name));
                roles.map(|(id, _)| id.clone()).collect()
            }
            BindingKind::Policy => {
                let stored = self.tables.policies().iter().map(|(id, row)| (&**id, &*row.content.name));
                let policies = stored.chain(BUILTIN_POLICIES).filter(|(_, name)| matches(&pattern, name));
                policies.map(|(id, _)| id.into()).collect()
            }
            BindingKind::Service | BindingKind::Node | BindingKind::Template => self.names_like(&pattern),
        };
        let token = |name: Arc<str>| {
            let (mut token, datacenters) = (Token::default(), Vec::new());
            match rule.kind {
                BindingKind::Role => token.roles.push(name),
                BindingKind::Policy => token.links.policies.push(name),
                BindingKind::Service => {
                    token.links.services.push(ServiceIdentity { service: name, datacenters });
                }
                BindingKind::Node => {
                    token.links.nodes.push(NodeIdentity { node: name, datacenter: self.datacenter.into() });
                }
                BindingKind::Template => {
                    token.links.templates.push(TemplatedPolicy { template: template?, name, datacenters });
                }
            }
            Some(token)
        };
        names.into_iter().filter_map(token).collect()
    }

    /// Names of a service or a node that fit a pattern: any one, and after it those that the question is about.
    fn names_like(&self, pattern: &str) -> Vec<Arc<str>> {
        let any = pattern.replace('*', "x");
        let asked = match &self.need.names {
            NamePattern::Exact(name) => String::from_utf8_lossy(name).into_owned(),
            NamePattern::Prefix(prefix) => {
                let rest = pattern.find('*').map_or("", |first| &pattern[first..]);
                format!("{}{}", String::from_utf8_lossy(prefix), rest.replace('*', "x"))
            }
            NamePattern::Range(_) => String::new(),
        };
        let names = [&*any, asked.strip_suffix(SIDECAR_SUFFIX).unwrap_or(&asked), &asked];
        names.into_iter().filter(|name| matches(pattern, name)).map(Arc::from).collect()
    }

    /// Kind and name.
    fn describe(&self, source: &Source<'_>) -> (&'static str, Arc<str>) {
        match source {
            Source::Anonymous => ("anonymous", "everybody without a credential".into()),
            Source::Token(token) => match self.identities.get(&*token.accessor) {
                Some(identity) if identity.role == IdentityRole::Operator => {
                    ("person", format!("operator {}", identity.name).into())
                }
                Some(identity) if identity.role == IdentityRole::Server => ("server", identity.name.clone()),
                Some(identity) if identity.role == IdentityRole::Host => ("host", identity.name.clone()),
                _ => (
                    if self.tables.person_of(token).is_some() { "person" } else { "token" },
                    self.tables.display_name(&CredentialId::Token(token.accessor.clone()), &token.accessor),
                ),
            },
            Source::Team(team) => ("team", team.name.clone()),
            Source::User(name) => ("user", Arc::clone(name)),
            Source::Authority(name) => {
                let operator =
                    self.tables.identities().operators().find(|it| it.authority.as_ref() == Some(name));
                (
                    "authority",
                    operator
                        .map_or_else(
                            || format!("grants of {name}"),
                            |it| format!("grants of operator {}", it.name),
                        )
                        .into(),
                )
            }
            Source::BindingRule(rule) => {
                let selector = if rule.selector.is_empty() { "everybody" } else { &rule.selector };
                ("binding rule", format!("logins by {}: {selector}", rule.method).into())
            }
            Source::Invitation(invitation) => {
                ("invitation", format!("for {} {}", invitation.role, invitation.names).trim_end().into())
            }
        }
    }
}

/// Name of a binding rule, with `*` for each value of the credential.
fn pattern_of(name: &str) -> String {
    let mut parts = name.split("${");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |pattern, part| {
        format!("{pattern}*{}", part.split_once('}').map_or("", |(_, rest)| rest))
    })
}

/// True if a name fits a pattern in which `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    inner
        .and_then(|inner| middle.split('*').try_fold(inner, |inner, part| Some(inner.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_of_the_credential_stands_for_any_text() {
        let pattern = pattern_of("team-${value.team}-${value.stage}-rw");
        assert_eq!(pattern, "team-*-*-rw");
        for (name, fits) in
            [("team-pay-prod-rw", true), ("team-pay-rw", false), ("team-a-b-ro", false), ("team-rw", false)]
        {
            assert_eq!(matches(&pattern, name), fits, "{name}");
        }
        assert!(matches("admin", "admin") && !matches("admin", "admins") && matches("*", ""));
    }
}
