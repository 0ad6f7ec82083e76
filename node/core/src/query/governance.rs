//! Queries on the governance tables.

use std::sync::Arc;

use super::{Answer, Query};
use crate::{
    access::{
        Access, AccessSettings, Governance, GovernanceRow, Need, Policy, Reader, Resource, Role, Secrecy,
        SecretHash, Token,
    },
    command::{GovernanceChange, GovernanceRowId},
    event::Topic,
    id::Index,
    state::State,
};

/// All governance tables, with all credentials. Reading them needs the right to read [`Governance`].
#[derive(Clone, Copy, Debug)]
pub struct GovernanceTables;

impl Query for GovernanceTables {
    type Value = Governance;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        // The clone shares all rows.
        self.head(state).with(state.governance().clone())
    }

    fn head(&self, state: &State) -> Answer<()> {
        Answer::new(state, vec![Topic::Governance], ())
    }

    fn restrict(&self, tables: Governance, reader: &Reader<'_>) -> Result<Governance, Need> {
        reader.require(Need::unnamed(Access::Read, Resource::Governance))?;
        Ok(tables)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Secret
    }
}

/// Settings of the authorizer, which every client may read.
#[derive(Clone, Copy, Debug)]
pub struct GovernanceStatus;

/// Settings of the authorizer, and what is known without a right to the governance tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GovernanceStatusView {
    /// Settings.
    pub settings: AccessSettings,
    /// Governance revision: the index of the last change.
    pub revision: Index,
    /// Index at which the first management token was created. `None` if there was none yet.
    pub bootstrapped: Option<Index>,
    /// Index of the last change of the settings. `None` if they were never set. A change can be guarded by
    /// it.
    pub settings_changed: Option<Index>,
    /// Change that keeps the mode `writes` when the upgrade becomes final. `None` if the mode stays anyway.
    pub choice_of_mode_writes: Option<GovernanceChange>,
}

impl Query for GovernanceStatus {
    type Value = GovernanceStatusView;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let governance = state.governance();
        let view = GovernanceStatusView {
            settings: governance.settings().content.clone(),
            revision: governance.revision(),
            bootstrapped: governance.bootstrapped(),
            settings_changed: governance.modify_index(&GovernanceRowId::Settings),
            choice_of_mode_writes: state.choice_of_mode_writes(),
        };
        Answer::new(state, vec![Topic::Governance], view)
    }

    fn restrict(&self, value: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(value)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

/// Token with this hash of its secret. Whoever knows the secret may read the token, without any right.
#[derive(Clone, Copy, Debug)]
pub struct TokenBySecret(pub SecretHash);

/// Token with the rows to which it is linked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenWithLinks {
    /// Token.
    pub token: Arc<GovernanceRow<Token>>,
    /// Roles of the token, as far as they exist.
    pub roles: Vec<Arc<GovernanceRow<Role>>>,
    /// Policies of the token and of its roles, as far as they exist, without the built-in one.
    pub policies: Vec<Arc<GovernanceRow<Policy>>>,
    /// Name of the team to which the token belongs.
    pub team: Option<Arc<str>>,
}

impl Query for TokenBySecret {
    type Value = Option<TokenWithLinks>;

    fn ask(&self, state: &State) -> Answer<Self::Value> {
        let governance = state.governance();
        let token = governance.token_with_secret(&self.0);
        let row = token.and_then(|token| governance.tokens().get(&token.accessor));
        let row = row.map(|row| match &row.content.origin {
            None => row.clone(),
            Some(_) => Arc::new(GovernanceRow { content: row.content.of_secret(&self.0), ..**row }),
        });
        let view = row.map(|row| TokenWithLinks::of(governance, &row));
        Answer::new(state, vec![Topic::Governance], view)
    }

    fn restrict(&self, value: Self::Value, _reader: &Reader<'_>) -> Result<Self::Value, Need> {
        Ok(value)
    }

    fn secrecy(&self) -> Secrecy {
        Secrecy::Public
    }
}

impl TokenWithLinks {
    /// Token with its links.
    pub fn of(governance: &Governance, token: &Arc<GovernanceRow<Token>>) -> Self {
        let roles = token.content.roles.iter();
        let roles: Vec<_> = roles.filter_map(|id| governance.roles().get(id).cloned()).collect();
        let links = std::iter::once(&token.content.links).chain(roles.iter().map(|role| &role.content.links));
        let mut ids: Vec<_> = links.flat_map(|links| &links.policies).collect();
        ids.sort_unstable();
        ids.dedup();
        let policies = ids.into_iter().filter_map(|id| governance.policies().get(id));
        let team =
            token.content.team.as_ref().and_then(|id| governance.team(id)).map(|team| team.name.clone());
        Self { token: token.clone(), policies: policies.cloned().collect(), roles, team }
    }
}
