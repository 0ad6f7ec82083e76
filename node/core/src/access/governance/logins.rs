//! Auth methods, binding rules, and the tokens of logins.

use std::sync::Arc;

use super::{Governance, GovernanceRow, GovernanceTable, check_links, check_name, put};
use crate::{
    access::{AuthMethod, BindingRule, Login, LoginSecret, SecretHash, Token, TokenOrigin},
    id::Index,
    limits,
    outcome::{GovernanceDone, Rejection},
    time::WallTime,
};

impl Governance {
    /// Auth methods by name.
    pub fn auth_methods(&self) -> &GovernanceTable<AuthMethod> {
        &self.auth_methods
    }

    /// Binding rules by id.
    pub fn binding_rules(&self) -> &GovernanceTable<BindingRule> {
        &self.binding_rules
    }

    /// `METHOD/NAME` of a person who has logged in with a browser. `None` for other tokens.
    pub fn person_of(&self, token: &Token) -> Option<Arc<str>> {
        let method = &self.auth_methods.get(&token.origin.as_ref()?.method)?.content;
        (method.kind == crate::access::AuthMethodKind::Oidc)
            .then(|| format!("{}/{}", method.name, token.description).into())
    }

    /// Creates or replaces an auth method.
    ///
    /// # Errors
    /// A limit is exceeded, or the kind of the method would change.
    pub fn set_auth_method(&mut self, index: Index, method: AuthMethod) -> Result<(), Rejection> {
        check_name("auth method name", &method.name)?;
        if let Some(before) = self.auth_methods.get(&method.name)
            && before.content.kind != method.kind
        {
            return Err(Rejection::invalid("the type of an auth method can't be changed"));
        }
        let name = method.name.clone();
        put(&mut self.auth_methods, index, &name, method, ("auth methods", limits::AUTH_METHODS_MAX))?;
        self.revision = index;
        Ok(())
    }

    /// Removes an auth method with its binding rules. The tokens of its logins aren't valid any more, and are
    /// dropped by later entries. Returns false if it doesn't exist.
    pub(crate) fn remove_auth_method(&mut self, index: Index, name: &Arc<str>) -> bool {
        let Some(row) = self.auth_methods.remove(name) else {
            return false;
        };
        let rules = self.binding_rules.iter();
        let rules: Vec<_> = rules.filter(|(_, rule)| rule.content.method == *name).collect();
        let rules: Vec<_> = rules.into_iter().map(|(id, _)| id.clone()).collect();
        for id in &rules {
            self.binding_rules.remove(id);
        }
        let removed = (name.clone(), row.create_index);
        if self.first_of_method(&removed).is_some() {
            self.removed_methods.push(removed);
        }
        self.record_link_removal(index, true)
    }

    /// Creates or replaces a binding rule.
    ///
    /// # Errors
    /// A limit is exceeded, or the auth method doesn't exist.
    pub(crate) fn set_binding_rule(&mut self, index: Index, rule: BindingRule) -> Result<(), Rejection> {
        check_name("binding rule ID", &rule.id)?;
        let methods = std::slice::from_ref(&rule.method);
        check_links("auth method", methods, |name| self.auth_methods.contains(name))?;
        let id = rule.id.clone();
        put(&mut self.binding_rules, index, &id, rule, ("binding rules", limits::GOVERNANCE_ROWS_MAX))?;
        self.revision = index;
        Ok(())
    }

    /// Removes a binding rule. Tokens of earlier logins keep their rights. Returns false if it doesn't exist.
    pub(crate) fn remove_binding_rule(&mut self, index: Index, id: &Arc<str>) -> bool {
        let found = self.binding_rules.remove(id).is_some();
        self.record_link_removal(index, found)
    }

    /// Index of the last change of what decides about the logins of an auth method: the method and all
    /// binding rules. `None` if the method doesn't exist.
    pub(crate) fn method_changed(&self, method: &Arc<str>) -> Option<Index> {
        let method = self.auth_methods.get(method)?.modify_index;
        let rules = self.binding_rules.newest(..).unwrap_or_default();
        Some(method.max(rules).max(self.link_removed))
    }

