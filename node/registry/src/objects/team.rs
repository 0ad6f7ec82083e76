//! Rules for writing teams and their tokens.

use spine_core::{
    ByteSize, GovernanceChange,
    access::{Governance, RuleSet, Team, Token},
    limits,
};
use spine_model::objects as model;

use super::{ObjectError, ObjectStore, builtin, links, shared};
use crate::memory::state_limit;

/// Change that stores a team.
pub(super) fn set(
    store: &ObjectStore<'_>,
    tables: &Governance,
    id: &str,
    given: &model::Team,
) -> Result<GovernanceChange, ObjectError> {
    let mut team = Team::default();
    team.id = id.into();
    team.name = given.name.as_str().into();
    team.description = given.description.as_str().into();
    (team.services, team.prefixes) = (shared(&given.services), shared(&given.prefixes));
    team.policies = links::ids(
        &given.policies,
        "policy",
        |id| Some(builtin::policy(tables, id)?.content.id.clone()),
        |name| Some(builtin::policy_named(tables, name)?.content.id.clone()),
    )?;
    team.quota = match (given.quota.as_str(), tables.teams().get(&team.id)) {
        ("", Some(stored)) => stored.content.quota,
        // Whole mebibytes are easier to read.
        ("", None) => ((state_limit(store.registry) / 4) >> 20 << 20).max(limits::TEAM_QUOTA_MIN),
        (text, _) => {
            let malformed =
                || ObjectError::Malformed(format!("Quota: {text:?} is no size such as 200MiB or 1GB"));
            ByteSize::parse(text).ok_or_else(malformed)?.0
        }
    };
    Ok(GovernanceChange::SetTeam(team))
}

/// Gives a token the team and the rules of a definition. What that leaves out stays.
pub(super) fn set_rules(
    store: &ObjectStore<'_>,
    tables: &Governance,
    token: &mut Token,
    (given, rules): (&model::Token, Option<&RuleSet>),
) -> Result<(), ObjectError> {
    let name = &given.team;
    if !name.is_empty() {
        let missing =
            || ObjectError::Invalid(format!("there is no team {name:?}, or you aren't one of its members"));
        token.team = Some(tables.team_called(name).ok_or_else(missing)?.content.id.clone());
    }
    let (Some(text), Some(rules)) = (&given.team_rules, rules) else { return Ok(()) };
    // A right that the team lacks would be cut off without a word. It may have lost one since the rules were written.
    if token.team.is_some() && *token.text != **text {
        token.rules = None;
        let of_team = tables.token_principal(token, &store.registry.status().datacenter);
        if let Some(rule) = of_team.ok().and_then(|team| rules.excess(&team.rules).cloned()) {
            return Err(ObjectError::Invalid(format!(
                "the team has no right to give its tokens this rule as a whole: {rule}; spine team show lists its names"
            )));
        }
    }
    (token.text, token.rules) = (text.as_str().into(), Some(rules.clone()));
    Ok(())
}
