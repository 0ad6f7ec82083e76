//! Queries on teams.

use std::sync::Arc;

use super::{Answer, GovernanceTables, Query};
use crate::{
    access::{Access, Amount, Governance, Need, Reader, Resource, Secrecy, Team},
    event::Topic,
    state::{State, UsePart},
};

/// Governance tables as far as the reader may read them: all, or for a member those of its teams and their tokens.
#[derive(Clone, Copy, Debug)]
pub struct ReadableTables;

impl Query for ReadableTables {
    type Value = Governance;

    fn ask(&self, state: &State) -> Answer<Governance> {
        GovernanceTables.ask(state)
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Governance>, Need> {
        GovernanceTables.ask_as(state, reader).or_else(|need| {
            let teams = state.governance().memberships(reader.credentials());
            reader.sees(false);
            if teams.is_empty() {
                Err(need)
            } else {
                Ok(self.head(state).with(state.governance().of_teams(&teams)))
            }
        })
    }

    fn restrict(&self, tables: Governance, reader: &Reader<'_>) -> Result<Governance, Need> {
        GovernanceTables.restrict(tables, reader)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Teams with their use, by name. Whoever may read `operator` or `governance` gets all. Others get those for which their
/// token acts.
#[derive(Clone, Copy, Debug)]
pub struct TeamUses;

/// Team with its use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TeamView {
    /// Name.
    pub name: Arc<str>,
    /// Quota in bytes.
    pub quota: u64,
    /// Bytes that count towards it.
    pub used: u64,
    /// Parts of these, the largest first.
    pub parts: Vec<(UsePart, Amount)>,
}

impl TeamUses {
    fn read<'a>(state: &State, teams: impl Iterator<Item = &'a Team>) -> Answer<Vec<TeamView>> {
        let view = |team: &Team| TeamView {
            name: team.name.clone(),
            quota: team.quota,
            used: state.team_bytes(team),
            parts: state.team_use(team),
        };
        let mut views: Vec<_> = teams.map(view).collect();
        views.sort_by(|one, other| one.name.cmp(&other.name));
        Answer::new(state, vec![Topic::All], views)
    }
}

impl Query for TeamUses {
    type Value = Vec<TeamView>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        Self::read(state, state.governance().teams().iter().map(|(_, row)| &row.content))
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        if self.restrict(Vec::new(), reader).is_ok() {
            return Ok(self.ask(state));
        }
        let token = state.governance().token_among(reader.credentials());
        Ok(Self::read(state, token.into_iter().flat_map(|token| state.governance().teams_of(token))))
    }

    fn restrict(&self, teams: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        let may_read = |resource| reader.require(Need::unnamed(Access::Read, resource));
        may_read(Resource::Operator).or_else(|_| may_read(Resource::Governance)).map(|()| teams)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Names of the members of the team with this id. Whoever gets the team from [`ReadableTables`] may read them.
#[derive(Clone, Debug)]
pub struct TeamMembers(pub Arc<str>);

impl Query for TeamMembers {
    type Value = Vec<Arc<str>>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let tables = state.governance();
        let tokens = tables.tokens().iter().map(|(_, row)| &row.content);
        let members = tokens.filter(|token| token.roles.contains(&self.0) && tables.is_persons(token));
        let mut names: Vec<_> = members
            .map(|token| tables.person_of(token).unwrap_or_else(|| token.description.clone()))
            .collect();
        names.sort();
        names.dedup();
        Answer::new(state, vec![Topic::Governance], names)
    }

    fn ask_as(&self, state: &State, reader: &Reader<'_>) -> Result<Answer<Self::Value>, Need> {
        if !state.governance().memberships(reader.credentials()).iter().any(|team| team.id == self.0) {
            self.restrict(Vec::new(), reader)?;
        }
        Ok(self.ask(state))
    }

    fn restrict(&self, names: Self::Value, reader: &Reader<'_>) -> Result<Self::Value, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance)).map(|()| names)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}
