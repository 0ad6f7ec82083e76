//! Resolution: the rows of a credential become one principal with one rule set.

use std::sync::Arc;

use super::{
    ANONYMOUS, Authorizer, BoundIdentity, CredentialId, Governance, GrantClaims, Principal, Reason, RuleSet,
    RulesOrigin, SecretHash, Token, UserLogin,
};
use crate::{
    id::Index,
    limits,
    time::{Ttl, WallTime},
};

/// Sender whose principal follows from the governance tables alone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StoredCredential {
    /// Sender without a credential.
    Anonymous,
    /// Holder of the token with this secret.
    Token(SecretHash),
    /// User that has logged in.
    User(UserLogin),
}

/// Result of merging the rules of an origin.
type MergedRules = Result<Arc<RuleSet>, Reason>;

impl Governance {
    /// Principal of a stored credential. `rules` returns what [`merge_rules`](Self::merge_rules) does, so
    /// that the caller can share the result between credentials.
    ///
    /// # Errors
    /// As for [`token`](Self::token) and [`login`](Self::login).
    pub fn resolve(
        &self,
        credential: &StoredCredential,
        datacenter: &str,
        rules: impl FnOnce(RulesOrigin) -> MergedRules,
    ) -> Result<Principal, Reason> {
        match credential {
            StoredCredential::Anonymous => {
                let token = self.tokens().get(&ANONYMOUS.into());
                let token = token.map_or_default(|row| row.content.clone());
                Ok(Principal {
                    id: "".into(),
                    credentials: Vec::new(),
                    ..of_token(&token, rules(self.origin_of_token(&token, datacenter))?)
                })
            }
            StoredCredential::Token(secret) => {
                let token = self.token_with_secret(secret).ok_or(Reason::UnknownCredential)?;
                let rules = rules(self.origin_of_token(token, datacenter))?;
                let principal = of_token(&token.of_secret(secret), rules);
                // The audit trail keeps the name for longer than the token lasts.
                Ok(Principal { id: self.person_of(token).unwrap_or(principal.id.clone()), ..principal })
            }
            StoredCredential::User(login) => {
                self.check_login(login)?;
                self.user_with(&login.user, rules)
            }
        }
    }

    /// Authorizer with the present settings.
    pub fn authorizer(&self, clock_skew: Ttl) -> Authorizer {
        Authorizer {
            settings: self.settings().content.clone(),
            forgotten_before: self.forgotten_before(),
            clock_skew,
        }
    }

