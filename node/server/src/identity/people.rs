//! Credentials that stem from a person: an invited operator, or somebody who logs in with a browser.

use std::{collections::BTreeMap, sync::Arc};

use spine_core::{
    Index, State, WallTime,
    access::{ANONYMOUS, Access, Authority, Creator, Governance, RequestAuthor, Resource, RuleSet, Token},
    audit::ItemKind,
    identity::{Identity, IdentityRole},
};
use spine_proto::v1;

use super::administration::{encode_identity, encode_invitation, policy_name};

/// Number of an operator's tokens that a response lists.
const TOKENS_LISTED: usize = 1_000;

/// Describes an operator by name, or another person by `METHOD/SUBJECT`. `None` if the cluster knows nothing of them.
pub(super) fn describe(
    state: &State,
    name: &str,
    datacenter: &str,
    now: WallTime,
) -> Option<v1::DescribeOperatorResponse> {
    let describe = |id: &Arc<str>, operator| describe_known(state, id, operator, datacenter, now);
    match state.identities().get(IdentityRole::Operator, name) {
        Some(operator) => describe(&operator.name, Some(operator)),
        // The subject comes first, because people may choose their own name.
        None if name.contains('/') => {
            describe(&name.into(), None).or_else(|| describe(&person_named(state.governance(), name)?, None))
        }
        None => None,
    }
}

fn describe_known(
    state: &State,
    id: &Arc<str>,
    operator: Option<&Identity>,
    datacenter: &str,
    now: WallTime,
) -> Option<v1::DescribeOperatorResponse> {
    let (tables, identities) = (state.governance(), state.identities());
    // Unlike the names of operators, two subjects may differ only in their case.
    let is_theirs = |creator: &Option<Creator>| {
        creator
            .as_ref()
            .is_some_and(|it| it.is_of(id) && (operator.is_some() || it.operator.as_ref() == Some(id)))
    };
    let invitations = identities.invitations().filter(|row| is_theirs(&row.creator) && row.is_open(now));
    let (managing, others): (Vec<_>, Vec<_>) =
        all_tokens(tables).filter(|token| is_theirs(&token.creator)).partition(|token| {
            tables.token_principal(token, datacenter).is_ok_and(|it| is_management(&it.rules))
        });
    let is_unattributed = |token: &&Token| {
        let is_of_cluster = *token.accessor == *ANONYMOUS || identities.with_token(&token.accessor).is_some();
        token.creator.is_none() && token.origin.is_none() && !is_of_cluster
    };
    let encode_token = |token: &Token| v1::CreatedToken {
        accessor: token.accessor.to_string(),
        description: token.description.to_string(),
        team: token
            .team
            .as_ref()
            .and_then(|id| tables.teams().get(id))
            .map_or_default(|row| row.content.name.to_string()),
        policies: token.links.policies.iter().map(|id| policy_name(state, id)).collect(),
    };
    let is_of_operator =
        |it: &Authority| identities.operators().any(|one| one.authority.as_ref() == Some(&it.name));
    // All grants would end with the root. The authority of an operator ends with their identity.
    let authorities = |is_meant: &dyn Fn(&Authority) -> bool| {
        let all = tables.authorities().iter().map(|(_, row)| &row.content);
        let meant = all.filter(|it| !it.is_revoked && it.parent.is_some() && is_meant(it));
        meant.filter(|it| !is_of_operator(it)).map(|it| it.name.to_string()).collect()
    };
    let invited = identities
        .operators()
        .filter(|other| !other.is_revoked && other.name != *id && is_theirs(&other.inviter));
    let authority = operator.and_then(|it| it.authority.as_ref());
    let logins: Vec<_> =
        all_tokens(tables).filter(|token| tables.person_id(token).as_ref() == Some(id)).collect();
    // The token of a login may have expired since. Its record has the person's name, which a later login has too.
    let names: Vec<_> = logins.iter().filter_map(|token| tables.person_of(token)).collect();
    let settings = LoginSettings::read(state, &|author| {
        is_theirs(&state.creator(author)) || author.authority.is_none() && names.contains(&author.principal)
    });
    let described = v1::DescribeOperatorResponse {
        identity: operator.map(encode_identity),
        authority: authority.map_or_default(ToString::to_string),
        invitations: invitations.map(|row| encode_invitation(state, row)).collect(),
        tokens: managing.iter().chain(&others).copied().take(TOKENS_LISTED).map(encode_token).collect(),
        tokens_total: (managing.len() + others.len()) as u64,
        invited_operators: invited.map(|it| it.name.to_string()).collect(),
        kept_grants: authority
            .and_then(|name| tables.authorities().get(name))
            .map_or_default(|row| row.content.kept_grants.clone()),
        unattributed_tokens: all_tokens(tables).filter(is_unattributed).count() as u64,
        authorities: authorities(&|it| is_theirs(&it.creator)),
        unattributed_authorities: authorities(&|it| it.creator.is_none()),
        person: if operator.is_some() { String::new() } else { id.to_string() },
        logins: logins.iter().map(|token| token.accessor.to_string()).collect(),
        management: Some(v1::ManagementCredentials {
            tokens: managing.iter().take(TOKENS_LISTED).map(|token| token.accessor.to_string()).collect(),
            authorities: authorities(&|it| is_theirs(&it.creator) && is_management(&it.ceiling)),
        }),
        login_settings: settings.written,
        unattributed_login_settings: settings.unattributed,
    };
    let has_traces = described.tokens_total > 0
        || !described.invitations.is_empty()
        || [&described.logins, &described.authorities, &described.invited_operators]
            .iter()
            .any(|it| !it.is_empty());
    (operator.is_some() || has_traces).then_some(described)
}

