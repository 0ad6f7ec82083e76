//! Tokens, policies and roles of Consul's ACL.

use std::sync::Arc;

use super::{
    Expiring, Governance, GovernanceRow, GovernanceTable, check_count, check_links, check_name, put,
};
use crate::{
    access::{
        ANONYMOUS, CredentialId, Policy, PolicyLinks, Role, SecretHash, Token, consul::is_builtin_policy,
    },
    audit::shortened,
    id::Index,
    limits,
    outcome::Rejection,
    time::WallTime,
    tree::Tree,
};

/// Length of the part of an accessor id that stands for a token without another name.
const ACCESSOR_SHOWN: usize = 8;

impl Governance {
    /// Policies by id, without the built-in one.
    pub fn policies(&self) -> &GovernanceTable<Policy> {
        &self.policies
    }

    /// Roles by id.
    pub fn roles(&self) -> &GovernanceTable<Role> {
        &self.roles
    }

    /// Tokens by accessor id.
    pub fn tokens(&self) -> &GovernanceTable<Token> {
        &self.tokens
    }

    /// Name of a credential's holder for people: the description of a token with its team, `METHOD/SUBJECT` of a login, or
    /// else the principal.
    pub fn display_name(&self, credential: &CredentialId, principal: &Arc<str>) -> Arc<str> {
        let CredentialId::Token(accessor) = credential else {
            return principal.clone();
        };
        let short = &accessor[..accessor.floor_char_boundary(ACCESSOR_SHOWN)];
        let token = self.tokens.get(accessor).map(|row| &row.content);
        if let Some(person) = token.and_then(|token| self.person_of(token)) {
            return person;
        }
        match token {
            // All logins have the same description, unless their clients choose one.
            Some(Token { origin: Some(origin), .. }) => {
                let subject = if origin.subject.is_empty() { short } else { &origin.subject };
                format!("{}/{subject}", origin.method).into()
            }
            // A member chooses the description, and must not pass for somebody else by it.
            Some(token) if let Some(team) = token.team.as_ref().and_then(|id| self.team(id)) => {
                let own = if token.description.is_empty() { short } else { shortened(&token.description) };
                format!("team {} (token {own})", team.name).into()
            }
            Some(token) if !token.description.is_empty() => token.description.clone(),
            Some(_) | None => format!("token {short}").into(),
        }
    }

    /// Creates or replaces a policy.
    ///
    /// # Errors
    /// A limit is exceeded, the name is in use, or the policy is the built-in one.
    pub fn set_policy(&mut self, index: Index, policy: Policy) -> Result<(), Rejection> {
        check_name("policy ID", &policy.id)?;
        check_name("policy name", &policy.name)?;
        if is_builtin_policy(&policy.id) {
            return Err(Rejection::invalid("the built-in policy can't be changed"));
        }
        let name = policy.name.clone();
        let before = self.policies.get(&policy.id);
        let before = before.map(|row| row.content.name.clone());
        if before.as_ref() != Some(&name) && self.policy_names.contains_key(&name) {
            return Err(name_taken("policy", &policy.name));
        }
        let id = policy.id.clone();
        put(&mut self.policies, index, &id, policy, ("policies", limits::GOVERNANCE_ROWS_MAX))?;
        rename(&mut self.policy_names, before.as_ref(), Some(name));
        self.revision = index;
        Ok(())
    }

    /// Loads a policy from a snapshot.
    pub(crate) fn load_policy(&mut self, id: Arc<str>, row: Arc<GovernanceRow<Policy>>) {
        self.policy_names.insert(row.content.name.clone(), ());
        self.policies.put(id, row);
    }

    /// Removes a policy. Tokens and roles that are linked to it lose its rules. Returns false if it doesn't
    /// exist.
    pub(crate) fn remove_policy(&mut self, index: Index, id: &Arc<str>) -> bool {
        let row = self.policies.remove(id);
        rename(&mut self.policy_names, row.as_ref().map(|row| &row.content.name), None);
        self.record_link_removal(index, row.is_some())
    }