    /// Gives the subject of a login a further secret. The first login of a subject with these rights creates
    /// a token. Each later one is like a renewal: it changes neither the governance revision nor the token's
    /// index.
    ///
    /// # Errors
    /// A limit is exceeded, another token has the secret or the accessor id, or a linked row doesn't exist.
    pub(super) fn log_in(&mut self, index: Index, login: &Login) -> Result<GovernanceDone, Rejection> {
        let Login { token, decided_at } = login;
        let Some(origin) = &token.origin else {
            return Err(Rejection::invalid("a login names its auth method"));
        };
        let changed = self.method_changed(&origin.method);
        if !self.has_origin(token) || changed.is_none_or(|changed| changed > *decided_at) {
            return Ok(GovernanceDone::GuardFailed { modify_index: changed });
        }
        check_name("accessor ID", &token.accessor)?;
        if origin.subject.len() > limits::NAME_BYTES_MAX {
            return Err(Rejection::invalid("the subject of the credential is too long"));
        }
        self.check_policy_links(&token.links)?;
        check_links("roles", &token.roles, |id| self.roles.contains(id))?;
        if self.token_with_secret(&token.secret).is_some() {
            return Err(Rejection::invalid("another token has this secret"));
        }
        let secret = LoginSecret { secret: token.secret, expires: token.expires };
        if let Some(row) = self.tokens.get(&token.accessor).cloned() {
            self.add_login(index, row, token, secret)?;
        } else {
            let mut first = token.clone();
            first.secret = SecretHash::default();
            first.logins = vec![secret];
            let limit = ("tokens", limits::TOKENS_MAX);
            put(&mut self.tokens, index, &token.accessor, first.clone(), limit)?;
            self.list_token(&first);
            self.revision = index;
        }
        Ok(GovernanceDone::Stored)
    }

    /// Adds the secret of a login to the token of its subject. If there are too many, the one that expires
    /// first ends.
    fn add_login(
        &mut self,
        index: Index,
        mut row: Arc<GovernanceRow<Token>>,
        login: &Token,
        secret: LoginSecret,
    ) -> Result<(), Rejection> {
        let changed = Arc::make_mut(&mut row);
        let token = &mut changed.content;
        if (&token.origin, &token.links, &token.roles) != (&login.origin, &login.links, &login.roles) {
            return Err(Rejection::invalid("another token has this accessor ID"));
        }
        let accessor = token.accessor.clone();
        if token.logins.len() >= limits::TOKEN_LOGINS_MAX {
            let ends = |login: &LoginSecret| (login.expires.is_none(), login.expires);
            let first = (0..token.logins.len()).min_by_key(|at| ends(&token.logins[*at]));
            let ended = token.logins.remove(first.expect("the limit isn't 0"));
            self.by_secret.remove(&(ended.secret, accessor.clone()));
            if ended.expires.is_none_or(|expires| expires > login.created) {
                // A valid secret ends, so decisions that rest on it do, too.
                changed.modify_index = index;
                self.revision = index;
            }
        }
        token.logins.push(secret);
        token.description = login.description.clone();
        let before = token.expires;
        token.expires = last_expiry(&token.logins);
        self.by_secret.insert((secret.secret, accessor.clone()), ());
        self.move_expiry(&accessor, before, token.expires);
        self.tokens.put(accessor, row);
        Ok(())
    }

    /// Ends the login with this secret. Its token ends with its last login. Returns false if no login has the
    /// secret.
    pub(super) fn log_out(&mut self, index: Index, secret: &SecretHash) -> bool {
        let token = self.token_with_secret(secret);
        let Some(accessor) = token.filter(|token| token.origin.is_some()).map(|token| &token.accessor) else {
            return false;
        };
        let accessor = accessor.clone();
        let mut row = self.tokens.get(&accessor).expect("it was just found").clone();
        if row.content.logins.len() == 1 {
            return self.drop_token(index, &accessor);
        }
        let changed = Arc::make_mut(&mut row);
        changed.content.logins.retain(|login| login.secret != *secret);
        let before = changed.content.expires;
        changed.content.expires = last_expiry(&changed.content.logins);
        changed.modify_index = index;
        self.by_secret.remove(&(*secret, accessor.clone()));
        self.move_expiry(&accessor, before, changed.content.expires);
        self.tokens.put(accessor, row);
        self.revision = index;
        true
    }

    /// False if the auth method of a token was removed.
    pub(in crate::access) fn has_origin(&self, token: &Token) -> bool {
        let is_there = |origin: &TokenOrigin| {
            let method = self.auth_methods.get(&origin.method);
            method.is_some_and(|method| method.create_index == origin.method_since)
        };
        token.origin.as_ref().is_none_or(is_there)
    }

    /// Drops a token of a removed auth method. Returns false if there is none.
    pub(super) fn drop_token_without_method(&mut self, index: Index) -> bool {
        while let Some(method) = self.removed_methods.last() {
            if let Some(accessor) = self.first_of_method(method) {
                return self.drop_token(index, &accessor);
            }
            self.removed_methods.pop();
        }
        false
    }

    /// Accessor id of the first token of an auth method.
    fn first_of_method(&self, (name, since): &(Arc<str>, Index)) -> Option<Arc<str>> {
        let first = (name.clone(), *since, Arc::from(""));
        let ((found, found_since, accessor), ()) = self.by_method.range(first..).next()?;
        ((found, found_since) == (name, since)).then(|| accessor.clone())
    }
}

/// Time at which the last login expires. `None` if one of them doesn't.
fn last_expiry(logins: &[LoginSecret]) -> Option<WallTime> {
    let expiries: Option<Vec<_>> = logins.iter().map(|login| login.expires).collect();
    expiries?.into_iter().max()
}
