//! Execution of governance updates.

use std::sync::Arc;

use super::Governance;
use crate::{
    access::GLOBAL_MANAGEMENT,
    command::{AccessBootstrap, GovernanceChange, GovernanceRowId, GovernanceUpdate, Guard},
    id::Index,
    outcome::{GovernanceDone, Rejection},
};

impl Governance {
    /// Executes an update. Returns the changed rows.
    ///
    /// # Errors
    /// A limit is exceeded, or a row refers to one that doesn't exist. The tables may be changed in part
    /// then, so the caller must drop them.
    pub fn update(
        &mut self,
        index: Index,
        update: &GovernanceUpdate,
    ) -> Result<(GovernanceDone, Vec<GovernanceRowId>), Rejection> {
        let GovernanceUpdate { change, guard } = update;
        let row = change.row();
        if let Some(row) = &row {
            let modify_index = self.modify_index(row);
            let holds = match guard {
                Guard::Always => true,
                Guard::Absent => modify_index.is_none(),
                Guard::ModifyIndex(expected) => modify_index == Some(*expected),
                Guard::ModRevision(_) => false,
            };
            if !holds {
                return Ok((GovernanceDone::GuardFailed { modify_index }, Vec::new()));
            }
        }
        let before = self.revision;
        let rows = self.count_forgettable();
        let logged_out = match change {
            GovernanceChange::LogOut(secret) => {
                self.token_with_secret(secret).map(|token| token.accessor.clone())
            }
            _ => None,
        };
        let done = self.execute(index, change)?;
        let mut changed: Vec<_> = row.into_iter().collect();
        match change {
            GovernanceChange::RevokeGrants(revocation) => {
                changed.extend(revocation.ids.iter().cloned().map(GovernanceRowId::Revocation));
            }
            GovernanceChange::ForgetExpired(_) if self.count_forgettable() < rows => {
                return Ok((done, vec![GovernanceRowId::Expired]));
            }
            GovernanceChange::Bootstrap(bootstrap) => {
                changed.push(GovernanceRowId::Token(bootstrap.token.accessor.clone()));
            }
            GovernanceChange::LogIn(login) => {
                changed.push(GovernanceRowId::Token(login.token.accessor.clone()));
            }
            GovernanceChange::LogOut(_) => changed.extend(logged_out.map(GovernanceRowId::Token)),
            GovernanceChange::RemoveToken(accessor) => {
                if let Some(identity) = self.identities.with_token(accessor).cloned() {
                    changed.extend(self.revoke_identity(index, &identity));
                }
            }
            // The grants of an operator follow the token, so their holders must be woken.
            GovernanceChange::SetToken(token) => {
                let authority =
                    self.identities.with_token(&token.accessor).and_then(|row| row.authority.clone());
                changed.extend(authority.map(GovernanceRowId::Authority));
            }
            _ => {}
        }
        if self.revision == before {
            changed.clear();
        }
        Ok((done, changed))
    }

