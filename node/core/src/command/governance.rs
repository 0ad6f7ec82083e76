//! Changes of the governance tables: settings of the authorizer, credentials, and what they refer to.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Guard;
use crate::{
    access::{
        AccessSettings, AuthChange, AuthMethod, Authority, BindingRule, Login, Policy, Role, RoleChange,
        SecretHash, Team, Token, User, UserChange, UserRole,
    },
    feature::Feature,
    id::Index,
    time::WallTime,
};

/// Change one of the governance tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GovernanceUpdate {
    /// Change to make.
    pub change: GovernanceChange,
    /// Condition on the row that is set or removed. Changes without such a row have no condition.
    pub guard: Guard,
}

impl GovernanceUpdate {
    /// Update without a condition.
    pub fn always(change: GovernanceChange) -> Self {
        Self { change, guard: Guard::Always }
    }
}

/// Change of the governance tables. Rows are created or replaced as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GovernanceChange {
    /// Change the settings of the authorizer, such as its mode.
    SetSettings(AccessSettings),
    /// Create or replace a policy.
    SetPolicy(Policy),
    /// Remove a policy, by id.
    RemovePolicy(Arc<str>),
    /// Create or replace a role.
    SetRole(Role),
    /// Remove a role, by id.
    RemoveRole(Arc<str>),
    /// Create or replace a token.
    SetToken(Token),
    /// Remove a token, by accessor id.
    RemoveToken(Arc<str>),
    /// Create or replace a user.
    SetUser(User),
    /// Remove a user, by name.
    RemoveUser(Arc<str>),
    /// Create or replace a role of users.
    SetUserRole(UserRole),
    /// Remove a role of users, by name.
    RemoveUserRole(Arc<str>),
    /// Register an authority, or change its key, ceiling and longest lifetime.
    SetAuthority(Authority),
    /// Revoke an authority, by name, with everything below it.
    RevokeAuthority(Arc<str>),
    /// Revoke grants.
    RevokeGrants(GrantRevocation),
    /// Forget tokens and revocations that expire at this time or earlier.
    ForgetExpired(WallTime),
    /// Create the first management token. It needs no credential and succeeds once, or once more after a
    /// reset.
    Bootstrap(AccessBootstrap),
    /// Create or replace an auth method.
    SetAuthMethod(AuthMethod),
    /// Remove an auth method, by name, with its binding rules and the tokens of its logins.
    RemoveAuthMethod(Arc<str>),
    /// Create or replace a binding rule.
    SetBindingRule(BindingRule),
    /// Remove a binding rule, by id.
    RemoveBindingRule(Arc<str>),
    /// Give the holder of a verified credential a token. The server that verified the credential sends this.
    LogIn(Box<Login>),
    /// End the login with this secret. Whoever has the secret may do this.
    LogOut(SecretHash),
    /// Change users, their roles or the mode, with the conditions of etcd's API.
    Auth(AuthChange),
    /// Create or replace a team, with its policy and its role. Since level 11, like the following.
    SetTeam(Team),
    /// Remove a team, by id, with its policy, its role and its tokens. Its data stays.
    RemoveTeam(Arc<str>),
}

/// Revocation of grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantRevocation {
    /// Revocation ids of blocks. A grant is revoked if one of its blocks is.
    pub ids: Vec<Bytes>,
    /// Time at which the grants expire. `None` if it isn't known; then the revocation is kept for ever.
    pub expires: Option<WallTime>,
}

/// Creation of the first management token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessBootstrap {
    /// Token, which must be new.
    pub token: Token,
    /// Reset index, which the operator has written to a file of the leader. It is the index of the last
    /// creation.
    pub reset: Option<Index>,
}

/// Changed row of a governance table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum GovernanceRowId {
    /// Settings of the authorizer.
    Settings,
    /// Policy, by id.
    Policy(Arc<str>),
    /// Role, by id.
    Role(Arc<str>),
    /// Token, by accessor id.
    Token(Arc<str>),
    /// User, by name.
    User(Arc<str>),
    /// Role of users, by name.
    UserRole(Arc<str>),
    /// Authority, by name.
    Authority(Arc<str>),
    /// Revocation of a grant, by revocation id.
    Revocation(Bytes),
    /// Tokens and revocations that had expired, and were forgotten together.
    Expired,
    /// Auth method, by name.
    AuthMethod(Arc<str>),
    /// Binding rule, by id.
    BindingRule(Arc<str>),
    /// Invitation, by id. Since level 8, like the following.
    Invitation(Arc<str>),
    /// Identity, as `ROLE/NAME`.
    Identity(Arc<str>),
    /// CA of the cluster, with the former servers that know its keys.
    ClusterCa,
    /// Team, by id. It stands for its policy and its role, too. Since level 11.
    Team(Arc<str>),
}