    /// Creates or replaces a role.
    ///
    /// # Errors
    /// A limit is exceeded, the name is in use, or a linked policy doesn't exist.
    pub fn set_role(&mut self, index: Index, role: Role) -> Result<(), Rejection> {
        check_name("role ID", &role.id)?;
        check_name("role name", &role.name)?;
        self.check_policy_links(&role.links)?;
        let name = role.name.clone();
        let before = self.roles.get(&role.id);
        let before = before.map(|row| row.content.name.clone());
        if before.as_ref() != Some(&name) && self.role_names.contains_key(&name) {
            return Err(name_taken("role", &role.name));
        }
        let id = role.id.clone();
        put(&mut self.roles, index, &id, role, ("roles", limits::GOVERNANCE_ROWS_MAX))?;
        rename(&mut self.role_names, before.as_ref(), Some(name));
        self.revision = index;
        Ok(())
    }

    /// Loads a role from a snapshot.
    pub(crate) fn load_role(&mut self, id: Arc<str>, row: Arc<GovernanceRow<Role>>) {
        self.role_names.insert(row.content.name.clone(), ());
        self.roles.put(id, row);
    }

    /// Removes a role. Tokens that are linked to it lose its rules. Returns false if it doesn't exist.
    pub(crate) fn remove_role(&mut self, index: Index, id: &Arc<str>) -> bool {
        let row = self.roles.remove(id);
        rename(&mut self.role_names, row.as_ref().map(|row| &row.content.name), None);
        self.record_link_removal(index, row.is_some())
    }

    /// Creates or replaces a token.
    ///
    /// # Errors
    /// A limit is exceeded, another token has the secret, or a linked policy or role doesn't exist.
    pub fn set_token(&mut self, index: Index, token: &Token) -> Result<(), Rejection> {
        check_name("accessor ID", &token.accessor)?;
        if token.spelled_accessor.as_ref().is_some_and(|text| !text.eq_ignore_ascii_case(&token.accessor)) {
            return Err(Rejection::invalid("the spelling of an accessor ID may differ only in its case"));
        }
        let is_login = |token: &Token| token.origin.is_some() || !token.logins.is_empty();
        let before = self.tokens.get(&token.accessor).cloned();
        if is_login(token) || before.as_ref().is_some_and(|row| is_login(&row.content)) {
            return Err(Rejection::invalid(
                "the token of a login can't be changed; change the binding rules of its auth method",
            ));
        }
        self.check_policy_links(&token.links)?;
        check_links("roles", &token.roles, |id| self.roles.contains(id))?;
        let owner = self.token_with_secret(&token.secret);
        if owner.is_some_and(|owner| owner.accessor != token.accessor) {
            return Err(Rejection::invalid("another token has this secret"));
        }
        let accessor = token.accessor.clone();
        put(&mut self.tokens, index, &accessor, token.clone(), ("tokens", limits::TOKENS_MAX))?;
        if let Some(before) = before {
            self.unlist_token(&before.content);
        }
        self.list_token(token);
        self.revision = index;
        Ok(())
    }

    /// Loads a token from a snapshot.
    pub(crate) fn load_token(&mut self, accessor: Arc<str>, row: Arc<GovernanceRow<Token>>) {
        self.list_token(&row.content);
        self.tokens.put(accessor, row);
    }

    /// Removes a token. Returns false if it doesn't exist.
    ///
    /// # Errors
    /// The token is the anonymous one, which is always there.
    pub(crate) fn remove_token(&mut self, index: Index, accessor: &Arc<str>) -> Result<bool, Rejection> {
        if **accessor == *ANONYMOUS {
            return Err(Rejection::invalid("the anonymous token can't be removed"));
        }
        Ok(self.drop_token(index, accessor))
    }

    /// Finds a token by the hash of its secret, or of the secret of a login.
    pub fn token_with_secret(&self, secret: &SecretHash) -> Option<&Token> {
        let ((found, accessor), ()) = self.by_secret.range((*secret, Arc::from(""))..).next()?;
        let row = self.tokens.get(accessor).filter(|_| found == secret)?;
        Some(&row.content).filter(|token| self.has_origin(token))
    }