    /// Principal of a request without a credential. It has the policies of the anonymous token.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub fn anonymous(&self, datacenter: &str) -> Result<Principal, Reason> {
        self.resolve(&StoredCredential::Anonymous, datacenter, |origin| self.merge_rules(&origin))
    }

    /// Principal of a token, which is found by the hash of its secret. `datacenter` is the name of this one:
    /// policies and identities may be valid in others only.
    ///
    /// # Errors
    /// [`Reason::UnknownCredential`] or [`Reason::TooManyRules`].
    pub fn token(&self, secret: &SecretHash, datacenter: &str) -> Result<Principal, Reason> {
        self.resolve(&StoredCredential::Token(*secret), datacenter, |origin| self.merge_rules(&origin))
    }

    /// Principal of a verified credential of another system. It has the rights of the token that a login
    /// would give it.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub fn identity(&self, identity: &BoundIdentity, datacenter: &str) -> Result<Principal, Reason> {
        let origin = &identity.origin;
        let token =
            Token { links: identity.links.clone(), roles: identity.roles.clone(), ..Token::default() };
        Ok(Principal {
            id: format!("{}/{}", origin.method, origin.subject).into(),
            credentials: vec![CredentialId::Identity {
                method: origin.method.clone(),
                accessor: identity.accessor.clone(),
            }],
            not_before: identity.not_before,
            expires: identity.expires,
            ..self.token_principal(&token, datacenter)?
        })
    }

    /// Principal of a token that is known already.
    ///
    /// # Errors
    /// [`Reason::TooManyRules`].
    pub fn token_principal(&self, token: &Token, datacenter: &str) -> Result<Principal, Reason> {
        let origin = self.origin_of_token(token, datacenter);
        Ok(of_token(token, self.merge_rules(&origin)?))
    }

    /// Principal of a user that has identified.
    ///
    /// # Errors
    /// [`Reason::UnknownCredential`] or [`Reason::TooManyRules`].
    pub fn user(&self, name: &Arc<str>) -> Result<Principal, Reason> {
        self.user_with(name, |origin| self.merge_rules(&origin))
    }

    fn user_with(
        &self,
        name: &Arc<str>,
        rules: impl FnOnce(RulesOrigin) -> MergedRules,
    ) -> Result<Principal, Reason> {
        let user = &self.users().get(name).ok_or(Reason::UnknownCredential)?.content;
        Ok(Principal {
            id: name.clone(),
            credentials: vec![CredentialId::User(name.clone())],
            authority: None,
            rules: rules(self.origin_of_user(user))?,
            not_before: None,
            expires: None,
        })
    }

    /// Version of everything that [`grant`](Self::grant) reads.
    pub fn grant_rules_version(&self) -> GrantRulesVersion {
        GrantRulesVersion {
            authority_changed: self.authorities.newest(..),
            newest_revocation: self.revocations.newest(..),
            revocations: self.revocations.len(),
            floor: self.forgotten_before,
            accepted_from: self.settings().content.grants_accepted_from,
            revision: self.identities.has_authorities().then_some(self.revision),
        }
    }

    /// Principal of a grant whose signatures are valid. The grant of an operator allows only what the
    /// operator's token allows now.
    ///
    /// # Errors
    /// The authority is unknown or revoked, a block is revoked, the grant was issued too early, or it exceeds
    /// what its authority may grant.
    pub fn grant(&self, claims: &GrantClaims) -> Result<Principal, Reason> {
        let GrantClaims { subject, authority, issued, blocks } = claims;
        let Some((signed, narrowed)) =
            blocks.split_first().filter(|_| blocks.len() <= limits::GRANT_BLOCKS_MAX)
        else {
            return Err(Reason::Malformed);
        };
        let chain = self.signing_chain(authority, &signed.id)?;
        if blocks.iter().any(|block| self.is_block_revoked(Some(authority), &block.id)) {
            return Err(Reason::Revoked);
        }
        if *issued < self.settings().content.grants_accepted_from {
            return Err(Reason::IssuedTooEarly);
        }
        // A holder may have narrowed the grant, but the authority mustn't have signed it in the first place.
        let lifetime = lifetime(signed.not_before, signed.expires);
        for row in &chain {
            let limit = row.content.longest_lifetime;
            if signed.rules.excess(&row.content.ceiling).is_some() {
                return Err(Reason::TooWide);
            }
            if limit > Ttl(0) && lifetime.is_none_or(|lifetime| lifetime > limit) {
                return Err(Reason::TooLong);
            }
        }
        let mut rules = signed.rules.clone();
        for block in narrowed {
            rules = rules.narrowed(&block.rules).map_err(|_| Reason::TooManyRules)?;
        }
        if let Some(allowed) =
            chain[0].content.last_rules.as_ref().filter(|allowed| rules.excess(allowed).is_some())
        {
            rules = rules.narrowed(allowed).map_err(|_| Reason::TooManyRules)?;
        }
        let mut expires = blocks.iter().filter_map(|block| block.expires).min();
        if expires.is_some_and(|expires| self.former_floor.refuses(*issued, expires)) {
            return Err(Reason::Expired);
        }
        for operator in self.operators_of(&chain) {
            let token = self.token_of(operator).ok_or(Reason::AuthorityRevoked)?;
            let allowed = self.token_principal(token, &operator.datacenter)?.rules;
            if rules.excess(&allowed).is_some() {
                rules = rules.narrowed(&allowed).map_err(|_| Reason::TooManyRules)?;
            }
            expires = expires.into_iter().chain(token.expires).min();
        }
        Ok(Principal {
            id: subject.clone(),
            credentials: blocks.iter().map(|block| CredentialId::Grant(block.id.clone())).collect(),
            authority: Some(authority.clone()),
            rules: Arc::new(rules),
            not_before: blocks.iter().filter_map(|block| block.not_before).max(),
            expires,
        })
    }
}

/// Version of the rows and settings by which grants are validated. Unlike the governance revision, it doesn't
/// change with each login, token or policy, unless an operator has an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantRulesVersion {
    authority_changed: Option<Index>,
    newest_revocation: Option<Index>,
    /// Number of revocations, which falls when expired ones are dropped.
    revocations: usize,
    floor: WallTime,
    accepted_from: WallTime,
    /// Governance revision, if grants depend on the tokens of operators.
    revision: Option<Index>,
}

fn of_token(token: &Token, rules: Arc<RuleSet>) -> Principal {
    Principal {
        id: token.accessor.clone(),
        credentials: vec![CredentialId::Token(token.accessor.clone())],
        authority: None,
        rules,
        not_before: None,
        expires: token.expires,
    }
}

/// Time from the beginning to the end of a grant. `None` if one of them is missing.
fn lifetime(not_before: Option<WallTime>, expires: Option<WallTime>) -> Option<Ttl> {
    Some(Ttl(expires?.0.saturating_sub(not_before?.0)))
}