impl GovernanceRowId {
    /// Name of the row's table.
    pub const fn table(&self) -> &'static str {
        match self {
            Self::Settings => "settings",
            Self::Policy(_) => "policy",
            Self::Role(_) => "role",
            Self::Token(_) => "token",
            Self::User(_) => "user",
            Self::UserRole(_) => "user role",
            Self::Authority(_) => "authority",
            Self::Revocation(_) => "revocation",
            Self::Expired => "expired",
            Self::AuthMethod(_) => "auth method",
            Self::BindingRule(_) => "binding rule",
            Self::Invitation(_) => "invitation",
            Self::Identity(_) => "identity",
            Self::ClusterCa => "cluster ca",
            Self::Team(_) => "team",
        }
    }

    /// True if a change of the row can change what a credential may do.
    pub const fn concerns_rights(&self) -> bool {
        !matches!(self, Self::Invitation(_) | Self::Identity(_) | Self::ClusterCa)
    }

    /// Id or name of the row. Empty if the table has only one.
    pub fn id(&self) -> &[u8] {
        match self {
            Self::Settings | Self::Expired | Self::ClusterCa => &[],
            Self::Policy(id)
            | Self::Role(id)
            | Self::Token(id)
            | Self::User(id)
            | Self::UserRole(id)
            | Self::Authority(id)
            | Self::AuthMethod(id)
            | Self::Invitation(id)
            | Self::Identity(id)
            | Self::Team(id)
            | Self::BindingRule(id) => id.as_bytes(),
            Self::Revocation(id) => id,
        }
    }
}

impl GovernanceChange {
    /// Row that the change sets or removes. `None` if it isn't a single one.
    pub fn row(&self) -> Option<GovernanceRowId> {
        use GovernanceRowId as Row;

        Some(match self {
            Self::SetSettings(_) | Self::Auth(AuthChange::Enable | AuthChange::Disable) => Row::Settings,
            Self::SetPolicy(Policy { id, .. }) | Self::RemovePolicy(id) => Row::Policy(id.clone()),
            Self::SetRole(Role { id, .. }) | Self::RemoveRole(id) => Row::Role(id.clone()),
            Self::SetToken(Token { accessor: id, .. }) | Self::RemoveToken(id) => Row::Token(id.clone()),
            Self::SetUser(User { name, .. })
            | Self::RemoveUser(name)
            | Self::Auth(AuthChange::User(name, _)) => Row::User(name.clone()),
            Self::SetUserRole(UserRole { name, .. })
            | Self::RemoveUserRole(name)
            | Self::Auth(AuthChange::Role(name, _)) => Row::UserRole(name.clone()),
            Self::SetAuthority(Authority { name, .. }) | Self::RevokeAuthority(name) => {
                Row::Authority(name.clone())
            }
            Self::SetAuthMethod(AuthMethod { name, .. }) | Self::RemoveAuthMethod(name) => {
                Row::AuthMethod(name.clone())
            }
            Self::SetBindingRule(BindingRule { id, .. }) | Self::RemoveBindingRule(id) => {
                Row::BindingRule(id.clone())
            }
            Self::SetTeam(Team { id, .. }) | Self::RemoveTeam(id) => Row::Team(id.clone()),
            Self::RevokeGrants(_)
            | Self::ForgetExpired(_)
            | Self::Bootstrap(_)
            | Self::LogIn(_)
            | Self::LogOut(_) => return None,
        })
    }

    /// Feature that the change needs.
    pub(crate) fn feature(&self) -> Option<Feature> {
        match self {
            Self::SetSettings(settings) if settings.public_discovery => Some(Feature::PublicDiscovery),
            Self::SetToken(token)
                if token.team.is_some() || token.rules.is_some() || !token.text.is_empty() =>
            {
                Some(Feature::Teams)
            }
            Self::SetTeam(_) | Self::RemoveTeam(_) => Some(Feature::Teams),
            _ => None,
        }
    }

    /// True if the change makes the state grow. Then it is rejected when the quota is used up. Settings,
    /// teams and revocations are always allowed.
    pub(crate) fn grows(&self) -> bool {
        match self {
            Self::SetPolicy(_)
            | Self::SetRole(_)
            | Self::SetToken(_)
            | Self::SetUser(_)
            | Self::SetUserRole(_)
            | Self::SetAuthority(_)
            | Self::SetAuthMethod(_)
            | Self::SetBindingRule(_)
            | Self::LogIn(_)
            | Self::Auth(
                AuthChange::User(_, UserChange::Add(_))
                | AuthChange::Role(_, RoleChange::Add | RoleChange::Grant(_)),
            ) => true,
            Self::SetSettings(_)
            | Self::RemovePolicy(_)
            | Self::RemoveRole(_)
            | Self::RemoveToken(_)
            | Self::RemoveUser(_)
            | Self::RemoveUserRole(_)
            | Self::RevokeAuthority(_)
            | Self::RevokeGrants(_)
            | Self::ForgetExpired(_)
            | Self::Bootstrap(_)
            | Self::RemoveAuthMethod(_)
            | Self::RemoveBindingRule(_)
            | Self::SetTeam(_)
            | Self::RemoveTeam(_)
            | Self::LogOut(_)
            | Self::Auth(_) => false,
        }
    }
}
