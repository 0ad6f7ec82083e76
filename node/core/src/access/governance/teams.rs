//! Table of the teams, with the owner of each name, the members, and the tokens that belong to a team.
//!
//! A *member* is a person with the team's role: an operator, or somebody who has logged in with a browser. Members
//! write and remove the team's tokens without a right to the governance tables.
//!
//! Invariants:
//! - No two teams own the same name, whatever the case of its letters.
//! - A team's token has no policy, role or identity, and never changes its team or its secret.

use std::sync::Arc;

use bytes::Bytes;

use super::{Governance, GovernanceRow, GovernanceTable, check_name, put};
use crate::{
    access::{ANONYMOUS, CredentialId, Mode, RequestAuthor, Resource, Team, Token, team::OwnedNames},
    codec,
    command::GovernanceChange,
    id::Index,
    identity::IdentityRole,
    limits,
    outcome::Rejection,
    tree::{Stamped, Tree},
};

/// Teams by id, and what is derived from them and from the tokens.
#[derive(Clone, Debug, Default)]
pub(crate) struct Teams {
    pub(crate) rows: GovernanceTable<Team>,
    /// Owned names by their resource and their beginning in lower case.
    owners: Tree<(Resource, Bytes), Ownership>,
    /// Ids of teams with the accessor ids of their tokens.
    tokens: Tree<(Arc<str>, Arc<str>), ()>,
    token_totals: Tree<Arc<str>, Amount>,
}

/// Names with the id of the team that owns them.
#[derive(Clone, Debug)]
pub(crate) struct Ownership {
    pub(crate) team: Arc<str>,
    pub(crate) owned: OwnedNames,
}

/// Number of rows, and the bytes with which they count towards a team's quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Amount {
    /// Number of rows.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Amount {
    /// One row with so many bytes.
    pub(crate) const fn one(bytes: u64) -> Self {
        Self { rows: 1, bytes }
    }

    /// Amount after one part was replaced by another.
    pub(crate) const fn replaced(self, removed: Self, added: Self) -> Self {
        Self {
            rows: (self.rows + added.rows).saturating_sub(removed.rows),
            bytes: (self.bytes + added.bytes).saturating_sub(removed.bytes),
        }
    }
}

impl std::iter::Sum for Amount {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| sum.replaced(Self::default(), part))
    }
}

impl Stamped for Amount {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Stamped for Ownership {
    fn index(&self) -> Index {
        Index(0)
    }
}

impl Teams {
    /// Owner of a service, a key or a secret.
    pub(crate) fn owner(&self, resource: Resource, name: &[u8]) -> Option<&Ownership> {
        if self.owners.is_empty() {
            return None;
        }
        // Owned names don't overlap, so only the last ones before this name can include it.
        let (_, found) = self.owners.range(..=position(resource, name)).next_back()?;
        (found.owned.resource == resource && found.owned.contains(name)).then_some(found)
    }

    /// All owned keys.
    pub(crate) fn owned_keys(&self) -> impl Iterator<Item = &Ownership> {
        let all = self.owners.range(position(Resource::Key, b"")..).map(|(_, found)| found);
        all.take_while(|found| found.owned.resource == Resource::Key)
    }

    /// Tokens of a team, counted.
    pub(crate) fn token_total(&self, team: &Arc<str>) -> Amount {
        self.token_totals.get(team).copied().unwrap_or_default()
    }

    /// Loads a team from a snapshot.
    pub(crate) fn load(&mut self, id: Arc<str>, row: Arc<GovernanceRow<Team>>) {
        for owned in row.content.owned() {
            self.give(&id, owned);
        }
        self.rows.put(id, row);
    }

    fn give(&mut self, team: &Arc<str>, owned: OwnedNames) {
        self.owners
            .insert(position(owned.resource, owned.names.first()), Ownership { team: team.clone(), owned });
    }

    fn release(&mut self, id: &Arc<str>) {
        for owned in self.rows.get(id).map_or_default(|row| row.content.owned()) {
            self.owners.remove(&position(owned.resource, owned.names.first()));
        }
    }

    fn check_free(&self, team: &Team, wanted: &OwnedNames) -> Result<(), Rejection> {
        let at = position(wanted.resource, wanted.names.first());
        let neighbours =
            self.owners.range(..at.clone()).next_back().into_iter().chain(self.owners.range(at..).next());
        let Some(other) = neighbours.map(|(_, other)| other).find(|other| other.owned.overlaps(wanted))
        else {
            return Ok(());
        };
        let (wanted, taken) = (wanted.described(), other.owned.described());
        Err(Rejection::invalid(match self.rows.get(&other.team).filter(|_| other.team != team.id) {
            Some(owner) => {
                format!("the team {} owns {taken}, so no other team can own {wanted}", owner.content.name)
            }
            None => format!(
                "{wanted} and {taken} overlap, and differ in the case of their letters; keep one of them"
            ),
        }))
    }