/// True for rules with which their holder can obtain every right.
fn is_management(rules: &RuleSet) -> bool {
    rules.allows(Access::Write, Resource::Governance, b"")
}

/// Auth methods and binding rules through which a person may have left themselves a way to log in.
#[derive(Default)]
struct LoginSettings {
    /// Those that the person has created or changed, whoever has changed them since.
    written: Vec<String>,
    /// Others, whose creation the audit trail doesn't show any more.
    unattributed: Vec<String>,
}

impl LoginSettings {
    /// Finds the authors in the audit trail, because these rows store none.
    fn read(state: &State, is_theirs: &dyn Fn(&RequestAuthor) -> bool) -> Self {
        let tables = state.governance();
        let methods =
            tables.auth_methods().iter().map(|(name, row)| (format!("auth method/{name}"), row.create_index));
        let rules =
            tables.binding_rules().iter().map(|(id, row)| (format!("binding rule/{id}"), row.create_index));
        let mut created: BTreeMap<String, Index> = methods.chain(rules).collect();
        let mut found = Self::default();
        let Some(first) = created.values().min().copied() else { return found };
        let mut recorded = Vec::new();
        for record in state.audit().records(first).map(|linked| linked.record) {
            for item in record.items.iter().filter(|item| item.kind == ItemKind::Governance) {
                let name = String::from_utf8_lossy(&item.name);
                // An earlier record is about a deleted row of the same name.
                let Some(&index) = created.get(&*name).filter(|index| **index <= record.index) else {
                    continue;
                };
                if is_theirs(&record.author) {
                    created.remove(&*name);
                    found.written.push(name.replacen('/', " ", 1));
                } else if index == record.index {
                    recorded.push(name.into_owned());
                }
            }
        }
        for name in &recorded {
            created.remove(name);
        }
        found.unattributed = created.keys().map(|name| name.replacen('/', " ", 1)).collect();
        found
    }
}

/// `METHOD/SUBJECT` of the only person who is logged in as `METHOD/NAME`.
fn person_named(tables: &Governance, name: &str) -> Option<Arc<str>> {
    let (method, name) = name.split_once('/')?;
    let is_named = |token: &&Token| {
        *token.description == *name && token.origin.as_ref().is_some_and(|it| *it.method == *method)
    };
    let mut ids = all_tokens(tables).filter(is_named).filter_map(|token| tables.person_id(token));
    let first = ids.next()?;
    ids.all(|id| id == first).then_some(first)
}

fn all_tokens(tables: &Governance) -> impl Iterator<Item = &Token> {
    tables.tokens().iter().map(|(_, row)| &row.content)
}
