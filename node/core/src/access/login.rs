//! Auth methods and binding rules: tokens for the credentials of other systems.
//!
//! An auth method names a system whose credentials are accepted, such as an issuer of JWTs. Binding rules say
//! which policies and roles the holder of such a credential gets. The API verifies the credential and
//! evaluates the rules, because that needs keys, a clock and regular expressions. The tables here keep the
//! result: one token for each subject with its rights, however often the subject logs in.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{PolicyLinks, SecretHash, Token};
use crate::{
    id::Index,
    tagged::tagged_fields,
    time::{Ttl, WallTime},
};

tagged_fields! {
    /// Auth method: a system whose credentials are accepted.
    pub AuthMethod encoded as AuthMethodField {
        /// Unique name.
        name: Arc<str> => Name,
        /// Kind of the credentials.
        kind: AuthMethodKind => Kind,
        /// Name for display.
        display_name: Arc<str> => DisplayName,
        /// Description for display.
        description: Arc<str> => Description,
        /// Configuration as JSON. It contains no secrets.
        config: Arc<str> => Config,
        /// Time for which the tokens of a login are valid. 0 means that they don't expire.
        token_ttl: Ttl => TokenTtl,
        /// True if the tokens are meant for all data centres. It is stored and returned, and has no effect.
        is_global: bool => IsGlobal,
    }
}

/// Kind of the credentials that an auth method accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMethodKind {
    /// JWTs, which are verified with the public keys of their issuer.
    #[default]
    Jwt,
    /// Service accounts of Kubernetes, whose tokens the Kubernetes API verifies.
    Kubernetes,
    /// Accounts of an OIDC provider, whose holders log in with a browser. Since level 9.
    Oidc,
}

tagged_fields! {
    /// Binding rule: right that the holder of a credential gets.
    pub BindingRule encoded as BindingRuleField {
        /// Id.
        id: Arc<str> => Id,
        /// Auth method to which the rule belongs.
        method: Arc<str> => Method,
        /// Description for display.
        description: Arc<str> => Description,
        /// Expression that selects the credentials. Empty selects all.
        selector: Arc<str> => Selector,
        /// Kind of the right.
        kind: BindingKind => Kind,
        /// Name of the service, node, role or policy. It may contain values of the credential, as in
        /// `${value.team}`. For a templated policy it is the name of the template, without such values.
        name: Arc<str> => BindName,
        /// Name for which a templated policy is made. It may contain values of the credential. Since level 8.
        template_variable: Arc<str> => TemplateVariable,
    }
}

/// Kind of the right that a binding rule gives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindingKind {
    /// Service identity.
    #[default]
    Service,
    /// Node identity.
    Node,
    /// Role.
    Role,
    /// Policy.
    Policy,
    /// Templated policy. Since level 8.
    Template,
}

/// Origin of a token that was created by a login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenOrigin {
    /// Auth method.
    pub method: Arc<str>,
    /// Index at which the auth method was created. The token ends with it, even if another method gets the
    /// same name.
    pub method_since: Index,
    /// Subject of the credential. Empty if it names none.
    pub subject: Arc<str>,
}

/// Secret of one login. All logins of a subject with the same rights share a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginSecret {
    /// Hash of the secret.
    pub secret: SecretHash,
    /// Time at which the secret expires.
    pub expires: Option<WallTime>,
}

/// Login whose credential was verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Token with the rights of the subject, its origin, the hash of the new secret, and the expiry of that
    /// secret.
    pub token: Token,
    /// Governance revision at which the binding rules were evaluated.
    pub decided_at: Index,
}

/// Holder of a verified credential of another system, with the rights that the binding rules give it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundIdentity {
    /// Origin of the tokens that the holder can get.
    pub origin: TokenOrigin,
    /// Accessor id of these tokens. It depends on the origin and the rights alone.
    pub accessor: Arc<str>,
    /// Policies and identities.
    pub links: PolicyLinks,
    /// Ids of roles.
    pub roles: Vec<Arc<str>>,
    /// Time before which the credential isn't valid yet.
    pub not_before: Option<WallTime>,
    /// Time at which the credential expires.
    pub expires: Option<WallTime>,
}

impl Token {
    /// Token as the holder of one of its secrets sees it: with this secret and its expiry.
    #[must_use]
    pub fn of_secret(&self, secret: &SecretHash) -> Self {
        let Some(login) = self.logins.iter().find(|login| login.secret == *secret) else {
            return self.clone();
        };
        Self {
            secret: *secret,
            expires: login.expires,
            logins: Vec::new(),
            accessor: self.accessor.clone(),
            description: self.description.clone(),
            links: self.links.clone(),
            roles: self.roles.clone(),
            origin: self.origin.clone(),
            spelled_accessor: self.spelled_accessor.clone(),
            creator: self.creator.clone(),
            team: self.team.clone(),
            text: self.text.clone(),
            rules: self.rules.clone(),
            ..*self
        }
    }
}
