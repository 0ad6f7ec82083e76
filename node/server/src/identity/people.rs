//! Credentials that stem from a person: an invited operator, or somebody who logs in with a browser.

use std::sync::Arc;

use spine_core::{
    State, WallTime,
    access::{ANONYMOUS, Authority, Creator, Governance, Token},
    identity::{Identity, IdentityRole},
};
use spine_proto::v1;

use super::administration::{encode_identity, encode_invitation, policy_name};

/// Number of an operator's tokens that a response lists.
const TOKENS_LISTED: usize = 1_000;

/// Describes an operator by name, or another person by `METHOD/SUBJECT`. `None` if the cluster knows nothing of them.
pub(super) fn describe(state: &State, name: &str, now: WallTime) -> Option<v1::DescribeOperatorResponse> {
    match state.identities().get(IdentityRole::Operator, name) {
        Some(operator) => describe_known(state, &operator.name, Some(operator), now),
        // The subject comes first, because people may choose their own name.
        None if name.contains('/') => describe_known(state, &name.into(), None, now)
            .or_else(|| describe_known(state, &person_named(state.governance(), name)?, None, now)),
        None => None,
    }
}

fn describe_known(
    state: &State,
    id: &Arc<str>,
    operator: Option<&Identity>,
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
    let tokens = || all_tokens(tables).filter(|token| is_theirs(&token.creator));
    let is_unattributed = |token: &&Token| {
        let is_of_cluster = *token.accessor == *ANONYMOUS || identities.with_token(&token.accessor).is_some();
        token.creator.is_none() && token.origin.is_none() && !is_of_cluster
    };
    let encode_token = |token: &Token| v1::CreatedToken {
        accessor: token.accessor.to_string(),
        description: token.description.to_string(),
        policies: token.links.policies.iter().map(|id| policy_name(state, id)).collect(),
    };
    let is_of_operator =
        |it: &Authority| identities.operators().any(|one| one.authority.as_ref() == Some(&it.name));
    // All grants would end with the root. The authority of an operator ends with their identity.
    let authorities = |is_meant: &dyn Fn(&Option<Creator>) -> bool| {
        let all = tables.authorities().iter().map(|(_, row)| &row.content);
        let meant = all.filter(|it| !it.is_revoked && it.parent.is_some() && is_meant(&it.creator));
        meant.filter(|it| !is_of_operator(it)).map(|it| it.name.to_string()).collect()
    };
    let invited = identities
        .operators()
        .filter(|other| !other.is_revoked && other.name != *id && is_theirs(&other.inviter));
    let authority = operator.and_then(|it| it.authority.as_ref());
    let logins = all_tokens(tables).filter(|token| tables.person_id(token).as_ref() == Some(id));
    let described = v1::DescribeOperatorResponse {
        identity: operator.map(encode_identity),
        authority: authority.map(ToString::to_string).unwrap_or_default(),
        invitations: invitations.map(|row| encode_invitation(state, row)).collect(),
        tokens: tokens().take(TOKENS_LISTED).map(encode_token).collect(),
        tokens_total: tokens().count() as u64,
        invited_operators: invited.map(|it| it.name.to_string()).collect(),
        kept_grants: authority
            .and_then(|name| tables.authorities().get(name))
            .map(|row| row.content.kept_grants.clone())
            .unwrap_or_default(),
        unattributed_tokens: all_tokens(tables).filter(is_unattributed).count() as u64,
        authorities: authorities(&is_theirs),
        unattributed_authorities: authorities(&Option::is_none),
        person: if operator.is_some() { String::new() } else { id.to_string() },
        logins: logins.map(|token| token.accessor.to_string()).collect(),
    };
    let has_traces = described.tokens_total > 0
        || !described.invitations.is_empty()
        || [&described.logins, &described.authorities, &described.invited_operators]
            .iter()
            .any(|it| !it.is_empty());
    (operator.is_some() || has_traces).then_some(described)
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