    /// Adds a token to the derived tables, or removes it from them.
    pub(super) fn list_token(&mut self, token: &Token, is_present: bool) {
        let Some(team) = &token.team else { return };
        let (row, none) =
            (Amount::one(limits::TEAM_ROW_BYTES + codec::encoded_len(token)), Amount::default());
        let key = (team.clone(), token.accessor.clone());
        let total = if is_present {
            self.tokens.insert(key, ());
            self.token_total(team).replaced(none, row)
        } else {
            self.tokens.remove(&key);
            self.token_total(team).replaced(row, none)
        };
        if total == none {
            self.token_totals.remove(team);
        } else {
            self.token_totals.insert(team.clone(), total);
        }
    }

    fn accessors<'a>(&'a self, team: &'a Arc<str>) -> impl Iterator<Item = &'a Arc<str>> {
        let all = self.tokens.range((team.clone(), Arc::from(""))..);
        all.take_while(move |((of, _), ())| of == team).map(|((_, accessor), ())| accessor)
    }
}

fn position(resource: Resource, name: &[u8]) -> (Resource, Bytes) {
    (resource, name.to_ascii_lowercase().into())
}

impl Governance {
    /// Teams by id.
    pub fn teams(&self) -> &GovernanceTable<Team> {
        &self.teams.rows
    }

    /// Team with this name or id.
    pub fn team_called(&self, name: &str) -> Option<&Arc<GovernanceRow<Team>>> {
        let mut rows = self.teams().iter().map(|(_, row)| row);
        self.teams().get(&name.into()).or_else(|| rows.find(|row| *row.content.name == *name))
    }

    /// Team that owns a service, a key or a secret.
    pub fn owner_of(&self, resource: Resource, name: &[u8]) -> Option<&Team> {
        self.team(&self.teams.owner(resource, name)?.team)
    }

    pub(crate) fn team(&self, id: &Arc<str>) -> Option<&Team> {
        self.teams().get(id).map(|row| &row.content)
    }

    /// Teams for which a token acts: the one to which it belongs, or those whose roles it has.
    pub fn teams_of<'a>(&'a self, token: &'a Token) -> impl Iterator<Item = &'a Team> {
        token.team.iter().chain(&token.roles).filter_map(|id| self.team(id))
    }

    /// True for the token of an operator, or of a login with a browser.
    pub fn is_persons(&self, token: &Token) -> bool {
        let identity = self.identities.with_token(&token.accessor);
        identity.is_some_and(|identity| identity.role == IdentityRole::Operator && !identity.is_revoked)
            || self.person_of(token).is_some()
    }

    /// Teams of which the holder of a credential is a member. A grant makes nobody a member.
    pub fn memberships(&self, credentials: &[CredentialId]) -> Vec<&Team> {
        let token = self.token_among(credentials).filter(|token| self.is_persons(token));
        token.map_or_default(|token| self.teams_of(token).collect())
    }

    /// Token that a credential is.
    pub(crate) fn token_among(&self, credentials: &[CredentialId]) -> Option<&Token> {
        let [CredentialId::Token(accessor)] = credentials else { return None };
        self.tokens.get(accessor).map(|row| &row.content)
    }

    /// Team towards whose quota the leases and prepared queries of an author count. Of several, it is the first one.
    pub(crate) fn team_behind(&self, author: &RequestAuthor) -> Option<&Team> {
        let of_signer = || self.token_of(self.operator_behind(author)?);
        self.teams_of(self.token_among(&author.credentials).or_else(of_signer)?).next()
    }

    /// True if a change writes or removes a token of a team of which its author is a member.
    pub(crate) fn is_by_member(&self, change: &GovernanceChange, author: &RequestAuthor) -> bool {
        let stored = |accessor| self.tokens.get(accessor).map(|row| &row.content.team);
        let team = match change {
            GovernanceChange::SetToken(token) => stored(&token.accessor).unwrap_or(&token.team),
            GovernanceChange::RemoveToken(accessor) => stored(accessor).unwrap_or(&None),
            _ => return false,
        };
        team.as_ref()
            .is_some_and(|id| self.memberships(&author.credentials).iter().any(|team| team.id == *id))
    }