    fn execute(&mut self, index: Index, change: &GovernanceChange) -> Result<GovernanceDone, Rejection> {
        self.check_teams(change)?;
        let found = match change {
            GovernanceChange::SetSettings(settings) => {
                self.set_settings(index, settings.clone());
                return Ok(GovernanceDone::Stored);
            }
            GovernanceChange::SetPolicy(policy) => return stored(self.set_policy(index, policy.clone())),
            GovernanceChange::SetRole(role) => return stored(self.set_role(index, role.clone())),
            GovernanceChange::SetToken(token) => return stored(self.set_token(index, token)),
            GovernanceChange::SetUser(user) => return stored(self.set_user(index, user.clone())),
            GovernanceChange::SetUserRole(role) => return stored(self.set_user_role(index, role.clone())),
            GovernanceChange::SetAuthority(authority) => {
                return stored(self.set_authority(index, authority.clone()));
            }
            GovernanceChange::RevokeGrants(revocation) => {
                let expires = revocation.expires;
                let mut ids = revocation.ids.iter();
                return stored(ids.try_for_each(|id| {
                    self.revoke_grant(index, id.clone(), crate::access::Revocation { expires })
                }));
            }
            GovernanceChange::ForgetExpired(time) => {
                let more = self.forget_expired(index, *time);
                return Ok(GovernanceDone::Forgotten { more });
            }
            GovernanceChange::Bootstrap(bootstrap) => return stored(self.bootstrap(index, bootstrap)),
            GovernanceChange::Auth(change) => return stored(self.change_auth(index, change)),
            GovernanceChange::RemovePolicy(id) => self.remove_policy(index, id),
            GovernanceChange::RemoveRole(id) => self.remove_role(index, id),
            GovernanceChange::RemoveToken(accessor) => self.remove_token(index, accessor)?,
            GovernanceChange::RemoveUser(name) => self.remove_user(index, name),
            GovernanceChange::RemoveUserRole(name) => self.remove_user_role(index, name),
            GovernanceChange::RevokeAuthority(name) => {
                self.end_kept_grants(name);
                self.revoke_authority(index, name)
            }
            GovernanceChange::SetAuthMethod(method) => {
                return stored(self.set_auth_method(index, method.clone()));
            }
            GovernanceChange::RemoveAuthMethod(name) => self.remove_auth_method(index, name),
            GovernanceChange::SetBindingRule(rule) => {
                return stored(self.set_binding_rule(index, rule.clone()));
            }
            GovernanceChange::RemoveBindingRule(id) => self.remove_binding_rule(index, id),
            GovernanceChange::SetTeam(team) => return stored(self.set_team(index, team)),
            GovernanceChange::RemoveTeam(id) => self.remove_team(index, id),
            GovernanceChange::LogIn(login) => return self.log_in(index, login),
            GovernanceChange::LogOut(secret) => self.log_out(index, secret),
        };
        Ok(GovernanceDone::Removed { found })
    }

    /// Creates the first management token.
    fn bootstrap(&mut self, index: Index, bootstrap: &AccessBootstrap) -> Result<(), Rejection> {
        let AccessBootstrap { token, reset } = bootstrap;
        if let Some(reset_index) = self.bootstrapped
            && *reset != Some(reset_index)
        {
            return Err(Rejection::AlreadyBootstrapped { reset_index });
        }
        if self.tokens.contains(&token.accessor) {
            return Err(Rejection::invalid("the token exists already"));
        }
        // Nothing but a management token, so that the call can't be used for another purpose.
        let mut token = token.clone();
        token.links.policies = vec![Arc::from(GLOBAL_MANAGEMENT)];
        self.set_token(index, &token)?;
        self.bootstrapped = Some(index);
        Ok(())
    }

    /// Number of the rows that can be forgotten some time.
    fn count_forgettable(&self) -> usize {
        self.tokens.len() + self.revocations.len()
    }

    /// Index of the last change of a row. `None` if it doesn't exist.
    pub fn modify_index(&self, row: &GovernanceRowId) -> Option<Index> {
        match row {
            GovernanceRowId::Settings => {
                let index = self.settings.modify_index;
                (index > Index(0)).then_some(index)
            }
            GovernanceRowId::Policy(id) => self.policies.get(id).map(|row| row.modify_index),
            GovernanceRowId::Role(id) => self.roles.get(id).map(|row| row.modify_index),
            GovernanceRowId::Token(id) => self.tokens.get(id).map(|row| row.modify_index),
            GovernanceRowId::User(name) => self.users.get(name).map(|row| row.modify_index),
            GovernanceRowId::UserRole(name) => self.user_roles.get(name).map(|row| row.modify_index),
            GovernanceRowId::Authority(name) => self.authorities.get(name).map(|row| row.modify_index),
            GovernanceRowId::Revocation(id) => self.revocations.get(id).map(|row| row.modify_index),
            GovernanceRowId::Expired => None,
            GovernanceRowId::Team(id) => self.teams().get(id).map(|row| row.modify_index),
            GovernanceRowId::AuthMethod(name) => self.auth_methods.get(name).map(|row| row.modify_index),
            GovernanceRowId::BindingRule(id) => self.binding_rules.get(id).map(|row| row.modify_index),
            GovernanceRowId::Invitation(id) => {
                self.identities.invitations.get(id).map(|row| row.modify_index)
            }
            GovernanceRowId::Identity(id) => self.identities.modify_index(id),
            GovernanceRowId::ClusterCa => self.identities.keys.newest(..),
        }
    }
}

fn stored(result: Result<(), Rejection>) -> Result<GovernanceDone, Rejection> {
    result.map(|()| GovernanceDone::Stored)
}