    pub(super) fn drop_token(&mut self, index: Index, accessor: &Arc<str>) -> bool {
        let Some(row) = self.tokens.remove(accessor) else {
            return false;
        };
        self.unlist_token(&row.content);
        self.revision = index;
        true
    }

    /// Adds a token to the derived tables.
    pub(super) fn list_token(&mut self, token: &Token) {
        let accessor = &token.accessor;
        for secret in secrets(token) {
            self.by_secret.insert((secret, accessor.clone()), ());
        }
        if let Some(origin) = &token.origin {
            let method = (origin.method.clone(), origin.method_since, accessor.clone());
            self.by_method.insert(method, ());
        }
        self.move_expiry(accessor, None, token.expires);
        self.teams.list_token(token, true);
    }

    /// Removes a token from the derived tables.
    fn unlist_token(&mut self, token: &Token) {
        let accessor = &token.accessor;
        for secret in secrets(token) {
            self.by_secret.remove(&(secret, accessor.clone()));
        }
        if let Some(origin) = &token.origin {
            let method = (origin.method.clone(), origin.method_since, accessor.clone());
            self.by_method.remove(&method);
        }
        self.move_expiry(accessor, token.expires, None);
        self.teams.list_token(token, false);
    }

    /// Changes the time at which a token expires in the derived table.
    pub(super) fn move_expiry(
        &mut self,
        accessor: &Arc<str>,
        before: Option<WallTime>,
        after: Option<WallTime>,
    ) {
        let row = Expiring::Token(accessor.clone());
        if let Some(before) = before {
            self.expiring.remove(&(before, row.clone()));
        }
        if let Some(after) = after {
            self.expiring.insert((after, row), ());
        }
    }

    pub(super) fn check_policy_links(&self, links: &PolicyLinks) -> Result<(), Rejection> {
        let exists = |id: &Arc<str>| is_builtin_policy(id) || self.policies.contains(id);
        check_links("policies", &links.policies, exists)?;
        check_count("service identities", links.services.len())?;
        check_count("node identities", links.nodes.len())?;
        for identity in &links.services {
            check_name("service name", &identity.service)?;
        }
        for identity in &links.nodes {
            check_name("node name", &identity.node)?;
        }
        check_count("templated policies", links.templates.len())?;
        for policy in links.templates.iter().filter(|policy| policy.template.needs_name()) {
            check_name("name of a templated policy", &policy.name)?;
        }
        Ok(())
    }

    pub(super) fn record_link_removal(&mut self, index: Index, found: bool) -> bool {
        if found {
            self.revision = index;
            self.link_removed = index;
        }
        found
    }
}

/// Hashes of all secrets of a token. Requests without a credential have none.
fn secrets(token: &Token) -> Vec<SecretHash> {
    if *token.accessor == *ANONYMOUS {
        Vec::new()
    } else if token.origin.is_some() {
        token.logins.iter().map(|login| login.secret).collect()
    } else {
        vec![token.secret]
    }
}

/// Replaces a name in a derived table.
fn rename(names: &mut Tree<Arc<str>, ()>, before: Option<&Arc<str>>, after: Option<Arc<str>>) {
    if let Some(before) = before {
        names.remove(before);
    }
    names.extend(after.map(|name| (name, ())));
}

fn name_taken(what: &str, name: &str) -> Rejection {
    Rejection::invalid(format!("another {what} has the name {name:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::visits;

    #[test]
    fn the_name_of_a_policy_is_compared_with_no_other_row() {
        let policy = |id: usize, name: usize| Policy {
            id: id.to_string().into(),
            name: name.to_string().into(),
            ..Policy::default()
        };
        let visited = |count| {
            let mut tables = Governance::default();
            for content in (0..count).map(|number| policy(number, number)) {
                let row = GovernanceRow { content, ..GovernanceRow::default() };
                tables.load_policy(row.content.id.clone(), row.into());
            }
            visits::during(|| tables.set_policy(Index(1), policy(0, count)).unwrap()).1
        };
        assert_eq!(visited(500), visited(2));
    }
}