    /// Tables with nothing but these teams, their policies, roles and tokens.
    pub(crate) fn of_teams(&self, teams: &[&Team]) -> Self {
        let mut own = Self { settings: self.settings.clone(), revision: self.revision, ..Self::default() };
        for Team { id, policies, .. } in teams {
            if let (Some(team), Some(role)) = (self.teams().get(id), self.roles.get(id)) {
                own.teams.load(id.clone(), team.clone());
                own.load_role(id.clone(), role.clone());
            }
            for row in policies.iter().chain([id]).filter_map(|id| self.policies.get(id)) {
                own.load_policy(row.content.id.clone(), row.clone());
            }
            for row in self.teams.accessors(id).filter_map(|accessor| self.tokens.get(accessor)) {
                own.load_token(row.content.accessor.clone(), row.clone());
            }
        }
        own
    }

    /// Creates or replaces a team, with its policy and its role.
    pub(super) fn set_team(&mut self, index: Index, team: &Team) -> Result<(), Rejection> {
        check_name("team ID", &team.id)?;
        team.check()?;
        let settings = &self.settings.content;
        match self.team(&team.id) {
            Some(before) if before.name != team.name => {
                return Err(Rejection::invalid("a team keeps its name, because its keys are below that"));
            }
            None if self.has_policy(&team.id) || self.roles.contains(&team.id) => {
                return Err(Rejection::invalid("a policy or a role has the ID of the team"));
            }
            None if settings.mode != Mode::All || settings.dry_run => {
                return Err(Rejection::invalid(
                    "teams need the access mode all, or everybody could read their keys; \
                     run: spine governance mode all --keep-discovery",
                ));
            }
            Some(_) | None => {}
        }
        if let Some(other) = team.policies.iter().find_map(|id| self.team(id)) {
            return Err(Rejection::invalid(format!(
                "the policy of the team {} is its own; write another policy with the rights to share",
                other.name
            )));
        }
        self.teams.release(&team.id);
        for owned in team.owned() {
            self.teams.check_free(team, &owned)?;
            self.teams.give(&team.id, owned);
        }
        self.set_policy(index, team.policy()?)?;
        self.set_role(index, team.role())?;
        put(&mut self.teams.rows, index, &team.id, team.clone(), ("teams", limits::GOVERNANCE_ROWS_MAX))
    }

    /// Removes a team with its policy, its role and its tokens. Returns false if it doesn't exist.
    pub(super) fn remove_team(&mut self, index: Index, id: &Arc<str>) -> bool {
        self.teams.release(id);
        if self.teams.rows.remove(id).is_none() {
            return false;
        }
        for accessor in self.teams.accessors(id).cloned().collect::<Vec<_>>() {
            self.drop_token(index, &accessor);
        }
        self.remove_policy(index, id);
        self.remove_role(index, id)
    }

    /// Refuses a change that would break a rule of teams: of a generated row, of a team's token, or of the mode.
    pub(super) fn check_teams(&self, change: &GovernanceChange) -> Result<(), Rejection> {
        let generated = match change {
            GovernanceChange::SetToken(token) => return self.check_team_token(token),
            GovernanceChange::SetSettings(settings)
                if settings.mode == Mode::Writes && !self.teams().is_empty() =>
            {
                return Err(Rejection::invalid(
                    "in the mode writes everybody could read the keys of the teams; delete the teams first",
                ));
            }
            GovernanceChange::SetPolicy(policy) => &policy.id,
            GovernanceChange::SetRole(role) => &role.id,
            GovernanceChange::RemovePolicy(id) | GovernanceChange::RemoveRole(id) => id,
            _ => return Ok(()),
        };
        self.team(generated).map_or(Ok(()), |Team { name, .. }| {
            Err(Rejection::invalid(format!(
                "this row is made from the team {name}; change it with spine team"
            )))
        })
    }

    fn check_team_token(&self, token: &Token) -> Result<(), Rejection> {
        let before = self.tokens.get(&token.accessor).map(|row| &row.content);
        let problem = match (&token.team, before) {
            (_, Some(before)) if before.team != token.team => "a token can't change its team; make a new one",
            (None, _) if token.rules.is_none() && token.text.is_empty() => return Ok(()),
            (None, _) => "only the token of a team has rules of its own; name its team, or give it a policy",
            (Some(team), _) if !self.teams().contains(team) => "the team of the token doesn't exist",
            (Some(_), _)
                if !token.links.is_empty() || !token.roles.is_empty() || *token.accessor == *ANONYMOUS =>
            {
                "the token of a team has rules of its own, and no policy, role or identity"
            }
            (Some(_), Some(before)) if before.secret != token.secret => {
                "the secret of a token can't be changed"
            }
            (Some(team), None) if self.teams.token_total(team).rows >= limits::TEAM_TOKENS_MAX as u64 => {
                return Err(Rejection::too_many("tokens of one team", limits::TEAM_TOKENS_MAX));
            }
            (Some(_), _) => return Ok(()),
        };
        Err(Rejection::invalid(problem))
    }
}
