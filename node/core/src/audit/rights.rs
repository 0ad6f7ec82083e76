//! Names and rights of rows in words. An audit record has their difference, and keeps it after the rows are gone.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    ByteSize,
    access::{BUILTIN_POLICIES, Governance, PolicyLinks, RuleSet, Team, Token},
    command::GovernanceRowId,
    event::Change,
    stored::{ConfigEntries, StoredItem},
};

/// Tables that give rights, at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Rights {
    pub(crate) governance: Governance,
    pub(crate) config: ConfigEntries,
}

impl Rights {
    /// Rights that the row of a change has or gives.
    pub(super) fn of(&self, change: &Change) -> BTreeSet<String> {
        let words = match change {
            Change::Governance(row) => self.of_row(row),
            Change::Stored(StoredItem::ConfigEntry(key), _) => self.config.get(key).map(|row| {
                let verb = |allows| if allows { "allow" } else { "restrict" };
                row.content
                    .intentions
                    .iter()
                    .map(|it| format!("{} calls from {}", verb(it.allows), it.source))
                    .collect()
            }),
            _ => None,
        };
        words.into_iter().flatten().collect()
    }

    /// Name of a row whose id says nothing.
    pub(super) fn name(&self, row: &GovernanceRowId) -> Option<&Arc<str>> {
        let tables = &self.governance;
        Some(match row {
            GovernanceRowId::Policy(id) => &tables.policies().get(id)?.content.name,
            GovernanceRowId::Role(id) => &tables.roles().get(id)?.content.name,
            GovernanceRowId::Token(id) => &tables.tokens().get(id)?.content.description,
            GovernanceRowId::Team(id) => &tables.team(id)?.name,
            _ => return None,
        })
    }

    /// Team that a row is, or to which it belongs.
    pub(super) fn team(&self, row: &GovernanceRowId) -> Option<&Team> {
        self.governance.team(match row {
            GovernanceRowId::Team(id) => id,
            GovernanceRowId::Token(id) => self.governance.tokens().get(id)?.content.team.as_ref()?,
            _ => return None,
        })
    }

    fn of_row(&self, row: &GovernanceRowId) -> Option<Vec<String>> {
        let tables = &self.governance;
        Some(match row {
            GovernanceRowId::Settings => vec![format!("mode {}", tables.settings().content.mode_words())],
            GovernanceRowId::Policy(id) => rules(&tables.policies().get(id)?.content.rules),
            GovernanceRowId::Role(id) => self.links(&tables.roles().get(id)?.content.links),
            GovernanceRowId::Token(id) => self.token(&tables.tokens().get(id)?.content),
            GovernanceRowId::User(name) => {
                labelled("role", &tables.users().get(name)?.content.roles).collect()
            }
            GovernanceRowId::UserRole(name) => tables
                .user_roles()
                .get(name)?
                .content
                .permissions
                .iter()
                .map(|it| it.rule().to_string())
                .collect(),
            GovernanceRowId::Authority(name) => rules(&tables.authorities().get(name)?.content.ceiling),
            GovernanceRowId::BindingRule(id) => {
                let rule = &tables.binding_rules().get(id)?.content;
                let selector = if rule.selector.is_empty() { "everybody" } else { &rule.selector };
                vec![format!("{} for logins by {}: {selector}", rule.name, rule.method)]
            }
            GovernanceRowId::Invitation(id) => {
                self.policies(&tables.identities().invitation(id)?.policies).collect()
            }
            GovernanceRowId::Team(id) => {
                let team = tables.team(id)?;
                let names = labelled("service", &team.services).chain(labelled("prefix", &team.prefixes));
                names
                    .chain(self.policies(&team.policies))
                    .chain([format!("quota {}", ByteSize(team.quota))])
                    .collect()
            }
            GovernanceRowId::Revocation(_)
            | GovernanceRowId::Expired
            | GovernanceRowId::AuthMethod(_)
            | GovernanceRowId::Identity(_)
            | GovernanceRowId::ClusterCa => return None,
        })
    }

    fn token(&self, token: &Token) -> Vec<String> {
        let roles = token.roles.iter().filter_map(|id| Some(&self.governance.roles().get(id)?.content.name));
        let own = match (&token.team, &token.rules) {
            (Some(_), None) => vec!["all rights of the team".to_owned()],
            (_, own) => own.as_ref().map_or_default(rules),
        };
        [self.links(&token.links), labelled("role", roles).collect(), own].concat()
    }

    fn links(&self, links: &PolicyLinks) -> Vec<String> {
        let templates = links.templates.iter().map(|it| format!("{} {}", it.template.as_str(), it.name));
        self.policies(&links.policies)
            .chain(labelled("service identity", links.services.iter().map(|it| &it.service)))
            .chain(labelled("node identity", links.nodes.iter().map(|it| &it.node)))
            .chain(templates)
            .collect()
    }

    fn policies(&self, ids: &[Arc<str>]) -> impl Iterator<Item = String> {
        ids.iter().filter_map(|id| {
            let builtin = BUILTIN_POLICIES.into_iter().find(|(own, _)| **own == **id).map(|(_, name)| name);
            let name = builtin.or_else(|| Some(&self.governance.policies().get(id)?.content.name))?;
            Some(format!("policy {name}"))
        })
    }
}

fn rules(set: &RuleSet) -> Vec<String> {
    set.rules().iter().map(ToString::to_string).collect()
}

fn labelled<'a>(label: &str, names: impl IntoIterator<Item = &'a Arc<str>>) -> impl Iterator<Item = String> {
    names.into_iter().map(move |name| format!("{label} {name}"))
}
